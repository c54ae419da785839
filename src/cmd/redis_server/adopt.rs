//! Gives a loaded state the settings that its save carries, and says which it has not taken.
//!
//! A directive overrides them, even with its default value. So does what the state has inherited.

use bytes::Bytes;

use super::flags::Flags;
use crate::base::escape::excerpt;
use crate::base::limits::PATTERNS_MAX_BYTES;
use crate::base::words::counted;
use crate::cmd::warn;
use crate::config::Config;
use crate::kv::{Error, Store};
use crate::server::redis_files::Properties;

pub(super) fn adopt(
    store: &mut Store,
    saved: &Properties,
    flags: &Flags,
    config: &Config,
) -> Result<(), Error> {
    let keys = config.cluster.delivery.as_ref();
    // The leader's entry for these keys would otherwise erase the exceptions.
    if let Some(keys) = keys {
        keys.apply(store)?;
    }
    let takes_cache =
        store.inherited_setting("cache-databases").is_none() && saved.setting("cache-databases").is_some();
    for name in Store::INHERITED {
        let (is_open, directive) = match name {
            "databases" => (true, flags.databases.map(|count| count.to_string())),
            "cache-databases" => (takes_cache, flags.cache.map(|cache| cache.to_string())),
            "maxmemory-policy" => (
                takes_cache || flags.named_policy().is_some(),
                flags.named_policy().map(|policy| policy.name().into()),
            ),
            "delivery" if keys.is_some() => continue,
            "delivery-except" if keys.is_some_and(|keys| keys.except.is_some()) => continue,
            _ => (store.inherited_setting(name).is_none(), None),
        };
        if is_open && let Some(value) = directive.map(Bytes::from).as_ref().or(saved.setting(name)) {
            // `report` names a value that this rejects.
            store.adopt(name, value);
        }
    }
    Ok(())
}

pub(super) fn report(store: &Store, saved: &Properties) {
    let list = |is_applied: bool| {
        let shown = Store::INHERITED.into_iter().filter_map(|name| {
            let value = saved.setting(name)?;
            let is_equal = store.inherited_setting(name).as_ref() == Some(value);
            (is_equal == is_applied).then(|| format!("{name} '{}'", excerpt(value, PATTERNS_MAX_BYTES)))
        });
        Some(Vec::from_iter(shown).join(", ")).filter(|list| !list.is_empty())
    };
    if let Some(applied) = list(true) {
        warn(format_args!("settings as in the save: {applied}"));
    }
    if let Some(others) = list(false) {
        warn(format_args!(
            "these settings of the save are not applied: {others}. Directives and the settings of a replaced data \
             directory come first; change them with CONFIG SET"
        ));
    }
    if let Some(count) = saved.users().filter(|_| store.users().is_empty()) {
        warn(format_args!(
            "users are missing: the node had {} from ACL SETUSER, and a save includes none",
            counted(count, "user")
        ));
    }
}
