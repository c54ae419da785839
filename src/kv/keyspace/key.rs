//! The map's key type, which stores short keys inline.
//!
//! Lookups spend their time comparing keys. An inline key needs no allocation and causes no extra cache miss, which
//! makes the map about twice as fast.

use std::fmt;

use triomphe::Arc;

use crate::base::defragment::{Defragmenter, Relocate};
use crate::base::tree::Headed;

/// The longest key held inline: with its length and the enum's tag it fills three machine words.
const INLINE_MAX: usize = 22;

/// A short key, zeroes, and in the last byte its length.
type Inline = [u8; INLINE_MAX + 1];

/// A key, ordered by its bytes.
#[derive(Clone)]
pub(in crate::kv) struct Key(Repr);

#[derive(Clone)]
enum Repr {
    Inline(Inline),
    Shared(Arc<[u8]>),
}

impl Key {
    pub(in crate::kv) fn new(key: &[u8]) -> Key {
        let mut inline = [0; INLINE_MAX + 1];
        let [bytes @ .., length] = &mut inline;
        match bytes.get_mut(..key.len()) {
            Some(start) => {
                start.copy_from_slice(key);
                // At most INLINE_MAX, so nothing is cut off.
                *length = key.len() as u8;
                Key(Repr::Inline(inline))
            }
            None => Key(Repr::Shared(key.into())),
        }
    }

    pub(in crate::kv) fn as_slice(&self) -> &[u8] {
        match &self.0 {
            Repr::Inline([bytes @ .., length]) => bytes.get(..usize::from(*length)).unwrap_or_default(),
            Repr::Shared(bytes) => bytes,
        }
    }
}

/// Integers with the same order as the keys, which compare faster than slices. Zero padding never exceeds the bytes of
/// a longer key, and the length breaks ties.
fn rank(inline: &Inline) -> (u128, u64) {
    // The two parts overlap by one byte.
    let (most, rest) = (inline.first_chunk().copied(), inline.last_chunk().copied());
    (
        most.map_or(0, u128::from_be_bytes),
        rest.map_or(0, u64::from_be_bytes),
    )
}

impl Headed for Key {
    #[inline]
    fn head(&self, from: usize) -> u64 {
        match &self.0 {
            Repr::Inline([text @ .., _]) => {
                // Two overlapping parts cover the text.
                let (chunk, from) = match from.checked_sub(INLINE_MAX - 16) {
                    Some(from) => (text.last_chunk(), from),
                    None => (text.first_chunk(), from),
                };
                let chunk = chunk.copied().map_or(0, u128::from_be_bytes);
                (chunk.unbounded_shl(8 * from as u32) >> 64) as u64
            }
            Repr::Shared(text) => {
                let rest = text.get(from..).unwrap_or_default();
                let bytes = rest.first_chunk().copied().unwrap_or_else(|| {
                    let mut bytes = [0; 8];
                    bytes.iter_mut().zip(rest).for_each(|(to, byte)| *to = *byte);
                    bytes
                });
                u64::from_be_bytes(bytes)
            }
        }
    }

    #[inline]
    fn common(&self, other: &Key, most: usize) -> usize {
        let (Repr::Inline(one), Repr::Inline(two)) = (&self.0, &other.0) else {
            let (one, two) = (self.as_slice(), other.as_slice());
            if one.get(..most).is_some_and(|start| two.starts_with(start)) {
                return most;
            }
            return one.iter().zip(two).take_while(|(one, two)| one == two).count();
        };
        let ((most_one, rest_one), (most_two, rest_two)) = (rank(one), rank(two));
        let bits = match most_one ^ most_two {
            0 => 8 * (INLINE_MAX as u32 - 7) + (rest_one ^ rest_two).leading_zeros(),
            difference => difference.leading_zeros(),
        };
        let shorter = self.as_slice().len().min(other.as_slice().len());
        (bits as usize / 8).min(shorter).min(most)
    }
}

impl PartialEq for Key {
    #[inline]
    fn eq(&self, other: &Key) -> bool {
        match (&self.0, &other.0) {
            (Repr::Inline(a), Repr::Inline(b)) => a == b,
            _ => self.as_slice() == other.as_slice(),
        }
    }
}

impl Eq for Key {}

impl PartialOrd for Key {
    fn partial_cmp(&self, other: &Key) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Key {
    fn cmp(&self, other: &Key) -> std::cmp::Ordering {
        match (&self.0, &other.0) {
            (Repr::Inline(a), Repr::Inline(b)) => rank(a).cmp(&rank(b)),
            _ => self.as_slice().cmp(other.as_slice()),
        }
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "\"{}\"", self.as_slice().escape_ascii())
    }
}

impl Relocate for Key {
    fn relocate(&mut self, pass: &mut Defragmenter) {
        if let Repr::Shared(bytes) = &mut self.0 {
            bytes.relocate(pass);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::base::rng::Rng;
    use crate::base::tree::Tree;

    #[test]
    fn a_key_takes_24_bytes_and_round_trips_at_any_length() {
        assert_eq!(size_of::<Key>(), 24);
        for length in [0, 1, 21, 22, 23, 24, 4096] {
            let bytes: Vec<u8> = (0..length).map(|n| n as u8).collect();
            assert_eq!(Key::new(&bytes).as_slice(), bytes);
        }
    }

    #[test]
    fn keys_are_ordered_bytewise() {
        let long = [b'a'; 40];
        let mut words: Vec<&[u8]> = vec![b"b", b"a\0", b"", &long, b"a", &long[..22], b"\xff", &long[..23]];
        let mut keys: Vec<Key> = words.iter().map(|w| Key::new(w)).collect();
        words.sort();
        keys.sort();
        assert!(keys.iter().map(Key::as_slice).eq(words));
    }

    #[test]
    fn heads_are_substrings_padded_with_zeroes() {
        let text: Vec<u8> = (1..60).collect();
        for length in [0, 1, 7, 8, 15, 16, 21, 22, 23, 30, 59] {
            let padded = [&text[..length], &[0; 80]].concat();
            for from in 0..70 {
                let head = u64::from_be_bytes(*padded[from..].first_chunk().unwrap());
                assert_eq!(Key::new(&text[..length]).head(from), head, "{length} {from}");
            }
        }
    }

    #[test]
    fn the_common_prefix_length_is_exact() {
        let text = [7; 40];
        for (one, two) in (0..40).flat_map(|one| (0..40).map(move |two| (one, two))) {
            let (a, b) = (Key::new(&text[..one]), Key::new(&text[..two]));
            assert_eq!(a.common(&b, 64), one.min(two));
            assert_eq!(a.common(&b, 5), one.min(two).min(5));
            for at in 0..two {
                // A zero, like the padding of a short key.
                let mut other = text;
                other[at] = 0;
                assert_eq!(
                    a.common(&Key::new(&other[..two]), 64),
                    one.min(at),
                    "{one} {two} {at}"
                );
            }
        }
    }

    #[test]
    fn a_tree_finds_nearly_identical_keys() {
        let mut rng = Rng::new(1);
        for _ in 0..200 {
            let mut keys = BTreeSet::new();
            for _ in 0..rng.below(200) {
                // Zeroes at the end, long and short ones, and many common bytes.
                let common = [0, 5, 20, 22, 70][rng.below(5) as usize];
                let mut key = vec![b'a' * (rng.below(9) > 0) as u8; common];
                (0..rng.below(5)).for_each(|_| key.push(rng.below(3) as u8));
                keys.insert(key);
            }
            let (there, absent): (Vec<_>, Vec<_>) = keys.iter().partition(|_| rng.below(3) > 0);
            let mut shuffled = there.clone();
            shuffled.sort_by_cached_key(|_| rng.next_u64());
            let tree: Tree<Key, usize> = shuffled.iter().map(|key| (Key::new(key), key.len())).collect();
            tree.check();
            assert!(
                there
                    .iter()
                    .all(|key| tree.get(&Key::new(key)) == Some(&key.len()))
            );
            assert!(absent.iter().all(|key| tree.get(&Key::new(key)).is_none()));
            for key in &keys {
                let next = tree
                    .iter_from(&Key::new(key))
                    .next()
                    .map(|(key, _)| key.as_slice().to_vec());
                assert_eq!(next.as_ref(), there.iter().copied().find(|other| *other >= key));
            }
        }
    }
}
