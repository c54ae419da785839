//! The rules for whether and when a command is retried. They use no clock or socket.
//!
//! - An unreachable node has executed nothing, so the next address is tried at once. A short pause follows each round
//!   of all addresses. Until some node has been reached there is only one round, so that a wrong address is reported at
//!   once.
//! - An error code that means "not executed, try again" also moves on to the next address.
//! - If the connection is lost after the request was sent, or the reply is `UNKNOWNRESULT`, the command may have been
//!   executed. It is retried only if that is safe: a read, or a write with a ONCE token.
//! - A command that depends on this connection, or is meant for this node, is never sent elsewhere, unless the node
//!   rejects it because it is not a member.

use std::time::Duration;

use crate::cmd::remote::Reply;
use crate::kv::Error;

/// The pause after the first failed round; it doubles up to [`PAUSE_MAX`].
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// Slightly less than the shortest `limits.once_window`, because the last attempt takes time too.
const TOKEN_RETRY_LIMIT: Duration = Duration::from_secs(50);

/// Whether the error is that of a node outside its cluster.
fn is_from_non_member(error: &[u8]) -> bool {
    let text = error.strip_prefix(b"CLUSTERDOWN ").unwrap_or_default();
    [Error::REMOVED, Error::NOT_ADDED, Error::NOT_JOINED]
        .iter()
        .any(|start| text.starts_with(start.as_bytes()))
}

/// When a command may be retried.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Safety {
    /// Even if it was executed: a read, or a write with a token.
    Retryable,
    /// Only if it was certainly not executed.
    Once,
    /// Only if the node is not a member, because it may be meant for this node.
    Member,
    /// Never: it is meaningful only on this connection.
    Bound,
}

/// How an attempt ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome<'a> {
    /// No connection: nothing was sent.
    NotConnected,
    /// The connection was lost or timed out after the request was sent.
    Lost,
    /// An error reply with this code.
    Error(&'a [u8]),
    /// An import owns the cluster, so every node rejects the write.
    Importing,
    /// The node has left the cluster or has not joined it yet, and executed nothing.
    Removed,
}

impl Outcome<'_> {
    /// The outcome of an error reply.
    pub(super) fn of(reply: &Reply) -> Outcome<'_> {
        match reply {
            _ if reply.is_import_rejection() => Outcome::Importing,
            Reply::Error(text) if is_from_non_member(text) => Outcome::Removed,
            _ => Outcome::Error(reply.code().unwrap_or_default()),
        }
    }

    /// Whether the command may have been executed.
    pub(super) fn is_unknown(self) -> bool {
        matches!(self, Outcome::Lost | Outcome::Error(b"UNKNOWNRESULT"))
    }
}

/// What to do next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Next {
    /// Try the next address after this pause.
    NextAddress(Duration),
    /// Do not retry; this outcome is final.
    Stop,
}

/// The attempts of one command.
#[derive(Clone, Debug)]
pub(super) struct Attempts {
    safety: Safety,
    addresses: usize,
    /// Whether a node was ever reached.
    reached: bool,
    /// The time limit for all attempts together.
    limit: Duration,
    failures: usize,
    pause: Duration,
    /// When the last attempt ended.
    elapsed: Duration,
}

impl Attempts {
    /// Starts the attempts of a command. `addresses` is the number of addresses, at least one.
    pub(super) fn new(safety: Safety, addresses: usize, reached: bool, limit: Duration) -> Attempts {
        Attempts {
            safety,
            addresses: addresses.max(1),
            reached,
            limit,
            failures: 0,
            pause: PAUSE_MIN,
            elapsed: Duration::ZERO,
        }
    }

    /// Limits retries to the time for which the token is cached. The attempt that began at `began` may have been
    /// executed.
    pub(super) fn depend_on_token(&mut self, began: Duration) {
        self.limit = self.limit.min(began + TOKEN_RETRY_LIMIT);
    }

    /// How much of the time limit remains `elapsed` after the first attempt began.
    pub(super) fn time_left(&self, elapsed: Duration) -> Duration {
        self.limit.saturating_sub(elapsed)
    }

    /// Decides what follows an attempt that ended `elapsed` after the first one began.
    pub(super) fn next(&mut self, outcome: Outcome<'_>, elapsed: Duration) -> Next {
        self.failures += 1;
        let round_is_over = self.failures.is_multiple_of(self.addresses);
        let may_move = matches!(self.safety, Safety::Retryable | Safety::Once);
        let may_go_on = match outcome {
            Outcome::NotConnected => self.reached || !round_is_over,
            outcome if outcome.is_unknown() => self.safety == Safety::Retryable,
            Outcome::Error(b"CLUSTERDOWN" | b"TRYAGAIN" | b"LOADING" | b"BUSY") => may_move,
            Outcome::Removed => may_move || self.safety == Safety::Member && !round_is_over,
            // One node may be shutting down; if all reject the write, their disks are full. Likewise, a restarted node
            // has less feed history than the others.
            Outcome::Error(b"READONLY" | b"COMPACTED") => may_move && self.failures < self.addresses,
            Outcome::Lost | Outcome::Error(_) | Outcome::Importing => false,
        };
        self.reached |= outcome != Outcome::NotConnected;
        // If a node was slow to report that nothing was executed, another attempt would time out before it got the same
        // definite reply.
        let took = elapsed.saturating_sub(std::mem::replace(&mut self.elapsed, elapsed));
        let is_clear = matches!(outcome, Outcome::Error(code) if code != b"UNKNOWNRESULT");
        let is_too_late = is_clear && elapsed + took > self.limit;
        let pause = if round_is_over { self.pause } else { Duration::ZERO };
        if !may_go_on || is_too_late || elapsed + pause >= self.limit {
            return Next::Stop;
        }
        if round_is_over {
            self.pause = (self.pause * 2).min(PAUSE_MAX);
        }
        Next::NextAddress(pause)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: Duration = Duration::from_secs(10);
    const NOW: Next = Next::NextAddress(Duration::ZERO);

    fn attempts(safety: Safety, addresses: usize) -> Attempts {
        Attempts::new(safety, addresses, true, LIMIT)
    }

    fn goes_on(safety: Safety, outcome: Outcome<'_>) -> bool {
        attempts(safety, 3).next(outcome, Duration::ZERO) != Next::Stop
    }

    #[test]
    fn an_unknown_outcome_is_retried_only_when_that_is_safe() {
        for outcome in [Outcome::Lost, Outcome::Error(b"UNKNOWNRESULT")] {
            assert!(goes_on(Safety::Retryable, outcome));
            assert!(!goes_on(Safety::Once, outcome));
            assert!(!goes_on(Safety::Bound, outcome));
        }
    }

    #[test]
    fn a_request_that_was_not_executed_is_retried_on_another_node() {
        for code in [&b"CLUSTERDOWN"[..], b"TRYAGAIN", b"LOADING", b"BUSY", b"READONLY"] {
            assert!(goes_on(Safety::Retryable, Outcome::Error(code)));
            assert!(goes_on(Safety::Once, Outcome::Error(code)));
            assert!(!goes_on(Safety::Bound, Outcome::Error(code)));
        }
        for code in [&b"ERR"[..], b"OOM", b"CONFLICT", b"NOPERM", b"EXECABORT", b""] {
            assert!(!goes_on(Safety::Retryable, Outcome::Error(code)));
        }
        assert!(goes_on(Safety::Bound, Outcome::NotConnected));
    }

    #[test]
    fn an_administrative_command_leaves_only_a_removed_node() {
        let mut attempts = attempts(Safety::Member, 2);
        assert_eq!(attempts.next(Outcome::Removed, Duration::ZERO), NOW);
        assert_eq!(attempts.next(Outcome::Removed, Duration::ZERO), Next::Stop);
        assert!(!goes_on(Safety::Bound, Outcome::Removed));
        for outcome in [Outcome::Lost, Outcome::Error(b"CLUSTERDOWN")] {
            assert!(!goes_on(Safety::Member, outcome));
        }
    }

    #[test]
    fn the_backoff_follows_each_round_and_grows() {
        let mut attempts = attempts(Safety::Retryable, 2);
        let pauses = (0..20).map(|_| attempts.next(Outcome::NotConnected, Duration::ZERO));
        let pauses: Vec<Next> = pauses.collect();
        assert_eq!(pauses[0], NOW);
        assert_eq!(pauses[1], Next::NextAddress(Duration::from_millis(50)));
        assert_eq!(pauses[2], NOW);
        assert_eq!(pauses[3], Next::NextAddress(Duration::from_millis(100)));
        assert_eq!(pauses[19], Next::NextAddress(Duration::from_secs(1)));
    }

    #[test]
    fn a_cluster_that_was_never_reached_is_tried_for_one_round() {
        let mut attempts = Attempts::new(Safety::Retryable, 2, false, LIMIT);
        assert_eq!(attempts.next(Outcome::NotConnected, Duration::ZERO), NOW);
        assert_eq!(attempts.next(Outcome::NotConnected, Duration::ZERO), Next::Stop);
        // A node that replied, even with an error, is worth waiting for.
        let mut attempts = Attempts::new(Safety::Retryable, 2, false, LIMIT);
        assert_eq!(attempts.next(Outcome::NotConnected, Duration::ZERO), NOW);
        assert_ne!(
            attempts.next(Outcome::Error(b"LOADING"), Duration::ZERO),
            Next::Stop
        );
        assert_eq!(attempts.next(Outcome::NotConnected, Duration::ZERO), NOW);
        assert_ne!(attempts.next(Outcome::NotConnected, Duration::ZERO), Next::Stop);
    }

    #[test]
    fn attempts_stop_at_the_time_limit() {
        let mut attempts = attempts(Safety::Retryable, 1);
        assert_ne!(
            attempts.next(Outcome::Lost, LIMIT - Duration::from_secs(1)),
            Next::Stop
        );
        assert_eq!(attempts.next(Outcome::Lost, LIMIT), Next::Stop);
    }

    #[test]
    fn an_unknown_outcome_is_not_retried_once_its_token_may_have_expired() {
        let mut attempts = Attempts::new(Safety::Retryable, 1, true, Duration::from_secs(3600));
        attempts.depend_on_token(Duration::from_secs(100));
        for (elapsed, goes_on) in [(149, true), (150, false)] {
            let next = attempts.next(Outcome::NotConnected, Duration::from_secs(elapsed));
            assert_eq!(next != Next::Stop, goes_on, "after {elapsed} s");
        }
    }

    #[test]
    fn a_definite_error_is_not_retried_when_too_little_time_is_left() {
        let mut attempts = attempts(Safety::Once, 1);
        let no_leader = Outcome::Error(b"CLUSTERDOWN");
        assert_ne!(attempts.next(no_leader, LIMIT * 4 / 10), Next::Stop);
        assert_eq!(attempts.next(no_leader, LIMIT * 8 / 10), Next::Stop);
    }

    #[test]
    fn full_disks_on_all_nodes_are_reported_after_one_round() {
        let mut attempts = attempts(Safety::Retryable, 2);
        assert_eq!(attempts.next(Outcome::Error(b"READONLY"), Duration::ZERO), NOW);
        assert_eq!(
            attempts.next(Outcome::Error(b"READONLY"), Duration::ZERO),
            Next::Stop
        );
    }
}
