//! Keeps a write that may have waited through an absence of the node from starting, until its client is known to wait.
//!
//! A close can be behind the rest of a long pipeline, most of which is still in the client's kernel. After a lost
//! network, it follows the first retransmitted segment by a round trip. So the connection reads ahead for a moment.
//! Clients that still wait pay for that, and some time out after 100 ms, so it lasts only as long as the socket needs.

use std::time::Duration;

use tokio::io::AsyncRead;
use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::client::commands::administration::Administration;
use crate::client::commands::{Action, Local};
use crate::client::connection::state::{Check, Context, LaterWrites, Phase, Request, Socket};
use crate::client::protocol::codec::Protocol;
use crate::client::service::Service;
use crate::kv::{Code, Error, Reply};
use crate::node::{Outcome, Presence, Stamp, Task, Tasks, abandoned_write};

/// The longest wait for the close or a further chunk of input, and when it starts no further wait.
const WAIT: Duration = Duration::from_millis(200);
const WAITS_MAX: Duration = Duration::from_millis(800);

/// After a retransmission timeout, TCP starts again with one segment, and needs this many round trips for a chunk.
const ROUND_TRIPS_PER_CHUNK: u32 = 8;

/// Two ticks of the coarsest timer in Linux, which sends the delayed acknowledgement.
const TIMER_SLACK: Duration = Duration::from_millis(20);

/// Whether the request must wait for [`has_closed`]. Rejects a write whose client is known to have given up.
#[cold]
pub(super) fn holds_back(cx: &mut Context<'_>, request: &mut Request) -> bool {
    let is_write = request
        .action
        .as_ref()
        .is_ok_and(|action| may_write(action) && !cx.transaction.queues(action));
    let is_awaited = request.protocol == Protocol::Resp && cx.session.wants_reply();
    if !is_write || !is_awaited || cx.input.phase() == Phase::Draining {
        return false;
    }
    if let Some(suspicion) = &mut cx.contact.suspicion
        && suspicion.check != Check::LeftToNode
    {
        suspicion.check = Check::Wanted;
        return true;
    }
    match cx.contact.later_writes {
        LaterWrites::Run | LaterWrites::FollowEarlier => {}
        LaterWrites::Withdrawn => {
            let text = "the client has closed, and its earlier writes have failed; nothing was written";
            request.action = Err(Error::new(Code::TryAgain, text));
        }
        LaterWrites::Abandoned => {
            cx.service.node.abandoned_writes().add(1);
            request.action = Err(abandoned_write());
        }
    }
    false
}

fn may_write(action: &Action) -> bool {
    match action {
        Action::Write(write) => !write.is_read_only_script(),
        Action::Retryable(..)
        | Action::Block(_)
        | Action::Local(Local::Administer(Administration::ConfigSet(_))) => true,
        other => other.is_exec(),
    }
}

/// Whether the client has closed. If so, [`decide_on_closed`] must follow.
pub(crate) async fn has_closed<S: AsyncRead + Unpin>(
    cx: &mut Context<'_>,
    socket: &mut Socket<'_, S>,
) -> bool {
    // The write then waits in the node anyway, and its error must not be late.
    let is_cut_off = cx.service.node.published().presence() == Presence::CutOff;
    if finds_end(cx.service, socket, if is_cut_off { Duration::ZERO } else { WAIT }).await {
        return true;
    }
    match &mut cx.contact.suspicion {
        Some(suspicion) if is_cut_off => suspicion.check = Check::LeftToNode,
        suspicion => *suspicion = None,
    }
    false
}

/// Reads ahead while input arrives as fast as a backlog would, and returns whether it ends. Slower input comes from a
/// client that is still writing.
async fn finds_end<S: AsyncRead + Unpin>(
    service: &Service,
    socket: &mut Socket<'_, S>,
    longest: Duration,
) -> bool {
    let (pauses, start, link) = (&service.pauses, Instant::now(), socket.input());
    let first = link.map(|link| link.reaction_time + TIMER_SLACK);
    let (mut wait, mut last_chunk) = (first.unwrap_or(longest).min(longest), start);
    let link = link.unwrap_or_default();
    let chunk_time = link.reaction_time + link.least_round_trip * ROUND_TRIPS_PER_CHUNK;
    let progress = |socket: &Socket<'_, S>| socket.input().map(|input| input.progress);
    while pauses.elapsed(start) < WAITS_MAX {
        let before = progress(socket);
        match pauses.timeout(wait, socket.stream.look_for_end()).await {
            Some(true) => return true,
            Some(false) => last_chunk = Instant::now(),
            None => {
                let has_received = progress(socket) != before;
                let was_short = wait < longest && (has_received || socket.stream.has_input());
                let may_be_backlog = has_received && pauses.elapsed(last_chunk) < chunk_time;
                if !was_short && !may_be_backlog {
                    break;
                }
            }
        }
        wait = longest;
    }
    false
}

/// Rejects the remaining writes, unless the node confirms that it was not absent.
pub(crate) async fn decide_on_closed(cx: &mut Context<'_>) {
    let Some(suspicion) = cx.contact.suspicion.take() else {
        return;
    };
    // Bounded by the single request.
    let (answers, mut inbox) = mpsc::unbounded_channel();
    let batch = Tasks::new(
        vec![(0, Task::WasAbsent(suspicion.silence()))],
        answers,
        Stamp::default(),
    );
    drop(cx.service.node.submit_tasks(batch));
    let outcome = inbox.recv().await.map(|answer| answer.outcome);
    if !matches!(outcome, Some(Outcome::Reply(Reply::Integer(0)))) {
        cx.contact.later_writes = LaterWrites::Abandoned;
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

    use tokio::io::{AsyncWriteExt, duplex};
    use tokio::time::sleep;

    use super::*;
    use crate::base::platform::TcpInput;
    use crate::client::testing::fake::Fake;
    use crate::client::{Options, StreamHooks};

    fn input_of(reaction_ms: u64, progress: u64) -> Option<TcpInput> {
        Some(TcpInput {
            reaction_time: Duration::from_millis(reaction_ms),
            least_round_trip: Duration::from_millis(reaction_ms - 40) / 2,
            progress,
        })
    }

    #[tokio::test(start_paused = true)]
    async fn the_wait_for_a_close_follows_the_socket_unless_more_input_arrives() {
        let fake = Fake::start(Options::default(), Duration::ZERO);
        let near: fn(&_) -> _ = |_| input_of(40, 0);
        let far: fn(&_) -> _ = |_| input_of(5000, 0);
        let unknown: fn(&_) -> _ = |_| None;
        // Their segments keep arriving, but complete no chunk.
        static BYTES: AtomicU64 = AtomicU64::new(0);
        let slow: fn(&_) -> _ = |_| input_of(240, BYTES.fetch_add(1, Relaxed));
        let writing: fn(&_) -> _ = |_| input_of(40, BYTES.fetch_add(1, Relaxed));
        // The client sends this at once, and closes after so many milliseconds.
        for (input, sent, close_ms, expected) in [
            (near, "", 50, (true, 50)),
            (near, "", 150, (false, 60)),
            (near, "more", 150, (true, 150)),
            (far, "", 150, (true, 150)),
            (far, "", 250, (false, 200)),
            (unknown, "", 150, (true, 150)),
            (slow, "", 500, (true, 500)),
            (slow, "", 5000, (false, 800)),
            (writing, "", 150, (true, 150)),
            (writing, "more", 5000, (false, 260)),
        ] {
            let (mut client, server) = duplex(64);
            let hooks = StreamHooks {
                input,
                ..StreamHooks::default()
            };
            let (mut socket, start) = (Socket::new(server, &fake.service.budget, hooks), Instant::now());
            socket.stream.set_enabled(true);
            tokio::spawn(async move {
                client.write_all(sent.as_bytes()).await.unwrap();
                sleep(Duration::from_millis(close_ms)).await;
            });
            let has_ended = finds_end(&fake.service, &mut socket, WAIT).await;
            assert_eq!(
                (has_ended, start.elapsed().as_millis()),
                expected,
                "{sent} {close_ms}"
            );
        }
    }
}
