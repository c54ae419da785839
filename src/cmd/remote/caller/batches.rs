//! Requests that subcommands compose themselves: whole transactions, pipelined reads and member discovery. Also
//! the connections of a subcommand that schedules its own requests.

use std::io;
use std::time::Duration;

use anyhow::Context;
use bytes::Bytes;
use futures::TryFutureExt;

use super::commands::{Commands, Plan};
use super::{Caller, Routes, Tokens, Unreachable};
use crate::cmd::remote::shards::other_members;
use crate::cmd::remote::{Link, Reply, Request, Shard, request};

impl Caller {
    /// Runs `commands` as one transaction, and retries it on any node. Unless they are idempotent, `exec` must wrap
    /// `EXEC` in `ONCE` or `SEQ`.
    pub(in crate::cmd) async fn transact(
        &mut self,
        mut commands: Vec<Request>,
        exec: &[Bytes],
    ) -> Result<Reply, Unreachable> {
        commands.insert(0, request!["MULTI"]);
        let plan = Plan {
            before: commands,
            writes: true,
            ..Plan::read_only(exec)
        };
        self.execute(exec, plan, true).await
    }

    /// Sends a write that is wrapped in `ONCE` or `SEQ`, and retries it on any node.
    pub(in crate::cmd) async fn write(&mut self, request: &[Bytes]) -> Result<Reply, Unreachable> {
        let plan = Plan {
            writes: true,
            ..Plan::read_only(request)
        };
        self.execute(request, plan, false).await
    }

    /// Sends SELECT. If it fails, later commands still run, in the previous database.
    pub(in crate::cmd) async fn select(&mut self, database: u32) -> Result<Reply, Unreachable> {
        let select = request!["SELECT", database.to_string()];
        self.execute(&select, Plan::read_only(&select), false).await
    }

    /// Pipelines reads. Those that fail are retried one by one, on any node.
    pub(in crate::cmd) async fn read_all(&mut self, reads: &[Request]) -> Result<Vec<Reply>, Unreachable> {
        let mut pipelined = Vec::new().into_iter();
        if let Some(mut link) = self.link.take()
            && let Ok(replies) = link.pipeline(reads, Some(self.attempt_limit)).await
        {
            (self.link, pipelined) = (Some(link), replies.into_iter());
        }
        let mut replies = Vec::with_capacity(reads.len());
        for read in reads {
            let reply = match pipelined.next() {
                Some(reply) if !reply.is_temporary() => reply,
                _ => self.execute(read, Plan::read_only(read), false).await?,
            };
            if reply.is_temporary() {
                // The remaining reads would each wait for the time limit too.
                replies.resize(reads.len(), reply);
                break;
            }
            replies.push(reply);
        }
        Ok(replies)
    }

    /// The number of addresses, at least one.
    pub(in crate::cmd) fn address_count(&self) -> usize {
        self.addresses.len().max(1)
    }

    /// Gives up the connection. Returns it with the index of its address.
    pub(in crate::cmd) fn take_link(&mut self) -> (usize, Option<Link>) {
        (self.at, self.link.take())
    }

    /// Opens another connection to this cluster, at the address with index `at`.
    pub(in crate::cmd) fn open_link(
        &self,
        at: usize,
        limit: Duration,
    ) -> impl Future<Output = io::Result<Link>> + use<> {
        self.open(at, false, limit).map_ok(|opened| opened.link)
    }

    /// Another caller with the same credentials and database, connected to the same node.
    pub(in crate::cmd) async fn connect_again(&self) -> io::Result<Caller> {
        Ok(Caller {
            link: Some(self.open_link(self.at, self.attempt_limit).await?),
            ..self.unconnected()
        })
    }

    fn unconnected(&self) -> Caller {
        Caller {
            addresses: self.addresses.clone(),
            tls: self.tls.clone(),
            affinity: self.affinity.clone(),
            link: None,
            speaks_resp2: false,
            commands: Commands::default(),
            session: self.session.clone(),
            routes: Routes::default(),
            tokens: Tokens::new(),
            ..*self
        }
    }

    /// The shards in the order of their slots, or none if the cluster is not sharded. Fails unless each slot has one
    /// owner.
    pub(in crate::cmd) async fn shards(&mut self) -> anyhow::Result<Vec<Shard>> {
        let Some(shards) = self.listed_shards().await? else {
            return Ok(Vec::new());
        };
        Shard::check_coverage(&shards)?;
        Ok(shards)
    }

    /// The shards in the order of their slots, whether or not they have all. `None` if the cluster is not sharded.
    pub(in crate::cmd) async fn listed_shards(&mut self) -> anyhow::Result<Option<Vec<Shard>>> {
        if self.affinity.slots().is_none() && !self.affinity.is_pending() {
            return Ok(None);
        }
        let request = request!["CLUSTER", "NODES"];
        let reply = self.execute(&request, Plan::read_only(&request), false).await?;
        // A node that was still starting has identified itself by now.
        if self.affinity.slots().is_none() && !reply.is_temporary() {
            return Ok(None);
        }
        let nodes = reply.into_bytes().context("cannot list the shards")?;
        Ok(Some(Shard::parse_all(&nodes)))
    }

    /// Another caller with the same credentials and database, which fails over only within `shard`.
    pub(in crate::cmd) async fn connect_shard(&self, shard: &Shard) -> Result<Caller, Unreachable> {
        let caller = Caller {
            addresses: shard.addresses.clone(),
            affinity: self.affinity.for_shard(shard.slots),
            ..self.unconnected()
        };
        caller.begin().await
    }

    /// Drops the connection, and dials the address with index `at` next.
    pub(in crate::cmd) fn prefer(&mut self, at: usize) {
        self.abandon();
        self.at = at;
    }

    /// If only one address was given, adds those of the other members to fail over to. A shard always adds its own,
    /// because the given addresses may be those of other shards.
    pub(in crate::cmd) async fn discover_members(&mut self) {
        if self.addresses.len() > 1 && self.affinity.slots().is_none() {
            return;
        }
        let reply = self.call(&request!["CLUSTER", "NODES"]).await.ok();
        let nodes = reply
            .and_then(|reply| reply.into_bytes().ok())
            .unwrap_or_default();
        add_new(
            &mut self.addresses,
            &other_members(&String::from_utf8_lossy(&nodes)),
        );
    }
}

pub(super) fn add_new(addresses: &mut Vec<String>, more: &[String]) {
    for address in more {
        if !addresses.contains(address) {
            addresses.push(address.clone());
        }
    }
}
