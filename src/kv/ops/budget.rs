//! Limits the work of commands on collections, where a short request can reach millions of elements.
//!
//! A command pays before it changes anything. Work is measured in bytes, with fixed equivalents for visiting and for
//! looking up an element. Every node must reject the same commands, so the prices and the limits of an entry are part
//! of the feature level. Rejected commands pay for the work that they did.
//!
//! A returned element counts its length plus 80 bytes, or 24 in a single read and under `ONCE` or `SEQ`. A stored
//! element counts its length plus 96 bytes against the allocation limit, even if it overwrites another. Sorting,
//! combining or picking takes about 100 bytes for each element. Trims are counted apart from other work, and one range
//! has no limit.
//!
//! If a read exceeds the event loop's small budget, the node returns a view, and the connection runs the read on it in
//! the background.

use std::num::NonZeroU64;

use bytes::Bytes;

use crate::base::limits::{
    BASE_WORK_BYTES, EXECUTION_MIN_BYTES, LARGE_BYTES, READ_REPLY_MAX_BYTES, READ_WORK_MAX, STORED_MAX_BYTES,
    WRITE_WORK_BYTES,
};
use crate::base::rng::Rng;
use crate::kv::legacy::rules;
use crate::kv::reply::double::{format_17_digits, format_double};
use crate::kv::types::Score;
use crate::kv::{
    BEYOND_MAX_MEMORY, Code, Db, Error, ExecutionBudget, FeatureLevel, REMEMBERED_MAX_BYTES, Reply,
    SizeLimits, Store,
};

pub(in crate::kv) const VISIT_BYTES: usize = 64;
pub(in crate::kv) const LOOKUP_BYTES: u64 = 1024;

/// The size of a reply's element besides its content, unless the reply may be large and forwarded.
const REPLY_ELEMENT_BYTES: u8 = SizeLimits::BASE.reply_element_bytes;

/// A transaction reserves about 80 bytes for each error. Installed CLIs match on "too long to be remembered".
const TOO_MUCH_WORK: &str = "work limit exceeded; process fewer elements at once; nothing was done";
const TOO_MUCH_TIME: &str = "work limit exceeded; raise limits.max_execution_time; nothing was done";
const TOO_LONG: &str = "reply too large; request fewer elements at once; nothing was done";
const TOO_LONG_TO_CACHE: &str = "the reply is too long to be remembered; nothing was done";
const OUT_OF_MEMORY: &str = "the result would exceed limits.max_memory; nothing was written";
pub(in crate::kv) const OUT_OF_RESIDENT_MEMORY: &str =
    "the result would exceed limits.max_resident_memory; nothing was written";

/// The memory of a stored element besides its content. It covers both indexes of a sorted set.
pub(in crate::kv) const ELEMENT_MEMORY_BYTES: u64 = 96;

/// The size of a collection's block, which a change copies while another state shares it.
pub(in crate::kv) const BLOCK_BYTES: u64 = 2048;

/// The blocks that [`Budget::copy_blocks`] leaves to the leader's estimate. That counts a list only once, however many
/// commands change it.
pub(in crate::kv) const PREPAID_BLOCKS: u64 = 4;

/// How much work the commands of an entry may do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WorkLimit {
    Level2,
    /// Trimming has an allowance of its own: see [`Budget::trim`].
    Level3,
    /// For an attempt whose result is discarded if it needs more than this. It has the sizes of this level.
    Slice(u64, FeatureLevel),
}

impl WorkLimit {
    pub(in crate::kv) fn at(level: FeatureLevel) -> WorkLimit {
        if rules::has_large_work_limit(level) {
            WorkLimit::Level3
        } else {
            WorkLimit::Level2
        }
    }

    #[inline]
    const fn sizes(self) -> &'static SizeLimits {
        match self {
            WorkLimit::Level2 => SizeLimits::BASE,
            WorkLimit::Level3 => SizeLimits::LEVEL_4,
            WorkLimit::Slice(_, level) => SizeLimits::at(level),
        }
    }
}

impl Store {
    /// The limit on the work of the next entry, or of an attempt that must end after `slice`.
    #[inline]
    pub(crate) fn work_limit(&self, slice: Option<u64>) -> WorkLimit {
        slice.map_or_else(
            || WorkLimit::at(self.level()),
            |work| WorkLimit::Slice(work, self.level()),
        )
    }
}

/// The work and the reply bytes that remain for one or more commands.
#[derive(Clone, Debug)]
pub(crate) struct Budget {
    limit: WorkLimit,
    work_max: u64,
    work: u64,
    trimmed: u64,
    stored_bytes: usize,
    reply: usize,
    reply_element_bytes: u8,
    is_cached: bool,
    is_exceeded: bool,
    /// See [`Budget::for_trial`].
    is_trial: bool,
    is_for_single_read: bool,
    memory_limit: Option<NonZeroU64>,
    /// What remains of [`Budget::limit_allocation`].
    allocation_left: Option<u64>,
    /// See [`Budget::extend`], and the bytes that it leaves once `reply` is used up.
    extension: Option<ExecutionBudget>,
    extra_bytes: usize,
    /// Makes the random picks of consecutive reads differ.
    seed: u64,
    pub(in crate::kv) visited: Visited,
    /// Whether `delivery` is `at-least-once`, and the command is a pop that is the whole write.
    pub(in crate::kv) is_for_whole_pop: bool,
}

/// The keys that one entry has visited by prefix. A rejected command counts too, since it also takes time.
#[derive(Clone, Debug)]
pub(in crate::kv) struct Visited {
    pub(in crate::kv) keys: u64,
    pub(in crate::kv) bytes: usize,
}

#[cold]
fn too_long_element(max_bytes: usize) -> Error {
    let text = format!("element exceeds maximum allowed size ({max_bytes} bytes)");
    Error::new(Code::Err, text)
}

impl Budget {
    pub(crate) const fn new(work: usize, reply: usize, seed: u64) -> Budget {
        Budget {
            limit: WorkLimit::Slice(work as u64, FeatureLevel::LATEST),
            work_max: work as u64,
            work: 0,
            trimmed: 0,
            stored_bytes: 0,
            reply,
            reply_element_bytes: REPLY_ELEMENT_BYTES,
            is_cached: false,
            is_exceeded: false,
            is_trial: false,
            is_for_single_read: false,
            memory_limit: None,
            allocation_left: None,
            extension: None,
            extra_bytes: 0,
            seed,
            visited: Visited { keys: 0, bytes: 0 },
            is_for_whole_pop: false,
        }
    }

    /// For a read that runs again elsewhere if it exceeds this, so that it does not matter where it stops.
    pub(crate) const fn for_trial(work: usize, reply: usize, seed: u64) -> Budget {
        Budget {
            is_trial: true,
            is_for_single_read: true,
            ..Budget::new(work, reply, seed)
        }
    }

    /// The same, with the sizes and the text of scores of this feature level.
    pub(in crate::kv) fn at_level(self, level: FeatureLevel) -> Budget {
        Budget {
            limit: WorkLimit::Slice(self.work_max, level),
            ..self
        }
    }

    pub(crate) const fn unlimited() -> Budget {
        Budget::new(usize::MAX, usize::MAX, 0)
    }

    /// For all writes of an entry. `is_cached` is true under `ONCE` and `SEQ`.
    #[inline]
    pub(in crate::kv) const fn for_entry(is_cached: bool, limit: WorkLimit) -> Budget {
        let (reply, reply_element_bytes) = match is_cached {
            true => (REMEMBERED_MAX_BYTES, REPLY_ELEMENT_BYTES),
            false => (limit.sizes().returned_bytes, limit.sizes().reply_element_bytes),
        };
        let work_max = match limit {
            WorkLimit::Level2 => BASE_WORK_BYTES,
            WorkLimit::Level3 => WRITE_WORK_BYTES,
            WorkLimit::Slice(work, _) => work,
        };
        Budget {
            limit,
            work_max,
            reply_element_bytes,
            is_cached,
            ..Budget::new(0, reply, 0)
        }
    }

    /// For all reads of a transaction or script.
    pub(crate) fn for_reads(limit: WorkLimit) -> Budget {
        let writes = Budget::for_entry(false, limit);
        Budget {
            work_max: writes.work_max.min(BASE_WORK_BYTES),
            reply: limit.sizes().read_bytes,
            ..writes
        }
    }

    /// For a read outside a transaction or script, on a node that has this budget.
    pub(crate) fn for_single_read(execution: Option<ExecutionBudget>, seed: u64) -> Budget {
        let extension = execution.filter(|budget| budget.read_bytes() < READ_REPLY_MAX_BYTES);
        let reply = extension.map_or(READ_REPLY_MAX_BYTES, ExecutionBudget::read_bytes);
        Budget {
            extension,
            is_for_single_read: true,
            ..Budget::new(READ_WORK_MAX, reply, seed)
        }
    }

    /// Lets the following commands use up this budget, where it is above the fixed limits. A slice gets no more work,
    /// and a cached reply no more bytes. [`Budget::reply_left`] stays, because it decides where `XREADGROUP` stops.
    #[inline]
    pub(in crate::kv) fn extend(&mut self, budget: Option<ExecutionBudget>) {
        let Some(budget) = budget else { return };
        self.extension = Some(budget);
        if self.limit == WorkLimit::Level3 {
            self.work_max = self.work_max.max(self.work.saturating_add(budget.work()));
        }
        if !self.is_cached {
            self.extra_bytes = budget.bytes().saturating_sub(self.reply);
        }
    }

    /// The same for a script's read, which may return as much as Lua's heap holds.
    #[inline]
    pub(in crate::kv) fn extend_for_script(&mut self, budget: Option<ExecutionBudget>) {
        let Some(heap_bytes) = budget.map(ExecutionBudget::heap_bytes) else {
            return;
        };
        self.extend(budget);
        self.extra_bytes = heap_bytes.saturating_sub(self.reply);
    }

    pub(in crate::kv) fn extension(&self) -> Option<ExecutionBudget> {
        self.extension
    }

    /// Takes reply bytes if that many remain.
    #[inline]
    pub(in crate::kv) fn take_reply(&mut self, bytes: usize) -> bool {
        if bytes <= self.reply {
            self.reply -= bytes;
        } else if let Some(left) = self.extra_bytes.checked_sub(bytes - self.reply) {
            (self.reply, self.extra_bytes) = (0, left);
        } else {
            return false;
        }
        true
    }

    pub(in crate::kv) fn limit(&self) -> WorkLimit {
        self.limit
    }

    /// Whether the reply is cached for `ONCE` or `SEQ`, which lowers its size limit.
    pub(in crate::kv) fn is_cached(&self) -> bool {
        self.is_cached
    }

    /// Whether only this node runs the command. Any other pays the prices of the feature level, even for work that it
    /// avoids.
    pub(in crate::kv) fn is_for_single_read(&self) -> bool {
        self.is_for_single_read
    }

    /// Runs a command. One that fails has sent no elements, so it leaves the reply bytes to later steps.
    #[inline]
    pub(in crate::kv) fn refunding(
        &mut self,
        run: impl FnOnce(&mut Budget) -> Result<Reply, Error>,
    ) -> Reply {
        let before = self.reply;
        run(self).unwrap_or_else(|error| {
            self.reply = before;
            Reply::Error(error)
        })
    }

    /// Counts as exceeded if `other`, which covered other commands of the same entry, is.
    pub(in crate::kv) fn include(&mut self, other: &Budget) {
        self.is_exceeded |= other.is_exceeded;
    }

    pub(in crate::kv) fn limit_reply(&mut self, bytes: usize) {
        self.reply = self.reply.min(bytes);
    }

    pub(in crate::kv) fn limit_memory(&mut self, limit: Option<NonZeroU64>) {
        self.memory_limit = limit;
    }

    /// Limits the memory for all that the commands store. Overwriting gives none back, because the entry's journal and
    /// the state before it keep the old values.
    pub(in crate::kv) fn limit_allocation(&mut self, bytes: u64) {
        self.allocation_left = Some(bytes);
    }

    /// Ends the replies of `XREADGROUP` and `XAUTOCLAIM` where their copies fit into twice this allocation limit. Other
    /// replies may be as long as before.
    pub(in crate::kv) fn shorten_deliveries(&mut self, allocation_bytes: u64) {
        let bytes = usize::try_from(allocation_bytes / 2)
            .unwrap_or(usize::MAX)
            .max(LARGE_BYTES);
        self.extra_bytes += self.reply.saturating_sub(bytes);
        self.limit_reply(bytes);
    }

    pub(in crate::kv) fn allocation_left(&self) -> Option<u64> {
        self.allocation_left
    }

    /// Whether even a small command can exceed it.
    pub(in crate::kv) fn is_reduced(&self) -> bool {
        self.is_cached || self.allocation_left.is_some()
    }

    /// Fails if storing a value of this size would grow the state beyond the entry's memory limit.
    pub(in crate::kv) fn check_memory(&self, db: Db<'_>, key: &[u8], bytes: usize) -> Result<(), Error> {
        let available = |limit: NonZeroU64| limit.get().saturating_sub(db.store().bytes());
        match self.memory_limit.map(available) {
            Some(available) if db.put_growth(key, bytes, true) as u64 > available => {
                let counts_memory = db.store().eviction().max_memory.counts_memory;
                Err(Error::new(
                    Code::Oom,
                    if counts_memory {
                        BEYOND_MAX_MEMORY
                    } else {
                        OUT_OF_MEMORY
                    },
                ))
            }
            _ => Ok(()),
        }
    }

    /// Whether a command has failed for lack of budget.
    pub(crate) fn is_exceeded(&self) -> bool {
        self.is_exceeded
    }

    pub(crate) fn work_done(&self) -> u64 {
        self.work + self.trimmed
    }

    /// The reply bytes that remain of the fixed limit. A transaction shares them with its other steps.
    pub(crate) fn reply_left(&self) -> usize {
        self.reply
    }

    /// Returns a different generator on each call.
    pub(in crate::kv) fn rng(&mut self, seed: u64) -> Rng {
        self.seed = Rng::new(self.seed ^ seed).next_u64();
        Rng::new(self.seed)
    }

    #[inline]
    pub(in crate::kv) fn spend(&mut self, bytes: usize) -> Result<(), Error> {
        self.pay(bytes as u64)
    }

    #[inline]
    fn pay(&mut self, work: u64) -> Result<(), Error> {
        if work > self.work_max - self.work {
            return Err(self.too_much_work());
        }
        self.work += work;
        Ok(())
    }

    /// Lets `pay` pay for removing a range. From level 3 a range of any size is accepted, so that a cleanup that has
    /// fallen behind recovers, unless the entry has already removed as much as its other writes may process.
    pub(in crate::kv) fn trim(
        &mut self,
        pay: impl FnOnce(&mut Budget) -> Result<(), Error>,
    ) -> Result<(), Error> {
        if self.limit != WorkLimit::Level3 {
            return pay(self);
        }
        if self.trimmed > WRITE_WORK_BYTES.max(self.work_max) {
            return Err(self.too_much_work());
        }
        let mut unlimited = Budget::for_entry(false, WorkLimit::Slice(u64::MAX, rules::TRIMMING_LEVEL));
        pay(&mut unlimited)?;
        self.trimmed += unlimited.work;
        Ok(())
    }

    /// Pays for changing keys, which counts only towards a slice: entries have other limits on keys.
    pub(in crate::kv) fn check_slice(&mut self, keys: usize) -> Result<(), Error> {
        match self.limit {
            WorkLimit::Slice(..) => self.lookups(keys),
            WorkLimit::Level2 | WorkLimit::Level3 => Ok(()),
        }
    }

    /// Pays for an element that an iteration passes.
    #[inline]
    pub(in crate::kv) fn visit(&mut self, element: &[u8]) -> Result<(), Error> {
        self.spend(VISIT_BYTES + element.len())
    }

    /// [Visits](Budget::visit) elements whose lengths add up to `bytes`. It reads them only to find where the budget
    /// of an entry ends, because the rest of that is left to other commands.
    pub(in crate::kv) fn visit_all(
        &mut self,
        bytes: usize,
        mut elements: impl ExactSizeIterator<Item = impl AsRef<[u8]>>,
    ) -> Result<(), Error> {
        match (VISIT_BYTES * elements.len() + bytes) as u64 {
            work if work <= self.work_max - self.work => self.pay(work),
            _ if matches!(self.limit, WorkLimit::Slice(..)) => Err(self.too_much_work()),
            _ => elements.try_for_each(|element| self.visit(element.as_ref())),
        }
    }

    /// Pays for searches by index.
    pub(in crate::kv) fn lookups(&mut self, count: usize) -> Result<(), Error> {
        self.pay(LOOKUP_BYTES.saturating_mul(count as u64))
    }

    /// Pays for finding, sorting or removing an element.
    #[inline]
    pub(in crate::kv) fn lookup(&mut self, element: &[u8]) -> Result<(), Error> {
        self.pay(LOOKUP_BYTES + element.len() as u64)
    }

    /// Pays for storing an element, and checks its length.
    #[inline]
    pub(in crate::kv) fn insert(&mut self, name: &[u8], value: &[u8]) -> Result<(), Error> {
        let max_bytes = self.limit.sizes().value_bytes;
        if name.len().max(value.len()) > max_bytes {
            return Err(too_long_element(max_bytes));
        }
        self.store(name.len() + value.len())
    }

    /// Pays for storing new bytes.
    #[inline]
    pub(in crate::kv) fn store(&mut self, bytes: usize) -> Result<(), Error> {
        if bytes > STORED_MAX_BYTES - self.stored_bytes {
            return Err(self.exceeded(TOO_MUCH_WORK));
        }
        self.pay(LOOKUP_BYTES + bytes as u64)?;
        self.stored_bytes += bytes;
        self.allocate(ELEMENT_MEMORY_BYTES + bytes as u64)
    }

    /// Counts memory towards [`Budget::limit_allocation`].
    #[inline]
    pub(in crate::kv) fn allocate(&mut self, bytes: u64) -> Result<(), Error> {
        if let Some(left) = &mut self.allocation_left {
            *left = left
                .checked_sub(bytes)
                .ok_or_else(|| Error::new(Code::Oom, OUT_OF_RESIDENT_MEMORY))?;
        }
        Ok(())
    }

    /// Fails if the free memory cannot hold a temporary list of `len` items. Growing and sorting one takes three times
    /// its size. The item sizes are part of feature level 4.
    #[inline]
    pub(in crate::kv) fn check_temporary(&self, len: usize, item_bytes: u64) -> Result<(), Error> {
        let of_entry = self.allocation_left.map(|left| left.saturating_mul(2));
        let bytes = (len as u64).saturating_mul(3 * item_bytes);
        match of_entry.or(self.extension.map(|budget| budget.free_bytes() as u64)) {
            Some(free_bytes) if bytes > free_bytes.max(EXECUTION_MIN_BYTES as u64) => {
                Err(Error::new(Code::Oom, OUT_OF_RESIDENT_MEMORY))
            }
            _ => Ok(()),
        }
    }

    /// Counts the memory for scattered changes to a collection of this size.
    pub(in crate::kv) fn copy_blocks(&mut self, changes: usize, bytes: usize) -> Result<(), Error> {
        self.allocate(((changes as u64).saturating_sub(PREPAID_BLOCKS) * BLOCK_BYTES).min(bytes as u64))
    }

    /// Runs `pay` for elements that cost as much work as storing them, but take no memory.
    pub(in crate::kv) fn without_allocation<T>(&mut self, pay: impl FnOnce(&mut Budget) -> T) -> T {
        let left = self.allocation_left.take();
        let result = pay(self);
        self.allocation_left = left;
        result
    }

    /// Gives back memory that [`Budget::store`] has counted, and that the entry has freed again.
    pub(in crate::kv) fn deallocate(&mut self, bytes: usize) {
        self.allocation_left = self.allocation_left.map(|left| left.saturating_add(bytes as u64));
    }

    /// Pays for an element of a reply.
    #[inline]
    pub(in crate::kv) fn output(&mut self, bytes: usize) -> Result<(), Error> {
        if !self.take_reply(usize::from(self.reply_element_bytes) + bytes) {
            return Err(self.too_long());
        }
        self.spend(2 * VISIT_BYTES + bytes)
    }

    /// An empty list for a reply of at least `len` elements.
    pub(in crate::kv) fn list_for(&mut self, len: usize) -> Result<Vec<Reply>, Error> {
        self.foresee(len.saturating_mul(2 * VISIT_BYTES) as u64)?;
        let fitting = self.reply.saturating_add(self.extra_bytes) / usize::from(self.reply_element_bytes);
        Ok(Vec::with_capacity(len.min(fitting)))
    }

    /// Ends a trial at once if the command is certain to need this much work and that exceeds the budget.
    #[inline]
    pub(in crate::kv) fn foresee(&mut self, work: u64) -> Result<(), Error> {
        match self.is_trial && work > self.work_max - self.work {
            true => Err(self.too_much_work()),
            false => Ok(()),
        }
    }

    /// Copies an element into a reply.
    #[inline]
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

    pub(in crate::kv) fn values(
        &mut self,
        elements: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Result<Vec<Reply>, Error> {
        let elements = elements.into_iter();
        let mut replies = self.list_for(elements.size_hint().0)?;
        for element in elements {
            replies.push(self.value(element.as_ref())?);
        }
        Ok(replies)
    }

    /// Appends `N` replies for each item to an empty aggregate, such as `Reply::map([])`.
    pub(in crate::kv) fn fill<T, const N: usize>(
        &mut self,
        empty: Reply,
        items: impl Iterator<Item = T>,
        mut replies: impl FnMut(&mut Budget, T) -> Result<[Reply; N], Error>,
    ) -> Result<Reply, Error> {
        let mut list = self.list_for(1 + N * items.size_hint().0)?;
        if let Reply::List(tag) = empty {
            list.extend(tag);
        }
        for item in items {
            list.extend(replies(self, item)?);
        }
        Ok(Reply::List(list))
    }

    pub(in crate::kv) fn score(&mut self, score: Score) -> Result<Reply, Error> {
        const TEXT_MAX_BYTES: usize = 24;
        self.output(TEXT_MAX_BYTES)?;
        Ok(match self.formats_shortest_scores() {
            true => Reply::double(score.get()),
            false => Reply::formatted_double(&self.format(score)),
        })
    }

    /// A score's text. It depends on the feature level, because a cached reply is part of the state.
    pub(in crate::kv) fn format(&self, score: Score) -> String {
        match self.formats_shortest_scores() {
            true => format_double(score.get()),
            false => format_17_digits(score.get()),
        }
    }

    #[inline]
    fn formats_shortest_scores(&self) -> bool {
        match self.limit {
            WorkLimit::Level2 => false,
            WorkLimit::Level3 => true,
            WorkLimit::Slice(_, level) => rules::formats_shortest_scores(level),
        }
    }

    #[cold]
    fn too_much_work(&mut self) -> Error {
        let is_extended = self.extension.is_some() && self.limit == WorkLimit::Level3;
        self.exceeded(if is_extended { TOO_MUCH_TIME } else { TOO_MUCH_WORK })
    }

    #[cold]
    fn too_long(&mut self) -> Error {
        self.is_exceeded = true;
        match self.extension {
            _ if self.is_cached => Error::new(Code::Err, TOO_LONG_TO_CACHE),
            Some(budget) => budget.exceeded("reply too large"),
            None => Error::new(Code::Err, TOO_LONG),
        }
    }

    fn exceeded(&mut self, text: &'static str) -> Error {
        self.is_exceeded = true;
        Error::new(Code::Err, text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_union_of_two_sets_can_store_a_million_members() {
        let (mut budget, member) = (Budget::for_entry(false, WorkLimit::Level3), [0; 100]);
        for _ in 0..1_000_000 {
            (0..3).try_for_each(|_| budget.lookup(&member)).unwrap();
            budget.insert(&member, &[]).unwrap();
        }
        assert!(budget.lookups(5_000_000).is_err());
    }

    #[test]
    #[ignore = "slow"]
    fn temporary_lists_must_fit_into_the_free_memory() {
        use crate::kv::{Mutation, Write};
        let mut store = Store::at_latest_level();
        let members: String = (0..50_000).map(|n| format!(" {n}")).collect();
        let data = format!("SADD s{members}; RPUSH l{}", " 1".repeat(200_000));
        store.apply_write(1, 0, &Write::new(Mutation::parse(&data), None));
        for line in ["SORT s LIMIT 0 1 STORE t", "LREM l 0 1"] {
            for (bytes, fits) in [(2 << 20, false), (4 << 20, true)] {
                let write = Write::new(Mutation::parse(line), None).with_allocation_limit(&store, bytes);
                let reply = store.clone().apply_write(2, 0, &write);
                assert_eq!(matches!(reply, Reply::Integer(_)), fits, "{line}: {reply:?}");
            }
        }
    }

    #[test]
    fn one_trim_may_have_any_size_and_leaves_the_budget_to_other_commands() {
        let mut budget = Budget::for_entry(false, WorkLimit::Level3);
        assert_eq!(budget.trim(|budget| budget.lookups(1 << 30)), Ok(()));
        assert_eq!(budget.lookups(1 << 20), Ok(()));
        assert!(budget.trim(|budget| budget.lookups(1)).is_err());
    }

    #[test]
    fn visiting_elements_at_once_leaves_what_visiting_each_does() {
        let elements = [[0; 100]; 10];
        for left in [0, 1000, 1639, 1640, 2000] {
            let mut each = Budget::for_entry(false, WorkLimit::Level2);
            each.spend(BASE_WORK_BYTES as usize - left).unwrap();
            let mut all = each.clone();
            let expected = elements.iter().try_for_each(|element| each.visit(element));
            assert_eq!(all.visit_all(1000, elements.iter()), expected);
            assert_eq!(all.work_done(), each.work_done());
        }
    }

    #[test]
    fn the_stored_bytes_have_a_lower_limit_than_the_work() {
        let (mut budget, element) = (Budget::for_entry(false, WorkLimit::Level3), vec![0; 1 << 20]);
        let stored = (0..).take_while(|_| budget.insert(&element, &[]).is_ok());
        assert_eq!(stored.count(), 1024);
    }
}
