//! The leader's end of its peers' write streams.

use std::collections::BTreeMap;

use super::message::{Header, StreamId};

/// The number of sending processes to remember. The one that has not started a stream for longest is forgotten. If it
/// still runs, its next write is returned and it starts a new stream.
const SENDERS_MAX: usize = 4096;

/// The latest stream of each sender. Its earlier streams are closed.
#[derive(Debug, Default)]
pub(crate) struct InboundStreams {
    latest: BTreeMap<u64, Inbound>,
    started: u64,
}

#[derive(Debug)]
struct Inbound {
    number: u64,
    next_offset: u64,
    is_open: bool,
    /// Whether an expired write has closed the stream.
    has_expired: bool,
    /// The position after the last write in such a stream of this sender.
    returned_before: u64,
    /// The number of streams that started before it.
    rank: u64,
}

impl InboundStreams {
    /// Records the arrival of a write. A gap closes the stream, because the missing write must go first.
    pub(crate) fn on_write(&mut self, header: Header) {
        if let Some(stream) = self.enter(header.stream) {
            stream.is_open &= header.offset == stream.next_offset;
            stream.next_offset += 1;
            if stream.has_expired {
                stream.returned_before = header.position.saturating_add(1);
            }
        }
    }

    /// Records the arrival of an expired write. That closes its stream, unless an expiry has returned it before.
    pub(crate) fn on_expired(&mut self, header: Header) {
        if let Some(stream) = self.enter(header.stream)
            && header.position >= stream.returned_before
        {
            (stream.is_open, stream.has_expired) = (false, true);
        }
        self.on_write(header);
    }

    /// Closes a stream, even one whose first write is still in flight.
    pub(crate) fn close(&mut self, id: StreamId) {
        if let Some(stream) = self.enter(id) {
            stream.is_open = false;
        }
    }

    pub(crate) fn is_open(&self, id: StreamId) -> bool {
        let latest = self.latest.get(&id.sender);
        latest.is_some_and(|stream| stream.number == id.number && stream.is_open)
    }

    /// Returns a stream's state, unless its sender has started a later one.
    fn enter(&mut self, id: StreamId) -> Option<&mut Inbound> {
        let latest = self.latest.get(&id.sender);
        if latest.is_none_or(|stream| stream.number < id.number) {
            let stream = Inbound {
                number: id.number,
                next_offset: 0,
                is_open: true,
                has_expired: false,
                returned_before: latest.map_or(0, |stream| stream.returned_before),
                rank: self.started,
            };
            self.started += 1;
            self.latest.insert(id.sender, stream);
            if self.latest.len() > SENDERS_MAX {
                let (&oldest, _) = self.latest.iter().min_by_key(|(_, stream)| stream.rank)?;
                self.latest.remove(&oldest);
            }
        }
        self.latest
            .get_mut(&id.sender)
            .filter(|stream| stream.number == id.number)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn accepts(streams: &mut InboundStreams, sender: u64, number: u64, offset: u64) -> bool {
        let stream = StreamId { sender, number };
        streams.on_write(Header {
            stream,
            offset,
            position: 0,
            kind: super::super::WriteKind::Logged,
            is_pinned: false,
        });
        streams.is_open(stream)
    }

    #[test]
    fn a_gap_or_a_later_stream_closes_a_stream_for_good() {
        let streams = &mut InboundStreams::default();
        assert_eq!(
            [0, 2, 1, 3].map(|offset| accepts(streams, 7, 1, offset)),
            [true, false, false, false]
        );
        assert!(accepts(streams, 7, 2, 0) && accepts(streams, 7, 3, 0));
        assert!(!accepts(streams, 7, 2, 1));
        assert!(accepts(streams, 7, 3, 1));
    }

    #[test]
    fn a_write_closes_no_stream_if_an_expiry_has_returned_it_before() {
        let mut streams = InboundStreams::default();
        for (number, offset, position, is_expired, is_open) in [
            (1, 0, 10, false, true),
            (1, 1, 11, true, false),
            (1, 2, 12, false, false),
            (2, 0, 11, true, true),
            (2, 1, 12, true, true),
            (2, 2, 13, false, true),
            (2, 3, 14, true, false),
        ] {
            let stream = StreamId { sender: 7, number };
            let header = Header {
                stream,
                offset,
                position,
                kind: super::super::WriteKind::Logged,
                is_pinned: false,
            };
            match is_expired {
                true => streams.on_expired(header),
                false => streams.on_write(header),
            }
            assert_eq!(streams.is_open(stream), is_open, "{header:?}");
        }
    }

    #[test]
    fn a_forgotten_sender_must_start_a_new_stream() {
        let streams = &mut InboundStreams::default();
        assert!((0..=SENDERS_MAX as u64).all(|sender| accepts(streams, sender, 1, 0)));
        assert!(!accepts(streams, 0, 1, 1));
        assert!(accepts(streams, 0, 2, 0));
        assert_eq!(streams.latest.len(), SENDERS_MAX);
    }
}
