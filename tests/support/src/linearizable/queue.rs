//! The model of a queue: two keys that are both lists or both sorted sets. They form one object, so that a move, a
//! transaction or a script is atomic over both.
//!
//! A blocking command is the same action as its plain form: it takes effect at one instant of its wait, and a timeout
//! means that it found nothing. A consumer group is two sorted sets of IDs, the undelivered and the pending ones, and a
//! read of new entries moves IDs from the first to the second.
//!
//! An element returns to its key only through an action with a [`Role`] that says so. No blocking command may pass an
//! offer that is undone later, so blocking consumers get each key's elements in order. The exception is a move whose
//! element has left its destination by then, because it cannot be undone and served again.
//!
//! Elements are numbers, and a history must push each at most once. In a sorted set, an element is its own score.

use std::collections::{BTreeSet, VecDeque};

use super::{Model, Operation};

/// An end of a key. The front of a sorted set has the lowest score.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum End {
    /// The left end.
    Front,
    /// The right end.
    Back,
}

/// One command. Keys are numbered 0 and 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Step {
    /// Adds an element to a key. Returns the new length of a list, or nothing for a sorted set.
    Push(usize, End, u64),
    /// Removes and returns up to this many elements of the first of these keys that has any.
    Pop(&'static [usize], End, usize),
    /// Moves up to this many elements from an end of one key to an end of another, or of the same, and returns them.
    Move((usize, End), (usize, End), usize),
    /// Removes an element from a key. Returns 1 if it was there, and otherwise 0.
    Remove(usize, u64),
    /// Returns the number of elements.
    Len(usize),
    /// Returns all elements.
    Range(usize),
    /// Gives a key a TTL. Returns 1 if it exists, and otherwise 0.
    Expire(usize),
    /// Removes a key's TTL. Returns 1 if it had one, and otherwise 0.
    Persist(usize),
    /// The end of a key's TTL, if it has one. Removes and returns all elements.
    Lapse(usize),
}

impl Step {
    /// The keys that a pop or a move names.
    fn keys(self) -> [bool; 2] {
        [0, 1].map(|key| match self {
            Step::Pop(keys, ..) => keys.contains(&key),
            Step::Move((from, _), (to, _), _) => key == from || key == to,
            _ => false,
        })
    }
}

/// What an action has to do with elements that return.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// A request that does not wait.
    Plain,
    /// A blocking command.
    Wait,
    /// A blocking command that has run, but is undone later. The number names it.
    Offer(usize),
    /// Undoes that offer. It has no steps.
    Undo(usize),
    /// Undoes the pop that took this element, whose outcome must be unknown. It has no steps.
    Return(u64),
}

/// A pop or a move that is undone later.
#[derive(Clone, PartialEq, Eq, Hash)]
struct Taking {
    offer: Option<usize>,
    step: Step,
    source: usize,
    had_ttl: bool,
    elements: Vec<u64>,
    /// The blocking moves that have passed this offer, with their elements.
    passed_by: Vec<(Step, Vec<u64>)>,
}

impl Taking {
    fn is_offer_on(&self, step: Step) -> bool {
        self.offer.is_some() && (0..2).any(|key| self.step.keys()[key] && step.keys()[key])
    }
}

/// The position of a request in a pipeline of two that both succeeded. The number names the pipeline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pipelined {
    /// It takes effect before the other.
    First(u64),
    /// It takes effect after the other.
    Second(u64),
}

/// Commands that take effect together.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Action {
    /// One command, or those of a transaction or script.
    pub steps: Vec<Step>,
    /// Set if its order with a concurrent request is known.
    pub pipelined: Option<Pipelined>,
    /// Whether it waits, is undone, or undoes another.
    pub role: Role,
}

/// What each step of an action returned.
pub type Output = Vec<Vec<u64>>;

/// The operations on one queue.
pub type History = [Operation<Action, Output>];

/// The contents of a queue.
#[derive(Clone, Default, PartialEq, Eq, Hash)]
pub struct State {
    keys: [VecDeque<u64>; 2],
    has_ttl: [bool; 2],
    /// An undo has emptied this destination. It keeps its TTL if the same entry serves another move to it.
    may_keep_ttl: [bool; 2],
    /// Oldest first.
    takings: Vec<Taking>,
    /// The pipelines between their two requests.
    pipelines: BTreeSet<u64>,
}

impl State {
    /// Whether all elements that this step has taken could return.
    fn can_undo(&self, step: Step, elements: &[u64]) -> bool {
        match step {
            Step::Move(_, (to, _), _) => elements.iter().all(|element| self.keys[to].contains(element)),
            _ => true,
        }
    }

    /// A TTL ends with the last element of its key.
    fn drop_empty_keys(&mut self) {
        self.has_ttl = [0, 1].map(|key| self.has_ttl[key] && !self.keys[key].is_empty());
    }
}

/// The model for one history. The known outcomes limit what the unknown ones can be, which keeps the search small.
pub struct Queue {
    is_sorted: bool,
    /// The elements that an operation with a known outcome has removed from the queue.
    removed: BTreeSet<u64>,
    /// The elements that such an operation has taken from key 0. It is empty if any move can put them back.
    left_first: BTreeSet<u64>,
    /// The elements that a [`Role::Return`] names.
    returned: BTreeSet<u64>,
}

impl Queue {
    /// The model of two sorted sets, or else of two lists.
    pub fn new(is_sorted: bool, history: &History) -> Queue {
        let (mut removed, mut left_first) = (BTreeSet::new(), BTreeSet::new());
        let (mut offered, mut returned) = (BTreeSet::new(), BTreeSet::new());
        for operation in history {
            let outputs = operation.outcome.output().into_iter().flatten();
            match operation.action.role {
                Role::Offer(_) => {
                    offered.extend(outputs.flatten().copied());
                    continue;
                }
                Role::Return(element) => _ = returned.insert(element),
                Role::Plain | Role::Wait | Role::Undo(_) => {}
            }
            for (step, output) in operation.action.steps.iter().zip(outputs) {
                let (source, leaves, elements) = match step {
                    Step::Pop(keys, ..) => (*keys, true, &output[..]),
                    Step::Move((from, _), ..) => (std::slice::from_ref(from), false, &output[..]),
                    Step::Remove(key, element) if *output == [1] => {
                        (std::slice::from_ref(key), true, std::slice::from_ref(element))
                    }
                    _ => continue,
                };
                removed.extend(elements.iter().filter(|_| leaves));
                left_first.extend(elements.iter().filter(|_| source == [0]));
            }
        }
        left_first.retain(|element| !offered.contains(element));
        let mut steps = history.iter().flat_map(|operation| &operation.action.steps);
        if steps.any(|step| matches!(step, Step::Move(_, (0, _), _))) {
            left_first.clear();
        }
        Queue {
            is_sorted,
            removed,
            left_first,
            returned,
        }
    }

    fn apply(&self, state: &mut State, step: Step) -> Vec<u64> {
        let State { keys, has_ttl, .. } = state;
        match step {
            Step::Push(key, end, element) => {
                self.put(&mut keys[key], end, element);
                Vec::from_iter((!self.is_sorted).then_some(keys[key].len() as u64))
            }
            Step::Pop(sources, end, count) => match sources.iter().find(|key| !keys[**key].is_empty()) {
                Some(key) => take(&mut keys[*key], end, count),
                None => Vec::new(),
            },
            Step::Move((from, from_end), (to, to_end), count) => {
                let elements = take(&mut keys[from], from_end, count);
                for element in &elements {
                    self.put(&mut keys[to], to_end, *element);
                }
                elements
            }
            Step::Remove(key, element) => {
                // An entry that has returned to its group can still be acknowledged.
                let is_removed =
                    remove(&mut keys[key], element) || self.is_sorted && remove(&mut keys[0], element);
                vec![u64::from(is_removed)]
            }
            Step::Len(key) => vec![keys[key].len() as u64],
            Step::Range(key) => keys[key].iter().copied().collect(),
            Step::Expire(key) => {
                has_ttl[key] = !keys[key].is_empty();
                vec![u64::from(has_ttl[key])]
            }
            Step::Persist(key) => vec![u64::from(std::mem::take(&mut has_ttl[key]))],
            Step::Lapse(key) if has_ttl[key] => keys[key].drain(..).collect(),
            Step::Lapse(_) => Vec::new(),
        }
    }

    /// Applies a step, and returns whether its result fits.
    fn try_step(&self, state: &mut State, role: Role, step: Step, seen: Option<&Vec<u64>>) -> bool {
        let source = match step {
            Step::Pop(keys, ..) => keys.iter().copied().find(|key| !state.keys[*key].is_empty()),
            Step::Move((from, _), ..) => Some(from),
            _ => None,
        };
        if role == Role::Plain {
            state.may_keep_ttl = [0, 1].map(|key| state.may_keep_ttl[key] && !state.keys[key].is_empty());
        }
        if let Step::Lapse(key) | Step::Persist(key) = step {
            state.has_ttl[key] |= std::mem::take(&mut state.may_keep_ttl[key]) && seen != Some(&vec![0]);
        }
        let (had_ttl, elements) = (state.has_ttl, self.apply(state, step));
        state.drop_empty_keys();
        let may_return = seen.is_none()
            && matches!(step, Step::Pop(..))
            && elements.iter().any(|element| self.returned.contains(element));
        let fits = seen.map_or_else(
            || may_return || self.is_possible(step, &elements),
            |seen| *seen == elements,
        );
        if role == Role::Wait && !elements.is_empty() {
            for passed in state.takings.iter_mut().filter(|taking| taking.is_offer_on(step)) {
                if !matches!(step, Step::Move(..)) {
                    return false;
                }
                passed.passed_by.push((step, elements.clone()));
            }
        }
        let offer = if let Role::Offer(id) = role {
            Some(id)
        } else {
            None
        };
        if let Some(source) = source.filter(|_| may_return || offer.is_some()) {
            let had_ttl = had_ttl[source] && offer.is_some();
            state.takings.push(Taking {
                offer,
                step,
                source,
                had_ttl,
                elements,
                passed_by: Vec::new(),
            });
        }
        fits
    }

    /// Returns `None` if there is no such taking, or if a later offer would have to be undone first.
    fn undo(&self, state: &mut State, is_meant: impl Fn(&Taking) -> bool) -> Option<()> {
        let at = state.takings.iter().position(is_meant)?;
        let taking = state.takings.remove(at);
        let offers = state.takings[at..]
            .iter()
            .filter(|later| later.is_offer_on(taking.step));
        let moves = taking.passed_by.iter().map(|(step, elements)| (*step, elements));
        let mut later = offers.map(|offer| (offer.step, &offer.elements)).chain(moves);
        if taking.offer.is_some() && later.any(|(step, elements)| state.can_undo(step, elements)) {
            return None;
        }
        // Offers are undone in reverse order, so these moves have had their turn, even if this brings an element back.
        for earlier in &mut state.takings[..at] {
            earlier.passed_by.retain(|kept| !taking.passed_by.contains(kept));
        }
        state.has_ttl[taking.source] |= taking.had_ttl && state.keys[taking.source].is_empty();
        for element in taking.elements.into_iter().rev() {
            let end = match taking.step {
                Step::Pop(_, end, _) => end,
                Step::Move((_, end), (to, _), _) if remove(&mut state.keys[to], element) => end,
                _ => continue,
            };
            self.put(&mut state.keys[taking.source], end, element);
        }
        if let Step::Move(_, (to, _), _) = taking.step {
            state.may_keep_ttl[to] |= state.has_ttl[to] && state.keys[to].is_empty();
        }
        state.drop_empty_keys();
        Some(())
    }

    fn put(&self, elements: &mut VecDeque<u64>, end: End, element: u64) {
        match end {
            _ if self.is_sorted => {
                elements.insert(elements.partition_point(|other| *other < element), element)
            }
            End::Front => elements.push_front(element),
            End::Back => elements.push_back(element),
        }
    }

    /// Whether a step with an unknown outcome can have returned this.
    fn is_possible(&self, step: Step, output: &[u64]) -> bool {
        match step {
            Step::Pop(..) | Step::Lapse(_) => !output.iter().any(|element| self.removed.contains(element)),
            Step::Move((0, _), ..) => !output.iter().any(|element| self.left_first.contains(element)),
            Step::Remove(_, element) => output == [0] || !self.removed.contains(&element),
            _ => true,
        }
    }
}

fn remove(elements: &mut VecDeque<u64>, element: u64) -> bool {
    let position = elements.iter().position(|other| *other == element);
    position.and_then(|at| elements.remove(at)).is_some()
}

fn take(elements: &mut VecDeque<u64>, end: End, count: usize) -> Vec<u64> {
    let next = || match end {
        End::Front => elements.pop_front(),
        End::Back => elements.pop_back(),
    };
    std::iter::from_fn(next).take(count).collect()
}

impl Model for Queue {
    type State = State;
    type Action = Action;
    type Output = Output;

    fn step(&self, state: &State, action: &Action, seen: Option<&Output>) -> Option<State> {
        let mut next = state.clone();
        let is_in_order = match action.pipelined {
            Some(Pipelined::First(pipeline)) => next.pipelines.insert(pipeline),
            Some(Pipelined::Second(pipeline)) => next.pipelines.remove(&pipeline),
            None => true,
        };
        match action.role {
            Role::Undo(id) => self.undo(&mut next, |taking| taking.offer == Some(id))?,
            Role::Return(element) => self.undo(&mut next, |taking| {
                taking.offer.is_none() && taking.elements.contains(&element)
            })?,
            Role::Plain | Role::Wait | Role::Offer(_) => {}
        }
        let mut steps = action.steps.iter().enumerate();
        let fits =
            steps.all(|(n, step)| self.try_step(&mut next, action.role, *step, seen.map(|seen| &seen[n])));
        (is_in_order && fits).then_some(next)
    }
}

#[cfg(test)]
mod tests {
    use super::End::{Back, Front};
    use super::*;
    use crate::linearizable::Outcome::{self, Done, Failed, Unknown};
    use crate::linearizable::{Verdict, search};

    const POP: Step = Step::Pop(&[0], Front, 1);
    const MOVE: Step = Step::Move((0, Front), (1, Back), 1);

    fn ended(start: u64, end: u64, steps: &[Step], outcome: Outcome<Output>) -> Operation<Action, Output> {
        let (steps, pipelined) = (steps.to_vec(), None);
        Operation {
            key: "q".into(),
            action: Action {
                steps,
                pipelined,
                role: Role::Plain,
            },
            outcome,
            start,
            end,
        }
    }

    fn done(start: u64, end: u64, step: Step, output: &[u64]) -> Operation<Action, Output> {
        ended(start, end, &[step], Done(vec![output.to_vec()]))
    }

    fn check(is_sorted: bool, history: &History) -> bool {
        search(&Queue::new(is_sorted, history), history, u64::MAX) == Verdict::Linearizable
    }

    /// A wait ends, 1, 2 and 3 are pushed, and a consumer then takes these elements.
    fn after_wait(wait: Step, outcome: Outcome<Output>, received: &[u64]) -> bool {
        let pushes = [1, 2, 3].map(|element| Step::Push(0, Back, element));
        let mut history = vec![
            ended(0, 1, &[wait], outcome),
            ended(2, 3, &pushes, Done(vec![vec![1], vec![2], vec![3]])),
        ];
        let takes = (2..).zip(received);
        history.extend(takes.map(|(n, element)| done(2 * n, 2 * n + 1, wait, &[*element])));
        check(false, &history)
    }

    #[test]
    fn only_a_wait_with_an_unknown_outcome_may_take_a_later_element() {
        for wait in [POP, MOVE] {
            for outcome in [Failed, Done(vec![vec![]]), Unknown] {
                assert!(after_wait(wait, outcome.clone(), &[1, 2, 3]));
                assert_eq!(after_wait(wait, outcome.clone(), &[2, 3]), outcome == Unknown);
                assert!(!after_wait(wait, outcome.clone(), &[2, 3, 1]), "overtaken");
                assert!(!after_wait(wait, outcome, &[3]), "two are lost");
            }
        }
    }

    /// 1 and 2 are pushed. The actions with these roles take 1, take 2 and return 1, which is then taken again.
    fn returns(first: Outcome<Output>, roles: [Role; 3]) -> bool {
        let mut history = [
            done(0, 1, Step::Push(0, Back, 1), &[1]),
            done(2, 3, Step::Push(0, Back, 2), &[2]),
            ended(4, 5, &[POP], first),
            done(6, 7, POP, &[2]),
            ended(8, 9, &[], Done(vec![])),
            done(10, 11, POP, &[1]),
        ];
        (2..)
            .zip(roles)
            .for_each(|(n, role)| history[n].action.role = role);
        check(false, &history)
    }

    #[test]
    fn only_a_plain_pop_passes_an_offer_that_is_undone() {
        let passes = |role| returns(Done(vec![vec![1]]), [Role::Offer(0), role, Role::Undo(0)]);
        assert!(passes(Role::Plain) && !passes(Role::Wait) && !passes(Role::Offer(1)));
    }

    #[test]
    fn a_delivered_element_does_not_return() {
        let roles = [Role::Plain, Role::Plain, Role::Return(1)];
        assert!(returns(Unknown, roles) && !returns(Done(vec![vec![1]]), roles));
    }

    #[test]
    fn only_a_key_with_a_ttl_lapses() {
        let vanishes = |step| {
            let (push, lapse) = (
                done(0, 1, Step::Push(0, Back, 1), &[1]),
                ended(0, 0, &[Step::Lapse(0)], Unknown),
            );
            check(
                false,
                &[push, lapse, done(2, 3, step, &[1]), done(4, 5, POP, &[])],
            )
        };
        assert!(vanishes(Step::Expire(0)) && !vanishes(Step::Len(0)));
    }

    #[test]
    fn only_a_blocking_move_keeps_the_ttl_of_a_destination_that_an_undo_has_emptied() {
        let vanishes = |role| {
            let mut history = [
                done(0, 1, Step::Push(0, Back, 1), &[1]),
                done(2, 3, MOVE, &[1]),
                done(4, 5, Step::Expire(1), &[1]),
                ended(6, 7, &[], Done(vec![])),
                done(8, 9, MOVE, &[1]),
                ended(4, 4, &[Step::Lapse(1)], Unknown),
                done(10, 11, Step::Len(1), &[0]),
            ];
            for (n, role) in [(1, Role::Offer(0)), (3, Role::Undo(0)), (4, role)] {
                history[n].action.role = role;
            }
            check(false, &history)
        };
        assert!(vanishes(Role::Wait) && !vanishes(Role::Plain));
    }

    #[test]
    fn a_move_is_atomic() {
        let sees = |first, second| {
            let lengths = Done(vec![vec![first], vec![second]]);
            let history = [
                done(0, 9, MOVE, &[7]),
                done(1, 2, Step::Push(0, Back, 7), &[1]),
                ended(3, 4, &[Step::Len(0), Step::Len(1)], lengths),
            ];
            check(false, &history)
        };
        assert!(sees(1, 0) && sees(0, 1));
        assert!(!sees(0, 0) && !sees(1, 1));
    }

    #[test]
    fn a_sorted_set_pops_by_score() {
        let pops = |element| {
            let push = |at, element| done(at, at + 1, Step::Push(0, Back, element), &[]);
            check(true, &[push(0, 8), push(2, 5), done(4, 5, POP, &[element])])
        };
        assert!(pops(5) && !pops(8));
    }

    #[test]
    fn a_pipeline_keeps_its_order() {
        let pushes = |lengths: [u64; 2]| {
            let mut history = [0, 1].map(|n| done(0, 1, Step::Push(0, Back, n as u64), &[lengths[n]]));
            history[0].action.pipelined = Some(Pipelined::First(0));
            history[1].action.pipelined = Some(Pipelined::Second(0));
            check(false, &history)
        };
        assert!(pushes([1, 2]) && !pushes([2, 1]));
    }
}
