//! The settings `delivery` and `delivery-except`, from feature level 7.
//!
//! With `at-least-once`, `unconfirmed` records each pop that is a whole command. A transaction or script may have
//! stored the element elsewhere, and a retry under `ONCE` or `SEQ` gets the cached reply, so those are left out.
//!
//! From level 9, `at-least-once` is in force unless a configuration or a `CONFIG SET` has chosen the other mode. The
//! lower levels store a `CONFIG SET delivery at-most-once` like the absence of a choice.

use std::sync::Arc;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use crate::kv::codec::fields::Reader;
use crate::kv::codec::{Field, enum_field};
use crate::kv::keyspace::hash_words;
use crate::kv::state::unconfirmed::Patterns;
use crate::kv::{FeatureLevel, Malformed, Store};

/// What the cluster prefers if it cannot know whether the reply to a pop has arrived.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum DeliveryMode {
    /// What an empty state stores.
    #[default]
    AtMostOnce,
    AtLeastOnce,
}

enum_field!(DeliveryMode, "unknown mode of delivery"; 0 => AtMostOnce, 1 => AtLeastOnce);

impl DeliveryMode {
    const ALL: [DeliveryMode; 2] = [DeliveryMode::AtMostOnce, DeliveryMode::AtLeastOnce];
    /// The values, for error messages.
    pub(crate) const NAMES: &str = "at-most-once, at-least-once";

    pub(crate) fn parse(text: &str) -> Option<DeliveryMode> {
        let mut all = DeliveryMode::ALL.into_iter();
        all.find(|mode| mode.name().eq_ignore_ascii_case(text))
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            DeliveryMode::AtMostOnce => "at-most-once",
            DeliveryMode::AtLeastOnce => "at-least-once",
        }
    }
}

#[derive(Clone, Debug, Default)]
pub(in crate::kv) struct Delivery {
    /// See [`Delivery::mode_at`] for the mode in force.
    pub(in crate::kv) mode: DeliveryMode,
    /// Whether `at-most-once` was chosen at level 9 or later, and without any configuration.
    pub(in crate::kv) is_declined: bool,
    pub(in crate::kv) except: Option<Arc<Patterns>>,
    /// The digest of the values that a leader's configuration has set last, or 0.
    pub(in crate::kv) configured: u64,
    /// Whether `mode` comes from that configuration, and not from a later `CONFIG SET`.
    pub(in crate::kv) is_mode_configured: bool,
}

/// The value of [`Delivery::configured`] for these keys.
pub(in crate::kv) fn keys_digest(mode: DeliveryMode, except: &[u8]) -> u64 {
    hash_words([mode as u64, xxh3_64(except)]).max(1)
}

/// The keys from which whole pops are recorded, for a caller without a state.
#[derive(Clone, Debug, Default)]
pub(crate) struct RecordedKeys {
    is_on: bool,
    except: Option<Arc<Patterns>>,
}

impl RecordedKeys {
    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        self.is_on && !self.except.as_ref().is_some_and(|except| except.matches(key))
    }
}

impl Delivery {
    /// The mode that an operator is known to have chosen.
    pub(in crate::kv) fn chosen(&self) -> Option<DeliveryMode> {
        (self.mode == DeliveryMode::AtLeastOnce || self.is_declined || self.configured != 0)
            .then_some(self.mode)
    }

    pub(in crate::kv) fn mode_at(&self, level: FeatureLevel) -> DeliveryMode {
        self.chosen().unwrap_or(match level >= FeatureLevel::V9 {
            true => DeliveryMode::AtLeastOnce,
            false => DeliveryMode::AtMostOnce,
        })
    }

    /// Takes a mode that does not come from a configuration.
    pub(in crate::kv) fn choose(&mut self, mode: DeliveryMode, level: FeatureLevel) {
        (self.mode, self.is_mode_configured) = (mode, false);
        self.is_declined =
            mode == DeliveryMode::AtMostOnce && self.configured == 0 && level >= FeatureLevel::V9;
    }

    /// Whether `except` is what the last configuration has set. A `CONFIG SET` may have changed the mode since.
    pub(in crate::kv) fn is_except_configured(&self) -> bool {
        let mut modes = DeliveryMode::ALL.into_iter();
        modes.any(|mode| keys_digest(mode, &self.except_text()) == self.configured)
    }

    pub(in crate::kv) fn excepts(&self, key: &[u8]) -> bool {
        self.except.as_ref().is_some_and(|except| except.matches(key))
    }

    pub(in crate::kv) fn except_text(&self) -> Bytes {
        Patterns::text_of(self.except.as_ref())
    }

    /// Mixes the two settings into a digest, which stays as it is while they have their defaults.
    pub(in crate::kv) fn mix_into(&self, digest: u64) -> u64 {
        let digest = digest.wrapping_add(self.is_declined.into());
        match (self.mode, &self.except) {
            (DeliveryMode::AtMostOnce, None) => digest,
            (mode, _) => hash_words([digest, mode as u64, xxh3_64(&self.except_text())]),
        }
    }

    /// The contribution to the state hash. It is 0 until anything is set.
    pub(in crate::kv) fn weight(&self) -> u64 {
        self.mix_into(self.configured ^ u64::from(self.is_mode_configured))
    }

    /// The form in a snapshot: `mode │ delivery-except │ configured │ is_mode_configured`. `None` if all are unset. A
    /// further `true` stands for `is_declined`.
    pub(in crate::kv) fn encoded(&self) -> Option<Vec<u8>> {
        let is_set = self.chosen().is_some() || self.except.is_some();
        is_set.then(|| {
            let mut out = Vec::new();
            (self.mode, self.except_text()).encode(&mut out);
            (self.configured, self.is_mode_configured).encode(&mut out);
            if self.is_declined {
                true.encode(&mut out);
            }
            out
        })
    }

    pub(in crate::kv) fn decode(encoded: Bytes) -> Result<Delivery, Malformed> {
        let mut reader = Reader::new(encoded);
        let (mode, text): (DeliveryMode, Bytes) = reader.field()?;
        let delivery = Delivery {
            mode,
            except: Patterns::parse(&text).map_err(|_| reader.malformed("delivery-except too long"))?,
            configured: reader.field()?,
            is_mode_configured: reader.field()?,
            is_declined: !reader.is_empty() && reader.field()?,
        };
        reader.end().map(|()| delivery)
    }
}

impl Store {
    #[inline]
    pub(crate) fn delivers_at_least_once(&self) -> bool {
        self.delivery_mode() == DeliveryMode::AtLeastOnce
    }

    pub(crate) fn delivery_mode(&self) -> DeliveryMode {
        self.unconfirmed.delivery().mode_at(self.level())
    }

    pub(crate) fn recorded_keys(&self) -> RecordedKeys {
        RecordedKeys {
            is_on: self.delivers_at_least_once(),
            except: self.unconfirmed.delivery().except.clone(),
        }
    }

    /// The mode in force, if a configuration has set it and it is not the default.
    pub(crate) fn configured_exception(&self) -> Option<DeliveryMode> {
        let (own, default) = (
            self.unconfirmed.delivery(),
            Delivery::default().mode_at(self.level()),
        );
        (own.is_mode_configured && own.mode != default).then_some(own.mode)
    }
}
