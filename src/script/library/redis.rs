//! The `redis` table.

use std::cell::Cell;
use std::rc::Rc;

use mlua::{Table, Value};

use super::stack::define_with_command;
use crate::base::escape::excerpt;
use crate::kv::{Argv, Error, Reply, Sha};
use crate::script::runtime::{Call, Fallible, Fault, Module, c_text, from_reply, heap_bytes};

/// The version that scripts see.
pub(crate) const REDIS_VERSION: &str = "7.4.0";

/// The cost of a typical command.
const COMMAND_STEPS: usize = 128;
const LOG_LINES_MAX: u32 = 100;
const LOG_LINE_BYTES_MAX: usize = 1024;
const BAD_ARGUMENTS: &str = "ERR wrong number or type of arguments";

const CONSTANTS: [(&str, i32); 10] = [
    ("LOG_DEBUG", 0),
    ("LOG_VERBOSE", 1),
    ("LOG_NOTICE", 2),
    ("LOG_WARNING", 3),
    ("REPL_NONE", 0),
    ("REPL_AOF", 1),
    ("REPL_SLAVE", 2),
    ("REPL_REPLICA", 2),
    ("REPL_ALL", 3),
    ("REDIS_VERSION_NUM", 0x07_04_00),
];

/// The state of one invocation.
#[derive(Default)]
pub(super) struct Session {
    is_resp3: Cell<bool>,
    logged_lines: Cell<u32>,
}

impl Session {
    pub(super) fn reset(&self) {
        self.is_resp3.take();
        self.logged_lines.take();
    }

    pub(super) fn is_resp3(&self) -> bool {
        self.is_resp3.get()
    }
}

pub(super) fn install(module: &Module<'_>, session: &Rc<Session>) -> mlua::Result<()> {
    for (name, value) in CONSTANTS {
        module.set(name, value)?;
    }
    module.set("REDIS_VERSION", REDIS_VERSION)?;
    for (name, raises) in [("call", true), ("pcall", false)] {
        let session = session.clone();
        define_with_command(module, name, move |call, command| {
            execute(call, command, &session, raises)
        })?;
    }
    let (protocol, logging) = (session.clone(), session.clone());
    module.define("setresp", move |call| setresp(call, &protocol))?;
    module.define("log", move |call| log(call, &logging))?;
    module.define("error_reply", error_reply)?;
    module.define("status_reply", status_reply)?;
    module.define("sha1hex", sha1hex)?;
    define_with_command(module, "acl_check_cmd", acl_check_cmd)?;
    module.define("set_repl", set_repl)?;
    module.define("replicate_commands", |_| Ok(true))?;
    // Redis behaves the same outside a debugging session.
    module.define("breakpoint", |_| Ok(false))?;
    module.define("debug", |_| Ok(()))
}

fn execute(call: &Call<'_>, command: Fallible<Argv>, session: &Session, raises: bool) -> Fallible<Value> {
    call.context.charge(COMMAND_STEPS)?;
    let reply = match command {
        Err(Fault::Reply(text)) => Reply::Error(Error::custom(text)),
        args => call.context.bridge().call(args?)?,
    };
    let convert = || from_reply(call, &reply, session.is_resp3());
    let value = match reply {
        Reply::Integer(_) | Reply::Nil => convert()?,
        _ => call
            .context
            .building_within(call.lua, heap_bytes(&reply, session.is_resp3()), convert)?,
    };
    match reply {
        Reply::Error(_) if raises => Err(Fault::Value(value)),
        _ => Ok(value),
    }
}

fn acl_check_cmd(call: &Call<'_>, command: Fallible<Argv>) -> Fallible<bool> {
    let verdict = call.context.bridge().is_permitted(command?)?;
    verdict.ok_or(Fault::Reply(
        "ERR Invalid command passed to redis.acl_check_cmd()",
    ))
}

/// The first word is the error code, unless it is the only word.
fn error_reply(call: &Call<'_>) -> Fallible<Table> {
    let line = match call.args.as_slice() {
        [Value::String(text)] => {
            call.context.charge_bytes(text.as_bytes().len())?;
            let text = c_text(text);
            let text = text.strip_prefix('-').unwrap_or(&text);
            let (code, message) = text.split_once(' ').unwrap_or(("ERR", text));
            format!("{code} {}", message.trim_matches(['\r', '\n']))
        }
        _ => BAD_ARGUMENTS.into(),
    };
    Ok(call.lua.create_table_from([("err", line)])?)
}

fn status_reply(call: &Call<'_>) -> Fallible<Table> {
    Ok(match call.args.as_slice() {
        [Value::String(text)] => call.lua.create_table_from([("ok", text)])?,
        _ => call.lua.create_table_from([("err", BAD_ARGUMENTS)])?,
    })
}

fn sha1hex(call: &Call<'_>) -> Fallible<String> {
    let [value] = call.args.as_slice() else {
        return Err(Fault::Reply("ERR wrong number of arguments"));
    };
    let text = call.coerce_bytes(value)?;
    let text = text.as_deref().unwrap_or_default();
    call.context.charge(text.len())?;
    Ok(Sha::of(text).to_string())
}

/// The only argument, or 0 if it is not a number.
fn sole_integer(call: &Call<'_>, usage: &'static str) -> Fallible<i64> {
    match call.args.as_slice() {
        [value] => Ok(call.coerce_number(value)?.unwrap_or(0.0) as i64),
        _ => Err(Fault::Reply(usage)),
    }
}

fn setresp(call: &Call<'_>, session: &Session) -> Fallible<()> {
    let version @ (2 | 3) = sole_integer(call, "ERR redis.setresp() requires one argument.")? else {
        return Err(Fault::Reply("ERR RESP version must be 2 or 3."));
    };
    session.is_resp3.set(version == 3);
    Ok(())
}

/// Only checks its argument: replicas must not diverge, so every write is replicated.
fn set_repl(call: &Call<'_>) -> Fallible<()> {
    match sole_integer(call, "ERR redis.set_repl() requires one argument.")? {
        0..=3 => Ok(()),
        _ => Err(Fault::Reply(
            "ERR Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.",
        )),
    }
}

fn log(call: &Call<'_>, session: &Session) -> Fallible<()> {
    if call.args.len() < 2 {
        return Err(Fault::Reply("ERR redis.log() requires two arguments or more."));
    }
    let level = match call.coerce_number(call.value(1))?.map(|level| level as i64) {
        Some(level @ 0..=3) => level,
        Some(_) => return Err(Fault::Reply("ERR Invalid log level.")),
        None => return Err(Fault::Reply("ERR First argument must be a number (log level).")),
    };
    if session.logged_lines.get() == LOG_LINES_MAX {
        return Ok(());
    }
    session.logged_lines.update(|lines| lines + 1);
    let mut line = Vec::new();
    for value in call.args.iter().skip(1) {
        if line.len() <= LOG_LINE_BYTES_MAX
            && let Some(text) = call.coerce_bytes(value)?
        {
            line.extend(text.iter().take(LOG_LINE_BYTES_MAX + 1).chain(b" "));
        }
    }
    let text = excerpt(line.trim_ascii_end(), LOG_LINE_BYTES_MAX);
    match level {
        3 => tracing::warn!(text, "script log"),
        2 => tracing::info!(text, "script log"),
        _ => tracing::debug!(text, "script log"),
    }
    Ok(())
}
