//! The `redis` table.

use std::cell::Cell;
use std::rc::Rc;

use crate::base::escape::excerpt;
use crate::kv::{Argv, Error, Reply, Sha, Span, format_double};
use crate::script::runtime::{Call, Fallible, Fault, Module, Value, c_text, digits, push_reply};

/// The version that scripts see.
pub(crate) const REDIS_VERSION: &str = "7.4.0";

/// The cost of a typical command.
const COMMAND_STEPS: usize = 128;
/// Enough for most commands.
const COMMAND_BYTES: usize = 128;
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

pub(super) fn install(module: &Module<'_>, session: &Rc<Session>) -> Fallible<()> {
    for (name, value) in CONSTANTS {
        module.set(name, |call| call.push_number(value.into()))?;
    }
    module.set("REDIS_VERSION", |call| call.push_bytes(REDIS_VERSION.as_bytes()))?;
    for (name, raises) in [("call", true), ("pcall", false)] {
        let session = session.clone();
        module.define(name, move |call| execute(call, &session, raises))?;
    }
    let (protocol, logging) = (session.clone(), session.clone());
    module.define("setresp", move |call| setresp(call, &protocol))?;
    module.define("log", move |call| log(call, &logging))?;
    module.define("error_reply", error_reply)?;
    module.define("status_reply", status_reply)?;
    module.define("sha1hex", sha1hex)?;
    module.define("acl_check_cmd", acl_check_cmd)?;
    module.define("set_repl", set_repl)?;
    module.define("replicate_commands", |call| call.push_boolean(true))?;
    // Redis behaves the same outside a debugging session.
    module.define("breakpoint", |call| call.push_boolean(false))?;
    module.define("debug", |_| Ok(()))
}

/// The command that the arguments make up.
fn command(call: &Call<'_>) -> Fallible<Argv> {
    if call.count() == 0 {
        return Err(Fault::Reply(
            "ERR Please specify at least one argument for this redis lib call",
        ));
    }
    let mut text = Vec::with_capacity(COMMAND_BYTES);
    let mut ranges = Vec::with_capacity(call.count());
    for argument in call.arguments() {
        let start = text.len();
        match argument {
            Value::String(string) => text.extend_from_slice(string),
            // Both write the digits of a short integer. Adding zero turns -0 into 0, as in Redis.
            Value::Number(number) if number.abs() < 1e17 && argument.integer().is_some() => {
                text.extend_from_slice(&digits(number, 17))
            }
            Value::Number(number) => text.extend_from_slice(format_double(number + 0.0).as_bytes()),
            _ => {
                return Err(Fault::Reply(
                    "ERR Lua redis lib command arguments must be strings or integers",
                ));
            }
        }
        call.context.ensure_fits(text.len())?;
        ranges.push(Span::new(start..text.len()));
    }
    call.context.charge_bytes(text.len())?;
    Ok(Argv {
        text: text.into(),
        ranges,
    })
}

fn execute(call: &mut Call<'_>, session: &Session, raises: bool) -> Fallible<()> {
    call.context.charge(COMMAND_STEPS)?;
    let reply = match command(call) {
        Err(Fault::Reply(text)) => Reply::Error(Error::custom(text)),
        args => call.context.bridge().call(args?)?,
    };
    push_reply(call, &reply, session.is_resp3())?;
    match reply {
        Reply::Error(_) if raises => Err(Fault::Raised),
        _ => Ok(()),
    }
}

fn acl_check_cmd(call: &mut Call<'_>) -> Fallible<()> {
    let verdict = call.context.bridge().is_permitted(command(call)?)?;
    call.push_boolean(verdict.ok_or(Fault::Reply(
        "ERR Invalid command passed to redis.acl_check_cmd()",
    ))?)
}

/// The first word is the error code, unless it is the only word.
fn error_reply(call: &mut Call<'_>) -> Fallible<()> {
    let line = match (call.count(), call.argument(1)) {
        (1, Value::String(text)) => {
            call.context.charge_bytes(text.len())?;
            let text = c_text(text);
            let text = text.strip_prefix('-').unwrap_or(&text);
            let (code, message) = text.split_once(' ').unwrap_or(("ERR", text));
            [code, " ", message.trim_matches(['\r', '\n'])].concat()
        }
        _ => BAD_ARGUMENTS.into(),
    };
    call.push_tagged("err", |call| call.push_bytes(line.as_bytes()))
}

fn status_reply(call: &mut Call<'_>) -> Fallible<()> {
    match (call.count(), call.argument(1)) {
        (1, Value::String(_)) => call.push_tagged("ok", |call| call.push_copy(1)),
        _ => call.push_tagged("err", |call| call.push_bytes(BAD_ARGUMENTS.as_bytes())),
    }
}

fn sha1hex(call: &mut Call<'_>) -> Fallible<()> {
    if call.count() != 1 {
        return Err(Fault::Reply("ERR wrong number of arguments"));
    }
    let text = call.argument(1).text();
    let text = text.as_deref().unwrap_or_default();
    call.context.charge(text.len())?;
    call.push_bytes(Sha::of(text).to_string().as_bytes())
}

/// The only argument, or 0 if it is not a number.
fn sole_integer(call: &Call<'_>, usage: &'static str) -> Fallible<i64> {
    match call.count() {
        1 => Ok(call.coerce_number(1)?.unwrap_or(0.0) as i64),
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
fn set_repl(call: &mut Call<'_>) -> Fallible<()> {
    match sole_integer(call, "ERR redis.set_repl() requires one argument.")? {
        0..=3 => Ok(()),
        _ => Err(Fault::Reply(
            "ERR Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.",
        )),
    }
}

fn log(call: &Call<'_>, session: &Session) -> Fallible<()> {
    if call.count() < 2 {
        return Err(Fault::Reply("ERR redis.log() requires two arguments or more."));
    }
    let level = match call.coerce_number(1)?.map(|level| level as i64) {
        Some(level @ 0..=3) => level,
        Some(_) => return Err(Fault::Reply("ERR Invalid log level.")),
        None => return Err(Fault::Reply("ERR First argument must be a number (log level).")),
    };
    if session.logged_lines.get() == LOG_LINES_MAX {
        return Ok(());
    }
    session.logged_lines.update(|lines| lines + 1);
    let mut line = Vec::new();
    for value in call.arguments().skip(1) {
        if line.len() <= LOG_LINE_BYTES_MAX
            && let Some(text) = value.text()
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
