//! `EVAL` and its variants, and `SCRIPT`. See `kv::scripts` for what becomes of a script request.

use super::prelude::*;
use crate::kv::state::script_cache::SOURCE_MAX_BYTES;
use crate::kv::{ScriptAction, ScriptRequest, Sha};

impl<A: Parsed> CommandSpec<A> {
    pub(super) const SCRIPTS: &'static [Self] = &[
        spec(
            "EVAL",
            -3,
            WRITE | NO_SCRIPT | OPTIONAL_KEYS,
            &[Key::Modify.counted(2)],
        )
        .syntax("script numkeys [key …] [arg …]")
        .summary("runs a Lua script atomically and returns its result")
        .parser(|args| eval(args, by_source(args.owned(1), ScriptAction::Eval)?)),
        spec(
            "EVALSHA",
            -3,
            WRITE | NO_SCRIPT | OPTIONAL_KEYS,
            &[Key::Modify.counted(2)],
        )
        .syntax("sha1 numkeys [key …] [arg …]")
        .summary("like EVAL, for a cached script; NOSCRIPT if it is not cached")
        .parser(|args| eval(args, by_id(args.bytes(1), ScriptAction::Eval))),
        spec(
            "EVAL_RO",
            -3,
            READ | NO_SCRIPT | OPTIONAL_KEYS,
            &[Key::Read.counted(2)],
        )
        .syntax("script numkeys [key …] [arg …]")
        .summary("like EVAL, but the script may not write")
        .parser(|args| eval(args, by_source(args.owned(1), ScriptAction::EvalReadOnly)?)),
        spec(
            "EVALSHA_RO",
            -3,
            READ | NO_SCRIPT | OPTIONAL_KEYS,
            &[Key::Read.counted(2)],
        )
        .syntax("sha1 numkeys [key …] [arg …]")
        .summary("like EVALSHA, but the script may not write")
        .parser(|args| eval(args, by_id(args.bytes(1), ScriptAction::EvalReadOnly))),
        spec("SCRIPT", -2, WRITE | NO_SCRIPT, &[])
            .syntax("LOAD|EXISTS|FLUSH|KILL|HELP …")
            .summary("manages the cluster's script cache, or stops the running script")
            .subcommands(Self::SCRIPT_SUBCOMMANDS),
    ];

    const SCRIPT_SUBCOMMANDS: &'static [Self] = &[
        // Not `CHANGES_ALL_SHARDS`: clients need it to use the working shards, and repeat it after NOSCRIPT.
        subcommand("LOAD", 3)
            .routed(Fanout::AllNodes, Aggregation::AllSucceeded)
            .syntax("script")
            .summary("caches a script on all nodes and returns its SHA-1")
            .parser(|args| submit(by_source(args.owned(2), ScriptAction::Load)?)),
        subcommand("EXISTS", -3)
            .routed(Fanout::AllShards, Aggregation::And)
            .syntax("sha1 …")
            .summary("returns 1 for each script that is cached, otherwise 0")
            .parser(|args| read(ScriptsExist { ids: args.rest(2) })),
        spec("FLUSH", -2, CHANGES_ALL_SHARDS, &[])
            .routed(Fanout::AllNodes, Aggregation::AllSucceeded)
            .syntax("[ASYNC|SYNC]")
            .summary("empties the cache")
            .parser(flush),
        subcommand("KILL", 2)
            .routed(Fanout::AllShards, Aggregation::OneSucceeded)
            .summary("stops the running script and discards its writes")
            .parser(|_| request(ScriptAction::Kill, None)),
        Self::HELP,
    ];
}

operations! {
    writes {
        // On a full disk, a client must still be able to load the script that releases its lock.
        62 => V2("SCRIPT") AddScript { source: Bytes, is_loaded: bool } in Scope::Keys(&[]), ONLY_REMOVES;
        63 => V2("SCRIPT") FlushScripts {} in Scope::Everything, ONLY_REMOVES;
    }
    reads {
        60 => V2("SCRIPT") ScriptsExist { ids: Vec<Bytes> } in Scope::Keys(&[]), UNMETERED;
    }
}

fn by_source(source: Bytes, action: ScriptAction) -> Result<ScriptRequest, Error> {
    check_length(&source)?;
    let (id, source) = (Sha::of(&source), Some(source));
    Ok(ScriptRequest {
        action,
        id,
        source,
        ..ScriptRequest::default()
    })
}

/// A malformed SHA-1 becomes one that no script has: as in Redis, it fails when it runs, not when it is queued.
fn by_id(hex: &[u8], action: ScriptAction) -> ScriptRequest {
    let id = Sha::parse(hex).unwrap_or_default();
    ScriptRequest {
        action,
        id,
        ..ScriptRequest::default()
    }
}

pub(super) fn check_length(source: &[u8]) -> Result<(), Error> {
    match source.len() {
        0..=SOURCE_MAX_BYTES => Ok(()),
        len => Err(err(format!(
            "a script can be at most {SOURCE_MAX_BYTES} bytes long; this one has {len}"
        ))),
    }
}

/// Adds the keys and arguments that follow `numkeys`.
pub(super) fn eval<A: Parsed>(args: &Args<'_>, mut request: ScriptRequest) -> Result<A, Error> {
    let keys = usize::try_from(args.integer(2)?).map_err(|_| err("Number of keys can't be negative"))?;
    if keys > args.len() - 3 {
        return Err(err("Number of keys can't be greater than number of args"));
    }
    request.keys = (3..3 + keys).map(|at| args.owned(at)).collect();
    request.args = (3 + keys..args.len()).map(|at| args.owned(at)).collect();
    submit(request)
}

fn submit<A: Parsed>(request: ScriptRequest) -> Result<A, Error> {
    write(Mutation::Script(Box::new(request)))
}

/// A request for the leader's interpreter that names no script.
pub(super) fn request<A: Parsed>(action: ScriptAction, operand: Option<Bytes>) -> Result<A, Error> {
    submit(ScriptRequest {
        action,
        args: operand.into_iter().collect(),
        ..ScriptRequest::default()
    })
}

fn flush<A: Parsed>(args: &Args<'_>) -> Result<A, Error> {
    let has_mode = args.is(2, "ASYNC") || args.is(2, "SYNC");
    if args.len() != 2 + usize::from(has_mode) {
        return Err(err("SCRIPT FLUSH only support SYNC|ASYNC option"));
    }
    write(FlushScripts {})
}

impl ReadOp for ScriptsExist {
    fn run(&self, db: Db<'_>, _: &mut Budget, _: Caller<'_>) -> Result<Reply, Error> {
        let exists = |hex: &Bytes| Sha::parse(hex).is_some_and(|id| db.store().script(&id).is_some());
        Ok(Reply::List(
            self.ids.iter().map(|hex| integer(exists(hex))).collect(),
        ))
    }
}

impl WriteOp for AddScript {
    /// The cache has its own bound, and does not count towards `max_memory`.
    fn cost(&self, _: Db<'_>, _: bool) -> Cost {
        Cost::new(0, self.source.len())
    }

    fn run(&self, db: &mut DbMut<'_>, _: &mut Budget, _: &User) -> Result<Reply, Error> {
        db.store_mut().add_script(&self.source, self.is_loaded);
        Ok(Reply::Ok)
    }

    fn validation_error(&self, _: &SizeLimits) -> Option<Reply> {
        check_length(&self.source).err().map(Reply::Error)
    }

    fn describe(&self, line: &mut Line) {
        let name = if self.is_loaded { "SCRIPT LOAD" } else { "# caches" };
        line.word(name).string(&self.source);
    }
}

impl WriteOp for FlushScripts {
    fn run(&self, db: &mut DbMut<'_>, _: &mut Budget, _: &User) -> Result<Reply, Error> {
        db.store_mut().flush_scripts();
        Ok(Reply::Ok)
    }
}
