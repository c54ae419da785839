//! The servers that together have the keys of a Redis source: one, which a Sentinel may name, or each master of a
//! Redis Cluster.

use std::io;
use std::path::Path;

use anyhow::{Context, Result, anyhow, ensure};

use super::record::quoted;
use super::redis::{IsSentinel, Redis, Url};
use super::sentinel::{self, Sentinel, SentinelArguments};
use super::server::{Server, info_field};
use super::slots::{self, Slots};
use crate::cmd::remote::request;
use crate::cmd::{runtime, warn};

pub(super) struct Master {
    pub url: Url,
    pub redis: Redis,
    /// `None` if it is the only server to read.
    pub slots: Option<Slots>,
    /// How far the cluster's clock is ahead of this server's, once measured.
    pub skew_ms: i64,
    /// The Sentinel that has named it.
    pub sentinel: Option<Sentinel>,
}

impl Master {
    /// Connects to the server in the URL or, if that is a Sentinel, to its master.
    pub(super) fn find(url: &Url, ca: Option<&Path>, arguments: &SentinelArguments) -> Result<Master> {
        let error = match Master::connect(url.clone(), ca, None) {
            Ok(master) => {
                ensure!(
                    arguments.master_name.is_none(),
                    "--master-name needs the address of a Sentinel"
                );
                return Ok(master);
            }
            Err(error) if error.is::<io::Error>() => return Err(error),
            // A Sentinel may also have rejected the master's login.
            Err(error) => error,
        };
        let runtime = runtime()?;
        let sentinel = match runtime.block_on(Sentinel::find(url, ca, arguments)) {
            Ok(Some(sentinel)) => sentinel,
            Err(cause) if error.is::<IsSentinel>() || !cause.is::<io::Error>() => return Err(cause),
            Ok(None)
                if ["WRONGPASS", "requires a password"]
                    .iter()
                    .any(|text| error.to_string().contains(text)) =>
            {
                return Err(anyhow!(
                    "{error:#}; for a Sentinel's password, set {}",
                    sentinel::PASSWORD
                ));
            }
            _ => return Err(error),
        };
        let url = url.at(Some(runtime.block_on(sentinel.master())?));
        let (service, address) = (quoted(sentinel.name().as_bytes()), url.address());
        warn(format_args!(
            "the source is a Sentinel, whose master {service} is at {address}"
        ));
        let master = Master::connect(url.clone(), ca, None).with_context(|| name(&url))?;
        let mut master = Master {
            sentinel: Some(sentinel),
            ..master
        };
        master.check_role().map(|()| master)
    }

    fn connect(url: Url, ca: Option<&Path>, slots: Option<Slots>) -> Result<Master> {
        Ok(Master {
            redis: Redis::connect(&url, ca, runtime()?)?,
            url,
            slots,
            skew_ms: 0,
            sentinel: None,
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
            master.check_role()?;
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
    pub(super) fn check_role(&mut self) -> Result<()> {
        if let Some(sentinel) = &self.sentinel {
            let (named, info) = (
                runtime()?.block_on(sentinel.master())?,
                self.redis.read(request!["INFO"])?,
            );
            ensure!(
                named == self.url.address() && info_field(&info, "role") != Some("slave"),
                "{} has been replaced in a failover; import again",
                name(&self.url)
            );
        }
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
