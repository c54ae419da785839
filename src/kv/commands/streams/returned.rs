//! The entries that a group gave to a waiter whose node did not accept them.
//!
//! Other consumers may have read later entries by then, so the group cannot move back. From feature level 4, such
//! entries are pending for a reserved consumer, and `>` delivers them before any new entry.

use super::delivery::GroupRead;
use super::prelude::*;
use crate::kv::Shape;
use crate::kv::legacy::rules;
use crate::kv::types::stream::Consumer;

pub(super) const RETURNED: &[u8] = b"__raftline__:returned";

impl Db<'_> {
    /// The consumer that holds the group's returned entries.
    pub(super) fn returned(self, group: &Group) -> Option<&Consumer> {
        group
            .consumer(RETURNED)
            .filter(|_| rules::reserves_returned_consumer(self.store().level()))
    }

    pub(super) fn returned_len(self, group: &Group) -> usize {
        self.returned(group).map_or(0, Consumer::pending_len)
    }
}

impl GroupRead {
    /// Returns the entries in a reply of this command to their groups.
    pub(super) fn return_entries(&self, db: &mut DbMut<'_>, reply: &Reply) {
        let Shape::NestedMap(streams) = reply.shape() else {
            return;
        };
        let now_ms = db.read().time_ms();
        for stream in streams.chunks(2) {
            if let [Reply::Value(key), Reply::List(entries)] = stream
                && let Ok(Some((_, old))) = db.read().group(key, &self.group)
            {
                let mut group = old.clone();
                for id in entries
                    .iter()
                    .filter_map(id_of)
                    .filter(|id| self.still_holds(old, *id))
                {
                    group.put_consumer(RETURNED, now_ms, None);
                    group.assign(id, RETURNED, now_ms, 0);
                }
                db.store_group(key, &self.group, group);
            }
        }
    }

    /// Whether all entries in a reply of this command still exist, and would return to their groups.
    pub(super) fn finds_entries(&self, db: Db<'_>, reply: &Reply) -> bool {
        let Shape::NestedMap(streams) = reply.shape() else {
            return true;
        };
        streams.chunks(2).all(|pair| {
            if let [Reply::Value(key), Reply::List(entries)] = pair
                && let Ok(Some((stream, group))) = db.group(key, &self.group)
            {
                return entries
                    .iter()
                    .filter_map(id_of)
                    .all(|id| stream.get(id).is_some() && self.still_holds(group, id));
            }
            false
        })
    }

    /// Whether no client has claimed, acknowledged or read the entry since, or moved the group back.
    fn still_holds(&self, group: &Group, id: StreamId) -> bool {
        let is_untouched = match group.delivery(id) {
            Some(delivery) => *delivery.consumer == *self.consumer && delivery.count == 1,
            None => self.skips_pending,
        };
        is_untouched && id <= group.last_id
    }
}

fn id_of(entry: &Reply) -> Option<StreamId> {
    match entry.shape() {
        Shape::Array([Reply::Value(id), _]) => StreamId::parse(id, 0),
        _ => None,
    }
}
