//! Serves `raftline undo`: the list of bulk deletions, and the files from which the tool rebuilds an earlier state.
//!
//! The node rebuilds nothing. It reads a few small parts at a time, off the event loop, and keeps no file open.

use std::io;
use std::sync::Mutex;

use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;

use super::audit;
use super::registry::Client;
use crate::base::lock;
use crate::client::commands::{HistoryQuery, err};
use crate::client::protocol::reply::value;
use crate::kv::{Code, Error, Reply, integer};
use crate::storage::{Deletion, Deletions, history_files};

/// The threads that read files at one time.
const READERS_MAX: usize = 2;

#[derive(Debug)]
pub(in crate::client) struct HistoryServer {
    readers: Semaphore,
    /// The connection and the user that the audit log has last named. A line for each part would flood it.
    audited: Mutex<Option<(u64, String)>>,
}

impl HistoryServer {
    pub(super) fn new() -> HistoryServer {
        HistoryServer {
            readers: Semaphore::new(READERS_MAX),
            audited: Mutex::default(),
        }
    }

    pub(in crate::client) async fn serve(
        &self,
        query: HistoryQuery,
        deletions: &Deletions,
        client: &Client,
    ) -> Result<Reply, Error> {
        let loading = || Error::new(Code::Loading, "this node has not loaded its data directory");
        let dir = deletions.dir().ok_or_else(loading)?;
        match query {
            HistoryQuery::Deletions => Ok(Reply::List(deletions.list().into_iter().map(row).collect())),
            HistoryQuery::Files(subdirectory) => {
                let list = move || {
                    let names = history_files::list(&dir, &subdirectory)?;
                    Ok(Reply::List(names.into_iter().map(value).collect()))
                };
                self.in_background(Box::new(list)).await
            }
            HistoryQuery::Read { name, offset, length } => {
                self.audit(client);
                let read = move || {
                    let (size_bytes, part) = history_files::read(&dir, &name, offset, length)?;
                    Ok(Reply::List(vec![integer(size_bytes), Reply::Value(part.into())]))
                };
                self.in_background(Box::new(read)).await
            }
        }
    }

    fn audit(&self, client: &Client) {
        let reader = Some((client.id, client.details().user.to_string()));
        let mut audited = lock(&self.audited);
        if *audited != reader {
            *audited = reader;
            audit::log_history_read(client);
        }
    }

    /// The reply is nil for a file or directory that does not exist.
    async fn in_background(
        &self,
        job: Box<dyn FnOnce() -> io::Result<Reply> + Send>,
    ) -> Result<Reply, Error> {
        let _permit = self.readers.acquire().await;
        match spawn_blocking(job)
            .await
            .unwrap_or_else(|error| Err(error.into()))
        {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Reply::Nil),
            result => result.map_err(|error| err(format!("cannot read the history: {error}"))),
        }
    }
}

fn row(deletion: Deletion) -> Reply {
    Reply::List(vec![
        integer(deletion.revision),
        integer(deletion.time_ms),
        value(deletion.user),
        value(deletion.command),
        integer(deletion.keys),
        Reply::Integer(deletion.database.map_or(-1, i64::from)),
        Reply::Integer(deletion.is_of_cache.into()),
    ])
}
