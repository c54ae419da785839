//! The changes of the connection's state that the proxy has yet to get.
//!
//! Later requests of a pipeline may have changed the state again when a checkpoint is sent. So each change has the
//! number of the first request that it applies to, and waits for a checkpoint that has reached that.

use std::collections::VecDeque;

use bytes::Bytes;

use crate::client::commands::login::Login;
use crate::kv::Watch;
use crate::node::TopicKind;
use crate::wire::link::Change;
use crate::wire::link_state::{
    LOGIN, NAMES, SETTINGS, SavedLogin, SavedNames, SavedSettings, SavedTopic, SavedTracking, SavedWatch,
    TOPIC, TRACKING, Value, WATCH,
};

/// Each with its byte in a key, and the command that subscribes.
pub(crate) const TOPIC_KINDS: [(TopicKind, u8, &str); 3] = [
    (TopicKind::Channel, 0, "SUBSCRIBE"),
    (TopicKind::Pattern, 1, "PSUBSCRIBE"),
    (TopicKind::Shard, 2, "SSUBSCRIBE"),
];

#[derive(Default)]
pub(crate) struct Saved {
    /// Bounded by the requests in the pipeline.
    numbered: VecDeque<(u64, Change)>,
    /// The changes since the last call of [`Saved::number`].
    new: Vec<Change>,
    /// Whether the names or the options of tracking may have changed since then.
    pub(crate) is_outdated: bool,
    /// The value for the topics that are being added.
    pub(crate) topic: SavedTopic,
    /// Whether an entry was too long for a frame.
    pub(crate) is_incomplete: bool,
    settings: SavedSettings,
    names: SavedNames,
    tracking: Option<SavedTracking>,
    watches: usize,
}

impl Saved {
    /// For a connection whose proxy has this many watches. The small entries are simply sent again.
    pub(crate) fn restored(watches: usize) -> Saved {
        Saved {
            watches,
            is_outdated: true,
            ..Saved::default()
        }
    }

    pub(crate) fn set_login(&mut self, login: Option<&Login>) {
        let saved = login.map(|login| SavedLogin {
            user: login.user.clone(),
            password: login.password.as_bytes().into(),
        });
        // An open transaction can have any number of logins.
        self.new.retain(|change| change.key != [LOGIN][..]);
        self.set(&[&[LOGIN]], saved.as_ref().map(Value::to_bytes));
    }

    pub(crate) fn set_topic(&mut self, kind: TopicKind, name: &[u8], subscribes: bool) {
        for (_, byte, _) in TOPIC_KINDS.into_iter().filter(|known| known.0 == kind) {
            self.set(&[&[TOPIC, byte], name], subscribes.then(|| self.topic.to_bytes()));
        }
    }

    pub(crate) fn clear_topics(&mut self) {
        self.clear(TOPIC);
    }

    pub(crate) fn set_settings(&mut self, settings: SavedSettings) {
        if std::mem::replace(&mut self.settings, settings) != settings {
            self.set(&[&[SETTINGS]], Some(settings.to_bytes()));
        }
    }

    pub(crate) fn set_names(&mut self, names: SavedNames) {
        if self.names != names {
            self.set(&[&[NAMES]], Some(names.to_bytes()));
            self.names = names;
        }
    }

    pub(crate) fn set_tracking(&mut self, tracking: Option<SavedTracking>) {
        if self.tracking != tracking {
            self.set(&[&[TRACKING]], tracking.as_ref().map(Value::to_bytes));
            self.tracking = tracking;
        }
    }

    /// One request either adds watches or removes all. `since` is the applied index.
    pub(crate) fn set_watches(&mut self, watches: &[Watch], since: u64) {
        let known = std::mem::replace(&mut self.watches, watches.len());
        if watches.len() < known {
            self.clear(WATCH);
        }
        for (position, watch) in watches.iter().enumerate().skip(known) {
            let saved = SavedWatch {
                db: watch.db.get().into(),
                key: watch.key.clone(),
                revision: watch.revision,
                since,
            };
            self.set(
                &[&[WATCH], &(position as u64).to_be_bytes()],
                Some(saved.to_bytes()),
            );
        }
    }

    /// Makes the new changes apply from the request with this number on.
    pub(crate) fn number(&mut self, number: u64) {
        self.numbered.extend(
            std::mem::take(&mut self.new)
                .into_iter()
                .map(|change| (number, change)),
        );
    }

    /// Removes the oldest change, if it applies to the request with this number.
    pub(crate) fn pop(&mut self, number: u64) -> Option<Change> {
        self.numbered.front().filter(|(first, _)| *first <= number)?;
        let (_, change) = self.numbered.pop_front()?;
        if self.numbered.is_empty() {
            self.numbered = VecDeque::new();
        }
        Some(change)
    }

    fn set(&mut self, key: &[&[u8]], value: Option<Bytes>) {
        self.new.push(Change {
            key: key.concat().into(),
            value,
            is_prefix: false,
        });
    }

    fn clear(&mut self, prefix: u8) {
        self.new.push(Change {
            key: vec![prefix].into(),
            value: None,
            is_prefix: true,
        });
    }
}
