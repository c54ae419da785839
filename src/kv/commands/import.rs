//! `IMPORT`, with which `raftline import` writes many keys at once, and takes and releases ownership of the cluster.
//! See `state::import`.

use std::collections::BTreeMap;

use super::generic::keys::notify_if_replaced;
use super::prelude::*;
use super::sessions::{DEFAULT_TTL_MS, OpenSession};
use crate::base::limits::IMPORTED_MAX_BYTES;
use crate::base::words::counted;
use crate::kv::rdb::{self, Clock};
use crate::kv::state::ownership::Access;
use crate::kv::types::value::Value;
use crate::kv::{Import, LIFE_MAX_MS, Moment, Store};

impl<A: Parsed> CommandSpec<A> {
    pub(super) const IMPORT: &'static [Self] = &[spec("IMPORT", -2, WRITE, &[])
        .syntax("BEGIN|RESUME|RESET|COPYING|COPIED|END|KEYS|HELP")
        .summary(
            "writes encoded keys, or reserves writing for one session, for raftline import; see HELP IMPORT",
        )
        .subcommands(Self::IMPORT_SUBCOMMANDS)];

    const IMPORT_SUBCOMMANDS: &'static [Self] = &[
        spec("BEGIN", 2, NO_SCRIPT, &[])
            .summary("if the cluster is empty, opens a session that alone may write; returns its id")
            .parser(|_| write(BeginImport {})),
        spec("RESUME", 2, NO_SCRIPT, &[])
            .summary(
                "replaces that session if the copy is complete; returns the new id, or nil without an import",
            )
            .parser(|_| write(TakeOverImport { keeps_copy: true })),
        spec("RESET", 2, NO_SCRIPT, &[])
            .summary("like RESUME for any copy, which then counts as incomplete")
            .parser(|_| write(TakeOverImport { keeps_copy: false })),
        subcommand("COPYING", 2)
            .summary("under that session's SEQ, marks the copy as incomplete")
            .parser(|_| write(MarkCopy { is_complete: false })),
        subcommand("COPIED", 2)
            .summary("under that session's SEQ, marks the copy as complete")
            .parser(|_| write(MarkCopy { is_complete: true })),
        subcommand("END", 2)
            .summary("under that session's SEQ, lets all clients write again")
            .parser(|_| write(EndImport {})),
        spec(
            "KEYS",
            -4,
            DENY_OOM | DANGEROUS | NO_SCRIPT | OPTIONAL_KEYS,
            &[Key::Overwrite.rest(4)],
        )
        .denied_with(&["RESTORE"])
        .syntax("NX|REPLACE values [key …]")
        .summary(
            "creates the keys from their encoded values; returns the positions of those that NX has skipped",
        )
        .parser(import_keys),
        Self::HELP,
    ];
}

operations! {
    writes {
        205 => V4("IMPORT") BeginImport {} in Scope::Owned(Access::Create), NEEDS_SYNC;
        // If an import has filled the disks, no key can be deleted without this.
        206 => V4("IMPORT") TakeOverImport { keeps_copy: bool }
            in Scope::Owned(Access::Create), ONLY_REMOVES | NEEDS_SYNC;
        207 => V4("IMPORT") MarkCopy { is_complete: bool }
            in Scope::Everything, CONFLICTS_WITH_IMPORT | when(!is_complete, ONLY_REMOVES);
        208 => V4("IMPORT") EndImport {} in Scope::Everything, CONFLICTS_WITH_IMPORT | ONLY_REMOVES;
        // `values` is a series, as `rdb` defines it, and the numbers are its `SeriesSize`.
        229 => V9("IMPORT KEYS") ImportKeys {
            keys: Vec<Bytes>, replace: bool, elements: u64, bytes: u64, values: Bytes
        } in Scope::Keys(keys), REPLACES_KEYS;
    }
    reads {}
}

fn import_keys<A: Parsed>(args: &Args<'_>) -> Result<A, Error> {
    let (replace, values, keys) = (args.is(2, "REPLACE"), args.owned(3), args.rest(4));
    if !replace && !args.is(2, "NX") {
        return Err(args.syntax(2));
    }
    if values.len() > IMPORTED_MAX_BYTES {
        let kib = IMPORTED_MAX_BYTES >> 10;
        return Err(err(format!(
            "the values of IMPORT KEYS exceed {kib} KiB; nothing was done"
        )));
    }
    let size = rdb::measure_series(&values)?;
    if size.values != keys.len() {
        let (keys, values) = (counted(keys.len(), "key"), counted(size.values, "value"));
        return Err(err(format!(
            "IMPORT KEYS has {keys}, but {values}; nothing was done"
        )));
    }
    write(ImportKeys {
        keys,
        replace,
        elements: size.elements,
        bytes: size.bytes,
        values,
    })
}

impl WriteOp for ImportKeys {
    fn cost(&self, db: Db<'_>, is_next: bool) -> Cost {
        let names: usize = self.keys.iter().map(Bytes::len).sum();
        let bytes = usize::try_from(self.bytes).unwrap_or(usize::MAX);
        let growth = bytes.saturating_add(names);
        if !self.replace {
            let skips_all = is_next && self.keys.iter().all(|key| db.get(key).is_some());
            return Cost::new(if skips_all { 0 } else { growth }, bytes);
        }
        // A key that is named twice is freed once.
        let keys = self.keys.iter();
        let old =
            BTreeMap::from_iter(keys.filter_map(|key| Some((key, db.overwritten(key, is_next)?.bytes()))));
        let freed: usize = old.iter().map(|(key, bytes)| key.len() + bytes).sum();
        Cost::new(growth.saturating_sub(freed), bytes)
    }

    fn run(&self, db: &mut DbMut<'_>, budget: &mut Budget, _: &User) -> Result<Reply, Error> {
        let values = rdb::restore_series(&self.values, Clock::of(db.read().store()), budget)?;
        let mut skipped = Vec::new();
        for (position, (key, (value, unix_ms))) in self.keys.iter().zip(values).enumerate() {
            let exists = db.get_for_write(key).is_some();
            if exists && !self.replace {
                skipped.push(integer(position));
                continue;
            }
            let at_ms = unix_ms.and_then(|unix_ms| db.read().resolve(Moment::At(unix_ms)));
            match (at_ms.map(|at_ms| db.read().future_expiry(at_ms)), value) {
                (Some(None), _) => db.delete(key),
                (expiry, Value::String(string)) => {
                    db.put(key, &string, Lifetime::until(expiry.flatten()));
                    db.notify(EventClass::String, "set", key);
                    if expiry.is_some() {
                        db.notify(EventClass::Generic, "expire", key);
                    }
                }
                (expiry, value) => {
                    if exists {
                        notify_if_replaced(db, key);
                    }
                    db.put_value(key, value, Lifetime::until(expiry.flatten()));
                    db.notify(EventClass::Generic, "restore", key);
                }
            }
        }
        Ok(Reply::List(skipped))
    }
}

/// Opens the session that owns the cluster, and closes that of the previous owner, which can then never write again.
fn open_owner(db: &mut DbMut<'_>, budget: &mut Budget, user: &User, has_copy: bool) -> Result<Reply, Error> {
    // The source may be idle for any time.
    let reply = OpenSession { life_ms: LIFE_MAX_MS }.run(db, budget, user)?;
    let store = db.store_mut();
    if let Reply::Integer(id) = reply
        && let Some(previous) = store.settings.import.replace(Import {
            session: id.cast_unsigned(),
            has_copy,
        })
    {
        store.sessions.remove(&previous.session);
    }
    Ok(reply)
}

/// The source's deletions, and each new copy, would destroy any other data.
fn check_empty(store: &Store) -> Result<(), Error> {
    let content = match (store.len(), store.libraries().count(), store.revocable_pops()) {
        (0, 0, 0) => return Ok(()),
        (0, 0, pops) => counted(pops, "unconfirmed pop"),
        (0, _, _) => "function libraries".into(),
        (keys, _, _) => counted(keys, "key"),
    };
    Err(err(format!(
        "import --follow needs an empty cluster, but this one has {content}; to delete them, run FLUSHALL and \
         FUNCTION FLUSH"
    )))
}

fn no_import() -> Error {
    err("no import owns the cluster; nothing was done")
}

impl WriteOp for BeginImport {
    fn cost(&self, _: Db<'_>, _: bool) -> Cost {
        Cost::NONE
    }

    fn run(&self, db: &mut DbMut<'_>, budget: &mut Budget, user: &User) -> Result<Reply, Error> {
        let store = db.read().store();
        let checked = match store.import() {
            _ if !user.has_all_keys() => Err(user.denied_range()),
            Some(import) => Err(import.rejection()),
            None => check_empty(store),
        };
        checked.and_then(|()| open_owner(db, budget, user, false))
    }
}

impl WriteOp for TakeOverImport {
    fn run(&self, db: &mut DbMut<'_>, budget: &mut Budget, user: &User) -> Result<Reply, Error> {
        match db.read().store().import() {
            _ if !user.has_all_keys() => Err(user.denied_range()),
            None => Ok(Reply::Nil),
            Some(import) if self.keeps_copy && !import.has_copy => Err(err(
                "the copy is incomplete; nothing was done: delete it with raftline import --abort",
            )),
            Some(_) => open_owner(db, budget, user, self.keeps_copy),
        }
    }

    fn finds_keys(&self, db: Db<'_>) -> bool {
        db.store().import().is_some()
    }
}

impl WriteOp for MarkCopy {
    fn cost(&self, _: Db<'_>, _: bool) -> Cost {
        Cost::NONE
    }

    fn run(&self, db: &mut DbMut<'_>, _: &mut Budget, _: &User) -> Result<Reply, Error> {
        let Some(import) = &mut db.store_mut().settings.import else {
            return Err(no_import());
        };
        import.has_copy = self.is_complete;
        Ok(Reply::Ok)
    }
}

impl WriteOp for EndImport {
    fn run(&self, db: &mut DbMut<'_>, _: &mut Budget, _: &User) -> Result<Reply, Error> {
        let store = db.store_mut();
        let Some(import) = store.settings.import.take() else {
            return Err(no_import());
        };
        // The session remains for a retry of this command, and then expires like any other.
        store
            .sessions
            .update(&import.session, |session| session.ttl_ms = DEFAULT_TTL_MS);
        Ok(Reply::Ok)
    }

    fn finds_keys(&self, db: Db<'_>) -> bool {
        db.store().import().is_some()
    }
}
