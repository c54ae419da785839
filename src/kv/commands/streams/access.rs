//! Access to the streams in a database. Unlike other collections, an empty stream differs from an absent key.

use super::prelude::*;
use crate::kv::types::stream::{CONSUMER_BYTES, GROUP_NAME_MAX_BYTES};

impl<'a> Db<'a> {
    pub(super) fn stream(self, key: &[u8]) -> Result<Option<&'a Stream>, Error> {
        match self.any_collection(key)? {
            None => Ok(None),
            Some(Collection::Stream(stream)) => Ok(Some(stream)),
            Some(_) => Err(wrong_type()),
        }
    }

    /// A stream and one of its groups, if both exist.
    pub(super) fn group(self, key: &[u8], name: &[u8]) -> Result<Option<(&'a Stream, &'a Group)>, Error> {
        Ok(self
            .stream(key)?
            .and_then(|stream| Some((stream, stream.group(name)?))))
    }

    /// The growth from creating this consumer, which is 0 if it exists or cannot be created.
    pub(super) fn consumer_growth(self, key: &[u8], group: &[u8], consumer: &[u8]) -> usize {
        match self.group(key, group) {
            Ok(Some((_, group))) if group.consumer(consumer).is_none() => CONSUMER_BYTES + consumer.len(),
            _ => 0,
        }
    }
}

impl DbMut<'_> {
    /// Edits a stream that the caller has found, without a notification. `edit` returns its number of changes.
    pub(super) fn edit_stream(&mut self, key: &[u8], edit: impl FnOnce(&mut Stream) -> usize) -> usize {
        let edit = |collection: &mut Collection| Streams::get_mut(collection).map_or(0, edit);
        self.edit_collection(key, edit).map_or(0, |(changes, _)| changes)
    }

    /// Stores the changed copy of a group, and reports a consumer that was added to it.
    pub(super) fn store_group(&mut self, key: &[u8], name: &[u8], group: Group) {
        self.put_group(key, name, group, true);
    }

    /// The same after a read that found nothing. The key keeps its revision, so `WATCH` and feeds see no change.
    pub(super) fn touch_group(&mut self, key: &[u8], name: &[u8], group: Group) {
        self.put_group(key, name, group, false);
    }

    fn put_group(&mut self, key: &[u8], name: &[u8], group: Group, is_write: bool) {
        let consumers =
            |group: &Group| group.consumers().len() - usize::from(self.read().returned(group).is_some());
        let old = self.read().group(key, name).ok().flatten();
        let has_new_consumer = old.map(|(_, old)| consumers(old)) < Some(consumers(&group));
        let put = |collection: &mut Collection| {
            Streams::get_mut(collection)
                .map(|stream| stream.put_group(name, group))
                .map_or(0, |_| 1)
        };
        match is_write {
            true => _ = self.edit_collection(key, put),
            false => self.touch_collection(key, put),
        }
        if has_new_consumer {
            self.notify(EventClass::Stream, "xgroup-createconsumer", key);
        }
    }
}

/// Checks the name of a group or a consumer that is to be stored.
pub(super) fn check_name(name: &[u8]) -> Result<(), Error> {
    match name.len() {
        ..=GROUP_NAME_MAX_BYTES => Ok(()),
        _ => Err(err(format!(
            "the name of a group or a consumer can have at most {GROUP_NAME_MAX_BYTES} bytes"
        ))),
    }
}

/// Converts a log time.
pub(super) fn unix_ms(db: Db<'_>, time_ms: u64) -> u64 {
    db.store().unix_ms(time_ms)
}
