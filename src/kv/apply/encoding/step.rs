//! Transactions and their steps.
//!
//! ```text
//! fields   watched: key │ revision, …   steps: step, …
//! step     0 │ mutation                 a write
//!          tag │ fields                 a read
//! ```
//!
//! If a watched key is outside database 0, the tag is `TRANSACTION_ACROSS` and each has its database after the
//! revision.

use super::write::{mutation, next_tag};
use super::{SCRIPT_EFFECTS, TRANSACTION, TRANSACTION_ACROSS};
use crate::kv::apply::encoding::FIXED_FIELDS_BYTES;
use crate::kv::apply::transaction::Exec;
use crate::kv::codec::fields::{Reader, put_number};
use crate::kv::codec::{Field, put_tag_and_number};
use crate::kv::commands::READS;
use crate::kv::ops::flags::{OpFlags, RETURNS_VALUES};
use crate::kv::ops::{Feature, Operation};
use crate::kv::{DbIndex, Malformed, Mutation, Scope, Statement, Watch};

const WRITE: u8 = 0;

impl Operation for Exec<'_> {
    fn feature(&self) -> Option<Feature> {
        let features = self.steps.iter().filter_map(|step| match step {
            Statement::Write(mutation) => mutation.feature(),
            Statement::Read(read) => read.op().feature(),
        });
        features
            .max()
            .max(self.watches_across().then_some(Feature::DATABASES))
    }

    fn scope(&self) -> Scope<'_> {
        Scope::Internal
    }

    fn flags(&self) -> OpFlags {
        RETURNS_VALUES
    }

    fn size_hint(&self) -> usize {
        let step = |step: &Statement| match step {
            Statement::Write(mutation) => mutation.size_hint() + FIXED_FIELDS_BYTES,
            Statement::Read(read) => read.op().size_hint() + FIXED_FIELDS_BYTES,
        };
        let watched: usize = self.watched.iter().map(|watch| watch.key.len() + 12).sum();
        watched + self.steps.iter().map(step).sum::<usize>()
    }

    fn encode(&self, out: &mut Vec<u8>) {
        let is_across = self.watches_across();
        let tag = if is_across {
            TRANSACTION_ACROSS
        } else {
            TRANSACTION
        };
        put_tag_and_number(out, tag, self.watched.len() as u64);
        for watch in self.watched {
            watch.key.encode(out);
            watch.revision.encode(out);
            if is_across {
                watch.db.encode(out);
            }
        }
        put_number(out, self.steps.len() as u64);
        for step in self.steps {
            match step {
                Statement::Write(mutation) => {
                    out.push(WRITE);
                    mutation.encode(out);
                }
                Statement::Read(read) => read.op().encode(out),
            }
        }
    }
}

impl Exec<'_> {
    fn watches_across(&self) -> bool {
        self.watched.iter().any(|watch| watch.db != DbIndex::ZERO)
    }
}

pub(super) fn transaction(reader: &mut Reader) -> Result<Mutation, Malformed> {
    transaction_with(reader, false)
}

pub(super) fn transaction_across(reader: &mut Reader) -> Result<Mutation, Malformed> {
    transaction_with(reader, true)
}

fn transaction_with(reader: &mut Reader, is_across: bool) -> Result<Mutation, Malformed> {
    // Watched keys accumulate over many requests.
    let watched = reader.list_up_to(u64::MAX, |reader| {
        Ok(Watch {
            key: reader.bytes()?,
            revision: reader.number()?,
            db: if is_across { reader.field()? } else { DbIndex::ZERO },
        })
    })?;
    if is_across && watched.iter().all(|watch| watch.db == DbIndex::ZERO) {
        return Err(reader.malformed("no watched key outside database 0"));
    }
    let steps = reader.list_up_to(reader.steps_max.into(), step)?;
    Ok(Mutation::Transaction { watched, steps })
}

fn step(reader: &mut Reader) -> Result<Statement, Malformed> {
    let tag = reader.byte()?;
    match READS.get(usize::from(tag)) {
        Some(Some(decode)) => decode(reader).map(Statement::Read),
        _ if tag == WRITE => write_step(reader).map(Statement::Write),
        _ => Err(reader.malformed("unknown kind of step")),
    }
}

pub(in crate::kv) fn write_step(reader: &mut Reader) -> Result<Mutation, Malformed> {
    let step = match next_tag(reader)? {
        // Rejected before its fields are read, which bounds the recursion.
        TRANSACTION | TRANSACTION_ACROSS | SCRIPT_EFFECTS => None,
        tag => Some(mutation(reader, tag)?).filter(Mutation::may_be_step),
    };
    step.ok_or_else(|| reader.malformed("command not allowed in a transaction"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;

    use crate::base::rng::Rng;
    use crate::kv::Query;
    use crate::kv::apply::encoding::COMMAND_VERSION;
    use crate::kv::tests::reference_model::any_command;
    use crate::kv::{Command, Step};
    use crate::kv::{decode_command, encode_command};

    #[test]
    fn only_commands_allowed_in_a_transaction_decode_as_steps() {
        let mut rng = Rng::new(1);
        for _ in 0..3000 {
            let command = any_command(&mut rng, 1000);
            let may_be_step = command.may_be_step();
            let whole = Command::Transaction {
                watched: vec![],
                steps: vec![Step::Write(command)],
            };
            assert_eq!(
                decode_command(encode_command(&whole)).is_ok(),
                may_be_step,
                "{whole:?}"
            );
        }
    }

    #[test]
    fn nested_transactions_are_rejected_at_any_depth() {
        let head = [COMMAND_VERSION, TRANSACTION, 0, 1, WRITE];
        assert!(decode_command(head.repeat(200_000).into()).is_err());
    }

    /// If this fails, old logs are no longer readable: add a tag, and leave these.
    #[test]
    fn golden() {
        let k = || Bytes::from("k");
        let (key, milliseconds) = (k(), true);
        let reads = [
            (Query::Get(k()), &b"\x01\x01k"[..]),
            (Query::MultiGet(vec![k()]), b"\x02\x01\x01k"),
            (Query::Exists(vec![k()]), b"\x03\x01\x01k"),
            (Query::Length(k()), b"\x04\x01k"),
            (Query::Type(k()), b"\x05\x01k"),
            (
                Query::TimeToLive {
                    key: key.clone(),
                    milliseconds,
                },
                b"\x06\x01k\x01",
            ),
            (Query::Revision(k()), b"\x07\x01k"),
            (Query::Size, b"\x08"),
            (
                Query::Slice {
                    key: k(),
                    start: 1,
                    end: -1,
                },
                b"\x09\x01k\x02\x01",
            ),
            (Query::ExpireTime { key, milliseconds }, b"\x0a\x01k\x01"),
            (Query::Lease(300), b"\x0b\xac\x02"),
            (Query::Revisions(vec![k()]), b"\x0c\x01\x01k"),
        ];
        let (mut steps, mut bytes) = (vec![], b"\x01\x1e\x01\x01k\xac\x02\x0d".to_vec());
        for (query, read) in reads {
            steps.push(Step::Read(query));
            bytes.extend_from_slice(read);
        }
        steps.push(Step::Write(Command::Persist { key: k() }));
        bytes.extend_from_slice(b"\0\x01\x09\x01k");
        let watched = vec![(k(), 300)];
        let command = Command::Transaction { watched, steps };
        assert_eq!(encode_command(&command), bytes);
        assert_eq!(decode_command(bytes.into()), Ok(command));
    }
}
