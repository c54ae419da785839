//! A running Redis server as a source. There is no failover, because its cursors are valid on one server only.

use std::os::unix::ffi::OsStringExt;
use std::path::Path;

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use tokio::runtime::Runtime;

use super::server::{REQUEST_LIMIT, Server};
use crate::base::address::is_address;
use crate::base::escape::hex_digit;
use crate::cmd::remote::{Link, Reply, Request, request};
use crate::cmd::warn;
use crate::net::TlsClient;

const SYNTAX: &str = "expected redis://[USER[:PASSWORD]@]HOST[:PORT][/DB], or rediss:// for TLS";
const SYSTEM_CA: &str = "/etc/ssl/certs/ca-certificates.crt";

pub(super) struct Url {
    address: String,
    tls: bool,
    user: Bytes,
    password: Bytes,
    database: u32,
}

impl Url {
    /// Errors do not quote the URL, because it may contain a password.
    pub(super) fn parse(text: &str) -> Result<Url> {
        let Some((scheme @ ("redis" | "rediss"), rest)) = text.split_once("://") else {
            bail!(SYNTAX)
        };
        let (login, rest) = rest.rsplit_once('@').unwrap_or(("", rest));
        let (user, password) = login.split_once(':').unwrap_or((login, ""));
        let (host, database) = rest.split_once('/').unwrap_or((rest, ""));
        let mut addresses = [host.to_owned(), format!("{host}:6379")].into_iter();
        let decode = |text| percent_decode(text).context("write % as %25 in the URL");
        Ok(Url {
            address: addresses.find(|address| is_address(address, 1)).context(SYNTAX)?,
            tls: scheme == "rediss",
            user: decode(user)?,
            password: decode(password)?,
            database: if database.is_empty() {
                0
            } else {
                database.parse().ok().context(SYNTAX)?
            },
        })
    }

    pub(super) fn address(&self) -> &str {
        &self.address
    }

    fn login(&self) -> Option<Request> {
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

fn percent_decode(text: &str) -> Option<Bytes> {
    let (mut bytes, mut decoded) = (text.bytes(), Vec::new());
    while let Some(byte) = bytes.next() {
        decoded.push(match byte {
            b'%' => hex_digit(bytes.next()?)? * 16 + hex_digit(bytes.next()?)?,
            byte => byte,
        });
    }
    Some(decoded.into())
}

pub(super) struct Redis {
    link: Link,
    runtime: Runtime,
}

impl Redis {
    pub(super) fn connect(url: &Url, ca: Option<&Path>, runtime: Runtime) -> Result<Redis> {
        ensure!(url.tls || ca.is_none(), "--source-ca requires a rediss:// URL");
        let tls = url
            .tls
            .then(|| TlsClient::load(ca.unwrap_or(Path::new(SYSTEM_CA)), None))
            .transpose()?;
        let login = url.login();
        let link = runtime.block_on(Link::open(
            &url.address,
            tls.as_ref(),
            login.as_ref(),
            REQUEST_LIMIT,
        ))?;
        let mut redis = Redis { link, runtime };
        let info = redis.read(request!["INFO"])?;
        ensure!(
            info.code() != Some(b"NOAUTH"),
            "it requires a password; set REDISCLI_AUTH"
        );
        if url.database != 0 {
            redis
                .read(request!["SELECT", url.database.to_string()])?
                .into_result()?;
        }
        warn_of_other_keys(
            &String::from_utf8_lossy(&info.into_bytes().unwrap_or_default()),
            url.database,
        );
        Ok(redis)
    }
}

fn warn_of_other_keys(info: &str, selected: u32) {
    let databases = info
        .lines()
        .filter_map(|line| line.strip_prefix("db")?.split_once(':')?.0.parse::<u32>().ok());
    for other in databases.filter(|database| *database != selected) {
        warn(format_args!(
            "database {other} also has keys; to import it, end the URL with /{other}"
        ));
    }
    if info.contains("cluster_enabled:1") {
        warn("this server is part of a Redis Cluster; import from each master in turn");
    }
}

impl Server for Redis {
    fn read_all(&mut self, requests: &[Request]) -> Result<Vec<Reply>> {
        let replies = self
            .runtime
            .block_on(self.link.pipeline(requests, Some(REQUEST_LIMIT)));
        replies.context("lost the connection to Redis")
    }

    fn list_version(&self, key: Bytes) -> Request {
        request!["LLEN", key]
    }
}
