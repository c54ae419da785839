//! Encodes entries as protobuf without the generated types. Entries make up nearly all peer traffic and log data, and
//! those types would copy each entry and compute its length once per enclosing message.

use bytes::{BufMut, Bytes, BytesMut};
use prost::Message;
use prost::encoding::{encode_varint, encoded_len_varint};

use super::disk::entry_to_proto;
use crate::raft::{Entry, Payload};

// Field numbers, as in `proto/disk.proto`.
const TERM: u8 = 1;
const INDEX: u8 = 2;
const COMMAND: u8 = 4;

/// The encoded length of a field with `len_bytes` of content. All field numbers here are below 16, so a key takes one
/// byte.
pub(super) fn field_len(len_bytes: usize) -> usize {
    1 + encoded_len_varint(len_bytes as u64) + len_bytes
}

/// Appends the key and length of a field. The caller appends its `len_bytes` of content.
pub(super) fn put_field(number: u8, len_bytes: usize, out: &mut BytesMut) {
    const LENGTH_DELIMITED: u8 = 2;
    out.put_u8(number << 3 | LENGTH_DELIMITED);
    encode_varint(len_bytes as u64, out);
}

/// The encoded length of an integer field, which is omitted if its value is 0.
pub(super) fn number_len(value: u64) -> usize {
    if value == 0 {
        0
    } else {
        1 + encoded_len_varint(value)
    }
}

/// Appends an integer field, unless its value is 0.
pub(super) fn put_number(number: u8, value: u64, out: &mut BytesMut) {
    if value != 0 {
        out.put_u8(number << 3);
        encode_varint(value, out);
    }
}

/// The length of an entry's encoding.
pub(super) fn entry_len(entry: &Entry) -> usize {
    match command(entry) {
        Some(command) => {
            number_len(entry.id.term.0) + number_len(entry.id.index.0) + field_len(command.len())
        }
        None => entry_to_proto(entry).encoded_len(),
    }
}

/// Appends an entry's encoding.
pub(super) fn put_entry(entry: &Entry, out: &mut BytesMut) {
    if let Some(command) = put_entry_head(entry, out) {
        out.put_slice(command);
    }
}

/// Appends an entry's encoding up to its command. Returns that command, with which the encoding ends.
pub(crate) fn put_entry_head<'a>(entry: &'a Entry, out: &mut BytesMut) -> Option<&'a Bytes> {
    let Some(command) = command(entry) else {
        entry_to_proto(entry).encode_raw(out);
        return None;
    };
    put_number(TERM, entry.id.term.0, out);
    put_number(INDEX, entry.id.index.0, out);
    put_field(COMMAND, command.len(), out);
    Some(command)
}

fn command(entry: &Entry) -> Option<&Bytes> {
    match &entry.payload {
        Payload::Command(command) => Some(command),
        Payload::Noop | Payload::Membership(_) => None,
    }
}
