//! Released items that neither the server nor the simulator uses. They stay for the programs that do.

mod any_operation;
mod submission;

use super::api::{Answers, Stamp, Submission, Tasks};
use super::context::Host;
use super::memory::Limit;
use super::replica::Replica;
use super::runtime::Queue;
pub use any_operation::{AnyBatch, AnyOperation};

impl<C> Replica<C> {
    /// Like [`Replica::submit`], for what a real connection has submitted.
    #[doc(hidden)]
    pub fn submit_batch(&mut self, batch: AnyBatch, host: &mut impl Host<CallId = C>) {
        self.submit_tasks(batch.0, host);
    }

    /// Like [`Replica::submit`], for operations of any feature level with their tickets.
    #[doc(hidden)]
    pub fn submit_any(
        &mut self,
        requests: Vec<(u64, AnyOperation)>,
        answers: Answers,
        host: &mut impl Host<CallId = C>,
    ) {
        self.submit_tasks(Tasks::of_any(requests, answers), host);
    }

    /// Like [`Replica::submit_any`], for a connection that has reads and writes in flight.
    #[doc(hidden)]
    pub fn submit_pipelined(
        &mut self,
        requests: Vec<(u64, AnyOperation)>,
        answers: Answers,
        host: &mut impl Host<CallId = C>,
    ) {
        let mut tasks = Tasks::of_any(requests, answers);
        (tasks.in_flight.reads, tasks.in_flight.writes) = (true, true);
        self.submit_tasks(tasks, host);
    }

    /// Records a measurement of the process's resident memory, and its limit.
    #[doc(hidden)]
    pub fn on_resident_memory(&mut self, resident_bytes: u64, limit_bytes: u64) {
        self.record_memory(resident_bytes, 0, Limit::new(limit_bytes));
    }
}

impl Queue {
    /// The next submission; `None` when all handles are gone.
    ///
    /// A client request that no [`Operation`](super::Operation) expresses, such as `DELPREFIX`, gets an error reply and
    /// is left out.
    pub async fn recv(&mut self) -> Option<Submission> {
        self.recv_tasks().await.map(Tasks::into_submission)
    }

    /// The next submission, if there is one, without its time.
    #[doc(hidden)]
    pub fn try_recv_any(&mut self) -> Option<AnyBatch> {
        let mut tasks = self.submissions.try_recv().ok()?;
        self.shared.pressure.taken(tasks.requests.len());
        tasks.at = Stamp::default();
        Some(AnyBatch(tasks))
    }

    /// Publishes [`Replica::orders_pipelines`].
    #[doc(hidden)]
    pub fn set_orders_pipelines(&self, orders_pipelines: bool) {
        self.shared.published.set_orders_pipelines(orders_pipelines);
    }
}
