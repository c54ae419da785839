//! Performs the network and disk I/O of `cluster.auto_join`.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::sleep;

use crate::node::engine::JoinInput;
use crate::node::membership::JoinAction;
use crate::storage::JoinRecord;
use crate::storage::fs::RealFs;
use crate::transport::{JoinRequest, JoinSecret, Transport};

const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// The actions in flight: at most one exchange per address, or one write. Dropping this aborts them.
pub(crate) struct JoinIo {
    transport: Arc<Transport>,
    dir: PathBuf,
    requests: mpsc::Receiver<JoinRequest>,
    actions: JoinSet<JoinInput>,
}

impl JoinIo {
    pub(crate) fn start(transport: &Arc<Transport>, dir: PathBuf, secret: Option<JoinSecret>) -> JoinIo {
        JoinIo {
            transport: Arc::clone(transport),
            dir,
            requests: transport.accept_joins(secret),
            actions: JoinSet::new(),
        }
    }

    /// Waits for the next input. Cancel safe.
    pub(crate) async fn next(&mut self) -> Option<JoinInput> {
        tokio::select! {
            Some(Ok(input)) = self.actions.join_next() => Some(input),
            request = self.requests.recv() => request.map(request_input),
        }
    }

    /// Adds the inputs that are ready.
    pub(crate) fn drain(&mut self, inputs: &mut Vec<JoinInput>) {
        inputs.extend(std::iter::from_fn(|| self.actions.try_join_next()).flatten());
        inputs.extend(std::iter::from_fn(|| self.requests.try_recv().ok()).map(request_input));
    }

    pub(crate) fn perform(&mut self, action: JoinAction) {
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

fn request_input((profile, response): JoinRequest) -> JoinInput {
    JoinInput::Request(profile, response)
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
