//! A connection's settings for client-side caching, and the keys that its requests add to the node's tracker.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use super::request::Request;
use super::session::Session;
use super::trace::Trace;
use crate::base::escape;
use crate::client::commands::tracking::{
    PREFIXES_MAX, PREFIXES_MAX_BYTES, TrackingAction, TrackingOptions, TrackingSwitch, too_many_prefixes,
};
use crate::client::commands::{Action, TransactionAction, ViewRead, err, flag};
use crate::client::protocol::codec::Protocol;
use crate::client::protocol::reply::{Response, map, value};
use crate::client::service::{Service, registry::Client};
use crate::kv::{Error, Grants, History, Mutation, Reply, Scope};
use crate::node::{Invalidation, Node, Registration, Report, TrackedReads};
use crate::wire::link_state::SavedTracking;

/// The state of a connection for which tracking is on.
#[derive(Debug)]
pub(crate) struct Tracking {
    pub(crate) registration: Registration,
    pub(crate) options: TrackingOptions,
    /// The protocol of the last CLIENT TRACKING ON.
    pub(crate) protocol: Protocol,
    /// Whether CLIENT CACHING applies to the next command or transaction.
    pub(crate) is_caching_set: bool,
    /// What the open transaction reads.
    queued: Reads,
    /// The keys that the current batch reads, by ticket.
    batch: BTreeMap<u64, Vec<Bytes>>,
    /// By ticket.
    scripts: BTreeMap<u64, PendingScript>,
    /// The keys of a blocking read in flight. Invalidations cannot wait for its reply, so they are repeated after it.
    pub(crate) blocked_on: Vec<Bytes>,
    /// The permissions by which broadcasts were last filtered.
    pub(crate) grants: Option<Arc<Grants>>,
    /// Whether the client was told that the node has ended its tracking.
    pub(crate) has_ended: bool,
}

/// What a request reads.
#[derive(Debug, Default)]
struct Reads {
    keys: Vec<Bytes>,
    /// The keys that its scripts declare, if it has any script.
    declared: Option<Vec<Bytes>>,
}

/// A request with scripts in flight.
#[derive(Debug)]
struct PendingScript {
    /// The end of the change history when it started.
    since: u64,
    declared: Vec<Bytes>,
}

impl Reads {
    /// Returns `None` if a client would not cache the reply.
    fn of(action: &Action, trace: &Trace) -> Option<Reads> {
        let spec = trace.command()?;
        let is_read = spec.has(flag::READ);
        let runs_script =
            |write: &Mutation| write.has_script() && !matches!(spec.name, "SCRIPT" | "FUNCTION");
        let is_script = action.mutation().is_some_and(runs_script);
        let scope = match action {
            Action::View(read) => return (!matches!(**read, ViewRead::Backup(_))).then(Reads::default),
            Action::Read(_) | Action::Describe(_) => action.scope()?,
            Action::Write(_) | Action::Block(_) if is_read => action.scope()?,
            _ => action.scope().filter(|_| is_script)?,
        };
        let keys: Vec<Bytes> = match scope {
            // SORT with a pattern.
            Scope::AllKeys => trace.keys(),
            scope => scope.keys().cloned().collect(),
        };
        Some(match is_script {
            true => Reads {
                keys: Vec::new(),
                declared: Some(keys),
            },
            false => Reads { keys, declared: None },
        })
    }
}

impl Tracking {
    /// Notes what a request reads, before it starts with this ticket.
    pub(crate) fn on_request(&mut self, request: &Request, ticket: u64, in_transaction: bool, node: &Node) {
        let Ok(action) = &request.action else { return };
        let is_tracked = !self.options.bcast && self.options.optin == self.is_caching_set;
        let reads = match (action, Reads::of(action, &request.trace)) {
            (Action::Transaction(TransactionAction::Exec(_)), _) => std::mem::take(&mut self.queued),
            (_, None) => return,
            (_, Some(reads)) if in_transaction => {
                if is_tracked {
                    self.queued.keys.extend(reads.keys);
                    if let Some(declared) = reads.declared {
                        self.queued.declared.get_or_insert_default().extend(declared);
                    }
                }
                return;
            }
            (Action::Block(_), Some(reads)) => {
                if is_tracked || self.options.bcast {
                    self.blocked_on = reads.keys;
                }
                return;
            }
            (_, Some(reads)) if is_tracked => reads,
            (_, Some(_)) => Reads::default(),
        };
        if let Some(declared) = reads.declared {
            let since = node.with_history(History::end).unwrap_or(0);
            self.scripts.insert(ticket, PendingScript { since, declared });
        }
        self.batch.insert(ticket, reads.keys);
    }

    /// Tracks the keys that a request's scripts have read. Without a report, the declared keys stand for them.
    pub(crate) fn on_script_reply(
        &mut self,
        ticket: u64,
        reply: &Reply,
        report: Option<Report>,
        node: &Node,
    ) {
        let Some(PendingScript { since, declared }) = self.scripts.remove(&ticket) else {
            return;
        };
        let keys = match report {
            Some(report) => report.read_keys,
            None if matches!(reply, Reply::Error(_)) => return,
            None => Some(declared).filter(|keys| !keys.is_empty()),
        };
        let track = |keys| {
            node.with_history(|history| self.registration.on_earlier_read(history, since, ticket, keys))
        };
        if keys.and_then(track).is_none() {
            self.registration.queue().push(Invalidation::All);
        }
    }

    /// Forgets the scripts that were rejected before they reached the node, once this number of replies is written.
    pub(crate) fn on_written(&mut self, replies: u64) {
        while let Some(script) = self
            .scripts
            .first_entry()
            .filter(|script| *script.key() < replies)
        {
            script.remove();
        }
    }

    /// The memory of the open transaction's keys, whose names the transaction counts.
    pub(crate) fn queued_bytes(&self) -> usize {
        (self.queued.keys.len() + self.queued.declared.as_ref().map_or(0, Vec::len)) * size_of::<Bytes>()
    }

    pub(crate) fn discard_queued(&mut self) {
        self.queued = Reads::default();
    }

    /// Call it after each request other than CLIENT that leaves no transaction open.
    pub(crate) fn reset_caching(&mut self) {
        self.is_caching_set = false;
    }

    /// The keys that the requests since the last call read.
    pub(crate) fn take_batch(&mut self) -> Box<TrackedReads> {
        Box::new(TrackedReads {
            client: self.registration.id(),
            keys: std::mem::take(&mut self.batch),
        })
    }

    pub(crate) fn saved(&self) -> SavedTracking {
        let TrackingOptions {
            bcast,
            optin,
            optout,
            noloop,
            ..
        } = self.options;
        let flags = [
            (bcast, "BCAST"),
            (optin, "OPTIN"),
            (optout, "OPTOUT"),
            (noloop, "NOLOOP"),
        ];
        let flags = flags
            .into_iter()
            .filter(|(is_set, _)| *is_set)
            .map(|(_, flag)| flag.into());
        let prefixes = self.registration.prefixes();
        // The empty prefix covers all others, and may not be named with them.
        let prefixes = if prefixes.iter().any(Bytes::is_empty) {
            &[]
        } else {
            prefixes
        };
        let prefixes = prefixes
            .iter()
            .flat_map(|prefix| ["PREFIX".into(), prefix.clone()]);
        SavedTracking {
            options: flags.chain(prefixes).collect(),
            is_line: self.protocol == Protocol::Line,
        }
    }

    fn flags(&self, is_redirect_broken: bool) -> impl Iterator<Item = &'static str> {
        let options = self.options;
        let flags = [
            (true, "on"),
            (options.bcast, "bcast"),
            (options.optin, "optin"),
            (options.optin && self.is_caching_set, "caching-yes"),
            (options.optout, "optout"),
            (options.optout && self.is_caching_set, "caching-no"),
            (options.noloop, "noloop"),
            (is_redirect_broken, "broken_redirect"),
        ];
        flags
            .into_iter()
            .filter_map(|(is_set, flag)| is_set.then_some(flag))
    }
}

/// Executes a command that arrived in `protocol`.
pub(crate) fn perform(
    tracking: &mut Option<Box<Tracking>>,
    action: &TrackingAction,
    protocol: Protocol,
    service: &Service,
    session: &Session,
) -> Result<Response, Error> {
    let client = session.client();
    let redirect = Reply::Integer(client.details().redirect());
    match action {
        TrackingAction::Switch(switch) => {
            check_redirect(switch, service, client)?;
            match switch.is_on {
                true => turn_on(tracking, switch, protocol, service, session)?,
                false => *tracking = None,
            }
            let mut details = client.details();
            (details.tracking, details.is_redirect_broken) = (switch.is_on.then_some(switch.options), false);
        }
        TrackingAction::Caching(wanted) => set_caching(tracking.as_deref_mut(), *wanted)?,
        TrackingAction::Redirect => return Ok(redirect.into()),
        TrackingAction::Info => {
            let (flags, prefixes): (Vec<_>, _) = match tracking {
                Some(on) => (
                    on.flags(client.details().is_redirect_broken).collect(),
                    on.registration.prefixes().to_vec(),
                ),
                None => (vec!["off"], Vec::new()),
            };
            let flags = Reply::set(flags.into_iter().map(value));
            let prefixes = Reply::List(prefixes.into_iter().map(Reply::Value).collect());
            return Ok(map([("flags", flags), ("redirect", redirect), ("prefixes", prefixes)]).into());
        }
    }
    Ok(Reply::Ok.into())
}

fn check_redirect(switch: &TrackingSwitch, service: &Service, client: &Client) -> Result<(), Error> {
    let Some(id) = switch.options.redirect else {
        return Ok(());
    };
    let Some(target) = service.clients.get(id) else {
        return Err(err("The client ID you want redirect to does not exist"));
    };
    let user = client.details().user.clone();
    if target.details().user != user {
        return Err(err(
            "invalidations can be redirected only to a client of the same user",
        ));
    }
    target.on_redirected();
    Ok(())
}

fn turn_on(
    tracking: &mut Option<Box<Tracking>>,
    switch: &TrackingSwitch,
    protocol: Protocol,
    service: &Service,
    session: &Session,
) -> Result<(), Error> {
    check_options(switch, tracking.as_ref().map(|on| on.options))?;
    let known = tracking.as_ref().map_or(&[][..], |on| on.registration.prefixes());
    check_prefixes(&switch.prefixes, known)?;
    let on = tracking.get_or_insert_with(|| {
        Box::new(Tracking {
            registration: service.node.tracker().register(),
            options: switch.options,
            protocol,
            is_caching_set: false,
            queued: Reads::default(),
            batch: BTreeMap::new(),
            scripts: BTreeMap::new(),
            blocked_on: Vec::new(),
            grants: session.access().grants(),
            has_ended: false,
        })
    });
    (on.options, on.protocol) = (switch.options, protocol);
    on.is_caching_set &= switch.options.optin || switch.options.optout;
    on.registration.ignore_own_writes(switch.options.noloop);
    if switch.options.bcast && switch.prefixes.is_empty() {
        on.registration.add_prefix(b"");
    }
    for prefix in &switch.prefixes {
        on.registration.add_prefix(prefix);
    }
    Ok(())
}

fn check_options(switch: &TrackingSwitch, current: Option<TrackingOptions>) -> Result<(), Error> {
    let new = switch.options;
    let old = current.unwrap_or(new);
    let cannot_switch = |mode| {
        format!(
            "You can't switch {mode} before disabling tracking for this client, and then re-enabling it with a \
             different mode."
        )
    };
    Err(if !new.bcast && !switch.prefixes.is_empty() {
        err("PREFIX option requires BCAST mode to be enabled")
    } else if new.bcast != old.bcast {
        err(cannot_switch("BCAST mode on/off"))
    } else if new.bcast && (new.optin || new.optout) {
        err("OPTIN and OPTOUT are not compatible with BCAST")
    } else if new.optin && new.optout {
        err("You can't specify both OPTIN mode and OPTOUT mode")
    } else if (new.optin && old.optout) || (new.optout && old.optin) {
        err(cannot_switch("OPTIN/OPTOUT mode"))
    } else {
        return Ok(());
    })
}

fn check_prefixes(new: &[Bytes], known: &[Bytes]) -> Result<(), Error> {
    let bytes: usize = new.iter().chain(known).map(Bytes::len).sum();
    if new.len() + known.len() > PREFIXES_MAX || bytes > PREFIXES_MAX_BYTES {
        return Err(too_many_prefixes());
    }
    let mut rest = new;
    while let [prefix, later @ ..] = rest {
        let overlaps = |other: &&Bytes| prefix.starts_with(other) || other.starts_with(prefix);
        for (others, kind) in [(known, "an existing"), (later, "another provided")] {
            if let Some(other) = others.iter().find(overlaps) {
                return Err(err(format!(
                    "Prefix '{}' overlaps with {kind} prefix '{}'. Prefixes for a single client must not overlap.",
                    escape::excerpt(prefix, 128),
                    escape::excerpt(other, 128)
                )));
            }
        }
        rest = later;
    }
    Ok(())
}

fn set_caching(tracking: Option<&mut Tracking>, wanted: Option<bool>) -> Result<(), Error> {
    let Some(on) = tracking else {
        return Err(err(
            "CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or OPTOUT mode enabled",
        ));
    };
    match wanted {
        None => Err(err("syntax error")),
        Some(true) if !on.options.optin => Err(err(
            "CLIENT CACHING YES is only valid when tracking is enabled in OPTIN mode.",
        )),
        Some(false) if !on.options.optout => Err(err(
            "CLIENT CACHING NO is only valid when tracking is enabled in OPTOUT mode.",
        )),
        Some(_) => {
            on.is_caching_set = true;
            Ok(())
        }
    }
}
