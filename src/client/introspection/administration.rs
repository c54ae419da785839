//! Executes CLIENT, ACL, CONFIG, SLOWLOG, LATENCY and BGSAVE, which concern this process and reply immediately.

use super::config;
use crate::client::Service;
use crate::client::commands::administration::{Administration, Filter};
use crate::client::commands::err;
use crate::client::protocol::reply::Response;
use crate::client::service::registry::Client;
use crate::kv::{Error, Reply};
use crate::node::{Operation, Outcome};
use std::sync::Arc;

pub(crate) fn execute(
    service: &Arc<Service>,
    command: Administration,
    client: &Client,
) -> Result<Response, Error> {
    Ok(match command {
        Administration::ListClients(filter) => {
            let clients = service.clients.matching(&filter);
            Response::Lines(clients.iter().map(|client| client.line()).collect())
        }
        Administration::KillClients { mut filter, skip_me } => {
            filter.skip = skip_me.then_some(client.id);
            Reply::Integer(kill(service, &filter, client) as i64).into()
        }
        Administration::KillClient(address) => {
            let address = Some(address);
            let filter = Filter {
                address,
                ..Filter::default()
            };
            if kill(service, &filter, client) == 0 {
                return Err(err("No such client"));
            }
            Reply::Ok.into()
        }
        Administration::Users(query) => {
            service.adopt_applied_users();
            service.users.inspect(&query)?
        }
        Administration::ChangeUsers(_) => {
            return Err(err("internal error: a change to users must be a write"));
        }
        Administration::Denials(count) => service.denials.newest(count, service.node.unix_time()),
        Administration::ResetDenials => {
            service.denials.clear();
            Reply::Ok.into()
        }
        Administration::ConfigGet(patterns) => Response::Map(config::matching(service, &patterns)),
        Administration::ConfigSet(pairs) => config::set(service, &pairs)?.into(),
        Administration::ResetStat => {
            service.commands.reset();
            service.counters.reset();
            Reply::Ok.into()
        }
        Administration::SlowlogGet(count) => service.slowlog().newest(count),
        Administration::SlowlogLen => Reply::Integer(service.slowlog().len() as i64).into(),
        Administration::SlowlogReset => {
            service.slowlog().clear();
            Reply::Ok.into()
        }
        Administration::LatencyHistogram(names) => histograms(service, &names),
        Administration::SaveInBackground => {
            save_in_background(service, "Background save", "Background saving")?
        }
        Administration::RewriteLog => {
            let name = "Background append only file rewriting";
            save_in_background(service, name, name)?
        }
    })
}

/// Returns the number of matching clients.
fn kill(service: &Service, filter: &Filter, by: &Client) -> usize {
    let clients = service.clients.matching(filter);
    clients.iter().for_each(|client| client.kill(by.id));
    clients.len()
}

fn histograms(service: &Service, names: &[String]) -> Response {
    let is_wanted = |name: &str| names.is_empty() || names.iter().any(|wanted| wanted == name);
    let histogram = |stat: &crate::client::service::stats::Stat| {
        let buckets = stat.histogram().into_iter();
        let buckets = buckets.map(|(micros, count)| {
            let count = i64::try_from(count).unwrap_or(i64::MAX);
            (micros.to_string(), Reply::Integer(count).into())
        });
        Response::map([
            ("calls", Reply::Integer(stat.timed_calls() as i64).into()),
            ("histogram_usec", Response::Map(buckets.collect())),
        ])
    };
    let seen = service.commands.seen();
    let wanted = seen.filter(|(name, stat)| stat.timed_calls() > 0 && is_wanted(name));
    Response::Map(wanted.map(|(name, stat)| (name, histogram(stat))).collect())
}

/// `running` and `started` name the operation in Redis's two replies.
fn save_in_background(service: &Arc<Service>, running: &str, started: &str) -> Result<Response, Error> {
    if !service.snapshots.begin() {
        return Err(err(format!("{running} already in progress")));
    }
    let service = Arc::clone(service);
    tokio::spawn(async move {
        let outcome = service.node.ask(Operation::Snapshot).await;
        let succeeded = matches!(outcome, Some(Outcome::Reply(Reply::Ok)));
        service.snapshots.end(succeeded);
    });
    Ok(Reply::Text(format!("{started} started").into()).into())
}
