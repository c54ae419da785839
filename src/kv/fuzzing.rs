//! Fuzz targets for the state machine's inputs.

use bytes::Bytes;

use crate::base::fuzzing::parts;

use super::{
    EntryEncoder, LogEntry, LoggedNote, OriginTag, Restore, Store, Write, decode_reply, encode_reply,
};

pub use super::rdb::fuzzing::payloads;
pub use super::snapshot::fuzzing::chunks;

/// Decodes each part as a forwarded write, a reply and a log entry, and applies the entries.
pub fn entries(data: &[u8]) {
    let mut store = Store::new();
    for part in parts(data) {
        let bytes = Bytes::copy_from_slice(part);
        if let Ok(write) = Write::decode(bytes.clone()) {
            let mut encoded = Vec::new();
            write.encode(&mut encoded);
            assert_eq!(encoded, bytes, "two encodings of one write");
        }
        if let Ok(reply) = decode_reply(bytes.clone()) {
            assert_eq!(encode_reply(&reply), bytes, "two encodings of one reply");
        }
        if let Ok((time_ms, entry)) = LogEntry::decode(bytes.clone()) {
            let encoded = match OriginTag::of(&bytes).zip(entry.write()) {
                Some((tag, write)) => {
                    EntryEncoder::default().encode_proposal(time_ms, Some(tag), write, write.execution)
                }
                None => entry.encode(time_ms),
            };
            match LogEntry::note_of(&bytes) {
                Some((_, note)) => drop(LoggedNote::decode(note)),
                None => assert_eq!(encoded, bytes, "two encodings of one entry"),
            }
            let reply = store.apply_entry(store.applied() + 1, time_ms, &entry);
            assert_eq!(decode_reply(encode_reply(&reply)), Ok(reply));
        }
    }
    same_from_snapshot(&store);
}

/// Checks that the state survives a snapshot round trip.
pub(super) fn same_from_snapshot(store: &Store) {
    let mut restore = Restore::new();
    for chunk in store.view().chunks() {
        let pushed = restore.push(chunk);
        assert_eq!(pushed, Ok(()));
    }
    let restored = restore.finish().map(|restored| restored.hash());
    assert_eq!(restored, Ok(store.hash()));
}

#[cfg(test)]
mod tests {
    use crate::base::fuzzing::play;

    #[test]
    #[ignore = "slow"]
    fn fuzz_cases_for_entries() {
        play(
            include_str!("../../fuzz/cases/entries.txt"),
            10_000,
            super::entries,
        );
    }

    #[test]
    #[ignore = "slow"]
    fn fuzz_cases_for_payloads() {
        play(
            include_str!("../../fuzz/cases/payloads.txt"),
            10_000,
            super::payloads,
        );
    }

    #[test]
    #[ignore = "slow"]
    fn fuzz_cases_for_chunks() {
        play(include_str!("../../fuzz/cases/chunks.txt"), 10_000, super::chunks);
    }
}
