//! Paces the clients that resume by the leader's progress.
//!
//! Only a few links are being restored at any time, so a slow leader gets them slowly, and keeps the time for its
//! heartbeats. Idle clients have a queue of their own, and never delay one that waits for a reply.

use std::task::{Context, Poll, ready};

use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::sync::{Semaphore, SemaphorePermit};

/// The links that are being restored at once. Each takes a round trip between the nodes, which may be far apart.
const WAITING_MAX: usize = 128;
const IDLE_MAX: usize = 16;

pub(super) struct Pacing {
    waiting: Semaphore,
    idle: Semaphore,
}

/// A client's place in a queue, or its permission to resume.
pub(super) enum Place<'a> {
    Queued {
        is_idle: bool,
        permit: BoxFuture<'a, Option<SemaphorePermit<'a>>>,
    },
    Admitted {
        _permit: Option<SemaphorePermit<'a>>,
    },
}

impl Default for Pacing {
    fn default() -> Pacing {
        Pacing {
            waiting: Semaphore::new(WAITING_MAX),
            idle: Semaphore::new(IDLE_MAX),
        }
    }
}

impl Pacing {
    pub(super) fn join(&self, is_idle: bool) -> Place<'_> {
        let queue = if is_idle { &self.idle } else { &self.waiting };
        Place::Queued {
            is_idle,
            permit: queue.acquire().map(Result::ok).boxed(),
        }
    }

    /// Whether the client may dial. One that is no longer idle changes its queue.
    pub(super) fn poll<'a>(&'a self, place: &mut Place<'a>, is_idle: bool, cx: &mut Context<'_>) -> Poll<()> {
        if !is_idle && matches!(place, Place::Queued { is_idle: true, .. }) {
            *place = self.join(false);
        }
        if let Place::Queued { permit, .. } = place {
            let _permit = ready!(permit.poll_unpin(cx));
            *place = Place::Admitted { _permit };
        }
        Poll::Ready(())
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use super::*;

    #[test]
    fn an_idle_client_waits_for_an_earlier_one_or_until_it_sends_a_request() {
        let (pacing, cx) = (Pacing::default(), &mut Context::from_waker(Waker::noop()));
        let mut places = Vec::from_iter((0..IDLE_MAX + 2).map(|_| pacing.join(true)));
        let admitted = places.iter_mut().map(|place| pacing.poll(place, true, cx));
        assert_eq!(admitted.filter(Poll::is_ready).count(), IDLE_MAX);
        assert!(pacing.poll(&mut places[IDLE_MAX + 1], false, cx).is_ready());
        assert!(pacing.poll(&mut places[IDLE_MAX], true, cx).is_pending());
        places.remove(0);
        assert!(pacing.poll(&mut places[IDLE_MAX - 1], true, cx).is_ready());
    }
}
