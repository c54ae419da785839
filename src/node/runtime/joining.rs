//! Performs the network and disk I/O of `cluster.auto_join`.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::sleep;

use crate::node::membership::JoinAction;
use crate::node::replica::Replica;
use crate::storage::JoinRecord;
use crate::storage::fs::RealFs;
use crate::transport::{JoinRequest, JoinSecret, Profile, Transport};

const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// A request from another node, or the result of an action.
#[derive(Debug)]
pub enum JoinInput {
    Request(JoinRequest),
    Response(String, Result<Profile, String>),
    Stored(JoinRecord),
}

/// The actions in flight: at most one exchange per address, or one write. Dropping this aborts them.
pub struct JoinIo {
    transport: Arc<Transport>,
    dir: PathBuf,
    requests: mpsc::Receiver<JoinRequest>,
    actions: JoinSet<JoinInput>,
}

impl JoinIo {
    pub fn start(transport: &Arc<Transport>, dir: PathBuf, secret: Option<JoinSecret>) -> JoinIo {
        JoinIo {
            transport: Arc::clone(transport),
            dir,
            requests: transport.accept_joins(secret),
            actions: JoinSet::new(),
        }
    }

    /// Waits for the next input. Cancel safe.
    pub async fn next(&mut self) -> Option<JoinInput> {
        tokio::select! {
            Some(Ok(input)) = self.actions.join_next() => Some(input),
            request = self.requests.recv() => request.map(JoinInput::Request),
        }
    }

    /// Passes `first` and all other inputs that are ready to the replica, and starts what it asks for.
    pub fn serve<C>(&mut self, mut first: Option<JoinInput>, replica: &mut Replica<C>) {
        while let Some(input) = first.take().or_else(|| self.try_next()) {
            match input {
                JoinInput::Request((profile, reply)) => {
                    // A node that has given up may have stopped, or be a member by now.
                    if !reply.is_closed()
                        && let Some(response) = replica.on_join_request(&profile)
                    {
                        let _ = reply.send(response);
                    }
                }
                JoinInput::Response(address, result) => {
                    if let Some(action) = replica.on_join_response(address, result) {
                        self.perform(action);
                    }
                }
                JoinInput::Stored(record) => replica.on_join_stored(record),
            }
        }
        for action in replica.advance_joining() {
            self.perform(action);
        }
    }

    fn try_next(&mut self) -> Option<JoinInput> {
        let result = self.actions.try_join_next().and_then(Result::ok);
        result.or_else(|| self.requests.try_recv().ok().map(JoinInput::Request))
    }

    fn perform(&mut self, action: JoinAction) {
        match action {
            JoinAction::Exchange(address, profile) => {
                let transport = Arc::clone(&self.transport);
                self.actions.spawn(async move {
                    let result = transport.exchange_profiles(&address, &profile).await;
                    JoinInput::Response(address, result)
                })
            }
            JoinAction::Store(record) => self.actions.spawn(store(record, self.dir.clone())),
        };
    }
}

async fn store(record: JoinRecord, dir: PathBuf) -> JoinInput {
    loop {
        let (copy, dir) = (record.clone(), dir.clone());
        let error = match spawn_blocking(move || copy.write(&RealFs, &dir)).await {
            Ok(Ok(())) => return JoinInput::Stored(record),
            Ok(Err(error)) => error.to_string(),
            Err(error) => error.to_string(),
        };
        tracing::error!(error, "failed to record the progress of joining; retrying");
        sleep(RETRY_INTERVAL).await;
    }
}
