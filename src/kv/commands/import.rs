//! `IMPORT`, with which `raftline import` takes and releases ownership of the cluster. See `state::import`.

use super::prelude::*;
use super::sessions::{DEFAULT_TTL_MS, OpenSession};
use crate::base::words::counted;
use crate::kv::state::ownership::Access;
use crate::kv::{Import, LIFE_MAX_MS, Store};

impl<A: Parsed> CommandSpec<A> {
    pub(super) const IMPORT: &'static [Self] = &[spec("IMPORT", -2, WRITE, &[])
        .syntax("BEGIN|RESUME|RESET|COPYING|COPIED|END|HELP")
        .summary("reserves writing for one session, as raftline import --follow does; see HELP IMPORT")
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
        Self::HELP,
    ];
}

operations! {
    writes {
        205 => V4("IMPORT") BeginImport {} in Scope::Owned(Access::Create);
        // If an import has filled the disks, no key can be deleted without this.
        206 => V4("IMPORT") TakeOverImport { keeps_copy: bool } in Scope::Owned(Access::Create), ONLY_REMOVES;
        207 => V4("IMPORT") MarkCopy { is_complete: bool }
            in Scope::Everything, CONFLICTS_WITH_IMPORT | when(!is_complete, ONLY_REMOVES);
        208 => V4("IMPORT") EndImport {} in Scope::Everything, CONFLICTS_WITH_IMPORT | ONLY_REMOVES;
    }
    reads {}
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
