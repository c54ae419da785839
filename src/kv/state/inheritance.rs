//! What a state that is loaded from Redis's files takes from the one that it replaces, or from a save's properties.

use std::sync::Arc;

use bytes::Bytes;

use crate::kv::legacy::rules;
use crate::kv::state::unconfirmed::Patterns;
use crate::kv::{DATABASES_DEFAULT, DATABASES_MAX, DbSet, DeliveryMode, Policy, Store};

impl Store {
    /// The settings that a state [inherits](Store::inherit), in the order in which to [adopt](Store::adopt) them.
    pub(crate) const INHERITED: [&str; 6] = [
        "databases",
        "cache-databases",
        "maxmemory-policy",
        "delivery",
        "delivery-except",
        "redeliver-keys",
    ];

    /// An empty state with only what another can [`inherit`](Store::inherit) from this one.
    pub(crate) fn inheritance(&self) -> Store {
        let mut empty = Store::new();
        empty.settings.level = self.level();
        empty.inherit(self)
    }

    /// Takes the users of a state that this one replaces, and its settings other than `maxmemory` and a
    /// policy without cache databases, which could evict the loaded keys.
    /// A loaded state has at least feature level 5, so anything newer needs a check.
    pub(crate) fn inherit(mut self, old: &Store) -> Store {
        self.users = Arc::clone(&old.users);
        if let Some(patterns) = old.unconfirmed.patterns() {
            self.unconfirmed.set_patterns(&patterns.text);
        }
        if rules::has_delivery(self.level()) {
            self.unconfirmed.set_delivery(old.unconfirmed.delivery().clone());
        }
        let (new, old) = (&mut self.settings, &old.settings);
        new.added_databases = new.added_databases.max(old.added_databases);
        (new.events, new.stream_node_entries) = (old.events, old.stream_node_entries);
        if old.cache.is_some() {
            (new.cache, new.eviction.policy) = (old.cache, old.eviction.policy);
        }
        self
    }

    /// One of [`Store::INHERITED`] as `CONFIG SET` takes it, unless it is unset. The policy counts only with cache
    /// databases.
    pub(crate) fn inherited_setting(&self, name: &str) -> Option<Bytes> {
        let (settings, delivery) = (&self.settings, self.unconfirmed.delivery());
        Some(match name {
            "databases" if settings.added_databases > 0 => self.databases().to_string().into(),
            "cache-databases" => settings.cache?.to_string().into(),
            "maxmemory-policy" => settings.cache.and(settings.eviction.policy)?.name().into(),
            "delivery" => delivery.chosen()?.name().into(),
            "delivery-except" => delivery.except.as_ref()?.text.clone(),
            "redeliver-keys" => self.unconfirmed.patterns()?.text.clone(),
            _ => return None,
        })
    }

    /// Sets one of them in a loaded state. Returns `None`, without a change, if the value is invalid or does not apply.
    pub(crate) fn adopt(&mut self, name: &str, value: &[u8]) -> Option<()> {
        let (text, has_delivery) = (str::from_utf8(value).ok(), rules::has_delivery(self.level()));
        let mut delivery = self.unconfirmed.delivery().clone();
        match name {
            "databases" => self.extend_databases(text?.parse().ok().filter(|count| *count <= DATABASES_MAX)?),
            "cache-databases" => {
                let cache = DbSet::parse(text?)?;
                self.extend_databases(cache.end());
                self.set_cache(cache);
            }
            "maxmemory-policy" if self.settings.cache.is_some() => {
                self.set_policy(Policy::parse(text?)?, None)
            }
            "delivery" if has_delivery => delivery.choose(DeliveryMode::parse(text?)?, self.level()),
            "delivery-except" if has_delivery => delivery.except = Patterns::parse(value).ok()?,
            "redeliver-keys" => self.unconfirmed.set_patterns(value).then_some(())?,
            _ => return None,
        }
        self.unconfirmed.set_delivery(delivery);
        Some(())
    }

    pub(in crate::kv) fn extend_databases(&mut self, count: u16) {
        self.settings.added_databases = count.max(self.databases()).saturating_sub(DATABASES_DEFAULT);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::FeatureLevel;

    const VALUES: [&[u8]; 6] = [
        b"32",
        b"1 20",
        b"volatile-ttl",
        b"at-least-once",
        b"a* \xff",
        b"jobs",
    ];

    #[test]
    fn adopted_settings_read_back_and_are_inherited() {
        let mut store = Store::at_level(FeatureLevel::LATEST);
        for (name, value) in Store::INHERITED.into_iter().zip(VALUES) {
            assert_eq!(store.inherited_setting(name), None);
            store.adopt(name, value).unwrap();
            assert_eq!(store.inherited_setting(name).unwrap(), value);
        }
        assert_eq!(store.inheritance().sum(), store.sum());
    }

    #[test]
    fn a_value_that_is_invalid_or_does_not_apply_changes_nothing() {
        let long = "x".repeat(1025);
        for (level, name, value) in [
            (8, "databases", "1025"),
            (8, "cache-databases", "1024"),
            (8, "maxmemory-policy", "allkeys-lru"),
            (8, "delivery", "twice"),
            (8, "delivery-except", &long),
            (8, "redeliver-keys", &long),
            (6, "delivery", "at-least-once"),
            (6, "delivery-except", "a"),
        ] {
            let mut store = Store::at_level(FeatureLevel(level));
            assert_eq!(store.adopt(name, value.as_bytes()), None, "{name}");
            assert_eq!(store.sum(), Store::at_level(FeatureLevel(level)).sum());
        }
    }
}
