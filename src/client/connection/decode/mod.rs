//! The first stage: `receive` decides how much to read, and this module parses it into requests.

mod receive;

use bytes::Bytes;

use super::state::{Context, Request, Trace, exceeds_free_memory, packs_elements};
use crate::base::limits::{ALLOWANCE_BYTES, LARGE_BYTES};
use crate::client::commands::renames::lookup_renamed;
use crate::client::commands::{self, Action, CommandId, err, flag};
use crate::client::protocol::codec::{Frame, Protocol};
use crate::client::service::Service;
use crate::kv::{Argv, Error};
pub(super) use receive::{
    accepts_input, capacity, drop_incomplete, drop_overflow, on_read, prepare_read, receives_too_much,
};

/// Prepares the decoder for the buffered input. Returns whether there is any.
#[inline]
pub(super) fn begin_batch(cx: &mut Context<'_>) -> bool {
    if cx.database.is_ambiguous() {
        cx.input.discard();
    }
    if cx.input.is_empty() {
        return false;
    }
    cx.refresh_access();
    if cx.input.buffered_bytes() > ALLOWANCE_BYTES {
        let max_bytes = cx.service.node.ledger().request_max_bytes();
        cx.input.codec().limit_memory(max_bytes);
    }
    true
}

/// Returns the deferred request, or parses the next one. A request keeps only its text, so `screen` sees the arguments
/// before the decoder reuses their table. It may replace the action.
#[inline]
pub(super) fn next_request(
    cx: &mut Context<'_>,
    screen: impl Fn(&mut Context<'_>, &mut Result<Action, Error>, Option<CommandId>, &Argv),
) -> Option<Request> {
    if let Some(deferred) = cx.input.take_deferred() {
        return Some(*deferred);
    }
    let (before, mut arguments, mut command, mut wrapped) = (cx.input.buffered_bytes(), 0, None, None);
    let (protocol, action, text) = loop {
        break match cx.input.decode().transpose()? {
            Ok(Frame::Request(protocol, mut argv)) => {
                (arguments, command) = (argv.len(), lookup_renamed(&cx.service.node, &mut argv));
                let mut action = parse(cx, command, &mut argv);
                screen(cx, &mut action, command, &argv);
                if !matches!(action, Ok(Action::Write(_) | Action::Read(_)) | Err(_)) {
                    wrapped = commands::lookup_wrapped(command, &argv);
                }
                (protocol, action, cx.input.codec().recycle(argv))
            }
            Ok(Frame::Invalid(message)) => (Protocol::Line, Err(err(message)), Bytes::new()),
            Ok(Frame::Oversized(request)) => {
                // The name matters to a transaction: after a rejected WATCH with keys, EXEC must fail.
                (arguments, command) = (2, commands::lookup(&request.name));
                (request.protocol, Err(err(request.message)), Bytes::new())
            }
            Ok(Frame::Negotiation(decline)) => {
                // This is not a request: it takes no slot and does not affect an open transaction.
                cx.output.buffer().extend_from_slice(&decline.to_bytes());
                continue;
            }
            Ok(Frame::EndOfInput) => {
                cx.input.stop();
                return None;
            }
            Err(error) => {
                cx.service.counters.on_protocol_error();
                cx.input.stop();
                (error.protocol, Err(err(error.message)), Bytes::new())
            }
        };
    };
    cx.activity.on_request(command);
    let bytes = before - cx.input.buffered_bytes();
    cx.input.on_decoded(bytes);
    Some(Request {
        protocol,
        bytes,
        arguments,
        action,
        trace: Trace::new(command, text, cx.clock.now()).wrapping(wrapped),
    })
}

#[inline]
fn parse(cx: &Context<'_>, command: Option<CommandId>, argv: &mut Argv) -> Result<Action, Error> {
    check_parsing(cx.service, command, argv)?;
    let may_block = command
        .and_then(commands::at)
        .is_some_and(|spec| spec.has(flag::BLOCKING));
    if (may_block || cx.transaction.is_open()) && argv.text.len() <= LARGE_BYTES {
        // A blocked or queued command lives long, and a slice would keep the whole buffer alive.
        argv.text = Bytes::copy_from_slice(&argv.text);
    }
    match cx.transaction.is_open() {
        true => cx.session.access().parse_queued(command, argv),
        false => cx.session.access().parse(command, argv),
    }
}

/// Fails if a request has too many arguments to be parsed in the free memory.
#[inline]
fn check_parsing(service: &Service, command: Option<CommandId>, argv: &Argv) -> Result<(), Error> {
    let bytes = || {
        // Packed elements are the request's first copy, for which the ledger leaves room.
        let handles = if packs_elements(command) {
            0
        } else {
            argv.len() * size_of::<Bytes>()
        };
        argv.text.len() + size_of_val(argv.ranges.as_slice()) + handles
    };
    match argv.text.len() > ALLOWANCE_BYTES && bytes() > service.node.ledger().request_max_bytes() {
        true => Err(exceeds_free_memory()),
        false => Ok(()),
    }
}
