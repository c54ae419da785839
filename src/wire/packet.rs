//! The contents of a peer frame in any protocol version: [`Frame`], which is a closed public enum, plus the additions
//! of version 3.

use bytes::{Bytes, BytesMut};

use super::checksum;
use super::join::Join;
use super::lease;
use super::member::{Release, Report};
use super::peer::{self, BadFrame, ClusterId, Frame, FrameTooLarge, LENGTH_BYTES};
use super::proto::peer as proto;
use super::proto::peer::frame::Kind;
use crate::raft::{LeaseMessage, Term};

/// The contents of a frame.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Packet {
    /// A frame that version 2 also has.
    Frame(Frame),
    /// A `Hello` or `Welcome` of a node that speaks version 3.
    Greeting(Box<Frame>, Introduction),
    /// The sender has learned its cluster's id since the handshake.
    Founded(ClusterId),
    /// The sender's health.
    Report(Report),
    /// A message about a read lease or commits in memory, with the sender's term.
    Lease(Term, LeaseMessage),
    /// A frame of a join exchange.
    Join(Box<Join>),
}

/// What version 3 adds to the handshake.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Introduction {
    pub(crate) release: Release,
    /// Identifies the state that the sender was restored from, until it knows its cluster's id.
    pub(crate) origin: Option<u64>,
}

/// How frames are written on a connection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Framing {
    /// The longest frame that the receiver accepts, including the checksum.
    pub(crate) max_bytes: usize,
    pub(crate) has_checksum: bool,
}

impl From<Frame> for Packet {
    fn from(frame: Frame) -> Packet {
        Packet::Frame(frame)
    }
}

impl Packet {
    /// The name used in logs.
    pub(crate) fn name(&self) -> &'static str {
        match self {
            Packet::Frame(frame) => frame.name(),
            Packet::Greeting(frame, _) => frame.name(),
            Packet::Report(_) => "Report",
            Packet::Lease(..) => "Lease",
            Packet::Founded(_) => "Founded",
            Packet::Join(_) => "Join",
        }
    }

    /// The size that counts against queue bounds.
    pub(crate) fn size_bytes(&self) -> usize {
        match self {
            Packet::Frame(Frame::Part { data, .. }) => data.len(),
            Packet::Frame(frame) => frame.size_bytes(),
            Packet::Greeting(..)
            | Packet::Founded(_)
            | Packet::Report(_)
            | Packet::Lease(..)
            | Packet::Join(_) => size_of::<Packet>(),
        }
    }

    /// Whether this is a request whose caller waits for a reply.
    pub(crate) fn is_call(&self) -> bool {
        matches!(self, Packet::Frame(Frame::Forward { .. }))
    }

    /// Appends the frame with its length prefix. Leaves `out` unchanged if the frame is too large.
    pub(crate) fn encode(
        &self,
        request_id: u64,
        framing: Framing,
        out: &mut BytesMut,
    ) -> Result<(), FrameTooLarge> {
        let start = out.len() + LENGTH_BYTES;
        match self {
            Packet::Frame(frame) => peer::encode_frame(request_id, frame, framing, out),
            Packet::Founded(id) => {
                let cluster_id = Bytes::copy_from_slice(id);
                let kind = Kind::Founded(proto::Founded { cluster_id });
                peer::encode_kind(request_id, kind, framing, out)
            }
            Packet::Greeting(frame, introduction) => {
                let mut kind = peer::kind_to_proto(frame);
                if let Some((release, origin)) = introduction_fields(&mut kind) {
                    *release = Some(introduction.release.to_proto());
                    *origin = introduction.origin;
                }
                peer::encode_kind(request_id, kind, framing, out)
            }
            Packet::Lease(term, message) => peer::encode_kind(
                request_id,
                Kind::Lease(lease::to_proto(*term, *message)),
                framing,
                out,
            ),
            Packet::Join(join) => peer::encode_kind(request_id, Kind::Join(join.to_proto()), framing, out),
            Packet::Report(report) => {
                peer::encode_kind(request_id, Kind::Report(report.to_proto()), framing, out)
            }
        }?;
        if framing.has_checksum {
            checksum::fill(out.get_mut(start..).unwrap_or_default());
        }
        Ok(())
    }

    /// Decodes the bytes after the length prefix. The caller verifies the checksum first.
    pub(crate) fn decode(bytes: Bytes) -> Result<(u64, Packet), BadFrame> {
        let (request_id, mut kind) = peer::decode_kind(bytes)?;
        let introduction = introduction_fields(&mut kind).and_then(|(release, origin)| {
            let release = release.take()?;
            Some(Introduction {
                release: Release::new(&release.version, release.max_level),
                origin: *origin,
            })
        });
        let packet = match kind {
            Kind::Report(report) => Packet::Report(Report::from_proto(report)),
            Kind::Lease(lease) => {
                lease::from_proto(lease).map(|(term, message)| Packet::Lease(term, message))?
            }
            Kind::Join(join) => Packet::Join(Box::new(Join::from_proto(join))),
            Kind::Founded(founded) => {
                let id = founded.cluster_id.as_ref().try_into();
                Packet::Founded(id.map_err(|_| peer::bad("a cluster id that is not 16 bytes long"))?)
            }
            kind => {
                let frame = peer::frame_from_proto(request_id, kind)?;
                match introduction {
                    Some(introduction) => Packet::Greeting(Box::new(frame), introduction),
                    None => Packet::Frame(frame),
                }
            }
        };
        Ok((request_id, packet))
    }
}

fn introduction_fields(kind: &mut Kind) -> Option<(&mut Option<proto::Release>, &mut Option<u64>)> {
    match kind {
        Kind::Hello(hello) => Some((&mut hello.release, &mut hello.origin)),
        Kind::Welcome(welcome) => Some((&mut welcome.release, &mut welcome.origin)),
        _ => None,
    }
}
