//! The Sentinels of a source, which know its current master.
//!
//! As in Redis's clients, the login in the URL is the master's, and a Sentinel has its own. A Sentinel that requires a
//! password and was given none gets the master's, because many deployments have only one.

use std::env;
use std::io;
use std::os::unix::ffi::OsStringExt;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use clap::Args;

use super::record::quoted;
use super::redis::Url;
use super::server::Fields;
use crate::base::address::is_address;
use crate::cmd::remote::{Link, Reply, Request, request};
use crate::net::TlsClient;

pub(super) const PASSWORD: &str = "RAFTLINE_SENTINEL_PASSWORD";

/// The time limit for each step of a request, after which the next Sentinel is asked.
const LIMIT: Duration = Duration::from_secs(3);

/// The arguments for a URL that names a Sentinel.
#[derive(Debug, Args)]
pub(super) struct SentinelArguments {
    /// The master to import, if the URL names a Sentinel that monitors several
    #[arg(long, value_name = "NAME")]
    pub master_name: Option<String>,
    /// User for the Sentinel, whose password is read from RAFTLINE_SENTINEL_PASSWORD; the URL's login is the master's
    #[arg(long, value_name = "NAME")]
    sentinel_user: Option<String>,
}

impl SentinelArguments {
    fn login(&self) -> Result<Option<Request>> {
        let password = env::var_os(PASSWORD).unwrap_or_default().into_vec();
        if password.is_empty() {
            ensure!(
                self.sentinel_user.is_none(),
                "--sentinel-user requires a password; set {PASSWORD}"
            );
            return Ok(None);
        }
        let mut login = request!["AUTH", self.sentinel_user.clone().unwrap_or_default(), password];
        login.retain(|word| !word.is_empty());
        Ok(Some(login))
    }
}

#[derive(Clone)]
pub(super) struct Sentinel {
    /// The Sentinel in the URL, followed by the others that it knew at the start.
    addresses: Vec<String>,
    name: String,
    login: Option<Request>,
    tls: Option<TlsClient>,
}

impl Sentinel {
    /// Returns `None` unless the server in the URL shows that it is a Sentinel.
    pub(super) async fn find(
        url: &Url,
        ca: Option<&Path>,
        arguments: &SentinelArguments,
    ) -> Result<Option<Sentinel>> {
        let (mut login, tls) = (arguments.login()?, url.tls_client(ca)?);
        let mut link = match Link::open(url.address(), tls.as_ref(), login.as_ref(), LIMIT).await {
            Err(error) if !error.is::<io::Error>() => {
                return Err(error.context(format!("it rejects {PASSWORD}")));
            }
            link => link?,
        };
        // Unlike `INFO`, `ROLE` is among the commands that a Sentinel's clients need.
        let mut role = link.call(&request!["ROLE"], Some(LIMIT)).await?;
        if let Some(own) = url.login().filter(|_| role.code() == Some(b"NOAUTH")) {
            link.call(&own, Some(LIMIT)).await?;
            (role, login) = (link.call(&request!["ROLE"], Some(LIMIT)).await?, Some(own));
        }
        let names = match role.into_array() {
            Ok([kind, names]) if kind.as_string().is_some_and(|kind| kind == "sentinel") => {
                names.into_strings()?
            }
            _ => return Ok(None),
        };
        let name = choose(&names, arguments.master_name.as_deref())?;
        let mut addresses = vec![url.address().to_owned()];
        let others = link
            .call(&request!["SENTINEL", "SENTINELS", name.clone()], Some(LIMIT))
            .await?;
        for other in others.into_list().unwrap_or_default() {
            addresses.extend(instance_address(&mut Fields::new(other)?).ok());
        }
        Ok(Some(Sentinel {
            addresses,
            name,
            login,
            tls,
        }))
    }

    /// The number of Sentinels that monitor the master, including those that are down.
    pub(super) fn count(&self) -> usize {
        self.addresses.len()
    }

    /// The name of the master.
    pub(super) fn name(&self) -> &str {
        &self.name
    }

    /// The address of the master, according to the first Sentinel that knows it.
    pub(super) async fn master(&self) -> Result<String> {
        let mut problems = Vec::new();
        for address in &self.addresses {
            match self.ask(address).await {
                Ok(Some(master)) => return Ok(master),
                Ok(None) => bail!("the Sentinel at {address} is replacing the master"),
                Err(error) => problems.push(format!("{address}: {error:#}")),
            }
        }
        bail!("no Sentinel names the master ({})", problems.join("; "))
    }

    /// Returns `None` during a failover that has not promoted a replica yet.
    async fn ask(&self, sentinel: &str) -> Result<Option<String>> {
        let mut link = Link::connect(sentinel, self.tls.as_ref(), LIMIT).await?;
        if let Some(login) = &self.login {
            link.call(login, Some(LIMIT)).await?.into_result()?;
        }
        let query = |subcommand: &'static str| request!["SENTINEL", subcommand, self.name.clone()];
        // This reply describes the old master until the failover ends.
        let mut state = Fields::new(link.call(&query("MASTER"), Some(LIMIT)).await?)?;
        let [host, port] = link
            .call(&query("GET-MASTER-ADDR-BY-NAME"), Some(LIMIT))
            .await?
            .into_array()?;
        let master = reply_address(host, port)?;
        let is_failing_over =
            str::from_utf8(&state.take("flags").into_bytes()?)?.contains("failover_in_progress");
        Ok((!is_failing_over || master != instance_address(&mut state)?).then_some(master))
    }
}

fn choose(names: &[Bytes], wanted: Option<&str>) -> Result<String> {
    let mut list = Vec::from_iter(names.iter().map(|name| quoted(name)));
    list.sort();
    let list = list.join(", ");
    match (names, wanted) {
        ([], _) => bail!("it is a Sentinel that monitors no master"),
        ([only], None) => Ok(str::from_utf8(only)?.into()),
        (_, Some(name)) if names.iter().any(|known| known == name) => Ok(name.into()),
        (_, Some(name)) => bail!(
            "this Sentinel has no master {}, only {list}",
            quoted(name.as_bytes())
        ),
        (_, None) => bail!("it is a Sentinel with the masters {list}; choose one with --master-name NAME"),
    }
}

fn instance_address(fields: &mut Fields) -> Result<String> {
    reply_address(fields.take("ip"), fields.take("port"))
}

fn reply_address(host: Reply, port: Reply) -> Result<String> {
    let (host, port) = (host.into_bytes()?, port.into_bytes()?);
    let address = join_address(str::from_utf8(&host)?, str::from_utf8(&port)?);
    address.with_context(|| format!("invalid address {}", quoted(&host)))
}

/// Returns `None` unless a client can connect to such an address.
pub(super) fn join_address(host: &str, port: &str) -> Option<String> {
    let address = match host.contains(':') {
        true => format!("[{host}]:{port}"),
        false => format!("{host}:{port}"),
    };
    is_address(&address, 1).then_some(address)
}
