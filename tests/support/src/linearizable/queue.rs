//! The model of a queue: two keys that are both lists or both sorted sets. They form one object, so that a move, a
//! transaction or a script is atomic over both.
//!
//! A blocking command is the same action as its plain form: it takes effect at one instant of its wait, and a timeout
//! means that it found nothing. A consumer group is two sorted sets of IDs, the undelivered and the pending ones, and a
//! read of new entries moves IDs from the first to the second.
//!
//! Elements are numbers, and a history must push each at most once. In a sorted set, an element is its own score.

use std::collections::{BTreeSet, VecDeque};

use super::{Model, Operation};

/// An end of a key. The front of a sorted set has the lowest score.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// The left end.
    Front,
    /// The right end.
    Back,
}

/// One command. Keys are numbered 0 and 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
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
}

/// What each step of an action returned.
pub type Output = Vec<Vec<u64>>;

/// The operations on one queue.
pub type History = [Operation<Action, Output>];

/// The contents of a queue.
#[derive(Clone, Default, PartialEq, Eq, Hash)]
pub struct State {
    keys: [VecDeque<u64>; 2],
    /// The pipelines between their two requests.
    pipelines: BTreeSet<u64>,
}

/// The model for one history. The known outcomes limit what the unknown ones can be, which keeps the search small.
pub struct Queue {
    is_sorted: bool,
    /// The elements that an operation with a known outcome has removed from the queue.
    removed: BTreeSet<u64>,
    /// The elements that such an operation has taken from key 0. It is empty if any move can put them back.
    left_first: BTreeSet<u64>,
}

impl Queue {
    /// The model of two sorted sets, or else of two lists.
    pub fn new(is_sorted: bool, history: &History) -> Queue {
        let (mut removed, mut left_first) = (BTreeSet::new(), BTreeSet::new());
        for operation in history {
            let outputs = operation.outcome.output().into_iter().flatten();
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
        let mut steps = history.iter().flat_map(|operation| &operation.action.steps);
        if steps.any(|step| matches!(step, Step::Move(_, (0, _), _))) {
            left_first.clear();
        }
        Queue {
            is_sorted,
            removed,
            left_first,
        }
    }

    fn apply(&self, keys: &mut [VecDeque<u64>; 2], step: Step) -> Vec<u64> {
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
                let position = keys[key].iter().position(|other| *other == element);
                vec![u64::from(position.and_then(|at| keys[key].remove(at)).is_some())]
            }
            Step::Len(key) => vec![keys[key].len() as u64],
            Step::Range(key) => keys[key].iter().copied().collect(),
        }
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
            Step::Pop(..) => !output.iter().any(|element| self.removed.contains(element)),
            Step::Move((0, _), ..) => !output.iter().any(|element| self.left_first.contains(element)),
            Step::Remove(_, element) => output == [0] || !self.removed.contains(&element),
            _ => true,
        }
    }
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
        let fits = action.steps.iter().enumerate().all(|(n, step)| {
            let output = self.apply(&mut next.keys, *step);
            seen.map_or_else(|| self.is_possible(*step, &output), |seen| seen[n] == output)
        });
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
            action: Action { steps, pipelined },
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
