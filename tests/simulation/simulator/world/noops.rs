//! Races writes that seem to change nothing with writes that they depend on, on a cluster that has recovered from its
//! faults. The other workloads rarely leave the log idle enough for that.

use raftline::kv::Reply;
use raftline::unstable::base::rng::Rng;

use super::histories::parse;
use super::{MS, World};
use crate::simulator::connection::Pending;
use crate::simulator::request::Request;

const ROUNDS: usize = 4;

/// Less than a message takes, so that the next request can reach a follower before the commit index does.
const STEP_US: u64 = 40;

impl World {
    pub(super) fn check_noops(&mut self) {
        let mut rng = Rng::new(self.seed ^ u64::from_le_bytes(*b"no-write"));
        if rng.one_in(2) {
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
        let pending = self.submit_one_by_one(commands.map(|command| parse(&command, rng)));
        let [_, popped] = self.await_replies(pending)?;
        assert!(
            popped == Reply::Value("job".into()),
            "a pop sees the push before it: {key} gave {popped:?}"
        );
        Some(())
    }

    /// The entry before the `SET` changes nothing, so a follower that has not applied the `SET` trusts its own state.
    fn pop_on_stale_node(&mut self, key: &str, rng: &mut Rng) -> Option<()> {
        let once = Request::from(format!("ONCE {key} GETDEL {key}"));
        self.call_anywhere(once.clone())?;
        self.call_anywhere(parse(&format!("SET {key} job"), rng))?;
        if rng.one_in(2) {
            let retried = self.call_anywhere(once)?;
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
        let leader = self.newest_leader()?;
        // A node must have applied that write to predict that the next one changes nothing.
        for id in self.members() {
            self.submit(id, parse(&format!("GET {key}"), rng));
        }
        self.run_until(self.now + 10 * MS);
        let commands = [format!("GET {key}"), format!("SET {key} taken NX")];
        let pending = self.submit_one_by_one(commands.map(|command| parse(&command, rng)));
        // The read's confirmation is lost, so it is served after the deletion unless the write holds it in place.
        self.network.cut(leader, pending[0].connection.node);
        self.run_until(self.now + rng.below(2 * MS));
        self.submit(leader, parse(&format!("DEL {key}"), rng));
        self.run_until(self.now + 3 * MS);
        self.network.heal();
        assert!(
            self.await_replies(pending)? != [Reply::Nil, Reply::Nil],
            "a read precedes the write behind it: {key} is absent, but SET NX fails"
        );
        Some(())
    }

    fn call_anywhere(&mut self, request: Request) -> Option<Reply> {
        let pending = self.submit_one_by_one([request]);
        self.await_replies(pending).map(|[reply]| reply)
    }

    /// Sends requests over one connection to any member, which reads each of them alone.
    fn submit_one_by_one<const N: usize>(&mut self, requests: [Request; N]) -> [Pending; N] {
        let connection = self.connect_anywhere(true);
        requests.map(|request| {
            let pending = connection.send(&request);
            if connection.is_open() {
                self.on_serve(connection.node);
            }
            pending
        })
    }

    /// `None` unless all succeed.
    fn await_replies<const N: usize>(&mut self, pending: [Pending; N]) -> Option<[Reply; N]> {
        let end = self.now + self.setup.request_timeout_ms * MS;
        while pending.iter().any(Pending::is_waiting) && self.now < end {
            self.run_until(self.now + STEP_US);
        }
        let replies = pending.iter().filter_map(Pending::reply);
        Vec::from_iter(replies.filter(|reply| !matches!(reply, Reply::Error(_))))
            .try_into()
            .ok()
    }
}
