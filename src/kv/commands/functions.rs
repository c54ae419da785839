//! `FCALL` and `FUNCTION`. Whatever runs Lua is a script request; see `kv::apply::scripts`.

use std::sync::Arc;

use super::prelude::*;
use super::scripts::{check_length, eval, request};
use crate::base::glob::{Glob, Progress, Steps};
use crate::kv::rdb::{primitives, trailer};
use crate::kv::state::libraries::{LIBRARIES_MAX_BYTES, check_library_capacity};
use crate::kv::state::library::FUNCTION_NAME_MAX_BYTES;
use crate::kv::{FunctionInfo, Library, LoadPolicy, ScriptAction, ScriptRequest, Store};

/// Precedes the code of each library in a payload.
const LIBRARY_OPCODE: u8 = 245;
/// The same in the release candidates of Redis 7.0.
const PRERELEASE_OPCODE: u8 = 246;
/// The first RDB version that has libraries.
const PAYLOAD_VERSION: u16 = 10;
/// The work of checking, decompressing and copying one byte of a payload.
const PAYLOAD_BYTE_WORK: usize = 8;
/// The work of adding a function to the index.
const FUNCTION_WORK: usize = 1024;

const PATTERN_MAX_BYTES: usize = 4 * FUNCTION_NAME_MAX_BYTES;

/// How much of a running command `FUNCTION STATS` shows: its arguments, and the bytes of each.
const SHOWN_MAX: usize = 1024;
const SHOWN_MAX_BYTES: usize = 1024;

impl<A: Parsed> CommandSpec<A> {
    pub(super) const FUNCTIONS: &'static [Self] = &[
        spec(
            "FCALL",
            -3,
            WRITE | NO_SCRIPT | OPTIONAL_KEYS,
            &[Key::Modify.counted(2)],
        )
        .syntax("function numkeys [key …] [arg …]")
        .summary("calls a function of a loaded library atomically and returns its result")
        .parser(|args| call(args, ScriptAction::Eval)),
        spec(
            "FCALL_RO",
            -3,
            READ | NO_SCRIPT | OPTIONAL_KEYS,
            &[Key::Read.counted(2)],
        )
        .syntax("function numkeys [key …] [arg …]")
        .summary("like FCALL, for a function with the flag no-writes")
        .parser(|args| call(args, ScriptAction::EvalReadOnly)),
        spec("FUNCTION", -2, WRITE | NO_SCRIPT, &[])
            .syntax("LOAD|DELETE|FLUSH|LIST|STATS|KILL|DUMP|RESTORE|HELP …")
            .summary("manages the cluster's libraries of Lua functions")
            .subcommands(Self::FUNCTION_SUBCOMMANDS),
    ];

    const FUNCTION_SUBCOMMANDS: &'static [Self] = &[
        spec("LOAD", -3, DENY_OOM | CHANGES_ALL_SHARDS, &[])
            .routed(Fanout::AllShards, Aggregation::AllSucceeded)
            .syntax("[REPLACE] code")
            .summary("loads a library on all nodes and returns its name")
            .parser(load),
        spec("DELETE", 3, CHANGES_ALL_SHARDS, &[])
            .routed(Fanout::AllShards, Aggregation::AllSucceeded)
            .syntax("library")
            .summary("deletes a library and its functions")
            .parser(|args| {
                let name = name_at(args, 2);
                write(DeleteLibrary { name })
            }),
        spec("FLUSH", -2, CHANGES_ALL_SHARDS, &[])
            .routed(Fanout::AllShards, Aggregation::AllSucceeded)
            .syntax("[ASYNC|SYNC]")
            .summary("deletes all libraries")
            .parser(flush),
        subcommand("LIST", -2)
            .syntax("[LIBRARYNAME pattern] [WITHCODE]")
            .summary("describes the libraries and their functions")
            .parser(|args| read(list(args)?)),
        subcommand("STATS", 2)
            .routed(Fanout::AllShards, Aggregation::Special)
            .summary("returns the running function, and the numbers of libraries and functions")
            .parser(|_| request(ScriptAction::Stats, None)),
        subcommand("KILL", 2)
            .routed(Fanout::AllShards, Aggregation::OneSucceeded)
            .summary("the same as SCRIPT KILL")
            .parser(|_| request(ScriptAction::Kill, None)),
        subcommand("DUMP", 2)
            .summary("returns all libraries as a payload in Redis's format")
            .parser(|_| read(DumpLibraries {})),
        spec("RESTORE", -3, DENY_OOM | CHANGES_ALL_SHARDS, &[])
            .routed(Fanout::AllShards, Aggregation::AllSucceeded)
            .syntax("payload [APPEND|REPLACE|FLUSH]")
            .summary("loads all libraries of a payload, or none")
            .parser(restore),
        Self::HELP,
    ];
}

// A function runs with its caller's permissions, so only a user with access to everything may change one.
operations! {
    writes {
        236 => V3("FUNCTION") AddLibraries { libraries: Vec<Arc<Library>>, policy: LoadPolicy }
            in Scope::Everything, CONFLICTS_WITH_IMPORT;
        237 => V3("FUNCTION") DeleteLibrary { name: Bytes } in Scope::Everything, ONLY_REMOVES | CONFLICTS_WITH_IMPORT;
        238 => V3("FUNCTION") FlushLibraries {} in Scope::Everything, ONLY_REMOVES | CONFLICTS_WITH_IMPORT;
    }
    reads {
        235 => V3("FUNCTION") ListLibraries { pattern: Option<Bytes>, with_code: bool } in Scope::Keys(&[]);
        236 => V3("FUNCTION") DumpLibraries {} in Scope::Keys(&[]);
    }
}

fn call<A: Parsed>(args: &Args<'_>, action: ScriptAction) -> Result<A, Error> {
    args.integer(2).map_err(|_| err("Bad number of keys provided"))?;
    let request = ScriptRequest {
        action,
        function: Some(name_at(args, 1)),
        ..ScriptRequest::default()
    };
    eval(args, request)
}

/// A name that is too long stays too long, and so is not found.
fn name_at(args: &Args<'_>, at: usize) -> Bytes {
    let name = args.owned(at);
    name.slice(..name.len().min(FUNCTION_NAME_MAX_BYTES + 1))
}

fn load<A: Parsed>(args: &Args<'_>) -> Result<A, Error> {
    let code_at = args.len() - 1;
    if let Some(at) = (2..code_at).find(|at| !args.is(*at, "REPLACE")) {
        return Err(err(format!("Unknown option given: {}", args.shown(at))));
    }
    check_length(args.bytes(code_at))?;
    let policy = match code_at {
        2 => LoadPolicy::Append,
        _ => LoadPolicy::Replace,
    };
    request(ScriptAction::LoadLibrary(policy), Some(args.owned(code_at)))
}

fn flush<A: Parsed>(args: &Args<'_>) -> Result<A, Error> {
    match args.len() {
        2 => write(FlushLibraries {}),
        3 if args.is(2, "ASYNC") || args.is(2, "SYNC") => write(FlushLibraries {}),
        3 => Err(err("FUNCTION FLUSH only supports SYNC|ASYNC option")),
        _ => Err(args.subcommand_syntax()),
    }
}

fn restore<A: Parsed>(args: &Args<'_>) -> Result<A, Error> {
    let policy = match (args.len(), args.bytes(3).to_ascii_uppercase().as_slice()) {
        (3, _) | (4, b"APPEND") => LoadPolicy::Append,
        (4, b"REPLACE") => LoadPolicy::Replace,
        (4, b"FLUSH") => LoadPolicy::Flush,
        (4, _) => {
            return Err(err(
                "Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE.",
            ));
        }
        _ => return Err(args.subcommand_syntax()),
    };
    request(ScriptAction::RestoreLibraries(policy), Some(args.owned(2)))
}

fn list(args: &Args<'_>) -> Result<ListLibraries, Error> {
    let (mut pattern, mut with_code, mut at) = (None, false, 2);
    while at < args.len() {
        if !with_code && args.is(at, "WITHCODE") {
            with_code = true;
        } else if pattern.is_none() && args.is(at, "LIBRARYNAME") {
            at += 1;
            let text = args
                .argv
                .get(at)
                .ok_or_else(|| err("library name argument was not given"))?;
            if text.len() > PATTERN_MAX_BYTES {
                return Err(err(format!(
                    "the pattern can have at most {PATTERN_MAX_BYTES} bytes"
                )));
            }
            pattern = Some(text.to_ascii_lowercase().into());
        } else {
            return Err(err(format!("Unknown argument {}", args.shown(at))));
        }
        at += 1;
    }
    Ok(ListLibraries { pattern, with_code })
}

fn fields(entries: impl IntoIterator<Item = (&'static str, Reply)>) -> Reply {
    Reply::map(
        entries
            .into_iter()
            .map(|(name, value)| (Reply::Value(name.into()), value)),
    )
}

impl ReadOp for ListLibraries {
    fn run(&self, db: Db<'_>, budget: &mut Budget, _: Caller<'_>) -> Result<Reply, Error> {
        let glob = Glob::new(self.pattern.as_deref().unwrap_or(b"*"));
        let mut replies = Vec::new();
        for library in db.store().libraries.iter() {
            let (name, mut steps) = (library.name.to_ascii_lowercase(), Steps::new(usize::MAX));
            let is_match = glob.resume(&name, &mut Progress::default(), &mut steps) == true.into();
            budget.visit(&name)?;
            budget.spend(steps.used())?;
            if is_match {
                replies.push(self.describe(library, budget)?);
            }
        }
        Ok(Reply::List(replies))
    }
}

impl ListLibraries {
    fn describe(&self, library: &Library, budget: &mut Budget) -> Result<Reply, Error> {
        /// About the size of the field names and flags of a library or a function.
        const LABEL_BYTES: usize = 160;
        let describe = |function: &FunctionInfo| {
            budget.output(LABEL_BYTES)?;
            Ok(fields([
                ("name", budget.value(&function.name)?),
                (
                    "description",
                    budget.value_or_nil(function.description.as_deref())?,
                ),
                ("flags", Reply::set(function.flag_names().map(Reply::status))),
            ]))
        };
        let functions = library
            .functions
            .iter()
            .map(describe)
            .collect::<Result<_, Error>>()?;
        budget.output(LABEL_BYTES)?;
        let mut entries = vec![
            ("library_name", budget.value(&library.name)?),
            ("engine", Reply::Value("LUA".into())),
            ("functions", Reply::List(functions)),
        ];
        if self.with_code {
            entries.push(("library_code", budget.value(&library.code)?));
        }
        Ok(fields(entries))
    }
}

impl ReadOp for DumpLibraries {
    fn run(&self, db: Db<'_>, budget: &mut Budget, _: Caller<'_>) -> Result<Reply, Error> {
        let mut body = Vec::new();
        for library in db.store().libraries.iter() {
            budget.output(library.code.len())?;
            budget.spend(library.code.len() * PAYLOAD_BYTE_WORK)?;
            body.push(LIBRARY_OPCODE);
            primitives::put_string(&mut body, &library.code);
        }
        Ok(Reply::Value(trailer::seal(body, PAYLOAD_VERSION)))
    }
}

/// Returns the code of each library in a payload of `FUNCTION DUMP`. With a `slice`, it fails after that much work.
pub(crate) fn library_codes(payload: &[u8], slice: Option<u64>) -> Result<Vec<Bytes>, Error> {
    // The checksum and the decompression of the most that the libraries can hold.
    let work = slice.map_or(4 * LIBRARIES_MAX_BYTES * PAYLOAD_BYTE_WORK, |work| work as usize);
    let mut budget = Budget::new(work, 0, 0);
    budget
        .spend(payload.len() * PAYLOAD_BYTE_WORK)
        .map_err(|_| err("the payload is larger than all libraries together can be"))?;
    let (body, _) =
        trailer::open(payload).ok_or_else(|| err("DUMP payload version or checksum are wrong"))?;
    let (mut reader, mut codes) = (primitives::Reader::new(body, &mut budget), Vec::new());
    while !reader.is_empty() {
        match reader.byte()? {
            LIBRARY_OPCODE => {}
            PRERELEASE_OPCODE => return Err(err("Pre-GA function format not supported")),
            _ => return Err(err("given type is not a function")),
        }
        let code = reader.string()?;
        check_length(&code)?;
        check_library_capacity(0, codes.len() + 1)?;
        codes.push(code.into_owned().into());
    }
    Ok(codes)
}

impl Store {
    /// The reply to `FUNCTION STATS`, given the request that is running and its duration in milliseconds.
    pub(crate) fn function_stats(&self, running: Option<(&ScriptRequest, u64)>) -> Reply {
        let running = running.and_then(|(request, duration_ms)| {
            let name = request.function.clone()?;
            let command = if request.action == ScriptAction::EvalReadOnly {
                "fcall_ro"
            } else {
                "fcall"
            };
            let start = [
                command.into(),
                name.clone(),
                request.keys.len().to_string().into(),
            ];
            let operands = request.keys.iter().chain(&request.args);
            let operands = operands.map(|text| text.slice(..text.len().min(SHOWN_MAX_BYTES)));
            let command = start
                .into_iter()
                .chain(operands)
                .take(SHOWN_MAX)
                .map(Reply::Value);
            Some(fields([
                ("name", Reply::Value(name)),
                ("command", Reply::List(command.collect())),
                ("duration_ms", integer(duration_ms)),
            ]))
        });
        let counts = fields([
            ("libraries_count", integer(self.libraries.iter().len())),
            ("functions_count", integer(self.libraries.function_count())),
        ]);
        fields([
            ("running_script", running.unwrap_or(Reply::Nil)),
            ("engines", fields([("LUA", counts)])),
        ])
    }
}

impl WriteOp for AddLibraries {
    /// The libraries have their own bound, and do not count towards `max_memory`.
    fn cost(&self, _: Db<'_>, _: bool) -> Cost {
        let work = |library: &Arc<Library>| library.bytes() + library.functions.len() * FUNCTION_WORK;
        Cost::new(0, self.libraries.iter().map(work).sum())
    }

    fn run(&self, db: &mut DbMut<'_>, _: &mut Budget, _: &User) -> Result<Reply, Error> {
        let added = db.store_mut().add_libraries(&self.libraries, self.policy);
        added.map(|()| Reply::Ok)
    }
}

impl WriteOp for DeleteLibrary {
    fn run(&self, db: &mut DbMut<'_>, _: &mut Budget, _: &User) -> Result<Reply, Error> {
        match Arc::make_mut(&mut db.store_mut().libraries).remove(&self.name) {
            true => Ok(Reply::Ok),
            false => Err(err("Library not found")),
        }
    }
}

impl WriteOp for FlushLibraries {
    fn run(&self, db: &mut DbMut<'_>, _: &mut Budget, _: &User) -> Result<Reply, Error> {
        db.store_mut().libraries = Arc::default();
        Ok(Reply::Ok)
    }
}
