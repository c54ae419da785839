//! The requests that arrive while a node under the name `redis-server` loads its data.
//!
//! Redis loads faster, and some programs do not handle `LOADING`. Requests therefore wait for the load, for up to a
//! request timeout. `PING` and `INFO` reply at once, because health checks and libraries ask with them.

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::{Instant, timeout_at};

use super::input::Phase;
use super::request::Request;
use super::{Connection, local};
use crate::client::commands::{Action, Local, Page};
use crate::client::introspection::info::info_while_loading;
use crate::client::protocol::reply::Response;
use crate::client::service::Service;
use crate::kv::{Code, Error, flag};

impl<S: AsyncRead + AsyncWrite + Unpin> Connection<'_, S> {
    /// Replaces the action of a request that cannot be served during the load, or else returns whether it must wait.
    #[cold]
    pub(super) fn awaits_load(&mut self, request: &mut Request) -> bool {
        if let Ok(Action::Local(Local::Page(Page::Info(_)))) = request.action {
            request.action = Ok(Action::Respond(Response::Page(info_while_loading())));
        }
        if !needs_data(request, self.service) {
            return false;
        }
        let deadline = self.dispatcher.deadline();
        let may_wait = request.trace.command_name() != Some("PING") && self.input.phase() != Phase::Draining;
        if may_wait && Instant::now() < deadline {
            self.load_deadline = Some(deadline);
            return true;
        }
        request.action = Err(Error::new(
            Code::Loading,
            "Redis is loading the dataset in memory",
        ));
        false
    }

    /// After a load, the requests get their whole timeout.
    pub(super) fn on_load_wait(&mut self) {
        if !self.service.is_loading() {
            self.dispatcher.on_written();
        }
    }
}

/// Waits until the request that [`Connection::awaits_load`] has held back can start.
pub(super) async fn ended(service: &Service, deadline: Option<Instant>) {
    if let Some(deadline) = deadline {
        drop(Box::pin(timeout_at(deadline, service.until_loaded())).await);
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
