//! A running Redis server as a source. There is no failover, because its cursors are valid on one server only.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStringExt;
use std::path::Path;

use anyhow::{Context, Result, anyhow, bail, ensure};
use bytes::Bytes;
use percent_encoding::percent_decode_str;
use tokio::runtime::Runtime;

use super::server::{REQUEST_LIMIT, Server, databases_with_keys, info_field};
use super::slots;
use crate::base::address::is_address;
use crate::cmd::remote::{Link, REQUIRES_TLS, Reply, Request, request};
use crate::cmd::warn;
use crate::net::TlsClient;

const SYNTAX: &str = "expected redis://[USER[:PASSWORD]@]HOST[:PORT][/DB], or rediss:// for TLS";
pub(in crate::cmd) const SYSTEM_CA: &str = "/etc/ssl/certs/ca-certificates.crt";

#[derive(Clone)]
pub(in crate::cmd) struct Url {
    address: String,
    pub tls: bool,
    user: Bytes,
    password: Bytes,
    database: Option<u32>,
}

impl Url {
    /// Errors do not quote the URL, because it may contain a password.
    pub(in crate::cmd) fn parse(text: &str) -> Result<Url> {
        let Some((scheme @ ("redis" | "rediss" | "valkey" | "valkeys"), rest)) = text.split_once("://")
        else {
            bail!(SYNTAX)
        };
        let (login, rest) = rest.rsplit_once('@').unwrap_or(("", rest));
        let (user, password) = login.split_once(':').unwrap_or((login, ""));
        ensure!(
            !rest.contains('?'),
            "the URL cannot have a query; remove the ? and what follows it"
        );
        let (host, database) = rest.split_once('/').unwrap_or((rest, ""));
        let mut addresses = [host.to_owned(), format!("{host}:6379")].into_iter();
        let decode = |text| Bytes::from_iter(percent_decode_str(text));
        Ok(Url {
            address: addresses.find(|address| is_address(address, 1)).context(SYNTAX)?,
            tls: matches!(scheme, "rediss" | "valkeys"),
            user: decode(user),
            password: decode(password),
            database: if database.is_empty() {
                None
            } else {
                Some(database.parse().ok().context(SYNTAX)?)
            },
        })
    }

    pub(in crate::cmd) fn address(&self) -> &str {
        &self.address
    }

    /// The same login at another server; `None` for this one.
    pub(super) fn at(&self, address: Option<String>) -> Url {
        Url {
            address: address.unwrap_or_else(|| self.address.clone()),
            ..self.clone()
        }
    }

    pub(super) fn is_tls(&self) -> bool {
        self.tls
    }

    pub(in crate::cmd) fn database(&self) -> Option<u32> {
        self.database
    }

    pub(in crate::cmd) fn tls_client(&self, ca: Option<&Path>) -> Result<Option<TlsClient>> {
        ensure!(self.tls || ca.is_none(), "--source-ca requires a rediss:// URL");
        let load = || TlsClient::load(ca.unwrap_or(Path::new(SYSTEM_CA)), None);
        Ok(self.tls.then(load).transpose()?)
    }

    pub(in crate::cmd) fn login(&self) -> Option<Request> {
        let password = match self.password.is_empty() {
            true => std::env::var_os("REDISCLI_AUTH")
                .unwrap_or_default()
                .into_vec()
                .into(),
            false => self.password.clone(),
        };
        // As in redis-cli, a lone word before the @ is a password.
        let mut login = request!["AUTH", self.user.clone(), password];
        login.retain(|word| !word.is_empty());
        (login.len() > 1).then_some(login)
    }
}

/// The counters of `INFO` that reveal writes.
pub(super) struct State {
    changes: Option<u64>,
    saved_at: Option<u64>,
}

#[derive(Debug, thiserror::Error)]
#[error("it is a Sentinel; name its master instead")]
pub(super) struct IsSentinel;

pub(super) struct Redis {
    link: Link,
    runtime: Runtime,
    selected: u32,
    /// The databases that have keys; `None` if the server rejects `INFO`.
    databases: Option<Vec<u32>>,
    pub(super) is_clustered: bool,
}

impl Redis {
    pub(super) fn connect(url: &Url, ca: Option<&Path>, runtime: Runtime) -> Result<Redis> {
        let tls = url.tls_client(ca)?;
        let is_plain = tls.is_none();
        Redis::open(url, tls.as_ref(), runtime).map_err(|error| {
            match error.downcast_ref().map(io::Error::kind) {
                // Redis closes a TLS port's connection without a reply if it receives plain text.
                Some(ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset) if is_plain => {
                    anyhow!("{error:#}; if this port requires TLS, use a rediss:// URL")
                }
                _ => error,
            }
        })
    }

    fn open(url: &Url, tls: Option<&TlsClient>, runtime: Runtime) -> Result<Redis> {
        let login = url.login();
        let link = runtime.block_on(Link::open(&url.address, tls, login.as_ref(), REQUEST_LIMIT))?;
        let mut redis = Redis {
            link,
            runtime,
            selected: 0,
            databases: None,
            is_clustered: false,
        };
        let info = redis.read(request!["INFO"])?;
        ensure!(
            info.code() != Some(b"NOAUTH"),
            "it requires a password; set REDISCLI_AUTH"
        );
        ensure!(
            !matches!(&info, Reply::Error(text) if String::from_utf8_lossy(text).contains(REQUIRES_TLS)),
            "{REQUIRES_TLS}; use a rediss:// URL"
        );
        let is_sentinel = match info.code() {
            Some(b"NOPERM") => redis.read(request!["ROLE"])?.into_array::<2>().is_ok(),
            _ => ["redis_mode", "server_mode"]
                .iter()
                .any(|name| info_field(&info, name) == Some("sentinel")),
        };
        ensure!(!is_sentinel, IsSentinel);
        redis.databases = info.as_string().map(|info| databases_with_keys(info));
        redis.is_clustered = slots::is_clustered(&info);
        Ok(redis)
    }

    /// See [`slots::shortfall`].
    pub(super) fn shortfall(&mut self) -> Result<Option<String>> {
        match self.is_clustered {
            true => self.read(request!["CLUSTER", "NODES"]).map(slots::shortfall),
            false => Ok(None),
        }
    }

    /// Database 0, and the others that have keys. A proxy's `INFO` may not list any.
    pub(super) fn databases(&self) -> BTreeSet<u32> {
        if self.databases.is_none() {
            warn("INFO was rejected, so only database 0 is imported; name another in the URL");
        }
        self.databases.iter().flatten().copied().chain([0]).collect()
    }

    pub(super) fn warn_of_others(&self, imported: u32) {
        for other in self
            .databases
            .iter()
            .flatten()
            .filter(|other| **other != imported)
        {
            warn(format_args!(
                "database {other} also has keys; to import all databases, name none"
            ));
        }
    }

    /// Warns if the server is a replica that does not receive its master's changes.
    pub(super) fn check_state(&mut self) -> Result<State> {
        let info = self.read(request!["INFO"])?;
        if info_field(&info, "master_link_status") == Some("down") {
            warn("the source is a replica whose link to its master is down, so its keys may be out of date");
        }
        let number = |name| info_field(&info, name)?.parse().ok();
        Ok(State {
            changes: number("rdb_changes_since_last_save"),
            saved_at: number("rdb_last_save_time"),
        })
    }

    /// Warns if the server has been written to since `before`, or has lost its master.
    pub(super) fn report_changes(&mut self, before: &State) -> Result<()> {
        let after = self.check_state()?;
        // A save resets the number of changes.
        let verb = match (after.saved_at == before.saved_at, after.changes == before.changes) {
            (true, true) => return Ok(()),
            (true, false) => "has changed",
            (false, _) => "may have changed",
        };
        warn(format_args!(
            "the source {verb} during the import, so the copy may lack recent writes; stop the writers, or use --follow"
        ));
        Ok(())
    }

    /// Sends no SELECT to stay in database 0, because proxies reject the command.
    pub(super) fn select(&mut self, database: u32) -> Result<()> {
        if self.selected != database {
            self.read(request!["SELECT", database.to_string()])?
                .into_result()
                .with_context(|| format!("cannot select database {database} of Redis"))?;
            self.selected = database;
        }
        Ok(())
    }
}

impl Server for Redis {
    fn read_all(&mut self, requests: &[Request]) -> Result<Vec<Reply>> {
        let replies = self
            .runtime
            .block_on(self.link.pipeline(requests, Some(REQUEST_LIMIT)));
        replies.context("lost the connection to Redis")
    }

    fn watch(&mut self, key: &Bytes) -> Result<Reply> {
        self.read(request!["WATCH", key.clone()])
    }

    fn has_changed(&mut self, _: &Bytes, watch: &Reply) -> Result<Option<bool>> {
        if watch.code().is_some() {
            return Ok(None);
        }
        if self.read(request!["MULTI"])?.code().is_some() {
            self.read(request!["UNWATCH"])?;
            return Ok(None);
        }
        let reply = self.read(request!["EXEC"])?;
        if reply.code().is_some() {
            self.read(request!["DISCARD"])?;
            return Ok(None);
        }
        Ok(Some(reply == Reply::Nil))
    }
}
