//! A connection's parts of the [shared budgets](crate::client::service::budget), and its entries in the ledger.

use std::pin::Pin;

use tokio::time::Sleep;

use crate::client::commands::err;
use crate::client::protocol::codec::EXCEEDS_MEMORY;
use crate::client::service::Service;
use crate::client::service::budget::{Overdraft, Share};
use crate::kv::{Code, Error};
use crate::node::{Account, Reservation};

pub(crate) struct Memory<'a> {
    pub(crate) share: Share<'a>,
    /// Held from the time that a request becomes large until the connection has released its memory.
    pub(crate) large: Option<Box<Share<'a>>>,
    /// For the replies to the requests in flight.
    pub(crate) reservation: Share<'a>,
    /// What the ledger counts of `share` and `large`.
    pub(crate) requests: Reservation,
    pub(crate) replies: Reservation,
    /// The most that the empty buffers have taken since they were freed.
    pub(crate) buffers: Reservation,
    /// It runs on across requests, because starting a timer for each would slow them down.
    pub(crate) shrink_timer: Option<Pin<Box<Sleep>>>,
}

impl<'a> Memory<'a> {
    pub(crate) fn new(service: &'a Service) -> Memory<'a> {
        let ledger = service.node.ledger();
        Memory {
            share: service.budget.share(),
            large: None,
            reservation: service.reserved_replies.share(),
            requests: ledger.open(Account::Requests),
            replies: ledger.open(Account::Replies),
            buffers: ledger.open(Account::Buffers),
            shrink_timer: None,
        }
    }

    pub(crate) fn set_overdraft(&mut self, overdraft: Option<Overdraft>) {
        if overdraft.is_some() {
            self.large.as_deref_mut().unwrap_or(&mut self.share).overdraft = overdraft;
        }
    }

    /// Whether the requests of other connections may be waiting for this memory.
    #[inline]
    pub(crate) fn delays_others(&self) -> bool {
        self.large.is_some() || self.share.overdraft.is_some()
    }
}

#[cold]
pub(crate) fn exceeds_free_memory() -> Error {
    err(EXCEEDS_MEMORY)
}

/// Counts a request that is rejected because the budget is exhausted, and returns its error.
pub(crate) fn on_over_budget(service: &Service) -> Error {
    service.counters.on_over_budget();
    let text = format!(
        "the connections of this node hold more than {} bytes of requests and replies; nothing was done, try \
         again later",
        service.budget.capacity_bytes()
    );
    Error::new(Code::Busy, text)
}
