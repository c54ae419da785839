//! The settings `delivery` and `delivery-except`, from feature level 7.
//!
//! With `at-least-once`, `unconfirmed` records each pop that is a whole command. A transaction or script may have
//! stored the element elsewhere, and a retry under `ONCE` or `SEQ` gets the cached reply, so those are left out.

use std::sync::Arc;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use crate::kv::codec::fields::Reader;
use crate::kv::codec::{Field, enum_field};
use crate::kv::keyspace::hash_words;
use crate::kv::state::unconfirmed::Patterns;
use crate::kv::{Malformed, Store};

/// What the cluster prefers if it cannot know whether the reply to a pop has arrived.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum DeliveryMode {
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
    pub(in crate::kv) mode: DeliveryMode,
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

impl Delivery {
    /// Whether `except` is what the last configuration has set. A `CONFIG SET` may have changed the mode since.
    pub(in crate::kv) fn is_except_configured(&self) -> bool {
        let mut modes = DeliveryMode::ALL.into_iter();
        modes.any(|mode| keys_digest(mode, &self.except_text()) == self.configured)
    }

    pub(in crate::kv) fn covers(&self, key: &[u8]) -> bool {
        self.mode == DeliveryMode::AtLeastOnce
            && !self.except.as_ref().is_some_and(|except| except.matches(key))
    }

    pub(in crate::kv) fn except_text(&self) -> Bytes {
        Patterns::text_of(self.except.as_ref())
    }

    /// Mixes the two settings into a digest, which stays as it is while they have their defaults.
    pub(in crate::kv) fn mix_into(&self, digest: u64) -> u64 {
        match (self.mode, &self.except) {
            (DeliveryMode::AtMostOnce, None) => digest,
            (mode, _) => hash_words([digest, mode as u64, xxh3_64(&self.except_text())]),
        }
    }

    /// The contribution to the state hash. It is 0 until anything is set.
    pub(in crate::kv) fn weight(&self) -> u64 {
        self.mix_into(self.configured ^ u64::from(self.is_mode_configured))
    }

    /// The form in a snapshot: `mode │ delivery-except │ configured │ is_mode_configured`. `None` if all are unset.
    pub(in crate::kv) fn encoded(&self) -> Option<Vec<u8>> {
        let is_set = self.mode != DeliveryMode::default() || self.except.is_some() || self.configured != 0;
        is_set.then(|| {
            let mut out = Vec::new();
            (self.mode, self.except_text()).encode(&mut out);
            (self.configured, self.is_mode_configured).encode(&mut out);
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
        };
        reader.end().map(|()| delivery)
    }
}

impl Store {
    #[inline]
    pub(crate) fn delivers_at_least_once(&self) -> bool {
        self.unconfirmed.delivery().mode == DeliveryMode::AtLeastOnce
    }

    pub(crate) fn delivery_mode(&self) -> DeliveryMode {
        self.unconfirmed.delivery().mode
    }

    /// Whether `at-least-once` is in force because of a configuration.
    pub(crate) fn has_configured_at_least_once(&self) -> bool {
        self.delivers_at_least_once() && self.unconfirmed.delivery().is_mode_configured
    }
}
