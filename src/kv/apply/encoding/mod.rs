//! Commands and replies as bytes: in the log, and between nodes.
//!
//! ```text
//! entry    1 │ time │ command          in the log
//! command  1 │ tag │ fields            between nodes: a follower passes a client's command on
//! reply    1 │ tag │ fields            between nodes: the leader's reply to a forwarded command
//! ```
//!
//! The 1 is the format version; the time is Unix time in milliseconds. Numbers are varints (zigzag if signed), byte
//! strings and lists are length-prefixed, and variants have one-byte tags.
//!
//! The encoding is canonical: whatever decodes, encodes to the same bytes. Decoding copies only texts, never panics,
//! and allocates in proportion to the input.
//!
//! A log outlives the program that wrote it. Tags and fields are never reused or reordered: a command that
//! changes its meaning gets a new tag, a new layout a new version, and the golden test below stays.

use bytes::Bytes;

use crate::kv::apply::scripts::effects::Effects;
use crate::kv::codec::fields::{Malformed, Reader};
use crate::kv::commands::{self, with_tags};
use crate::kv::ops::Decoder;
use crate::kv::{Mutation, ScriptRequest};

use crate::base::copies::ByteArena;

pub(in crate::kv) mod entry;
pub(in crate::kv) mod note;
pub(in crate::kv) mod step;
pub(in crate::kv) mod write;

pub use entry::{decode_control, decode_time};

pub(in crate::kv) const ENTRY_VERSION: u8 = 1;
pub(in crate::kv) const COMMAND_VERSION: u8 = 1;

/// The allowance in a size hint for the version, the tag and fields of bounded length.
pub(in crate::kv) const FIXED_FIELDS_BYTES: usize = 24;

pub(in crate::kv) const TRANSACTION: u8 = 30;
pub(in crate::kv) const ONCE: u8 = 44;
pub(in crate::kv) const SEQ: u8 = 46;
/// Since feature level 2.
const BY_USER: u8 = 48;
const MEMORY_LIMIT: u8 = 50;
/// Since feature level 3.
const IN_DATABASE: u8 = 51;
const TRANSACTION_ACROSS: u8 = 31;
pub(in crate::kv) const EXTENDED_SCRIPT_REQUEST: u8 = 235;
pub(in crate::kv) const SCRIPT_REQUEST: u8 = 60;
pub(in crate::kv) const SCRIPT_EFFECTS: u8 = 61;
/// Since feature level 4.
const ALLOCATION_LIMIT: u8 = 212;
const EXECUTION_BUDGET: u8 = 213;

/// The tags that no family may use. The last seven are valid only as prefixes of a write.
const RESERVED_TAGS: &[(u8, Decoder<Mutation>)] = &[
    (TRANSACTION, step::transaction),
    (TRANSACTION_ACROSS, step::transaction_across),
    (SCRIPT_REQUEST, ScriptRequest::decode),
    (EXTENDED_SCRIPT_REQUEST, ScriptRequest::decode_extended),
    (SCRIPT_EFFECTS, Effects::decode),
    (ONCE, unknown),
    (SEQ, unknown),
    (BY_USER, unknown),
    (MEMORY_LIMIT, unknown),
    (IN_DATABASE, unknown),
    (ALLOCATION_LIMIT, unknown),
    (EXECUTION_BUDGET, unknown),
];

/// The decoder of each write, by log tag.
static WRITES: [Option<Decoder<Mutation>>; 256] = with_tags(commands::WRITES, &[RESERVED_TAGS]);

/// Encodes log entries. Small ones share buffers, since the log drops them in order.
#[derive(Debug, Default)]
pub struct EntryEncoder {
    copies: ByteArena,
    /// The entry being encoded; reused for its capacity.
    out: Vec<u8>,
}

impl EntryEncoder {
    fn finish(&mut self) -> Bytes {
        const KEPT_BYTES: usize = 64 << 10;
        if self.out.len() > KEPT_BYTES {
            return std::mem::take(&mut self.out).into();
        }
        self.copies.copy(&self.out)
    }
}

pub(in crate::kv) fn unknown<T>(reader: &mut Reader) -> Result<T, Malformed> {
    Err(reader.malformed("unknown command"))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::base::rng::Rng;
    use crate::kv::tests::reference_model::any_command;
    use crate::kv::{Command, decode_command, decode_entry, encode_command, encode_entry};
    use crate::kv::{Condition, ExpireCondition, Moment, SetAnswer, SetExpiry, Write};

    const FLUSH_ALL: u8 = 10;
    const RENEW_LEASES: u8 = 43;

    proptest! {
        #[test]
        fn commands_round_trip(seed: u64, time_ms: u64) {
            let command = any_command(&mut Rng::new(seed), time_ms);
            let passed_on = encode_command(&command);
            prop_assert!(passed_on.len() <= Write::from(command.clone()).mutation().size_hint() + 32);
            let entry = encode_entry(time_ms, &command);
            prop_assert!(entry.ends_with(&passed_on));
            prop_assert_eq!(decode_command(passed_on), Ok(command.clone()));
            prop_assert_eq!(decode_entry(entry), Ok((time_ms, command)));
        }

        #[test]
        fn decoded_input_encodes_to_the_same_bytes(seed: u64, at: u64, byte: u8) {
            let mut bytes = encode_entry(seed >> 30, &any_command(&mut Rng::new(seed), 1000)).to_vec();
            let at = (at % bytes.len() as u64) as usize;
            bytes[at] = byte;
            if let Ok((time_ms, command)) = decode_entry(bytes.clone().into()) {
                prop_assert_eq!(encode_entry(time_ms, &command), bytes);
            }
        }

        #[test]
        fn any_bytes_are_decoded_or_rejected(mut bytes: Vec<u8>) {
            bytes.splice(0..0, [ENTRY_VERSION, 5, COMMAND_VERSION]);
            let _ = decode_entry(bytes.into());
        }
    }

    #[test]
    fn an_entry_truncated_anywhere_is_rejected() {
        let mut rng = Rng::new(3);
        for _ in 0..200 {
            let entry = encode_entry(1 << 40, &any_command(&mut rng, 1000));
            for length in 0..entry.len() {
                assert!(decode_entry(entry.slice(..length)).is_err());
            }
            assert!(decode_entry([&entry[..], b"\0"].concat().into()).is_err());
        }
    }

    #[test]
    fn values_are_slices_of_the_entry() {
        let command = Command::Append {
            key: Bytes::from("k"),
            value: Bytes::from(vec![1; 1000]),
        };
        let entry = encode_entry(7, &command);
        let range = entry.as_ptr_range();
        let Ok((7, Command::Append { value, .. })) = decode_entry(entry) else {
            panic!("an APPEND at 7");
        };
        assert!(range.contains(&value.as_ptr()));
    }

    #[test]
    fn nothing_is_wrapped_twice() {
        let once = [COMMAND_VERSION, ONCE, 1, b't', 0];
        for inner in [&once[..], &[COMMAND_VERSION, SEQ, 1, 1]] {
            let twice = [&once[..], inner, &[COMMAND_VERSION, FLUSH_ALL]].concat();
            assert!(decode_command(twice.into()).is_err());
        }
        let deep = [once.repeat(1_000_000), vec![COMMAND_VERSION, FLUSH_ALL]].concat();
        assert!(decode_command(deep.into()).is_err());
        let own = [&once[..], &[COMMAND_VERSION, RENEW_LEASES]].concat();
        assert!(decode_command(own.into()).is_err());
    }

    /// If this fails, old logs are no longer readable: add a version or a tag, and leave these.
    #[test]
    fn golden() {
        for (command, bytes) in golden_rows() {
            assert_eq!(encode_command(&command), bytes, "{command:?}");
            assert_eq!(decode_command(Bytes::from_static(bytes)), Ok(command.clone()));
            let entry = [&b"\x01\x80\xd0\x95\xff\xbc1"[..], bytes].concat();
            assert_eq!(encode_entry(1_700_000_000_000, &command), entry);
        }
    }

    fn golden_rows() -> Vec<(Command, &'static [u8])> {
        let (k, v) = (|| Bytes::from("k"), || Bytes::from("val"));
        let set = |condition, expiry, answer| Command::Set {
            key: k(),
            value: v(),
            condition,
            expiry,
            answer,
        };
        vec![
            (
                set(Condition::Always, SetExpiry::Clear, SetAnswer::Status),
                b"\x01\x01\x01k\x03val\0\0\0",
            ),
            (
                set(Condition::IfEqual(k()), SetExpiry::Keep, SetAnswer::OldValue),
                b"\x01\x01\x01k\x03val\x03\x01k\x01\x01",
            ),
            (
                set(
                    Condition::IfRevision(300),
                    SetExpiry::At(Moment::In(-1)),
                    SetAnswer::Count,
                ),
                b"\x01\x01\x01k\x03val\x04\xac\x02\x02\0\x01\x02",
            ),
            (
                Command::Delete { keys: vec![k(), v()] },
                b"\x01\x02\x02\x01k\x03val",
            ),
            (
                Command::DeleteIfEqual { key: k(), old: v() },
                b"\x01\x03\x01k\x03val",
            ),
            (Command::GetDelete { key: k() }, b"\x01\x04\x01k"),
            (Command::Increment { key: k(), by: 64 }, b"\x01\x05\x01k\x80\x01"),
            (Command::Append { key: k(), value: v() }, b"\x01\x06\x01k\x03val"),
            (
                Command::MultiSet {
                    pairs: vec![(k(), v())],
                },
                b"\x01\x07\x01\x01k\x03val",
            ),
            (
                Command::Expire {
                    key: k(),
                    at: Moment::At(5),
                    condition: ExpireCondition::IfEarlier,
                },
                b"\x01\x08\x01k\x01\x0a\x04",
            ),
            (Command::Persist { key: k() }, b"\x01\x09\x01k"),
            (Command::FlushAll, b"\x01\x0a"),
            (Command::ExpireDue { limit: 1000 }, b"\x01\x0b\xe8\x07"),
            (
                Command::Bootstrap {
                    cluster_id: *b"0123456789abcdef",
                },
                b"\x01\x0c0123456789abcdef",
            ),
            (
                Command::GetExpire {
                    key: k(),
                    at: Some(Moment::At(5)),
                },
                b"\x01\x14\x01k\x01\x01\x0a",
            ),
            (Command::GetExpire { key: k(), at: None }, b"\x01\x14\x01k\0"),
            (
                Command::IncrementFloat { key: k(), by: v() },
                b"\x01\x15\x01k\x03val",
            ),
            (
                Command::MultiSetIfAbsent {
                    pairs: vec![(k(), v())],
                },
                b"\x01\x16\x01\x01k\x03val",
            ),
            (
                Command::SetRange {
                    key: k(),
                    offset: 300,
                    value: v(),
                },
                b"\x01\x17\x01k\x03val\xac\x02",
            ),
            (
                Command::Rename {
                    from: k(),
                    to: v(),
                    if_absent: true,
                },
                b"\x01\x18\x01k\x03val\x01",
            ),
            (
                Command::Copy {
                    from: k(),
                    to: v(),
                    replace: false,
                },
                b"\x01\x19\x01k\x03val\0",
            ),
            (
                Command::Expire {
                    key: k(),
                    at: Moment::In(5),
                    condition: ExpireCondition::IfSomeAndEarlier,
                },
                b"\x01\x08\x01k\0\x0a\x05",
            ),
            (
                set(Condition::Always, SetExpiry::Lease(300), SetAnswer::Status),
                b"\x01\x01\x01k\x03val\0\x03\xac\x02\0",
            ),
            (Command::GrantLease { ttl_ms: 30_000 }, b"\x01\x28\xb0\xea\x01"),
            (Command::RenewLease { id: 300 }, b"\x01\x29\xac\x02"),
            (Command::RevokeLease { id: 300 }, b"\x01\x2a\xac\x02"),
            (Command::RenewLeases, b"\x01\x2b"),
            (
                Command::Once {
                    token: v(),
                    window_ms: 300,
                    command: Box::new(Command::FlushAll),
                },
                b"\x01\x2c\x03val\xac\x02\x01\x0a",
            ),
            (Command::OpenSession { life_ms: 300 }, b"\x01\x2d\xac\x02"),
            (
                Command::Seq {
                    session: 300,
                    n: 7,
                    command: Box::new(Command::GetDelete { key: k() }),
                },
                b"\x01\x2e\xac\x02\x07\x01\x04\x01k",
            ),
            (Command::CloseSession { id: 300 }, b"\x01\x2f\xac\x02"),
        ]
    }
}
