//! What remains of a request's text while it runs.

use bytes::{Bytes, BytesMut};
use tokio::time::Instant;

use super::clock::Clock;
use crate::base::limits::LARGE_BYTES;
use crate::client::commands::{self, flag};
use crate::client::protocol::codec::decode_arguments;
use crate::client::protocol::resp;
use crate::client::service::registry::Client;
use crate::client::service::stats::Completion;
use crate::client::service::{Service, slowlog};
use crate::kv::{Argv, Code, Error};

/// What a later `MOVED` needs to know about a request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Pinned {
    pub(crate) slot: u16,
    /// Whether it has no effect, also on its connection.
    pub(crate) only_reads: bool,
}

/// What the statistics and the slow log need to know about a request.
pub(crate) struct Trace {
    command: Option<commands::CommandId>,
    /// The command under ONCE or SEQ.
    wrapped: Option<commands::CommandId>,
    /// The raw request, which is decoded again if it was slow.
    text: Bytes,
    start: Instant,
    /// Set if only the leader may run the request of a Cluster client.
    pub(crate) pinned: Option<Pinned>,
}

impl Trace {
    pub(crate) fn new(command: Option<commands::CommandId>, text: Bytes, start: Instant) -> Trace {
        Trace {
            command,
            wrapped: None,
            text,
            start,
            pinned: None,
        }
    }

    /// See [`Request::memory_bytes`].
    #[inline]
    pub(crate) fn request_memory(&self, bytes: usize, arguments: usize) -> usize {
        match self.is_packed(bytes, arguments) {
            true => 2 * bytes,
            false => bytes + arguments * size_of::<Bytes>(),
        }
    }

    /// Keeps only what the slow log shows of the text, which a packed command does not need once it has started.
    #[inline]
    pub(crate) fn shorten(&mut self, arguments: usize) {
        if self.text.len() > LARGE_BYTES && self.is_packed(self.text.len(), arguments) {
            self.text = loggable_text(&self.text);
        }
    }

    #[inline]
    fn is_packed(&self, bytes: usize, arguments: usize) -> bool {
        Argv::is_worth_packing(bytes, arguments) && packs_elements(self.command)
    }

    pub(crate) fn wrapping(self, wrapped: Option<commands::CommandId>) -> Trace {
        Trace { wrapped, ..self }
    }

    /// Returns the command, which this trace then does not count.
    pub(crate) fn take_command(&mut self) -> Option<commands::CommandId> {
        self.command.take()
    }

    /// Excludes the time so far, during which the request was blocked.
    pub(crate) fn restart(&mut self, now: Instant) {
        self.start = now;
    }

    pub(crate) fn start(&self) -> Instant {
        self.start
    }

    pub(crate) fn command(&self) -> Option<&'static commands::CommandSpec> {
        self.command.and_then(commands::at)
    }

    pub(crate) fn command_name(&self) -> Option<&'static str> {
        self.command().map(|spec| spec.name)
    }

    pub(crate) fn text(&self) -> &Bytes {
        &self.text
    }

    /// The keys at the command's fixed positions.
    pub(crate) fn keys(&self) -> Vec<Bytes> {
        let arguments = decode_arguments(&self.text);
        let positions = self
            .command()
            .into_iter()
            .flat_map(|spec| spec.fixed_keys.positions(arguments.len()));
        positions.filter_map(|at| arguments.owned(at)).collect()
    }

    /// Records the result and frees the request's text. `is_valid` is false if it was rejected before execution.
    #[inline]
    pub(crate) fn finish(
        &mut self,
        service: &Service,
        client: &Client,
        clock: &mut Clock,
        error: Option<&Error>,
        is_valid: bool,
    ) {
        if let Some(error) = error {
            service.counters.on_error(error);
        }
        let ending = match error.map(|error| error.code) {
            None => Completion::Done,
            Some(Code::Busy) => Completion::Rejected,
            Some(_) if is_valid => Completion::Failed,
            Some(_) => Completion::Rejected,
        };
        let micros = clock.micros_since(self.start);
        if let Some(command) = self.command {
            service.commands.on_ended(command, ending, Some(micros));
        }
        if let Some(wrapped) = self.wrapped {
            service.commands.on_ended(wrapped, ending, None);
        }
        if micros >= service.settings.slow_micros() {
            let argv = || slowlog::loggable_arguments(&self.text);
            service.slowlog().keep(argv, micros, client);
        }
        self.text = Bytes::new();
    }
}

pub(crate) fn packs_elements(command: Option<commands::CommandId>) -> bool {
    command
        .and_then(commands::at)
        .is_some_and(|spec| spec.has(flag::PACKS))
}

#[cold]
fn loggable_text(request: &Bytes) -> Bytes {
    let (shown, mut text) = (slowlog::loggable_arguments(request), BytesMut::new());
    resp::head(b'*', shown.len() as u64, &mut text);
    for argument in shown {
        resp::encode_bulk(&argument, &mut text);
    }
    text.freeze()
}
