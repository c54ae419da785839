//! The two forms of a hash, list, set or sorted set.
//!
//! A collection starts out [`Packed`](super::packed::Packed), and is paged once it has outgrown that. It is packed
//! again when it has shrunk from many elements to few, or when it is loaded from a snapshot. The form therefore differs
//! between nodes, and must never affect a reply, an order, a size, a digest, a cost or a snapshot.

use crate::base::defragment::{Defragmenter, Relocate};

/// A collection in either form, or an iterator over it.
#[derive(Clone, Debug)]
pub(super) enum Form<A, B> {
    Packed(A),
    Paged(B),
}

impl<A, B> Form<A, B> {
    pub(super) fn packed(&self) -> Option<&A> {
        match self {
            Form::Packed(packed) => Some(packed),
            Form::Paged(_) => None,
        }
    }
}

impl<A: Iterator, B: Iterator<Item = A::Item>> Iterator for Form<A, B> {
    type Item = A::Item;

    #[inline]
    fn next(&mut self) -> Option<A::Item> {
        match self {
            Form::Packed(items) => items.next(),
            Form::Paged(items) => items.next(),
        }
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        match self {
            Form::Packed(items) => items.size_hint(),
            Form::Paged(items) => items.size_hint(),
        }
    }
}

impl<A: DoubleEndedIterator, B: DoubleEndedIterator<Item = A::Item>> DoubleEndedIterator for Form<A, B> {
    #[inline]
    fn next_back(&mut self) -> Option<A::Item> {
        match self {
            Form::Packed(items) => items.next_back(),
            Form::Paged(items) => items.next_back(),
        }
    }
}

impl<A: ExactSizeIterator, B: ExactSizeIterator<Item = A::Item>> ExactSizeIterator for Form<A, B> {}

impl<A: Relocate, B: Relocate> Relocate for Form<A, B> {
    fn relocate(&mut self, pass: &mut Defragmenter) {
        match self {
            Form::Packed(packed) => packed.relocate(pass),
            Form::Paged(paged) => paged.relocate(pass),
        }
    }
}
