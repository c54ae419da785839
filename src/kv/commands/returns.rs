//! Undoes a pop from its reply, if the client's node could not send that reply.

use super::blocking::BlockingPop;
use super::collections::prelude::*;
use super::lists::{ListMultiPop, ListPop};
use super::redelivery::PopKind;
use super::sets::SetPop;
use super::sorted_sets::{SortedMultiPop, SortedPop};
use crate::kv::{Mutation, Shape};

operations! {
    writes {
        // `scores` is empty for a list. Like a redelivery, it is admitted when the memory or the disk is full.
        184 => V6("the return of a pop")
            ReturnPopped { key: Bytes, end: End, elements: Vec<Bytes>, scores: Vec<Score> }
            in Scope::Key(key), ONLY_REMOVES;
    }
    reads {}
}

impl WriteOp for ReturnPopped {
    fn cost(&self, _: Db<'_>, _: bool) -> Cost {
        Cost::NONE.with_reach(self.elements.len() as u64)
    }

    fn finds_keys(&self, _: Db<'_>) -> bool {
        true
    }

    fn run(&self, db: &mut DbMut<'_>, budget: &mut Budget, _: &User) -> Result<Reply, Error> {
        if ![0, self.elements.len()].contains(&self.scores.len()) {
            return Err(err("each returned member needs one score"));
        }
        budget.check_slice(2 * self.elements.len())?;
        let mut scores = self.scores.iter().copied();
        let elements = self
            .elements
            .iter()
            .map(|element| (Element::from(&**element), scores.next()));
        let kind = match self.scores.is_empty() {
            true => PopKind::List(self.end),
            false => PopKind::SortedSet,
        };
        db.return_elements(&self.key, kind, elements);
        db.store_mut().count_redelivered(self.elements.len());
        Ok(Reply::Ok)
    }
}

impl Mutation {
    /// Whether `delivery` may cover it.
    pub(in crate::kv) fn is_any_pop(&self) -> bool {
        self.popped_from().is_some() || self.is::<SetPop>()
    }

    /// The end that it pops from, and the key unless the reply starts with that.
    pub(in crate::kv) fn popped_from(&self) -> Option<(End, Option<&Bytes>)> {
        (self.as_op::<ListPop>().map(|pop| (pop.end, Some(&pop.key))))
            .or_else(|| self.as_op::<SortedPop>().map(|pop| (pop.end, Some(&pop.key))))
            .or_else(|| self.as_op::<ListMultiPop>().map(|pop| (pop.end, None)))
            .or_else(|| self.as_op::<SortedMultiPop>().map(|pop| (pop.end, None)))
            .or_else(|| self.as_op::<BlockingPop>().map(|pop| (pop.end, None)))
    }

    /// The write that returns what this pop has removed with this reply, if anything.
    pub(in crate::kv) fn undo_pop(&self, reply: &Reply) -> Option<Mutation> {
        let (end, key) = self.popped_from()?;
        let (mut strings, mut scores) = (Vec::from_iter(key.cloned()), Vec::new());
        collect(reply, &mut strings, &mut scores)?;
        // The reply to a blocking move is a single string, so it has no elements here.
        let (key, elements) = strings.split_first().filter(|(_, rest)| !rest.is_empty())?;
        let undo = ReturnPopped {
            key: key.clone(),
            end,
            elements: elements.to_vec(),
            scores,
        };
        Some(undo.into())
    }
}

/// Returns `None` if the reply has anything but strings and scores, such as a receipt.
fn collect(reply: &Reply, strings: &mut Vec<Bytes>, scores: &mut Vec<Score>) -> Option<()> {
    match reply.shape() {
        Shape::Bulk(string) => strings.push(string.clone()),
        Shape::Double(text) => scores.push(Score::new(text.parse().ok()?)?),
        Shape::Array(items) | Shape::Pairs(items) => {
            items.iter().try_for_each(|item| collect(item, strings, scores))?
        }
        _ => return None,
    }
    Some(())
}
