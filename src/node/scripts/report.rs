//! What a script did, for MONITOR and client tracking on its caller's node. It travels with the script's reply.

use bytes::Bytes;

use crate::base::limits::REPORT_MAX_BYTES;
use crate::kv::{Argv, Code, DbIndex, Reply, Reporting, Scope, Statement, flag};

const ITEM_BYTES: usize = 16;

/// MONITOR shows no more of an argument.
const ARGUMENT_MAX_BYTES: usize = 4 << 10;

#[derive(Debug, Default)]
pub(crate) struct Report {
    wanted: Reporting,
    /// The keys of the commands that only read. `None` if they are too many.
    pub(crate) read_keys: Option<Vec<Bytes>>,
    /// The first commands, each with its database.
    pub(crate) commands: Vec<(DbIndex, Argv)>,
    key_bytes: usize,
    command_bytes: usize,
}

impl Report {
    pub(super) fn new(wanted: Reporting) -> Report {
        Report {
            wanted,
            read_keys: Some(Vec::new()),
            ..Report::default()
        }
    }

    #[inline]
    pub(super) fn is_wanted(&self) -> bool {
        self.wanted != Reporting::default()
    }

    #[cold]
    pub(super) fn record(&mut self, db: DbIndex, argv: &Argv, reply: &Reply) {
        if matches!(reply, Reply::Error(error) if error.code == Code::NoPerm) {
            return;
        }
        if self.wanted.commands && self.command_bytes < REPORT_MAX_BYTES {
            let shown = argv
                .iter()
                .map(|argument| argument.slice(..argument.len().min(ARGUMENT_MAX_BYTES)));
            let shown = shown.take_while(|argument| {
                self.command_bytes += ITEM_BYTES + argument.len();
                self.command_bytes < REPORT_MAX_BYTES
            });
            self.commands.push((db, shown.collect()));
        }
        if let Some(keys) = self.read_keys.as_mut().filter(|_| self.wanted.keys) {
            for key in read_keys(argv) {
                self.key_bytes += ITEM_BYTES + key.len();
                // A slice would keep all arguments of the command alive.
                keys.push(Bytes::copy_from_slice(&key));
            }
            self.read_keys.take_if(|_| self.key_bytes > REPORT_MAX_BYTES);
        }
    }

    /// Adds the report to a reply, if it is wanted.
    pub(super) fn attach(self, reply: Reply) -> Reply {
        if !self.is_wanted() {
            return reply;
        }
        let keys = self
            .read_keys
            .map(|keys| Reply::List(keys.into_iter().map(Reply::Value).collect()));
        let commands = self.commands.into_iter().map(|(db, argv)| {
            let arguments = argv.iter().map(Reply::Value);
            Reply::List(
                [Reply::Integer(db.get().into())]
                    .into_iter()
                    .chain(arguments)
                    .collect(),
            )
        });
        reply.annotated([keys.unwrap_or(Reply::Nil)].into_iter().chain(commands))
    }

    /// Removes the report from a reply, if it has one.
    #[inline]
    pub(crate) fn detach(reply: &mut Reply) -> Option<Report> {
        reply.take_annotations().map(Report::decode)
    }

    #[cold]
    fn decode(annotations: Vec<Reply>) -> Report {
        let values = |items: &[Reply]| -> Vec<Bytes> {
            let value = |item: &Reply| {
                if let Reply::Value(value) = item {
                    Some(value.clone())
                } else {
                    None
                }
            };
            items.iter().filter_map(value).collect()
        };
        let mut report = Report::default();
        for (at, annotation) in annotations.iter().enumerate() {
            let Reply::List(items) = annotation else { continue };
            match items.first() {
                _ if at == 0 => report.read_keys = Some(values(items)),
                Some(Reply::Integer(db)) => {
                    let argv = values(items).into_iter().collect();
                    report
                        .commands
                        .push((DbIndex::new(*db).unwrap_or_default(), argv));
                }
                _ => {}
            }
        }
        report
    }
}

fn read_keys(argv: &Argv) -> Vec<Bytes> {
    let Some(spec) = Statement::spec(argv).filter(|spec| spec.has(flag::READ)) else {
        return Vec::new();
    };
    let Some(Ok(statement)) = Statement::parse(argv) else {
        return Vec::new();
    };
    match statement.scope() {
        // SORT with a pattern.
        Scope::AllKeys => spec
            .fixed_keys
            .positions(argv.len())
            .filter_map(|at| argv.owned(at))
            .collect(),
        scope => scope.keys().cloned().collect(),
    }
}
