//! The encodings of numbers, byte strings, lists and replies, which entries and snapshots are made of.

mod field;
pub(super) mod fields;
mod items;
pub(super) mod line;
pub(super) mod reply;

pub use fields::Malformed;
pub use reply::{decode_reply, encode_reply};

pub(super) use field::{Field, enum_field, struct_field};
pub(super) use items::{Item, Items};

use fields::{put_bytes, put_number};

pub(super) fn put_tag_and_bytes(out: &mut Vec<u8>, tag: u8, strings: &[&[u8]]) {
    out.push(tag);
    for bytes in strings {
        put_bytes(out, bytes);
    }
}

pub(super) fn put_tag_and_number(out: &mut Vec<u8>, tag: u8, number: u64) {
    out.push(tag);
    put_number(out, number);
}
