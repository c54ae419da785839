//! What is asked of the process rather than of the cluster: its clients, its settings, its logs of slow commands, its
//! snapshots. Each is answered here and now.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::client::Service;
use crate::client::commands::administration::{Administration, Filter};
use crate::client::commands::err;
use crate::client::protocol::reply::Response;
use crate::client::service::registry::Client;
use crate::client::service::settings;
use crate::kv::{Error, Reply};
use crate::node::{Operation, Outcome};

/// What BGSAVE began and how it ended.
#[derive(Debug, Default)]
pub(crate) struct Snapshots {
    in_progress: AtomicBool,
    /// Whether the last one that ended was not written.
    last_failed: AtomicBool,
}

impl Snapshots {
    /// Whether one is being written.
    pub(crate) fn in_progress(&self) -> bool {
        self.in_progress.load(Ordering::Relaxed)
    }

    /// Whether the last one was written; none counts as well.
    pub(crate) fn last_is_well(&self) -> bool {
        !self.last_failed.load(Ordering::Relaxed)
    }

    fn begin(&self) -> bool {
        !self.in_progress.swap(true, Ordering::Relaxed)
    }

    fn end(&self, is_well: bool) {
        self.last_failed.store(!is_well, Ordering::Relaxed);
        self.in_progress.store(false, Ordering::Relaxed);
    }
}

impl Service {
    /// Does what this client asks, and answers it.
    pub(crate) fn administer(self: &Arc<Service>, asked: Administration, client: &Client) -> Response {
        self.try_to_administer(asked, client)
            .unwrap_or_else(Response::from)
    }

    fn try_to_administer(
        self: &Arc<Service>,
        asked: Administration,
        client: &Client,
    ) -> Result<Response, Error> {
        Ok(match asked {
            Administration::ListClients(filter) => {
                let clients = self.clients.matching(&filter);
                Response::Lines(clients.iter().map(|client| client.line()).collect())
            }
            Administration::KillClients { mut filter, skip_me } => {
                filter.skip = skip_me.then_some(client.id);
                Reply::Integer(self.kill(&filter, client) as i64).into()
            }
            Administration::KillClient(address) => {
                let address = Some(address);
                let filter = Filter {
                    address,
                    ..Filter::default()
                };
                if self.kill(&filter, client) == 0 {
                    return Err(err("No such client"));
                }
                Reply::Ok.into()
            }
            Administration::ListUsers => Response::words(self.users.lines()),
            Administration::UserNames => Response::words(self.users.names()),
            Administration::ConfigGet(patterns) => settings::matching(self, &patterns),
            Administration::ConfigSet(pairs) => settings::set(self, &pairs)?.into(),
            Administration::ResetStat => {
                self.commands.reset();
                self.counters.reset();
                Reply::Ok.into()
            }
            Administration::SlowlogGet(count) => self.slowlog().newest(count),
            Administration::SlowlogLen => Reply::Integer(self.slowlog().len() as i64).into(),
            Administration::SlowlogReset => {
                self.slowlog().clear();
                Reply::Ok.into()
            }
            Administration::LatencyHistogram(names) => self.histograms(&names),
            Administration::SaveInBackground => self.save_in_background()?,
        })
    }

    /// How many were meant.
    fn kill(&self, filter: &Filter, by: &Client) -> usize {
        let clients = self.clients.matching(filter);
        clients.iter().for_each(|client| client.kill(by.id));
        clients.len()
    }

    fn histograms(&self, names: &[String]) -> Response {
        let is_asked = |name: &str| names.is_empty() || names.iter().any(|asked| asked == name);
        let histogram = |stat: &crate::client::service::stats::Stat| {
            let buckets = stat.histogram().into_iter();
            let buckets = buckets.map(|(micros, count)| {
                let count = i64::try_from(count).unwrap_or(i64::MAX);
                (micros.to_string(), Reply::Integer(count).into())
            });
            Response::map([
                ("calls", Reply::Integer(stat.calls() as i64).into()),
                ("histogram_usec", Response::Map(buckets.collect())),
            ])
        };
        let seen = self.commands.seen();
        let asked = seen.filter(|(name, stat)| stat.calls() > 0 && is_asked(name));
        Response::Map(asked.map(|(name, stat)| (name, histogram(stat))).collect())
    }

    fn save_in_background(self: &Arc<Service>) -> Result<Response, Error> {
        if !self.snapshots.begin() {
            return Err(err("Background save already in progress"));
        }
        let service = Arc::clone(self);
        tokio::spawn(async move {
            let outcome = service.node.ask(Operation::Snapshot).await;
            let is_well = matches!(outcome, Some(Outcome::Reply(Reply::Ok)));
            service.snapshots.end(is_well);
        });
        Ok(Reply::Text("Background saving started".into()).into())
    }
}
