//! The proxy's end of one link: which input it has sent, and the output that still lacks its checkpoint.

use bytes::{Bytes, BytesMut};

use super::buffer::Buffer;
use super::saved::Saved;
use crate::base::escape;
use crate::wire::link::{Frame, GREETING, Opening, Report, ToNode, ToProxy, WINDOW_BYTES};

/// How much of a node's error is kept.
const REJECTION_MAX_BYTES: usize = 512;

/// Why a connection to a node is useless.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum LinkError {
    /// The node has replied with this error instead of a frame, as when it has too many clients.
    #[error("the node replied: {0}")]
    Rejected(String),
    /// The node has taken the greeting for a request.
    #[error("it is older than raftline 0.1.7, or is another proxy; give the addresses of upgraded nodes")]
    Unsupported,
    /// The node has sent something else that it must not.
    #[error("{0}")]
    Violation(String),
}

/// Removes the first frame from a node, if it is complete.
pub(super) fn take_frame(incoming: &mut BytesMut) -> Result<Option<ToProxy>, LinkError> {
    // No length starts with this byte.
    let Some(error) = incoming.strip_prefix(b"-") else {
        return ToProxy::take(incoming).map_err(|error| LinkError::Violation(error.to_string()));
    };
    let line = error.split(|byte| *byte == b'\r').next().unwrap_or_default();
    match line.len() < error.len().min(REJECTION_MAX_BYTES) || error.len() >= REJECTION_MAX_BYTES {
        true if line.starts_with(b"ERR Protocol error") => Err(LinkError::Unsupported),
        true => Err(LinkError::Rejected(
            escape::excerpt(line, REJECTION_MAX_BYTES).to_string(),
        )),
        false => Ok(None),
    }
}

#[derive(Default)]
pub(super) struct Link {
    pub(super) term: u64,
    pub(super) is_resumption: bool,
    /// When it is given up. It has no deadline between its first checkpoint and its close.
    pub(super) deadline_ms: Option<u64>,
    /// Whether the node has granted a window, and whether it has sent a checkpoint.
    pub(super) is_open: bool,
    pub(super) is_serving: bool,
    pub(super) window: usize,
    pub(super) incoming: BytesMut,
    pub(super) outgoing: BytesMut,
    pub(super) held: Buffer,
    /// Where its output starts in all that the client gets.
    pub(super) output_start: u64,
    pub(super) owes_report: bool,
    /// The offset of the next input to send.
    pub(super) offset: u64,
    /// The part of the state that has yet to precede that.
    state: Bytes,
    has_ended: bool,
}

impl Link {
    pub(super) fn open(opening: Opening, state: Bytes) -> Link {
        let mut link = Link {
            term: opening.term,
            is_resumption: opening.sent > 0,
            offset: opening.checkpoint.kept,

            state,
            ..Link::default()
        };
        link.outgoing.extend_from_slice(GREETING);
        ToNode {
            opening: Some(Box::new(opening)),
            ..ToNode::default()
        }
        .put(&mut link.outgoing);
        link
    }

    pub(super) fn bytes(&self) -> usize {
        self.incoming.len() + self.outgoing.len() + self.held.allocated_bytes() + self.state.len()
    }

    /// Sends what the window allows. With `is_complete`, no further input will come.
    pub(super) fn send_input(&mut self, saved: &mut Saved, is_complete: bool) {
        while self.is_open && !self.has_ended && self.outgoing.len() < WINDOW_BYTES {
            let room = self.window.min(WINDOW_BYTES);
            let input = match self.state.len() {
                0 => saved.send(&mut self.offset, room),
                left if left <= room => std::mem::take(&mut self.state),
                _ => self.state.split_to(room),
            };
            self.window -= input.len();
            self.has_ended = is_complete && self.state.is_empty() && self.offset == saved.end();
            if input.is_empty() && !self.has_ended {
                return;
            }
            let frame = ToNode {
                acknowledged: saved.checkpoint().answered,
                input,
                ends: self.has_ended,
                ..ToNode::default()
            };
            frame.put(&mut self.outgoing);
        }
    }

    /// Ends the input here.
    pub(super) fn end(&mut self) {
        if !std::mem::replace(&mut self.has_ended, true) {
            ToNode {
                ends: true,
                ..ToNode::default()
            }
            .put(&mut self.outgoing);
        }
    }

    pub(super) fn send_report(&mut self, acknowledged: u64, report: Report) {
        self.owes_report = false;
        ToNode {
            acknowledged,
            report: Some(report),
            ..ToNode::default()
        }
        .put(&mut self.outgoing);
    }
}
