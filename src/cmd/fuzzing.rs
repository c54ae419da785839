//! Fuzz targets for the decoders of the subcommands.

use std::io::BufReader;

use bytes::BytesMut;

use crate::base::fuzzing::pieces;
use crate::client::fuzzing::answers;
use crate::kv::{FeatureLevel, Loader, Restore};
use crate::server::redis_files::Manifest;

pub use super::redis_server::fuzzing::directives;
use super::redis_server::replay::Replay;
use super::remote::{Decoder, Reply};

/// Decodes arbitrary bytes, in chunks and at once. Also checks that every reply of a node is decoded completely.
pub fn replies(data: &[u8]) {
    let (pieces, whole) = pieces(data);
    assert_eq!(
        decode(pieces),
        decode(std::iter::once(whole)),
        "the pieces are not the whole"
    );
    for mut encoded in answers(whole).into_iter().flatten() {
        let decoded = Decoder::default().decode(&mut encoded);
        assert!(matches!(decoded, Ok(Some(_))), "{decoded:?}");
        assert!(encoded.is_empty(), "{encoded:?} is left");
    }
}

/// The replies up to the first error, and whether there was one.
fn decode<'a>(pieces: impl Iterator<Item = &'a [u8]>) -> (Vec<Reply>, bool) {
    let mut decoder = Decoder::default();
    let mut buffer = BytesMut::new();
    let mut all = Vec::new();
    for piece in pieces {
        buffer.extend_from_slice(piece);
        loop {
            match decoder.decode(&mut buffer) {
                Ok(Some(reply)) => all.push(reply),
                Ok(None) => break,
                Err(_) => return (all, true),
            }
        }
    }
    (all, false)
}

/// Reads arbitrary bytes as a manifest and as an append-only file. A truncated tail must have no effect, and a node
/// must be able to restart from the snapshot of whatever loads.
pub fn volumes(data: &[u8]) {
    drop(Manifest::parse(data));
    let load = |data: &[u8], buffer_bytes| {
        let mut replay = Replay::new(Loader::new(FeatureLevel::LATEST, 1, 1_800_000_000_000));
        let end = replay
            .append_only(BufReader::with_capacity(buffer_bytes, data))
            .ok()?;
        Some((replay.loader.finish([1; 16]), end))
    };
    let Some((store, end)) = load(data, 4096) else {
        return;
    };
    let (complete, _) = data.split_at(end.map_or(data.len(), |end| end as usize));
    assert_eq!(
        load(complete, 9).map(|(store, end)| (store.hash(), end)),
        Some((store.hash(), None))
    );
    let mut restore = Restore::new();
    assert_eq!(
        store.view().chunks().try_for_each(|chunk| restore.push(chunk)),
        Ok(())
    );
    assert_eq!(restore.finish().map(|store| store.hash()), Ok(store.hash()));
}

#[cfg(test)]
mod tests {
    use crate::base::fuzzing::play;

    #[test]
    #[ignore = "slow"]
    fn fuzz_cases_for_volumes() {
        play(include_str!("../../fuzz/cases/volumes.txt"), 5000, super::volumes);
    }

    #[test]
    fn fuzz_cases_for_replies() {
        play(
            include_str!("../../fuzz/cases/replies.txt"),
            20_000,
            super::replies,
        );
    }
}
