//! Races writes that seem to change nothing with writes that they depend on, on a cluster that has recovered from its
//! faults. The other workloads rarely leave the log idle enough for that.

use raftline::base::rng::Rng;
use raftline::kv::{Command, FeatureLevel, Reply};
use raftline::node::{Answer, AnyOperation, Operation, Outcome};
use tokio::sync::mpsc::{self, UnboundedReceiver};

use super::histories::parse;
use super::{MS, World};
use crate::simulator::node::Requests;

const ROUNDS: usize = 4;

/// Less than a message takes, so that the next request can reach a follower before the commit index does.
const STEP_US: u64 = 40;

impl World {
    pub(super) fn check_noops(&mut self) {
        let mut rng = Rng::new(self.seed ^ u64::from_le_bytes(*b"no-write"));
        if rng.one_in(2) || self.readers.store().level() < FeatureLevel::V6 {
            return;
        }
        self.stabilize_network();
        for round in 0..ROUNDS {
            // Each check ends early with `None` if a node rejects a request.
            self.pop_behind_push(&format!("behind{round}"), &mut rng);
            self.pop_on_stale_node(&format!("stale{round}"), &mut rng);
            self.read_before_noop(&format!("lock{round}"), &mut rng);
        }
        self.agree();
    }

    fn pop_behind_push(&mut self, key: &str, rng: &mut Rng) -> Option<()> {
        let commands = [format!("RPUSH {key} job"), format!("LPOP {key}")];
        let inbox = self.submit_one_by_one(commands.map(|command| parse(&command, rng)), false);
        let [_, popped] = self.await_replies(inbox)?;
        assert!(
            popped == Reply::Value("job".into()),
            "a pop sees the push before it: {key} gave {popped:?}"
        );
        Some(())
    }

    /// The entry before the `SET` changes nothing, so a follower that has not applied the `SET` trusts its own state.
    fn pop_on_stale_node(&mut self, key: &str, rng: &mut Rng) -> Option<()> {
        let once = Command::Once {
            token: key.to_owned().into(),
            window_ms: 3_600_000,
            command: Box::new(Command::GetDelete {
                key: key.to_owned().into(),
            }),
        };
        self.call_anywhere(Operation::Write(once.clone()).into())?;
        self.call_anywhere(parse(&format!("SET {key} job"), rng))?;
        if rng.one_in(2) {
            let retried = self.call_anywhere(Operation::Write(once).into())?;
            assert!(
                retried == Reply::Nil,
                "a retry gets the first reply: {key} gave {retried:?}"
            );
        }
        for expected in [Reply::Value("job".into()), Reply::Nil] {
            let taken = self.call_anywhere(parse(&format!("GETDEL {key}"), rng))?;
            assert!(taken == expected, "a value is taken once: {key} gave {taken:?}");
        }
        Some(())
    }

    fn read_before_noop(&mut self, key: &str, rng: &mut Rng) -> Option<()> {
        self.call_anywhere(parse(&format!("SET {key} held"), rng))?;
        // A read in flight delays the confirmation of the next.
        for pause_us in [10 * MS, STEP_US] {
            for id in self.members() {
                self.submit(id, parse(&format!("GET {key}"), rng));
            }
            self.run_until(self.now + pause_us);
        }
        let commands = [format!("GET {key}"), format!("SET {key} taken NX")];
        let inbox = self.submit_one_by_one(commands.map(|command| parse(&command, rng)), true);
        self.run_until(self.now + rng.below(MS / 2));
        self.submit(self.newest_leader()?, parse(&format!("DEL {key}"), rng));
        assert!(
            self.await_replies(inbox)? != [Reply::Nil, Reply::Nil],
            "a read precedes the write behind it: {key} is absent, but SET NX fails"
        );
        Some(())
    }

    fn call_anywhere(&mut self, operation: AnyOperation) -> Option<Reply> {
        let inbox = self.submit_one_by_one([operation], false);
        self.await_replies(inbox).map(|[reply]| reply)
    }

    /// Sends the requests of one connection to any member, each in a batch of its own.
    fn submit_one_by_one<const N: usize>(
        &mut self,
        operations: [AnyOperation; N],
        has_reads: bool,
    ) -> UnboundedReceiver<Answer> {
        let (id, (answers, inbox)) = (self.any_member(), mpsc::unbounded_channel());
        if let Some(process) = self
            .node(id)
            .process
            .as_mut()
            .filter(|own| own.machine.orders_pipelines())
        {
            let queue = if has_reads {
                &mut process.pipelined
            } else {
                &mut process.submissions
            };
            queue.extend((0..).zip(operations).map(|request| Requests {
                requests: vec![request],
                answers: answers.clone(),
            }));
            self.wake_soon(id);
        }
        inbox
    }

    /// In the order of the requests; `None` unless all succeed.
    fn await_replies<const N: usize>(&mut self, mut inbox: UnboundedReceiver<Answer>) -> Option<[Reply; N]> {
        let end = self.now + self.setup.request_timeout_ms * MS;
        while inbox.len() < N && self.now < end {
            self.run_until(self.now + STEP_US);
        }
        let mut replies = [const { Reply::Nil }; N];
        for _ in 0..N {
            let Answer { ticket, outcome, .. } = inbox.try_recv().ok()?;
            replies[ticket as usize] = match outcome {
                Outcome::Reply(Reply::Error(_)) => return None,
                Outcome::Reply(reply) => reply,
                other => panic!("fitting answers: {other:?}"),
            };
        }
        Some(replies)
    }
}
