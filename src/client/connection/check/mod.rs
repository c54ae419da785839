//! The second stage: decides whether a request starts now, waits, or gets an error in place of its action.
//!
//! | When | Check | Modules |
//! | --- | --- | --- |
//! | Once, while the arguments exist | [`screen`] | `sync`, `routing`, `observe` |
//! | Whenever it is next in line | [`Gate::admits`] | `loading`, `suspect`, `rules`, `order`, `link`, `admission` |
//! | While it is deferred | [`has_closed`], [`Gate::prepare`] | `suspect`, `greeting`, `prepare`, `admission` |
//! | As it starts | [`restrict_subscriber`], [`check_database`] | `rules` |
//! | While it blocks | [`supervise_wait`] | `blocking` |

mod admission;
mod blocking;
mod greeting;
mod link;
mod loading;
mod observe;
mod order;
mod prepare;
mod rules;
mod suspect;
mod sync;

use super::state::{Context, Request};
use crate::client::commands::{self, Action, CommandId};
use crate::client::connection::state::slots;
use crate::client::service::audit;
use crate::kv::{Argv, Error};
pub(super) use blocking::supervise_wait;
pub(super) use loading::on_load_wait;
pub(super) use prepare::prepare_login;
pub(super) use rules::{check_database, restrict_subscriber};
pub(super) use suspect::{decide_on_closed, has_closed};

/// The checks that need a request's arguments.
#[inline]
pub(super) fn screen(
    cx: &mut Context<'_>,
    action: &mut Result<Action, Error>,
    command: Option<CommandId>,
    argv: &Argv,
) {
    if command.is_none() {
        sync::screen(cx, action, argv);
    }
    if let Some(shard) = cx.service.node.shard() {
        slots::check(shard, action, command, &cx.session, &cx.service.node);
        if let Ok(Action::Respond(response)) = action
            && let Some(with_tips) = commands::infos_with_tips(argv)
        {
            *response = with_tips;
        }
    }
    match action {
        Ok(Action::Write(_) | Action::Read(_)) if !cx.service.monitors.is_active() => {}
        Ok(_) => observe::observe(cx, action, argv),
        Err(_) => {}
    }
    if action.as_ref().is_ok_and(audit::applies_to) {
        observe::audit(cx, action, argv);
    }
}

/// What the next request of a connection is waiting for, apart from earlier requests.
#[derive(Default)]
pub(super) struct Gate<'a> {
    pub(super) admission: admission::Admission<'a>,
    pub(super) load: loading::LoadWait,
}

impl<'a> Gate<'a> {
    /// Whether the request starts now, perhaps only to be rejected. If not, the caller defers it, and no later one
    /// starts.
    #[inline]
    pub(super) fn admits(&mut self, cx: &mut Context<'_>, request: &mut Request) -> bool {
        if cx.service.is_loading() && self.load.holds_back(cx, request)
            || (cx.contact.suspicion.is_some() || cx.contact.has_ended) && suspect::holds_back(cx, request)
        {
            return false;
        }
        rules::check_budget(cx, request);
        let is_exclusive = self.admission.is_paced(cx, request) || order::needs_exclusion(cx, request);
        if ((is_exclusive || cx.pipeline.is_exclusive) && !cx.pipeline.is_empty())
            || request
                .action
                .as_ref()
                .is_ok_and(|action| order::must_wait(cx, action))
            || (cx.link.is_some() && link::holds_back(cx, request))
            || (is_exclusive && !self.admission.try_use(cx, request))
        {
            return false;
        }
        cx.pipeline.is_exclusive = is_exclusive;
        if is_exclusive || cx.blocked.is_some() {
            blocking::begin_wait(cx, request);
        }
        true
    }

    /// Does the work that the deferred request needs before it can start. Returns whether there was any.
    pub(super) async fn prepare(&mut self, cx: &mut Context<'a>) -> bool {
        !self.load.is_waiting()
            && !cx.awaits_proxy()
            && (greeting::check_deferred(cx).await
                || prepare::prepare_deferred(cx).await
                || self.admission.acquire(cx).await)
    }
}
