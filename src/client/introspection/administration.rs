//! Executes ACL, CONFIG, SLOWLOG, LATENCY and BGSAVE, which concern this process.

use super::replicated;
use crate::client::Service;
use crate::client::commands::administration::{Administration, UserQuery};
use crate::client::commands::err;
use crate::client::protocol::reply::{Response, map};
use crate::kv::{Error, Reply, View};
use crate::node::Outcome;
use std::sync::Arc;

/// `outcome` is that of the command's task, if it had one.
pub(crate) fn execute(
    service: &Arc<Service>,
    command: Administration,
    outcome: Option<Outcome>,
) -> Result<Response, Error> {
    let (view, reply) = match outcome {
        Some(Outcome::View(view)) => (Some(view), Reply::Ok),
        Some(Outcome::Reply(reply)) => (None, reply),
        _ => (None, Reply::Ok),
    };
    Ok(match command {
        Administration::Users(query) => {
            match (view, reply, &*query) {
                (Some(view), ..) => service.adopt_users(view.applied(), view.users()),
                (_, Reply::Error(error), UserQuery::Get(_) | UserQuery::DryRun(..)) => return Err(error),
                // Without a quorum, the lists show what this node knows.
                _ => service.adopt_applied_users(),
            }
            service.users.inspect(&query)?.into()
        }
        Administration::ConfiguredUsers => service.users.list_configured().into(),
        Administration::SlotLoaders => slot_loaders(service).into(),
        Administration::SaveUsers => save_users(service)?.into(),
        Administration::Denials(count) => service.denials.newest(count, service.node.unix_time()).into(),
        Administration::ResetDenials => {
            service.denials.clear();
            Reply::Ok.into()
        }
        Administration::ConfigGet(patterns) => get_config(service, &patterns, view.as_deref(), reply),
        Administration::ConfigSet(pairs) => replicated::finish_set(service, &pairs, reply)?.into(),
        Administration::ResetStat => reset_stats(service).into(),
        Administration::SlowlogGet(count) => service.slowlog().newest(count),
        Administration::SlowlogLen => Reply::Integer(service.slowlog().len() as i64).into(),
        Administration::SlowlogReset => {
            service.slowlog().clear();
            Reply::Ok.into()
        }
        Administration::LatencyHistogram(names) => histograms(service, &names).into(),
        Administration::ListClients(_)
        | Administration::KillClients { .. }
        | Administration::KillClient(_)
        | Administration::Unblock { .. }
        | Administration::ChangeUsers(_)
        | Administration::Save
        | Administration::Shutdown(_)
        | Administration::RotatePeerSecret => {
            return Err(err("internal error: the connection must execute this command"));
        }
        Administration::SaveInBackground => save_in_background(service, false)?,
        Administration::RewriteLog => save_in_background(service, true)?,
    })
}

fn reset_stats(service: &Service) -> Reply {
    service.commands.reset();
    service.counters.reset();
    Reply::Ok
}

fn get_config(service: &Service, patterns: &[Vec<u8>], view: Option<&View>, reply: Reply) -> Response {
    match view {
        Some(_) => replicated::list(service, patterns, view),
        None => replicated::finish_get(service, patterns, reply),
    }
}

fn histograms(service: &Service, names: &[String]) -> Reply {
    let is_wanted = |name: &str| names.is_empty() || names.iter().any(|wanted| wanted == name);
    let histogram = |stat: &crate::client::service::stats::Stat| {
        let buckets = stat.histogram().into_iter();
        let buckets = buckets.map(|(micros, count)| {
            let count = i64::try_from(count).unwrap_or(i64::MAX);
            (micros.to_string(), Reply::Integer(count))
        });
        map([
            ("calls", Reply::Integer(stat.timed_calls() as i64)),
            ("histogram_usec", map(buckets)),
        ])
    };
    let seen = service.commands.seen();
    let wanted = seen.filter(|(name, stat)| stat.timed_calls() > 0 && is_wanted(name));
    map(wanted.map(|(name, stat)| (name, histogram(stat))))
}

/// Stored users are durable already. In the ACL file, they would become users of the configuration, which `ACL DELUSER`
/// cannot revoke.
fn save_users(service: &Service) -> Result<Reply, Error> {
    let file = service
        .settings
        .fixed
        .get()
        .and_then(|fixed| fixed.get("aclfile"));
    service.adopt_applied_users();
    if file.is_some_and(|path| !path.is_empty()) && service.users.has_stored() {
        return Err(err(
            "the ACL file was not written: the users of ACL SETUSER are stored with raftline's data; add them to the \
             file before you return to Redis",
        ));
    }
    Ok(Reply::Ok)
}

fn save_in_background(service: &Arc<Service>, rewrites_log: bool) -> Result<Response, Error> {
    let [running, started] = match rewrites_log {
        true => ["Background append only file rewriting"; 2],
        false => ["Background save", "Background saving"],
    };
    if !service.saves.begin() {
        return Err(err(format!("{running} already in progress")));
    }
    let service = Arc::clone(service);
    tokio::spawn(async move {
        let saved = service.saves.save(&service.node, rewrites_log).await;
        service.saves.end(saved.is_ok());
    });
    Ok(Reply::Text(format!("{started} started").into()).into())
}

fn slot_loaders(service: &Service) -> Reply {
    let programs = service.clients.slot_loaders.list().into_iter();
    Reply::List(programs.map(|id| Reply::Integer(id.cast_signed())).collect())
}
