//! The requests that arrive while a node under the name `redis-server` loads its data.
//!
//! Redis loads faster, and some programs do not handle `LOADING`. Requests therefore wait for the load, for up to a
//! request timeout. `PING` and `INFO` reply at once, because health checks and libraries ask with them.

use tokio::time::Instant;

use crate::client::commands::{Action, Local, Page, flag};
use crate::client::connection::state::{Context, Phase, Request, local};
use crate::client::introspection::info::info_while_loading;
use crate::client::protocol::reply::Response;
use crate::client::service::Service;
use crate::kv::{Code, Error};

/// Since when the deferred request waits for the node to load its data.
#[derive(Default)]
pub(crate) struct LoadWait(Option<Instant>);

impl LoadWait {
    /// Replaces the action of a request that cannot be served during the load, or else returns whether it must wait.
    #[cold]
    pub(super) fn holds_back(&mut self, cx: &Context<'_>, request: &mut Request) -> bool {
        if let Ok(Action::Local(Local::Page(Page::Info(_)))) = request.action {
            request.action = Ok(Action::Respond(Response::Page(info_while_loading())));
        }
        if !needs_data(request, cx.service) {
            return false;
        }
        let since = cx.clock.last_progress();
        let may_wait = request.trace.command_name() != Some("PING") && cx.input.phase() != Phase::Draining;
        if may_wait && cx.service.pauses.elapsed(since) < cx.service.options.request_timeout {
            self.0 = Some(since);
            return true;
        }
        request.action = Err(Error::new(
            Code::Loading,
            "Redis is loading the dataset in memory",
        ));
        false
    }

    pub(crate) fn is_waiting(&self) -> bool {
        self.0.is_some()
    }

    /// Call it before the deferred request is checked again.
    pub(crate) fn reset(&mut self) {
        self.0 = None;
    }

    /// Waits until the request that was held back can start.
    pub(crate) async fn ended(&self, service: &Service) {
        if let Some(since) = self.0 {
            let limit = service.options.request_timeout;
            Box::pin(service.pauses.timeout_from(since, limit, service.until_loaded())).await;
        }
    }
}

/// After a load, the requests get their whole timeout.
pub(crate) fn on_load_wait(cx: &mut Context<'_>) {
    if cx.service.is_loading() {
        cx.clock.on_failure();
    } else {
        cx.clock.on_written();
    }
}

/// True unless Redis runs the command during a load, and it needs no current state. `STATUS` tells why a start takes
/// long.
fn needs_data(request: &Request, service: &Service) -> bool {
    match &request.action {
        Ok(Action::Local(command)) if local::is_exclusive(command, service) => true,
        Ok(_) => {
            !(request.trace.command()).is_some_and(|spec| spec.has(flag::LOADING) || spec.name == "STATUS")
        }
        Err(_) => false,
    }
}
