//! Limits the work of commands on collections, where a short request can reach millions of elements.
//!
//! A command pays before it changes anything. Work is measured in bytes, with fixed equivalents for visiting and for
//! looking up an element. Every node must reject the same commands, so the prices and the limits of an entry are part
//! of feature level 2. Rejected commands pay for the work that they did.

use std::num::NonZeroU64;

use bytes::Bytes;

use crate::base::rng::Rng;
use crate::kv::types::Score;
use crate::kv::{Code, Error, REMEMBERED_MAX_BYTES, Reply, Store, VALUE_MAX_BYTES};

const VISIT_BYTES: usize = 64;
const LOOKUP_BYTES: usize = 1024;
const ENTRY_WORK_BYTES: usize = 256 << 20;

/// The size of a reply's element besides its content. It keeps a forwarded reply within the decoder's item limit.
const REPLY_ELEMENT_BYTES: usize = 24;

/// A transaction reserves about 80 bytes for each error. Installed CLIs match on "too long to be remembered".
const TOO_MUCH_WORK: &str = "work limit exceeded; process fewer elements at once; nothing was done";
const TOO_LONG: &str = "reply too large; request fewer elements at once; nothing was done";
const TOO_LONG_TO_CACHE: &str = "the reply is too long to be remembered; nothing was done";
const OUT_OF_MEMORY: &str = "the result would exceed limits.max_memory; nothing was written";

/// The work and the reply bytes that remain for one or more commands.
#[derive(Clone, Debug)]
pub(crate) struct Budget {
    work: usize,
    reply: usize,
    is_cached: bool,
    is_exceeded: bool,
    memory_limit: Option<NonZeroU64>,
    /// Makes the random picks of consecutive reads differ.
    seed: u64,
}

impl Budget {
    pub(crate) const fn new(work: usize, reply: usize, seed: u64) -> Budget {
        Budget {
            work,
            reply,
            is_cached: false,
            is_exceeded: false,
            memory_limit: None,
            seed,
        }
    }

    /// For all writes of an entry. `is_cached` is true under `ONCE` and `SEQ`.
    pub(crate) const fn for_entry(is_cached: bool) -> Budget {
        let reply = if is_cached { REMEMBERED_MAX_BYTES } else { 5 << 20 };
        Budget {
            is_cached,
            ..Budget::new(ENTRY_WORK_BYTES, reply, 0)
        }
    }

    /// For all reads of a transaction or script.
    pub(crate) const fn for_reads() -> Budget {
        Budget::new(ENTRY_WORK_BYTES, 11 << 20, 0)
    }

    pub(in crate::kv) fn limit_memory(&mut self, limit: Option<NonZeroU64>) {
        self.memory_limit = limit;
    }

    /// Fails if storing a value of this size would grow the state beyond the entry's memory limit.
    pub(in crate::kv) fn check_memory(&self, store: &Store, key: &[u8], bytes: usize) -> Result<(), Error> {
        let available = |limit: NonZeroU64| limit.get().saturating_sub(store.bytes());
        match self.memory_limit.map(available) {
            Some(available) if store.put_growth(key, bytes, true) as u64 > available => {
                Err(Error::new(Code::Oom, OUT_OF_MEMORY))
            }
            _ => Ok(()),
        }
    }

    /// Whether a command has failed for lack of budget.
    pub(crate) fn is_exceeded(&self) -> bool {
        self.is_exceeded
    }

    pub(crate) fn work_left(&self) -> usize {
        self.work
    }

    /// The reply bytes that remain. A transaction shares them with its other steps.
    pub(in crate::kv) fn reply_left(&mut self) -> &mut usize {
        &mut self.reply
    }

    /// Returns a different generator on each call.
    pub(in crate::kv) fn rng(&mut self, seed: u64) -> Rng {
        self.seed = Rng::new(self.seed ^ seed).next_u64();
        Rng::new(self.seed)
    }

    pub(in crate::kv) fn spend(&mut self, bytes: usize) -> Result<(), Error> {
        self.work = self
            .work
            .checked_sub(bytes)
            .ok_or_else(|| self.exceeded(TOO_MUCH_WORK))?;
        Ok(())
    }

    /// Pays for an element that an iteration passes.
    pub(in crate::kv) fn visit(&mut self, element: &[u8]) -> Result<(), Error> {
        self.spend(VISIT_BYTES + element.len())
    }

    /// Pays for searches by index.
    pub(in crate::kv) fn lookups(&mut self, count: usize) -> Result<(), Error> {
        self.spend(LOOKUP_BYTES.saturating_mul(count))
    }

    /// Pays for finding, sorting or removing an element.
    pub(in crate::kv) fn lookup(&mut self, element: &[u8]) -> Result<(), Error> {
        self.spend(LOOKUP_BYTES + element.len())
    }

    /// Pays for storing an element, and checks its length.
    pub(in crate::kv) fn insert(&mut self, name: &[u8], value: &[u8]) -> Result<(), Error> {
        if name.len().max(value.len()) > VALUE_MAX_BYTES {
            let text = format!("element exceeds maximum allowed size ({VALUE_MAX_BYTES} bytes)");
            return Err(Error::new(Code::Err, text));
        }
        self.spend(LOOKUP_BYTES + name.len() + value.len())
    }

    /// Pays for an element of a reply.
    pub(in crate::kv) fn output(&mut self, bytes: usize) -> Result<(), Error> {
        let text = if self.is_cached {
            TOO_LONG_TO_CACHE
        } else {
            TOO_LONG
        };
        self.reply = self
            .reply
            .checked_sub(REPLY_ELEMENT_BYTES + bytes)
            .ok_or_else(|| self.exceeded(text))?;
        self.spend(2 * VISIT_BYTES + bytes)
    }

    /// Copies an element into a reply.
    pub(in crate::kv) fn value(&mut self, element: &[u8]) -> Result<Reply, Error> {
        self.output(element.len())?;
        Ok(Reply::Value(Bytes::copy_from_slice(element)))
    }

    pub(in crate::kv) fn value_or_nil(&mut self, element: Option<&[u8]>) -> Result<Reply, Error> {
        match element {
            Some(element) => self.value(element),
            None => self.output(0).map(|()| Reply::Nil),
        }
    }

    pub(in crate::kv) fn values<'a>(
        &mut self,
        elements: impl IntoIterator<Item = &'a [u8]>,
    ) -> Result<Vec<Reply>, Error> {
        elements.into_iter().map(|element| self.value(element)).collect()
    }

    pub(in crate::kv) fn score(&mut self, score: Score) -> Result<Reply, Error> {
        const TEXT_MAX_BYTES: usize = 24;
        self.output(TEXT_MAX_BYTES)?;
        Ok(Reply::double(score.get()))
    }

    fn exceeded(&mut self, text: &'static str) -> Error {
        self.is_exceeded = true;
        Error::new(Code::Err, text)
    }
}
