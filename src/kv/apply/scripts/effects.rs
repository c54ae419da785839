//! The log entry of a script: the write commands that may have changed something, and its reply.
//!
//! The entry follows exactly the log that the script saw, so the commands have the same results again. The leader has
//! already checked them against the caller's permissions and the size limits.

use bytes::Bytes;

use super::commands::Commands;
use crate::kv::apply::encoding::SCRIPT_EFFECTS;
use crate::kv::codec::Field;
use crate::kv::codec::fields::Reader;
use crate::kv::codec::reply::read_reply;
use crate::kv::legacy::rules;
use crate::kv::ops::{Cost, Feature, Operation, WriteOp};
use crate::kv::{
    Budget, Code, Db, DbMut, Error, ExecutionBudget, FeatureLevel, Malformed, Mutation, Reply, Scope,
    SizeLimits, User,
};

#[derive(Debug, Default)]
pub(crate) struct Effects {
    /// The hash of the request if it came under `ONCE` or `SEQ`, otherwise 0.
    pub(in crate::kv) fingerprint: u64,
    /// The net growth of [`Store::bytes`](crate::kv::Store::bytes), which may be negative.
    pub(in crate::kv) growth: i64,
    pub(in crate::kv) writes: Commands,
    /// Encoded.
    pub(in crate::kv) reply: Bytes,
    /// Whether the script has tried to pop an element, as a worker does when it finishes a job, even the last one. Only
    /// the leader's admission uses it, so it is not in the log.
    pub(in crate::kv) has_pop: bool,
}

impl Effects {
    pub(in crate::kv) fn decode(reader: &mut Reader) -> Result<Mutation, Malformed> {
        let effects = Effects {
            fingerprint: reader.field()?,
            growth: reader.field()?,
            writes: Commands::decode(reader)?,
            reply: reader.field()?,
            has_pop: false,
        };
        Ok(effects.into())
    }

    pub(super) fn decoded_reply(&self) -> Reply {
        decoded_reply(self.reply.clone())
    }
}

pub(super) fn decoded_reply(encoded: Bytes) -> Reply {
    let text = "the script ran, but its reply cannot be decoded";
    read_reply(Reader::new(encoded)).unwrap_or_else(|_| Reply::error(Code::UnknownResult, text))
}

impl From<Effects> for Mutation {
    fn from(effects: Effects) -> Mutation {
        Mutation::Op(std::sync::Arc::new(effects))
    }
}

impl Operation for Effects {
    fn feature(&self) -> Option<Feature> {
        let (level, name) = (FeatureLevel::V2, "EVAL");
        self.writes.feature().max(Some(Feature { level, name }))
    }

    fn scope(&self) -> Scope<'_> {
        Scope::Internal
    }

    fn size_hint(&self) -> usize {
        self.writes.size_hint() + self.reply.size_hint()
    }

    fn encode(&self, out: &mut Vec<u8>) {
        out.push(SCRIPT_EFFECTS);
        self.fingerprint.encode(out);
        self.growth.encode(out);
        self.writes.encode(out);
        self.reply.encode(out);
    }
}

impl WriteOp for Effects {
    fn cost(&self, _: Db<'_>, _: bool) -> Cost {
        Cost::new(self.growth.max(0) as usize, 0)
    }

    fn run(&self, db: &mut DbMut<'_>, budget: &mut Budget, user: &User) -> Result<Reply, Error> {
        // The replies of the writes are not cached, even if the script's is.
        let inner = &mut Budget::for_entry(false, budget.limit());
        let extension =
            rules::extends_script_writes(db.read().store().level()).then_some(ExecutionBudget::MAX);
        let mut execute = |write: &Mutation| {
            inner.extend(extension);
            let changes = db.read().store().changes().len();
            write.execute(db, inner, user);
            db.store_mut().merge_changes(changes);
        };
        self.writes.parsed().iter().for_each(&mut execute);
        self.writes.rest().for_each(|write| execute(&write));
        budget.include(inner);
        Ok(self.decoded_reply())
    }

    fn validation_error(&self, limits: &SizeLimits) -> Option<Reply> {
        let error = |write: &Mutation| write.validation_error(limits);
        let of_parsed = self.writes.parsed().iter().find_map(error);
        of_parsed.or_else(|| self.writes.rest().find_map(|write| error(&write)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::Command;
    use crate::kv::{LogEntry, Write, encode_reply};

    /// These bytes are stored in logs and must never change.
    #[test]
    fn golden() {
        let mut writes = Commands::default();
        writes.push(Command::Persist { key: "k".into() }.into());
        let effects = Effects {
            fingerprint: 5,
            growth: 3,
            writes: writes.finish(),
            reply: encode_reply(&Reply::Integer(1)),
            has_pop: false,
        };
        let entry = LogEntry::Write(Write::new(effects.into(), None));
        let bytes = Bytes::from_static(b"\x01\x07\x01\x3d\x05\x06\x01\x01\x09\x01k\x03\x01\x03\x02");
        assert_eq!(entry.encode(7), bytes);
        assert!((0..bytes.len()).all(|length| LogEntry::decode(bytes.slice(..length)).is_err()));
        assert_eq!(LogEntry::decode(bytes), Ok((7, entry)));
    }

    #[test]
    fn effects_do_not_nest() {
        assert!(Write::decode([1, SCRIPT_EFFECTS, 0, 0, 1].repeat(200_000).into()).is_err());
    }
}
