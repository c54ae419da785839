//! Changes of the session, which affect several parts of the state. They follow a command such as HELLO, in a pipeline
//! or as a step of EXEC, or a change of the users.

use super::context::Context;
use super::select::Database;
use super::subscriber::Subscriber;
use super::tracking;
use crate::client::commands::login::Login;
use crate::client::commands::tracking::TrackingAction;
use crate::client::commands::{self, ConnectionAction};
use crate::client::protocol::codec::{Protocol, decode_arguments};
use crate::client::protocol::reply::Response;
use crate::client::service::denials::Denial;
use crate::client::service::registry::TopicCounts;
use crate::kv::Code;

impl Context<'_> {
    /// Executes a command that concerns only this connection.
    pub(crate) fn update_session(&mut self, action: ConnectionAction, protocol: Protocol) -> Response {
        self.publish_stats();
        if let Some(link) = &mut self.link {
            link.saved.is_outdated = true;
        }
        match &action {
            ConnectionAction::Tracking(action) => return self.perform_tracking(action, protocol),
            ConnectionAction::Quit => self.input.stop(),
            ConnectionAction::Reset => {
                self.transaction.reset();
                self.database = Database::default();
                self.stop_tracking();
                self.save_login(None);
            }
            _ => {}
        }
        let user = action
            .login()
            .and_then(|login| self.service.users.known_name(login));
        let starts_monitor = matches!(action, ConnectionAction::Monitor);
        let login = action.login().filter(|_| self.link.is_some()).cloned();
        let response = self.session.perform(action, self.service);
        if login.is_some() && response.error().is_none() {
            self.save_login(login.as_ref());
        }
        if starts_monitor && let Some(monitor) = self.session.monitor() {
            monitor.protocol = protocol;
        }
        if response
            .error()
            .is_some_and(|error| error.code == Code::WrongPass)
        {
            self.service
                .failed_logins()
                .on_rejected(self.session.client(), user.as_deref());
            self.record_denial(Denial::of_login(user.as_deref().unwrap_or("(unknown user)")));
        }
        self.on_access_changed();
        response
    }

    fn save_login(&mut self, login: Option<&Login>) {
        if let Some(link) = &mut self.link {
            link.saved.set_login(login);
            link.hidden_members = None;
        }
    }

    pub(crate) fn refresh_access(&mut self) {
        if self.session.refresh_access() {
            self.on_access_changed();
            self.check_deferred();
        }
    }

    /// Checks the deferred request against new permissions. Behind a blocking command, it may be of any age.
    #[cold]
    fn check_deferred(&mut self) {
        if let Some(request) = self.input.deferred_mut().filter(|request| request.action.is_ok()) {
            let argv = decode_arguments(request.trace.text());
            if let Err(error) = self
                .session
                .access()
                .parse(commands::lookup_request(&argv), &argv)
            {
                request.action = Err(error);
            }
        }
    }

    /// Fails an open transaction, because its commands were checked against the old permissions.
    fn on_access_changed(&mut self) {
        self.transaction.fail();
        self.input
            .set_limits(&self.service.options, self.session.access());
    }

    #[cold]
    pub(crate) fn record_denial(&self, denial: Denial) {
        let now = self.service.node.unix_time();
        self.service.denials.record(denial, self.session.client(), now);
    }

    #[cold]
    pub(crate) fn perform_tracking(&mut self, action: &TrackingAction, protocol: Protocol) -> Response {
        tracking::perform(&mut self.tracking, action, protocol, self.service, &self.session)
            .unwrap_or_else(Response::from)
    }

    pub(crate) fn stop_tracking(&mut self) {
        self.tracking = None;
        let mut details = self.session.client().details();
        (details.tracking, details.is_redirect_broken) = (None, false);
    }

    /// Ends all subscriptions without a confirmation.
    pub(crate) fn drop_subscriber(&mut self) -> Option<Box<Subscriber>> {
        self.session.client().details().topics = TopicCounts::default();
        if let Some(link) = &mut self.link {
            link.saved.clear_topics();
        }
        self.has_unshared_topics |=
            self.subscriber.is_some() && self.service.node.published().other_leader().is_some();
        self.subscriber.take()
    }
}
