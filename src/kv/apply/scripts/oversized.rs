//! Transactions that are too large for the leader's event loop. The leader runs them like scripts, on a worker
//! thread, and logs their effects.

use bytes::Bytes;

use crate::base::limits::{REPLY_MAX_BYTES, STEPS_MAX};
use crate::kv::codec::fields::{Reader, TOO_MANY_ITEMS};
use crate::kv::{Error, ExecutionBudget, Malformed, Mutation, ScriptAction, ScriptRequest, Write, err};

impl Mutation {
    /// Whether it is such a transaction.
    #[inline]
    pub(crate) fn is_oversized(&self) -> bool {
        match self {
            Mutation::Transaction { steps, .. } => {
                steps.len() > STEPS_MAX || self.size_hint() > REPLY_MAX_BYTES
            }
            Mutation::Script(request) => request.action == ScriptAction::Decode,
            Mutation::Set(_) | Mutation::Op(_) => false,
        }
    }

    /// Whether the leader runs it, and logs its effects in its place.
    #[inline]
    pub(crate) fn needs_evaluation(&self) -> bool {
        self.is_oversized() || self.has_script()
    }
}

impl Write {
    /// Like [`Write::decode`], but leaves an oversized write to [`Write::finish_decoding`].
    #[inline]
    pub(crate) fn decode_or_defer(input: Bytes) -> Result<Write, Malformed> {
        if input.len() <= REPLY_MAX_BYTES {
            let mut reader = Reader::bounded(input.clone());
            reader.steps_max = STEPS_MAX as u32;
            match Write::read_all(reader) {
                Err(error) if error.reason == TOO_MANY_ITEMS => {}
                result => return result,
            }
        }
        let request = ScriptRequest {
            action: ScriptAction::Decode,
            args: vec![input],
            ..ScriptRequest::default()
        };
        Ok(Write::new(Mutation::Script(Box::new(request)), None))
    }

    /// The transaction whose decoding was deferred, if this stands for one.
    pub(crate) fn finish_decoding(&self, budget: ExecutionBudget) -> Result<Option<Write>, Error> {
        let input = match &self.mutation {
            Mutation::Script(request) if request.action == ScriptAction::Decode => request.args.first(),
            _ => return Ok(None),
        };
        let reader = Reader::with_list_budget(input.cloned().unwrap_or_default(), budget.bytes());
        match Write::read_all(reader) {
            Ok(write) if matches!(write.mutation, Mutation::Transaction { .. }) => Ok(Some(write)),
            Err(error) if error.reason == TOO_MANY_ITEMS => Err(budget.exceeded("too many list items")),
            _ => Err(err(
                "the leader cannot decode this long request; nothing was written",
            )),
        }
    }
}
