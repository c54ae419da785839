//! The subcommands of CLIENT for client-side caching.

use bytes::Bytes;

use super::connection::connection;
use super::{Action, Args, ConnectionAction, err};
pub(crate) use crate::base::limits::{PREFIXES_MAX, PREFIXES_MAX_BYTES};
use crate::kv::Error;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum TrackingAction {
    /// CLIENT TRACKING.
    Switch(Box<TrackingSwitch>),
    /// CLIENT CACHING, with `None` for an argument other than YES and NO.
    Caching(Option<bool>),
    /// CLIENT GETREDIR.
    Redirect,
    /// CLIENT TRACKINGINFO.
    Info,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct TrackingSwitch {
    pub(crate) is_on: bool,
    pub(crate) options: TrackingOptions,
    pub(crate) prefixes: Vec<Bytes>,
    /// Whether the node has applied the writes that preceded the request, which must not be reported.
    pub(crate) is_synced: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct TrackingOptions {
    /// The ID of the client that receives the invalidations.
    pub(crate) redirect: Option<u64>,
    pub(crate) bcast: bool,
    pub(crate) optin: bool,
    pub(crate) optout: bool,
    pub(crate) noloop: bool,
}

impl TrackingSwitch {
    pub(crate) fn needs_sync(&self) -> bool {
        self.is_on && !self.is_synced
    }
}

pub(super) fn tracking(action: TrackingAction) -> Result<Action, Error> {
    connection(ConnectionAction::Tracking(action))
}

pub(super) fn caching(args: &Args<'_>) -> Result<Action, Error> {
    let is_valid = args.is(2, "YES") || args.is(2, "NO");
    tracking(TrackingAction::Caching(is_valid.then(|| args.is(2, "YES"))))
}

pub(super) fn switch(args: &Args<'_>) -> Result<Action, Error> {
    let mut switch = Box::<TrackingSwitch>::default();
    let (options, mut at) = (&mut switch.options, 3);
    while at < args.len() {
        let has_operand = at + 1 < args.len();
        match args.bytes(at).to_ascii_uppercase().as_slice() {
            b"REDIRECT" if has_operand && options.redirect.is_some() => {
                return Err(err("A client can only redirect to a single other client"));
            }
            b"REDIRECT" if has_operand => {
                at += 1;
                options.redirect = Some(args.integer(at)?.cast_unsigned());
            }
            b"PREFIX" if switch.prefixes.len() == PREFIXES_MAX => return Err(too_many_prefixes()),
            b"PREFIX" if has_operand => {
                at += 1;
                switch.prefixes.push(args.owned(at));
            }
            b"BCAST" => options.bcast = true,
            b"OPTIN" => options.optin = true,
            b"OPTOUT" => options.optout = true,
            b"NOLOOP" => options.noloop = true,
            _ => return Err(err("syntax error")),
        }
        at += 1;
    }
    switch.is_on = args.is(2, "ON");
    if !switch.is_on && !args.is(2, "OFF") {
        return Err(err("syntax error"));
    }
    tracking(TrackingAction::Switch(switch))
}

pub(crate) fn too_many_prefixes() -> Error {
    err(format!(
        "a client can track at most {PREFIXES_MAX} prefixes with {PREFIXES_MAX_BYTES} bytes in total; nothing was done"
    ))
}
