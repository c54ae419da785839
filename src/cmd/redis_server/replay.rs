//! Applies the content of one of Redis's files to a state.
//!
//! Redis logs only the writes that succeeded. A command that fails here would leave other data than Redis has, so it
//! fails the load, as does a key that raftline cannot store.

use std::collections::BTreeSet;
use std::io::{BufRead, ErrorKind};
use std::sync::Arc;

use anyhow::{Result, anyhow};
use bytes::Bytes;

use super::aof;
use crate::base::escape::excerpt;
use crate::cmd::remote::{Request, request};
use crate::cmd::transfer::{Expiries, rewrite};
use crate::kv::rdb::{FileEvent, file_version, read_file};
use crate::kv::{
    AddLibraries, Argv, Error, Item, Library, LoadPolicy, Loader, Mutation, Reply, ScriptAction, Statement,
    err, library_codes, parse_integer,
};
use crate::script;
use crate::server::redis_files::Properties;

pub(in crate::cmd) struct Replay {
    pub loader: Loader,
    /// What the files have besides keys, and the state lacks.
    pub omitted: BTreeSet<String>,
    pub properties: Properties,
    /// What Redis has recorded of its memory in an RDB file, or 0.
    used_bytes: u64,
    /// Whether a command has deleted a key, which is how Redis logs an eviction.
    has_deletions: bool,
}

impl Replay {
    pub(in crate::cmd) fn new(loader: Loader) -> Replay {
        Replay {
            loader,
            omitted: BTreeSet::new(),
            properties: Properties::default(),
            used_bytes: 0,
            has_deletions: false,
        }
    }

    /// Whether Redis may have been evicting keys under this `maxmemory`. A full cache stays a little below it.
    pub(super) fn may_have_evicted(&self, max_bytes: u64) -> bool {
        self.has_deletions || self.used_bytes >= max_bytes - max_bytes / 10
    }

    /// No command follows a dump, so its expired keys need no memory.
    pub(super) fn dump(&mut self, mut input: impl BufRead) -> Result<()> {
        self.rdb(&mut input, self.loader.now_ms().cast_signed())?;
        if matches!(input.fill_buf()?, [b'*' | b'#', ..]) {
            self.omit("the commands after the end of the dump; it seems to be an append-only file")?;
        }
        Ok(())
    }

    /// Returns the offset of a truncated tail, which has no effect.
    pub(in crate::cmd) fn append_only(&mut self, mut input: impl BufRead) -> Result<Option<u64>> {
        let offset = match file_version(input.fill_buf()?) {
            Some(_) => self.rdb(&mut input, i64::MIN)?,
            None => 0,
        };
        self.loader.select(0)?;
        aof::read(input, offset, |command| {
            self.command(command).map_err(|error| {
                anyhow!("{error:#}. Start Redis on this directory, and let BGREWRITEAOF replace the commands")
            })
        })
    }

    /// Skips the keys that expire before `from_ms`. Returns the number of bytes read.
    fn rdb(&mut self, mut input: impl BufRead, from_ms: i64) -> Result<u64> {
        let (mut offset, mut key, mut expiry) = (0, Vec::new(), None);
        let read = read_file(
            &mut |buffer| {
                input.read_exact(buffer).map_err(|error| match error.kind() {
                    ErrorKind::UnexpectedEof => err("the file is truncated"),
                    _ => err(error.to_string()),
                })?;
                offset += buffer.len() as u64;
                Ok(())
            },
            &mut |event| match event {
                FileEvent::Property(b"used-mem", bytes) => {
                    self.used_bytes = parse_integer(bytes).unwrap_or(0).unsigned_abs();
                    Ok(())
                }
                FileEvent::Property(name, value) => {
                    self.properties.add(name, value);
                    Ok(())
                }
                FileEvent::Library(code) => {
                    self.add_libraries(vec![code.to_vec().into()], LoadPolicy::Append)
                }
                FileEvent::ModuleData(name) => self.omit(&format!("the data of the module {name}")),
                FileEvent::Database(number) => self.loader.select(number),
                FileEvent::Key(name, at_ms) => {
                    name.clone_into(&mut key);
                    expiry = at_ms;
                    Ok(())
                }
                _ if expiry.is_some_and(|at_ms| at_ms < from_ms) => Ok(()),
                FileEvent::Item(Item::Producers) => self.omit("the producers of XADD … IDMP"),
                FileEvent::Item(item) => self.loader.add(item).map_err(|error| unfit(&key, &error.text)),
                FileEvent::End(attached) => {
                    self.omitted
                        .extend(attached.iter().map(|what| format!("{what}, for some keys")));
                    self.loader
                        .insert(&key, expiry)
                        .map_err(|error| unfit(&key, &error.text))
                }
                FileEvent::Skipped(reason) => Err(unfit(&key, reason)),
            },
        );
        read.map(|()| offset)
            .map_err(|error| anyhow!("at byte {offset}: {}", error.text))
    }

    fn omit(&mut self, what: &str) -> Result<(), Error> {
        self.omitted.insert(what.into());
        Ok(())
    }

    fn command(&mut self, command: &Argv) -> Result<()> {
        let name = command.get(0).unwrap_or_default().to_ascii_uppercase();
        let arguments = Vec::from_iter((1..command.len()).filter_map(|at| command.owned(at)));
        let requests = match (&name[..], &arguments[..]) {
            (b"SELECT", [number]) => return Ok(self.loader.select(parse_integer(number).unwrap_or(-1))?),
            (b"XNACK", [key, group, mode, _, _, rest @ ..]) => vec![release(key, group, mode, rest)],
            _ => rewrite(&name, &arguments, Expiries::absolute(self.loader.now_ms()))?,
        };
        self.has_deletions |= matches!(&name[..], b"DEL" | b"UNLINK");
        let records_time = matches!(&name[..], b"XCLAIM" | b"XGROUP" | b"XNACK");
        for request in requests {
            match Statement::parse(&Argv::from_iter(request)).transpose()? {
                Some(Statement::Write(Mutation::Script(script))) => match (script.action, &script.args[..]) {
                    (ScriptAction::LoadLibrary(policy), _) => self.add_libraries(script.args, policy),
                    (ScriptAction::RestoreLibraries(policy), [payload]) => {
                        self.add_libraries(library_codes(payload, None)?, policy)
                    }
                    _ => Err(err("the file has a script instead of its effects")),
                },
                Some(Statement::Write(write)) if records_time => self.loader.apply_now(&write),
                Some(Statement::Write(write)) => self.loader.apply(&write),
                Some(Statement::Read(_)) => Ok(()),
                None => Err(err("raftline lacks this command")),
            }?;
        }
        Ok(())
    }

    fn add_libraries(&mut self, codes: Vec<Bytes>, policy: LoadPolicy) -> Result<(), Error> {
        let register = |code: Bytes| {
            let name = script::library_name(&code)?;
            let functions = script::register(&code, script::Budget::default(), &mut NoServer)??;
            Library::new(name, code, functions).map(Arc::new).map_err(err)
        };
        let libraries = codes.into_iter().map(register).collect::<Result<_, Error>>();
        let libraries =
            libraries.map_err(|error| err(format!("invalid function library: {}", error.text)))?;
        self.loader.apply(&AddLibraries { libraries, policy }.into())
    }
}

fn unfit(key: &[u8], reason: &str) -> Error {
    err(format!(
        "it has keys that raftline cannot store, such as '{}' ({reason}). Delete them in Redis, and let it rewrite the \
         file. Or move Redis's files away, start the server, and load the other keys with `raftline import FILE`",
        excerpt(key, 80)
    ))
}

/// Redis 8's `XNACK`. As in an RDB file, the entries go to a consumer with an empty name. `rest` has the IDs, and
/// options that `XCLAIM` shares.
fn release(key: &Bytes, group: &Bytes, mode: &Bytes, rest: &[Bytes]) -> Request {
    let start = request!["XCLAIM", key.clone(), group.clone(), "", "0"];
    let mut claim = [&start, rest, &request!["TIME", "0", "JUSTID"]].concat();
    if mode.eq_ignore_ascii_case(b"FATAL")
        && !rest.iter().any(|word| word.eq_ignore_ascii_case(b"RETRYCOUNT"))
    {
        claim.extend(request!["RETRYCOUNT", i64::MAX.to_string()]);
    }
    claim
}

/// The top level of a library calls no commands.
struct NoServer;

impl script::Host for NoServer {
    fn call(&mut self, _: Argv) -> Result<Reply, Error> {
        Err(err("a library cannot call commands while it is loaded"))
    }

    fn is_permitted(&mut self, _: Argv) -> Option<bool> {
        None
    }

    fn interrupt(&mut self) -> Option<Error> {
        None
    }
}
