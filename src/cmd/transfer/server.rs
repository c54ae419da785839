//! Blocking access to a server, and its implementation for a raftline cluster.

use std::collections::HashSet;
use std::time::Duration;

use anyhow::{Context, Result};
use bytes::Bytes;
use tokio::runtime::Runtime;

use crate::cmd::cli::Caller;
use crate::cmd::link::{Words, request};
use crate::cmd::resp::Reply;
use crate::cmd::{Failure, NodeArguments, runtime};

/// The time limit for one request, including retries.
pub(super) const REQUEST_LIMIT: Duration = Duration::from_secs(30);

pub(super) trait Server {
    /// Returns one reply for each request.
    fn read_all(&mut self, requests: &[Words]) -> Result<Vec<Reply>>;

    /// A request whose reply reveals that a list has changed.
    fn list_version(&self, key: Bytes) -> Words;

    fn read(&mut self, request: Words) -> Result<Reply> {
        self.read_all(&[request])?.pop().context("no reply")
    }
}

pub(super) struct Cluster {
    caller: Caller,
    runtime: Runtime,
}

impl Cluster {
    pub(super) fn connect(nodes: &NodeArguments, tool: &str) -> Result<Cluster, Failure> {
        let runtime = runtime()?;
        let mut caller = runtime.block_on(nodes.connect(tool, REQUEST_LIMIT))?;
        runtime.block_on(caller.discover_members());
        Ok(Cluster { caller, runtime })
    }

    pub(super) fn call(&mut self, request: &[Bytes]) -> Result<Reply> {
        self.runtime.block_on(self.caller.call(request))?.into_result()
    }

    pub(super) fn transact(&mut self, commands: Vec<Words>, exec: &[Bytes]) -> Result<Vec<Reply>> {
        self.runtime
            .block_on(self.caller.transact(commands, exec))?
            .into_list()
    }

    /// The keys of all leases that this user may see.
    pub(super) fn leased_keys(&mut self) -> Result<HashSet<Bytes>> {
        let (mut keys, mut after) = (HashSet::new(), Words::new());
        loop {
            let mut requests = Vec::new();
            for row in self
                .read([request!["LEASE", "LIST", "LIMIT", "256"], after.clone()].concat())?
                .into_list()?
            {
                let id = row.into_list()?.into_iter().next().context("a lease has no ID")?;
                let id = id.into_integer()?.to_string();
                requests.push(request!["LEASE", "INFO", id.clone()]);
                after = request!["AFTER", id];
            }
            if requests.is_empty() {
                return Ok(keys);
            }
            // A lease that has ended in the meantime gets ERR.
            for info in self
                .read_all(&requests)?
                .into_iter()
                .filter(|info| info.code() != Some(b"ERR"))
            {
                let [.., attached] = info.into_array::<6>()?;
                keys.extend(attached.into_strings()?);
            }
        }
    }
}

impl Server for Cluster {
    fn read_all(&mut self, requests: &[Words]) -> Result<Vec<Reply>> {
        Ok(self.runtime.block_on(self.caller.read_all(requests))?)
    }

    fn list_version(&self, key: Bytes) -> Words {
        request!["REV", key]
    }
}
