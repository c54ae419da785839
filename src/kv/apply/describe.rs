//! Shows a log entry as commands, for the console of `raftline dev`.
//!
//! The log holds parsed operations, so a command appears in one spelling, which may not be the client's.

use crate::kv::codec::Field;
use crate::kv::codec::line::Line;
use crate::kv::{
    Command, Condition, Control, Dedup, ExpireCondition, LogEntry, Moment, Mutation, Query, Read, SetAnswer,
    SetExpiry, Statement, Write,
};

/// Further steps of a transaction or a script are only counted.
const STEPS_SHOWN: usize = 20;

impl LogEntry {
    /// One line for each command. A line that starts with `#` is a remark.
    pub(crate) fn describe(&self) -> Vec<String> {
        let remark = match self {
            LogEntry::Write(write) => return describe_write(write),
            LogEntry::Control(Control::RaiseLevel(level)) => format!("# raises the feature level to {level}"),
            LogEntry::Control(Control::SetClockOffset(_)) => "# corrects cluster time".into(),
            LogEntry::Control(Control::ExtendLeases { outage_ms, .. }) => {
                format!("# extends all leases after {outage_ms} ms without a leader")
            }
        };
        vec![remark]
    }
}

fn describe_write(write: &Write) -> Vec<String> {
    let (mut lines, mut line) = (Vec::new(), Line::default());
    if write.db.get() != 0 {
        lines.push(format!("SELECT {}", write.db));
    }
    match write.dedup() {
        Some(Dedup::Once { token, .. }) => line.word("ONCE").string(token),
        Some(Dedup::Seq { session, n }) => line.word("SEQ").word(session).word(n),
        None => &mut line,
    };
    if let Mutation::Transaction { watched, steps } = &write.mutation {
        if !watched.is_empty() {
            let keys = watched.iter().map(|watch| &watch.key);
            lines.push(Line::default().word("WATCH").strings(keys).finish());
        }
        lines.push("MULTI".into());
        lines.extend(describe_steps(steps, |line, step| match step {
            Statement::Write(write) => mutation(line, write),
            Statement::Read(Read::Base(read)) => _ = query(line, read),
            Statement::Read(Read::Extension(read)) => read.describe_generally(line),
        }));
        lines.push(line.word("EXEC").finish());
    } else if let Some(effects) = write.mutation.effects() {
        lines.push("# the writes of a script".into());
        lines.extend(describe_steps(&effects.writes, mutation));
    } else {
        mutation(&mut line, &write.mutation);
        lines.push(line.finish());
    }
    lines
}

fn describe_steps<T>(steps: &[T], describe: impl Fn(&mut Line, &T)) -> impl Iterator<Item = String> {
    let omitted = steps.len().saturating_sub(STEPS_SHOWN);
    let shown = steps.iter().take(STEPS_SHOWN).map(move |step| {
        let mut line = Line::default();
        describe(&mut line, step);
        format!("  {}", line.finish())
    });
    shown.chain((omitted > 0).then(|| format!("# and {omitted} more")))
}

fn mutation(line: &mut Line, mutation: &Mutation) {
    match mutation {
        Mutation::Base(base) => _ = command(line, base),
        Mutation::Extension(op) => op.describe(line),
        Mutation::Script(_) => _ = line.word("EVAL"),
        Mutation::Transaction { .. } => _ = line.word("EXEC"),
    }
}

fn command<'a>(line: &'a mut Line, command: &Command) -> &'a mut Line {
    match command {
        Command::Set {
            key,
            value,
            condition,
            expiry,
            answer,
        } => set_options(
            line.word("SET").strings([key, value]),
            condition,
            *expiry,
            *answer,
        ),
        Command::Delete { keys } => line.word("DEL").strings(keys),
        Command::DeleteIfEqual { key, old } => line.word("DELIFEQ").strings([key, old]),
        Command::GetDelete { key } => line.word("GETDEL").string(key),
        Command::GetExpire { key, at: Some(at) } => deadline(line.word("GETEX").string(key), *at),
        Command::GetExpire { key, at: None } => line.word("GETEX").string(key).word("PERSIST"),
        Command::Increment { key, by: 1 } => line.word("INCR").string(key),
        Command::Increment { key, by } => line.word("INCRBY").string(key).word(by),
        Command::IncrementFloat { key, by } => line.word("INCRBYFLOAT").strings([key, by]),
        Command::Append { key, value } => line.word("APPEND").strings([key, value]),
        Command::MultiSet { pairs } => pairs.describe("", line.word("MSET")),
        Command::MultiSetIfAbsent { pairs } => pairs.describe("", line.word("MSETNX")),
        Command::SetRange { key, offset, value } => {
            line.word("SETRANGE").string(key).word(offset).string(value)
        }
        Command::Rename { from, to, if_absent } => {
            let name = if *if_absent { "RENAMENX" } else { "RENAME" };
            line.word(name).strings([from, to])
        }
        Command::Copy { from, to, replace } => {
            replace.describe("REPLACE", line.word("COPY").strings([from, to]))
        }
        Command::Expire { key, at, condition } => expire(line, key, *at, *condition),
        Command::Persist { key } => line.word("PERSIST").string(key),
        Command::FlushAll => line.word("FLUSHDB"),
        Command::GrantLease { ttl_ms } => line.word("LEASE GRANT").word(ttl_ms),
        Command::RenewLease { id } => line.word("LEASE KEEPALIVE").word(id),
        Command::RevokeLease { id } => line.word("LEASE REVOKE").word(id),
        Command::OpenSession { life_ms } => line.word("SESSION OPEN").word(life_ms),
        Command::CloseSession { id } => line.word("SESSION CLOSE").word(id),
        Command::RenewLeases => line.word("# restarts the TTLs of all leases"),
        Command::ExpireDue { .. } => line.word("# advances time, and removes what has expired"),
        Command::Bootstrap { .. } => line.word("# sets the cluster's ID"),
        Command::Transaction { .. } => line.word("EXEC"),
        Command::Once { .. } => line.word("ONCE"),
        Command::Seq { .. } => line.word("SEQ"),
    }
}

fn set_options<'a>(
    line: &'a mut Line,
    condition: &Condition,
    expiry: SetExpiry,
    answer: SetAnswer,
) -> &'a mut Line {
    match condition {
        Condition::Always => &mut *line,
        Condition::IfAbsent => line.word("NX"),
        Condition::IfPresent => line.word("XX"),
        Condition::IfEqual(old) => line.word("IFEQ").string(old),
        Condition::IfRevision(revision) => line.word("IFREV").word(revision),
    };
    match expiry {
        SetExpiry::Clear => &mut *line,
        SetExpiry::Keep => line.word("KEEPTTL"),
        SetExpiry::At(at) => deadline(line, at),
        SetExpiry::Lease(id) => line.word("LEASE").word(id),
    };
    (answer == SetAnswer::OldValue).describe("GET", line)
}

fn deadline(line: &mut Line, at: Moment) -> &mut Line {
    match at {
        Moment::In(ms) => line.word("PX").word(ms),
        Moment::At(ms) => line.word("PXAT").word(ms),
    }
}

fn expire<'a>(line: &'a mut Line, key: &[u8], at: Moment, condition: ExpireCondition) -> &'a mut Line {
    match at {
        Moment::In(ms) => line.word("PEXPIRE").string(key).word(ms),
        Moment::At(ms) => line.word("PEXPIREAT").string(key).word(ms),
    };
    match condition {
        ExpireCondition::Always => line,
        ExpireCondition::IfNone => line.word("NX"),
        ExpireCondition::IfSome => line.word("XX"),
        ExpireCondition::IfLater => line.word("GT"),
        ExpireCondition::IfEarlier => line.word("LT"),
        ExpireCondition::IfSomeAndEarlier => line.word("XX LT"),
    }
}

fn query<'a>(line: &'a mut Line, query: &Query) -> &'a mut Line {
    let unit = |milliseconds: &bool| if *milliseconds { "P" } else { "" };
    match query {
        Query::Get(key) => line.word("GET").string(key),
        Query::MultiGet(keys) => line.word("MGET").strings(keys),
        Query::Exists(keys) => line.word("EXISTS").strings(keys),
        Query::Length(key) => line.word("STRLEN").string(key),
        Query::Type(key) => line.word("TYPE").string(key),
        Query::TimeToLive { key, milliseconds } => {
            line.word(format_args!("{}TTL", unit(milliseconds))).string(key)
        }
        Query::ExpireTime { key, milliseconds } => line
            .word(format_args!("{}EXPIRETIME", unit(milliseconds)))
            .string(key),
        Query::Slice { key, start, end } => line.word("GETRANGE").string(key).word(start).word(end),
        Query::Revision(key) => line.word("REV").string(key),
        Query::Revisions(keys) => line.word("WATCH").strings(keys),
        Query::Size => line.word("DBSIZE"),
        Query::Lease(id) => line.word("LEASE INFO").word(id),
    }
}
