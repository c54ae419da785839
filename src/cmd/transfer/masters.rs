//! The servers that together have the keys of a Redis source: one, or each master of a Redis Cluster.

use std::path::Path;

use anyhow::{Context, Result, ensure};

use super::redis::{Redis, Url};
use super::server::Server;
use super::slots::{self, Slots};
use crate::cmd::remote::request;
use crate::cmd::runtime;

pub(super) struct Master {
    pub url: Url,
    pub redis: Redis,
    /// `None` if it is the only server to read.
    pub slots: Option<Slots>,
    /// How far the cluster's clock is ahead of this server's, once measured.
    pub skew_ms: i64,
}

impl Master {
    pub(super) fn connect(url: Url, ca: Option<&Path>, slots: Option<Slots>) -> Result<Master> {
        Ok(Master {
            redis: Redis::connect(&url, ca, runtime()?)?,
            url,
            slots,
            skew_ms: 0,
        })
    }

    /// Returns this server if it has all keys, and otherwise all masters of its cluster.
    pub(super) fn with_others(mut self, ca: Option<&Path>) -> Result<Vec<Master>> {
        if self.redis.shortfall()?.is_none() {
            return Ok(vec![self]);
        }
        let mut masters = Vec::new();
        for (address, slots) in slots::masters(self.redis.read(request!["CLUSTER", "NODES"])?)? {
            let url = self.url.at(address);
            let mut master = Master::connect(url.clone(), ca, Some(slots)).with_context(|| name(&url))?;
            master.check_slots()?;
            masters.push(master);
        }
        Ok(masters)
    }

    /// Replaces the connection, which Redis may have closed as idle while other masters were read.
    pub(super) fn reconnect(&mut self, ca: Option<&Path>) -> Result<()> {
        if self.slots.is_some() {
            self.redis = Redis::connect(&self.url, ca, runtime()?).with_context(|| name(&self.url))?;
        }
        Ok(())
    }

    /// Fails if keys may have moved to another server.
    pub(super) fn check_slots(&mut self) -> Result<()> {
        let Some(expected) = &self.slots else {
            return Ok(());
        };
        let nodes = self.redis.read(request!["CLUSTER", "NODES"]);
        let is_master = nodes.and_then(|nodes| slots::is_master_of(nodes, expected));
        ensure!(
            is_master.with_context(|| name(&self.url))?,
            "{} has become a replica",
            name(&self.url)
        );
        Ok(())
    }
}

fn name(url: &Url) -> String {
    format!("the master at {}", url.address())
}
