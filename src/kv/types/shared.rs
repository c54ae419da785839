//! A copy-on-write pointer, which keeps the large types of value from taking space in every record.

use std::ops::{Deref, DerefMut};

use crate::base::defragment::{Defragmenter, Relocate};
use triomphe::Arc;

/// Clones share the value. Mutable access copies it first if it is shared.
#[derive(Clone, Debug, Default)]
pub(in crate::kv) struct Shared<T>(Arc<T>);

impl<T> Shared<T> {
    /// Returns 0 if both are the same value, and otherwise what `measure` finds.
    pub(super) fn unshared_bytes(&self, newer: &Shared<T>, measure: impl FnOnce(&T, &T) -> usize) -> usize {
        if Arc::ptr_eq(&self.0, &newer.0) {
            0
        } else {
            measure(self, newer)
        }
    }
}

impl<T> From<T> for Shared<T> {
    fn from(value: T) -> Shared<T> {
        Shared(Arc::new(value))
    }
}

impl<T> Deref for Shared<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0
    }
}

impl<T: Clone> DerefMut for Shared<T> {
    fn deref_mut(&mut self) -> &mut T {
        Arc::make_mut(&mut self.0)
    }
}

impl<T: Default + Relocate> Relocate for Shared<T> {
    fn relocate(&mut self, pass: &mut Defragmenter) {
        pass.visit(&mut self.0)
            .into_iter()
            .for_each(|value| value.relocate(pass));
    }
}
