//! The settings and identity of a connection.

use std::sync::Arc;
use std::time::Duration;

use crate::kv::{Code, DbIndex, Error, Read, Reply, User};
use crate::node::{ReadMode, RedisMode, StaleReader, Task};
use crate::wire::link_state::SavedSettings;

use super::monitor::Monitor;
use crate::client::acl::auth::{Access, no_auth};
use crate::client::commands::login::Login;
use crate::client::commands::{ConnectionAction, DumpOptions, LibraryField};
use crate::client::protocol::REDIS_VERSION;
use crate::client::protocol::reply::{Response, map, value};
use crate::client::service::{Service, registry::Client};

/// The state that other connections can see is in [`Client`].
#[derive(Debug)]
pub(crate) struct Session {
    client: Arc<Client>,
    access: Access,
    mode: ReadMode,
    default_mode: ReadMode,
    /// Set by HELLO 3.
    resp3: bool,
    replies: Replies,
    /// Set by CLIENT NO-TOUCH ON.
    pub(crate) no_touch: bool,
    pub(crate) dump_options: DumpOptions,
    /// Whether the client has sent READ.
    is_mode_explicit: bool,
    /// Set if it reads stale data because it sent READ.
    stale_reader: Option<StaleReader>,
    /// Set by READONLY.
    accepts_replica: bool,
    monitor: Option<Box<Monitor>>,
    /// Whether the client is one of raftline's own tools.
    is_tool: bool,
    /// Whether a HELLO has passed `check::greeting`.
    pub(crate) has_greeted: bool,
}

/// Each with its number in [`SavedSettings::read_mode`].
const SAVED_MODES: [(ReadMode, u32); 3] = [(ReadMode::Quorum, 1), (ReadMode::Lease, 2), (ReadMode::Stale, 3)];

/// CLIENT REPLY.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Replies {
    On,
    Off,
    /// The number of replies still to be suppressed.
    Skip(u8),
}

impl Session {
    pub(crate) fn new(client: Arc<Client>, access: Access, mode: ReadMode) -> Session {
        client.details().user = access.user().into();
        Session {
            client,
            access,
            mode,
            default_mode: mode,
            resp3: false,
            replies: Replies::On,
            no_touch: false,
            dump_options: DumpOptions::default(),
            is_mode_explicit: false,
            stale_reader: None,
            accepts_replica: false,
            monitor: None,
            is_tool: false,
            has_greeted: false,
        }
    }

    pub(crate) fn client(&self) -> &Arc<Client> {
        &self.client
    }

    pub(crate) fn access(&self) -> &Access {
        &self.access
    }

    /// Applies a reload of the users, and returns whether it affects this connection.
    pub(crate) fn refresh_access(&mut self) -> bool {
        let has_changed = self.access.refresh();
        if has_changed {
            self.client.details().user = self.access.user().into();
        }
        has_changed
    }

    pub(crate) fn mode(&self) -> ReadMode {
        self.mode
    }

    /// A read that completes once this node has applied every acknowledged write.
    pub(crate) fn barrier(&self, db: DbIndex) -> Task {
        Task::Read(Read::Barrier, db, User::ANONYMOUS, linearizable(self.mode))
    }

    pub(crate) fn resp3(&self) -> bool {
        self.resp3
    }

    /// Whether the reply to the current command is suppressed. Call exactly once per command.
    pub(crate) fn is_silent(&mut self) -> bool {
        match self.replies {
            Replies::On => false,
            Replies::Off => true,
            Replies::Skip(left) => {
                self.replies = if left > 1 {
                    Replies::Skip(left - 1)
                } else {
                    Replies::On
                };
                true
            }
        }
    }

    /// The opposite of what [`Session::is_silent`] returns next.
    pub(crate) fn wants_reply(&self) -> bool {
        self.replies == Replies::On
    }

    /// Executes a connection command. For QUIT, the caller closes the connection.
    pub(crate) fn perform(&mut self, action: ConnectionAction, service: &Service) -> Response {
        let reply = match action {
            ConnectionAction::Hello { resp3, login, name } => self
                .hello(resp3, login, name, service)
                .unwrap_or_else(Reply::Error),
            ConnectionAction::Login(login) => self.log_in(&login).map_or_else(Reply::Error, |()| Reply::Ok),
            ConnectionAction::WhoAmI => value(self.access.user().to_owned()),
            ConnectionAction::Info => return Response::Lines(vec![self.client.line()]),
            ConnectionAction::Name if self.client.details().name.is_empty() => Reply::Nil,
            ConnectionAction::Name => value(self.client.details().name.clone()),
            ConnectionAction::Id => Reply::Integer(self.client.id as i64),
            ConnectionAction::Time => time(service.node.unix_time()),
            ConnectionAction::Reset => {
                self.reset();
                Reply::Text("RESET".into())
            }
            change => {
                self.change(change, service);
                Reply::Ok
            }
        };
        Response::Reply(reply)
    }

    /// Executes the commands that reply with OK.
    fn change(&mut self, action: ConnectionAction, service: &Service) {
        match action {
            ConnectionAction::ReadMode(mode) => {
                self.is_mode_explicit = true;
                self.read_as(mode);
                self.stale_reader = (mode == ReadMode::Stale).then(|| service.node.register_stale_reader());
            }
            ConnectionAction::ReadOnly => self.accepts_replica = true,
            ConnectionAction::Monitor if self.monitor.is_none() => {
                self.monitor = Some(Box::new(Monitor::new(
                    service.monitors.subscribe(),
                    self.access.clone(),
                )));
                self.client.details().is_monitor = true;
            }
            ConnectionAction::DefaultReadMode => self.read_by_default(),
            ConnectionAction::SetName(name) => self.client.details().name = name,
            ConnectionAction::SetLibrary(LibraryField::Name, value) => {
                self.client.details().library_name = value;
            }
            ConnectionAction::SetLibrary(LibraryField::Version, value) => {
                self.client.details().library_version = value;
            }
            ConnectionAction::NoTouch(is_on) => self.no_touch = is_on,
            ConnectionAction::DumpOptions(options) => self.dump_options.add(options),
            ConnectionAction::Replies(true) => self.replies = Replies::On,
            ConnectionAction::Replies(false) => self.replies = Replies::Off,
            // This one and the next.
            ConnectionAction::SkipReply if self.replies != Replies::Off => self.replies = Replies::Skip(2),
            _ => {}
        }
    }

    /// Its own fields of the settings that a proxy keeps.
    pub(crate) fn saved(&self) -> SavedSettings {
        let chosen = SAVED_MODES
            .iter()
            .find(|(mode, _)| self.is_mode_explicit && *mode == self.mode);
        SavedSettings {
            resp3: self.resp3,
            read_mode: chosen.map_or(0, |(_, number)| *number),
            silent_replies: match self.replies {
                Replies::On => 0,
                Replies::Skip(left) => left.into(),
                Replies::Off => u32::MAX,
            },
            no_touch: self.no_touch,
            is_tool: self.is_tool,
            ..SavedSettings::default()
        }
    }

    /// The reverse of [`Session::saved`].
    pub(crate) fn restore(&mut self, saved: SavedSettings, service: &Service) {
        (self.resp3, self.no_touch) = (saved.resp3, saved.no_touch);
        self.is_tool = saved.is_tool;
        self.client.details().is_tool = saved.is_tool;
        self.client.details().resp3 = saved.resp3;
        self.replies = match u8::try_from(saved.silent_replies) {
            Ok(0) => Replies::On,
            Ok(left) => Replies::Skip(left),
            Err(_) => Replies::Off,
        };
        if let Some((mode, _)) = SAVED_MODES.iter().find(|(_, number)| *number == saved.read_mode) {
            self.change(ConnectionAction::ReadMode(*mode), service);
        }
    }

    pub(crate) fn is_tool(&self) -> bool {
        self.is_tool
    }

    pub(crate) fn on_tool_handshake(&mut self) {
        self.is_tool = true;
        self.client.details().is_tool = true;
    }

    /// Whether the client has asked a follower to serve its reads.
    pub(crate) fn accepts_replica(&self) -> bool {
        self.accepts_replica || self.stale_reader.is_some()
    }

    pub(crate) fn monitor(&mut self) -> Option<&mut Monitor> {
        self.monitor.as_deref_mut()
    }

    #[inline]
    pub(crate) fn is_monitor(&self) -> bool {
        self.monitor.is_some()
    }

    /// The sources of redirected invalidations and of monitored commands.
    pub(crate) fn listeners(&mut self) -> (&Client, Option<&mut Monitor>) {
        (&self.client, self.monitor.as_deref_mut())
    }

    /// The error for a PING that must fail, because some Sentinel and Cluster clients stay with a master for as long
    /// as it replies. Like any `CLUSTERDOWN` during an outage, it closes the connection.
    ///
    /// Stale reads still work, and a pool sends PING before it lends a connection for them.
    pub(crate) fn ping_failure(&self, request: &[u8], service: &Service) -> Option<Error> {
        let fails = request == b"*1\r\n$4\r\nPING\r\n"
            && self.stale_reader.is_none()
            && !self.is_tool
            && service.node.availability().is_out_of_service()
            && service.redis_mode_for(&self.client) != RedisMode::Standalone;
        fails.then(|| Error::new(Code::ClusterDown, "this node cannot serve; ask another node"))
    }

    fn read_by_default(&mut self) {
        self.accepts_replica = false;
        self.read_as(self.default_mode);
    }

    fn read_as(&mut self, mode: ReadMode) {
        (self.mode, self.stale_reader) = (mode, None);
        self.client.details().mode = mode;
    }

    fn log_in(&mut self, login: &Login) -> Result<(), Error> {
        self.access.log_in(login)?;
        let mut details = self.client.details();
        details.user = self.access.user().into();
        details.stored_user = self.access.stored_user();
        details.has_logged_in = true;
        Ok(())
    }

    fn reset(&mut self) {
        self.access.log_out();
        self.read_by_default();
        (self.resp3, self.no_touch) = (false, false);
        self.monitor = None;
        self.replies = Replies::On;
        let mut details = self.client.details();
        (details.resp3, details.is_monitor) = (false, false);
        details.name.clear();
        details.stored_user = None;
        details.user = self.access.user().into();
    }

    /// Changes nothing if it fails.
    fn hello(
        &mut self,
        resp3: Option<bool>,
        login: Option<Login>,
        name: Option<String>,
        service: &Service,
    ) -> Result<Reply, Error> {
        if let Some(login) = login {
            self.log_in(&login)?;
        }
        if self.access.needs_auth() {
            return Err(no_auth(
                "HELLO must be called with the client already authenticated, otherwise the HELLO <proto> AUTH <user> \
                 <pass> option can be used to authenticate the client and select the RESP protocol version at the \
                 same time",
            ));
        }
        self.resp3 = resp3.unwrap_or(self.resp3);
        let mode = service.mode_name(&self.client);
        let mut details = self.client.details();
        details.resp3 = self.resp3;
        details.name = name.unwrap_or_else(|| std::mem::take(&mut details.name));
        Ok(map([
            ("server", value("redis")),
            ("version", value(REDIS_VERSION)),
            ("proto", Reply::Integer(if self.resp3 { 3 } else { 2 })),
            ("id", Reply::Integer(self.client.id as i64)),
            ("mode", value(mode)),
            // Every node takes writes.
            ("role", value("master")),
            ("modules", Reply::List(vec![])),
        ]))
    }
}

pub(crate) fn linearizable(mode: ReadMode) -> ReadMode {
    match mode {
        ReadMode::Quorum | ReadMode::Stale => ReadMode::Quorum,
        ReadMode::Lease => ReadMode::Lease,
    }
}

/// The reply to TIME.
pub(crate) fn time(now: Duration) -> Reply {
    Reply::List(vec![
        value(now.as_secs().to_string()),
        value(now.subsec_micros().to_string()),
    ])
}
