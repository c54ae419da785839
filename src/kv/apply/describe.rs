//! Shows a log entry as commands, for the console of `raftline dev`.
//!
//! The log holds parsed operations, so a command appears in one spelling, which may not be the client's.

use crate::kv::codec::line::Line;
use crate::kv::ops::WriteOp;
use crate::kv::{Control, Dedup, LogEntry, Mutation, Statement, Write};

/// Further steps of a transaction or a script are only counted.
const STEPS_SHOWN: usize = 20;

impl LogEntry {
    /// One line for each command. A line that starts with `#` is a remark.
    pub(crate) fn describe(&self) -> Vec<String> {
        let remark = match self {
            LogEntry::Write(write) => return describe_write(write),
            LogEntry::Control(Control::RaiseLevel(level)) => format!("# raises the feature level to {level}"),
            LogEntry::Control(Control::SetClockOffset(_)) => "# corrects cluster time".into(),
            LogEntry::Control(Control::Gap) => {
                "# follows a crash of all voters, which may have lost writes".into()
            }
            LogEntry::Control(Control::SetReadLease { hold_ms }) => {
                format!("# sets the hold time of read leases to {hold_ms} ms")
            }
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
        lines.extend(describe_steps(
            steps.iter(),
            steps.len(),
            |line, step| match step {
                Statement::Write(write) => mutation(line, write),
                Statement::Read(read) => read.op().describe(line),
            },
        ));
        lines.push(line.word("EXEC").finish());
    } else if let Some(effects) = write.mutation.effects() {
        lines.push("# the writes of a script".into());
        let (writes, len) = (effects.writes.iter(), effects.writes.len());
        lines.extend(describe_steps(writes, len, |line, write| mutation(line, &write)));
    } else {
        mutation(&mut line, &write.mutation);
        lines.push(line.finish());
    }
    lines
}

fn describe_steps<T>(
    steps: impl Iterator<Item = T>,
    len: usize,
    describe: impl Fn(&mut Line, T),
) -> impl Iterator<Item = String> {
    let omitted = len.saturating_sub(STEPS_SHOWN);
    let shown = steps.take(STEPS_SHOWN).map(move |step| {
        let mut line = Line::default();
        describe(&mut line, step);
        format!("  {}", line.finish())
    });
    shown.chain((omitted > 0).then(|| format!("# and {omitted} more")))
}

fn mutation(line: &mut Line, mutation: &Mutation) {
    match mutation {
        Mutation::Set(op) => op.describe(line),
        Mutation::Op(op) => op.describe(line),
        Mutation::Script(_) => _ = line.word("EVAL"),
        Mutation::Transaction { .. } => _ = line.word("EXEC"),
    }
}
