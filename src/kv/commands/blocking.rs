//! The blocking pops of lists and sorted sets.

use super::redelivery::PopKind;
use std::sync::Arc;

use super::collections::position::End;
use super::lists::{ListMove, ListMultiPop};
use super::sorted_sets::SortedMultiPop;
use crate::base::limits::BLOCKED_KEYS_MAX;
use crate::kv::commands::prelude::*;
use crate::kv::types::{Element, Score};
use crate::kv::{Blocking, Consumption, Pool, Shape, Statement, ValueType};

impl<A: Parsed> CommandSpec<A> {
    pub(in crate::kv) const BLOCKING_LISTS: &'static [Self] = &[
        spec("BLPOP", -3, WRITE | BLOCKING, &[Key::Pop.range(1, -2, 1)])
            .syntax("key … timeout")
            .summary("waits for a non-empty list; returns its key and pops its first element")
            .parser(|args| single(args, Form::List, End::Front)),
        spec("BRPOP", -3, WRITE | BLOCKING, &[Key::Pop.range(1, -2, 1)])
            .syntax("key … timeout")
            .summary("waits for a non-empty list; returns its key and pops its last element")
            .parser(|args| single(args, Form::List, End::Back)),
        spec(
            "BLMOVE",
            6,
            WRITE | DENY_OOM | BLOCKING,
            &[Key::Pop.at(1), Key::Insert.at(2)],
        )
        .syntax("source destination LEFT|RIGHT LEFT|RIGHT timeout")
        .summary("like LMOVE, but waits for an element")
        .parser(|args| moving(args, ListMove::parse(args)?)),
        spec(
            "BRPOPLPUSH",
            4,
            WRITE | DENY_OOM | BLOCKING,
            &[Key::Pop.at(1), Key::Insert.at(2)],
        )
        .syntax("source destination timeout")
        .summary("like RPOPLPUSH, but waits for an element")
        .parser(|args| moving(args, ListMove::between(args, End::Back, End::Front))),
        spec("BLMPOP", -5, WRITE | BLOCKING, &[Key::Pop.counted(2)])
            .syntax("timeout numkeys key … LEFT|RIGHT [COUNT count]")
            .summary("like LMPOP, but waits for an element")
            .parser(|args| {
                let ListMultiPop { keys, end, count } = ListMultiPop::parse(args, 2)?;
                finish(&keys, Form::ListBatch(count), end, args.bytes(1))
            }),
    ];

    pub(in crate::kv) const BLOCKING_SORTED_SETS: &'static [Self] = &[
        spec("BZPOPMIN", -3, WRITE | BLOCKING, &[Key::Pop.range(1, -2, 1)])
            .syntax("key … timeout")
            .summary("waits for a non-empty sorted set; returns its key and pops its lowest member")
            .parser(|args| single(args, Form::Sorted, End::Front)),
        spec("BZPOPMAX", -3, WRITE | BLOCKING, &[Key::Pop.range(1, -2, 1)])
            .syntax("key … timeout")
            .summary("waits for a non-empty sorted set; returns its key and pops its highest member")
            .parser(|args| single(args, Form::Sorted, End::Back)),
        spec("BZMPOP", -5, WRITE | BLOCKING, &[Key::Pop.counted(2)])
            .syntax("timeout numkeys key … MIN|MAX [COUNT count]")
            .summary("like ZMPOP, but waits for a member")
            .parser(|args| {
                let SortedMultiPop { keys, end, count } = SortedMultiPop::parse(args, 2)?;
                finish(&keys, Form::SortedBatch(count), end, args.bytes(1))
            }),
    ];
}

operations! {
    writes {
        87 => V2("a blocking pop") #[derive(Clone)]
            BlockingPop { keys: Vec<Bytes>, form: Form, end: End, timeout_ms: u64 }
            in Scope::Keys(keys),
            ADDS_NO_DATA | RETURNS_VALUES | if let Form::Move(_) = form { CREATES_SECOND_KEY } else { ONLY_REMOVES };
    }
    reads {}
}

/// What is popped, and the form of the reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Form {
    List,
    Sorted,
    ListBatch(u64),
    SortedBatch(u64),
    /// From the first key to this end of the second.
    Move(End),
}

enum_field!(Form, "unknown kind of blocking pop";
    0 => List, 1 => Sorted, 2 => ListBatch(count), 3 => SortedBatch(count), 4 => Move(end));

fn single<A: Parsed>(args: &Args<'_>, form: Form, end: End) -> Result<A, Error> {
    let mut keys = args.rest(1);
    let timeout = keys.pop().unwrap_or_default();
    finish(&keys, form, end, &timeout)
}

fn moving<A: Parsed>(args: &Args<'_>, op: ListMove) -> Result<A, Error> {
    finish(
        &[op.from, op.to],
        Form::Move(op.to_end),
        op.from_end,
        args.bytes(args.len() - 1),
    )
}

fn finish<A: Parsed>(keys: &[Bytes], form: Form, end: End, timeout: &[u8]) -> Result<A, Error> {
    if keys.len() > BLOCKED_KEYS_MAX {
        return Err(err(format!(
            "a blocking command can wait for at most {BLOCKED_KEYS_MAX} keys"
        )));
    }
    // A slice would keep the connection's buffer alive for the whole wait.
    let keys = keys.iter().map(|key| Bytes::copy_from_slice(key)).collect();
    write(BlockingPop {
        keys,
        form,
        end,
        timeout_ms: timeout_ms(timeout)?,
    })
}

/// Parses seconds. Rounds up, because 0 means no limit.
fn timeout_ms(text: &[u8]) -> Result<u64, Error> {
    match Score::parse(text).map(|seconds| seconds.get() * 1000.0) {
        None => Err(err("timeout is not a float or out of range")),
        Some(ms) if ms < 0.0 => Err(err("timeout is negative")),
        Some(ms) if ms >= i64::MAX as f64 => Err(err("timeout is out of range")),
        Some(ms) => Ok(ms.ceil() as u64),
    }
}

impl BlockingPop {
    fn kind(&self) -> ValueType {
        match self.form {
            Form::List | Form::ListBatch(_) | Form::Move(_) => ValueType::List,
            Form::Sorted | Form::SortedBatch(_) => ValueType::SortedSet,
        }
    }

    /// The maximum number of elements that it takes.
    fn count(&self) -> u64 {
        match self.form {
            Form::ListBatch(count) | Form::SortedBatch(count) => count,
            Form::List | Form::Sorted | Form::Move(_) => 1,
        }
    }

    /// The non-blocking operation that does the work.
    fn inner(&self) -> Box<dyn WriteOp> {
        let (keys, end, count) = (self.keys.clone(), self.end, self.count());
        match self.form {
            Form::List | Form::ListBatch(_) => Box::new(ListMultiPop { keys, end, count }),
            Form::Sorted | Form::SortedBatch(_) => Box::new(SortedMultiPop { keys, end, count }),
            Form::Move(to_end) => Box::new(self.list_move(to_end)),
        }
    }

    fn list_move(&self, to_end: End) -> ListMove {
        let [from, to] = self.keys.clone().try_into().unwrap_or_default();
        ListMove {
            from,
            to,
            from_end: self.end,
            to_end,
        }
    }

    fn pop_kind(&self) -> PopKind {
        match self.kind() {
            ValueType::List => PopKind::List(self.end),
            _ => PopKind::SortedSet,
        }
    }

    /// The elements and scores in the part of a flattened reply that follows the key.
    fn elements<'a>(&self, items: &'a [Reply]) -> impl Iterator<Item = (Element<'a>, Option<Score>)> {
        let score = |reply: &Reply| match reply.shape() {
            Shape::Double(text) => text.parse().ok().and_then(Score::new),
            _ => None,
        };
        let elements = items.chunks(if self.kind() == ValueType::List { 1 } else { 2 });
        elements.filter_map(move |item| match item {
            [Reply::Value(element), rest @ ..] => {
                Some((Element::from(&**element), rest.first().and_then(score)))
            }
            _ => None,
        })
    }
}

impl Blocking for BlockingPop {
    fn sources(&self) -> &[Bytes] {
        match self.form {
            Form::Move(_) => self.keys.get(..1).unwrap_or_default(),
            _ => &self.keys,
        }
    }

    fn destination(&self) -> Option<&Bytes> {
        self.keys.get(self.sources().len())
    }

    fn timeout_ms(&self) -> u64 {
        self.timeout_ms
    }

    fn available(&self, db: Db<'_>, key: &[u8], _: u64) -> u64 {
        let record = db.get(key).filter(|record| record.kind() == self.kind());
        record.map_or(0, |record| record.elements() as u64)
    }

    fn consumes(&self) -> Option<Consumption> {
        let (pool, count) = (Pool::Elements(self.kind()), self.count());
        Some(Consumption { pool, count })
    }

    fn runs_at_once(&self, db: Db<'_>) -> bool {
        let mut records = self.sources().iter().filter_map(|key| db.get(key));
        let is_too_long = |key: &Bytes| key.len() > db.store().size_limits().key_max_bytes;
        db.store().import().is_some()
            || self.keys.iter().skip(self.sources().len()).any(is_too_long)
            || records.any(|record| record.kind() != self.kind())
    }

    fn attempt(&self, source: Option<&Bytes>) -> Statement {
        let keys = match source {
            Some(source) if !matches!(self.form, Form::Move(_)) => vec![source.clone()],
            _ => self.keys.clone(),
        };
        Statement::Write(BlockingPop { keys, ..*self }.into())
    }

    fn on_accepted(
        &self,
        db: &mut DbMut<'_>,
        reply: &Reply,
        expiry: Option<u64>,
        budget: &mut Budget,
    ) -> Result<(), Error> {
        if matches!(reply, Reply::List(_))
            && let [Reply::Value(key), items @ ..] = &flatten(reply.clone())[..]
        {
            let record =
                db.read()
                    .pop_record(key, self.pop_kind(), expiry, || self.elements(items), budget)?;
            db.keep_pop(record);
        }
        Ok(())
    }

    fn can_undo(&self, db: Db<'_>, reply: Reply, budget: &mut Budget) -> Result<bool, Error> {
        Ok(match (self.form, &flatten(reply)[..]) {
            (Form::Move(to_end), [Reply::Value(element)]) => {
                self.list_move(to_end).find_moved(db, element, budget)?.is_some()
            }
            (_, [Reply::Value(key), ..]) => db.get(key).is_none_or(|record| record.kind() == self.kind()),
            _ => true,
        })
    }

    fn undo(&self, db: &mut DbMut<'_>, reply: Reply, budget: &mut Budget) -> Result<(), Error> {
        match (self.form, &flatten(reply)[..]) {
            (Form::Move(to_end), [Reply::Value(element)]) => {
                self.list_move(to_end).undo(db, element, budget)?
            }
            (_, [Reply::Value(key), items @ ..]) => {
                db.return_elements(key, self.pop_kind(), self.elements(items))
            }
            _ => {}
        }
        Ok(())
    }
}

impl WriteOp for BlockingPop {
    fn cost(&self, db: Db<'_>, is_next: bool) -> Cost {
        self.inner().cost(db, is_next).with_reach(self.count())
    }

    fn run(&self, db: &mut DbMut<'_>, budget: &mut Budget, user: &User) -> Result<Reply, Error> {
        let reply = self.inner().run(db, budget, user)?;
        match (self.form, reply.shape()) {
            (Form::List | Form::Sorted, Shape::Array(_)) => Ok(Reply::List(flatten(reply))),
            _ => Ok(reply),
        }
    }

    fn validation_error(&self, limits: &SizeLimits) -> Option<Reply> {
        let inner = self.inner();
        inner
            .scope()
            .key_error(limits, || inner.flags())
            .or_else(|| inner.validation_error(limits))
    }

    fn finds_keys(&self, db: Db<'_>) -> bool {
        self.inner().finds_keys(db)
    }

    fn blocking(&self) -> Option<Arc<dyn Blocking>> {
        Some(Arc::new(self.clone()))
    }
}

/// Turns the reply to a batch into the key followed by the elements.
fn flatten(reply: Reply) -> Vec<Reply> {
    match reply {
        Reply::List(items) => items.into_iter().flat_map(flatten).collect(),
        item => vec![item],
    }
}
