//! Compares a stream with a plain map, and checks its encoding.

use std::collections::BTreeMap;

use super::*;
use crate::base::rng::Rng;

type Fields = Vec<(Vec<u8>, Vec<u8>)>;

fn owned(entry: StreamEntry<'_>) -> (StreamId, Fields) {
    let fields = entry
        .fields()
        .map(|(name, value)| (name.to_vec(), value.to_vec()));
    (entry.id, fields.collect())
}

fn encoded(stream: &Stream) -> Vec<Vec<u8>> {
    stream.parts().map(|part| part.to_vec()).collect()
}

#[test]
fn behaves_like_a_map_and_leaves_clones_unchanged() {
    for longest in [3, 200, 9000] {
        let rng = &mut Rng::new(longest);
        let (mut stream, mut model, mut clones) = (Stream::default(), BTreeMap::new(), Vec::new());
        for step in 1..600 {
            let field = |rng: &mut Rng| {
                (
                    vec![b'f'; rng.one_in(9).into()],
                    vec![7; rng.below(longest) as usize],
                )
            };
            let fields: Fields = (0..1 + u8::from(rng.one_in(9))).map(|_| field(rng)).collect();
            let id = StreamId::new(step / 3 * 100, step % 3);
            assert!(stream.append(id, &fields) && !stream.append(id, &fields));
            model.insert(id, fields);
            let [a, b] = [(); 2].map(|()| StreamId::new(rng.below(step / 3 + 2) * 100, rng.below(3)));
            assert_eq!(
                stream.get(a).map(owned),
                model.get(&a).map(|fields| (a, fields.clone()))
            );
            assert_eq!(stream.delete(a), model.remove(&a).is_some());
            let ids = || model.keys().copied().filter(|id| (a..=b).contains(id));
            assert!(stream.range(a..=b).map(|entry| entry.id).eq(ids()));
            assert!(stream.reverse_range(a..=b).map(|entry| entry.id).eq(ids().rev()));
            assert_eq!(stream.count(a..=b, 150), ids().take(150).count());
            if step % 97 == 0 {
                clones.push((stream.clone(), model.clone()));
            }
        }
        for (stream, model) in clones {
            assert_eq!(stream.len(), model.len());
            assert!(stream.range(StreamId::ZERO..=StreamId::MAX).map(owned).eq(model));
            assert_eq!(stream.rebuilt().unwrap().summary(), stream.summary());
        }
    }
}

#[test]
fn repeated_names_and_close_ids_take_few_bytes() {
    let mut stream = Stream::default();
    for n in 0..10_000 {
        let id = StreamId::new(1_800_000_000_000 + n / 20, n % 20);
        stream.append(id, &[("temperature", "21.5"), ("humidity", "40.125")]);
    }
    assert_eq!(stream.nodes_len(), 100);
    assert!(stream.bytes() < 10_000 * (10 + 7), "{}", stream.bytes());
}

fn sample() -> Stream {
    let (mut stream, mut group) = (Stream::default(), Group::new(StreamId::new(300, 1), Some(2)));
    stream.append(StreamId::new(300, 0), &[("a", "1")]);
    stream.append(StreamId::new(300, 1), &[("a", "2")]);
    stream.append(StreamId::new(302, 0), &[("b", "3")]);
    stream.delete(StreamId::new(300, 0));
    group.put_consumer(b"c", 9, Some(8));
    group.assign(StreamId::new(300, 1), b"c", 8, 1);
    stream.put_group(b"g", group);
    stream
}

/// These bytes and this digest are stored in snapshots and must never change.
#[test]
fn golden() {
    let expected: [&[u8]; 5] = [
        b"\x00\xae\x02\x00\xac\x02\x00\x03",
        b"\x01\xac\x02\x00\xae\x02\x00\x03\x02\x01a\x00\x01\x04\x012\x02\x00\x09\x01b\x013",
        b"\x02\xac\x02\x01\x01\x02g",
        b"\x03\x09\x01\x08c",
        b"\x04\xac\x02\x01\x08\x01",
    ];
    assert_eq!(encoded(&sample()), expected);
    assert_eq!(
        (sample().bytes(), sample().summary().digest),
        (1393, 14_816_857_663_547_530_069)
    );
}

#[test]
fn a_corrupt_element_is_rejected_or_changes_the_digest() {
    let parts = encoded(&sample());
    for (index, part) in parts.iter().enumerate() {
        for at in 0..part.len() {
            let flipped =
                [1, 2, 0x80, 0xff].map(|bits| [&part[..at], &[part[at] ^ bits], &part[at + 1..]].concat());
            for corrupt in flipped.into_iter().chain([part[..at].to_vec()]) {
                let (mut parts, mut stream) = (parts.clone(), Stream::default());
                parts[index] = corrupt;
                let is_accepted = parts.iter().all(|part| stream.push_part(part));
                assert!(
                    !is_accepted || stream.summary() != sample().summary(),
                    "{parts:?}"
                );
            }
        }
    }
}
