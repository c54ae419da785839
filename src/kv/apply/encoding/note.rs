//! The note of an entry that a proxy's client has caused. Needs feature level 8.
//!
//! ```text
//! note     1 │ token (16 bytes) │ number │ acknowledged │ is_wait │ read, …
//!          2 │ release, …
//! read     number │ database │ tag │ fields
//! release  token (16 bytes) │ acknowledged
//! ```
//!
//! The second layout is the leader's own, since feature level 9. Its entry changes nothing.
//!
//! A note never affects the state, so a later release may change it. A node that cannot read one applies the entry.

use bytes::Bytes;

use crate::kv::codec::Field;
use crate::kv::codec::fields::{Malformed, Reader, put_number};
use crate::kv::commands::READS;
use crate::kv::{DbIndex, Read};

const REQUEST: u8 = 1;
const RELEASE: u8 = 2;

/// Identifies one link of a client, on the node that serves it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LinkId {
    /// The hash of the client's token.
    pub(crate) token: u128,
    pub(crate) serial: u64,
    pub(crate) term: u64,
}

/// A note on its way into the log.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Note {
    pub(crate) link: LinkId,
    /// Whether the write needs no entry if it changes nothing.
    pub(crate) may_skip_log: bool,
    pub(super) encoded: Vec<u8>,
}

/// What a note says about its request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct NotedRequest {
    pub(crate) number: u64,
    /// The requests below this number need no records any more.
    pub(crate) acknowledged: u64,
    /// Whether it is a blocking command, which can take entries that give the client no reply.
    pub(crate) is_wait: bool,
}

/// An earlier read of the client, which must not see the write.
#[derive(Debug)]
pub(crate) struct CarriedRead {
    pub(crate) number: u64,
    encoded: Vec<u8>,
}

/// A note from the log.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum LoggedNote {
    Request {
        token: u128,
        request: NotedRequest,
        reads: Vec<(u64, DbIndex, Read)>,
    },
    /// Tokens, each with the number below which its requests need no records any more.
    Release(Vec<(u128, u64)>),
}

impl CarriedRead {
    pub(crate) fn new(number: u64, db: DbIndex, read: &Read) -> CarriedRead {
        let mut encoded = Vec::with_capacity(super::FIXED_FIELDS_BYTES + read.op().size_hint());
        put_number(&mut encoded, number);
        db.encode(&mut encoded);
        read.op().encode(&mut encoded);
        CarriedRead { number, encoded }
    }

    pub(crate) fn bytes(&self) -> usize {
        self.encoded.len()
    }
}

impl Note {
    pub(crate) fn new(
        link: LinkId,
        request: NotedRequest,
        reads: impl IntoIterator<Item = CarriedRead>,
        may_skip_log: bool,
    ) -> Note {
        let mut encoded = Vec::with_capacity(size_of::<u128>() + super::FIXED_FIELDS_BYTES);
        encoded.push(REQUEST);
        encoded.extend(link.token.to_le_bytes());
        put_number(&mut encoded, request.number);
        put_number(&mut encoded, request.acknowledged);
        encoded.push(request.is_wait.into());
        reads.into_iter().for_each(|read| encoded.extend(read.encoded));
        Note {
            link,
            may_skip_log,
            encoded,
        }
    }
}

/// The bytes of a [`LoggedNote::Release`].
pub(super) fn encode_release(clients: &[(u128, u64)]) -> Vec<u8> {
    let mut encoded = vec![RELEASE];
    for (token, acknowledged) in clients {
        encoded.extend(token.to_le_bytes());
        put_number(&mut encoded, *acknowledged);
    }
    encoded
}

impl LoggedNote {
    pub(crate) fn decode(input: Bytes) -> Result<LoggedNote, Malformed> {
        let reader = &mut Reader::bounded(input);
        match reader.byte()? {
            REQUEST => LoggedNote::request(reader),
            RELEASE => LoggedNote::release(reader),
            _ => Err(reader.malformed("unknown note")),
        }
    }

    fn release(reader: &mut Reader) -> Result<LoggedNote, Malformed> {
        let mut clients = Vec::new();
        while !reader.is_empty() {
            clients.push((u128::from_le_bytes(reader.array()?), reader.number()?));
        }
        Ok(LoggedNote::Release(clients))
    }

    fn request(reader: &mut Reader) -> Result<LoggedNote, Malformed> {
        let token = u128::from_le_bytes(reader.array()?);
        let request = NotedRequest {
            number: reader.number()?,
            acknowledged: reader.number()?,
            is_wait: reader.flag()?,
        };
        let mut reads = Vec::new();
        while !reader.is_empty() {
            let (number, db) = (reader.number()?, reader.field()?);
            let Some(Some(decode)) = READS.get(usize::from(reader.byte()?)) else {
                return Err(reader.malformed("unknown read"));
            };
            reads.push((number, db, decode(reader)?));
        }
        Ok(LoggedNote::Request {
            token,
            request,
            reads,
        })
    }
}
