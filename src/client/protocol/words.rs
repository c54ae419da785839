//! The words of a request.

use std::ops::Range;

use bytes::Bytes;

/// The words of a request, as places in the bytes that it came in: a word is no allocation and no reference count of
/// its own until somebody keeps it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Words {
    pub(crate) text: Bytes,
    /// All of them are within `text`, once it is there.
    pub(crate) places: Vec<Range<usize>>,
}

impl Words {
    /// How many there are.
    pub(crate) fn len(&self) -> usize {
        self.places.len()
    }

    /// The word at this place, if there is one.
    pub(crate) fn get(&self, at: usize) -> Option<&[u8]> {
        self.text.get(self.places.get(at)?.clone())
    }

    /// The same, to be kept; it keeps the bytes of the whole request.
    pub(crate) fn word(&self, at: usize) -> Option<Bytes> {
        Some(self.text.slice(self.places.get(at)?.clone()))
    }

    /// All of them, to be kept.
    pub(crate) fn iter(&self) -> impl Iterator<Item = Bytes> {
        self.places.iter().map(|place| self.text.slice(place.clone()))
    }

    /// The words from this place on, as a request of their own.
    pub(crate) fn from(&self, at: usize) -> Words {
        Words {
            text: self.text.clone(),
            places: self.places.get(at..).unwrap_or_default().to_vec(),
        }
    }
}

#[cfg(any(test, feature = "fuzzing"))]
impl FromIterator<Bytes> for Words {
    fn from_iter<T: IntoIterator<Item = Bytes>>(words: T) -> Words {
        let (mut text, mut places) = (Vec::new(), Vec::new());
        for word in words {
            places.push(text.len()..text.len() + word.len());
            text.extend_from_slice(&word);
        }
        let text = text.into();
        Words { text, places }
    }
}
