//! Registers the memory that a connection's unsent replies pin.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;

use crate::client::connection::state::{Pipeline, Slot, State};
use crate::client::protocol::reply::{CHUNK_BYTES, Encoding, Response};
use crate::client::service::pins::{Held, PinGuard, Pins};
use crate::client::service::registry::Client;
use crate::kv::{COPIED_MAX_BYTES, Reply};

pub(super) struct Pinning<'a> {
    pins: &'a Arc<Pins>,
    client: Arc<Client>,
    /// Queued replies by ticket, oldest first. They are registered only when the reply ahead of them takes a while.
    queued: VecDeque<(u64, PinGuard)>,
    /// The first ticket that has not been considered yet.
    next_ticket: u64,
    /// Set while an error may be appended to the output.
    error_encoding: Option<Encoding>,
}

impl<'a> Pinning<'a> {
    pub(super) fn new(pins: &'a Arc<Pins>, client: Arc<Client>) -> Pinning<'a> {
        Pinning {
            pins,
            client,
            queued: VecDeque::new(),
            next_ticket: 0,
            error_encoding: None,
        }
    }

    /// Registers the memory of the reply that is about to be encoded, unless that happened while it was queued.
    #[inline]
    pub(super) fn pin_current(&mut self, ticket: u64, bytes: usize) {
        if bytes > CHUNK_BYTES && ticket >= self.next_ticket {
            self.queued.push_front((ticket, self.pin(Held::Copy(bytes))));
            self.next_ticket = ticket + 1;
        }
    }

    /// Ends the registration of a reply that has been encoded.
    #[inline]
    pub(super) fn release(&mut self, ticket: u64) {
        if self.queued.front().is_some_and(|(first, _)| *first == ticket) {
            self.queued.pop_front();
        }
    }

    /// Records that the output ends between two elements of a list that lacks `missing` more; 0 means anywhere else. An
    /// error fits only if the list stays incomplete, so that no client takes it for data or for the next reply.
    pub(super) fn set_missing_elements(&mut self, encoding: Encoding, missing: u64) {
        self.error_encoding = (missing > 1).then_some(encoding);
    }

    /// Ends all registrations. Returns the encoding for an error, if one may be appended to the output.
    pub(super) fn on_evicted(&mut self) -> Option<Encoding> {
        self.queued.clear();
        self.error_encoding
    }

    pub(super) fn pin(&self, held: Held) -> PinGuard {
        self.pins.register(Arc::clone(&self.client), held)
    }

    pub(super) fn pin_value(&self, value: &Bytes) -> PinGuard {
        self.pin(Held::values([value]))
    }

    /// Registers the values of a list that is about to be written, unless it is small.
    pub(super) fn pin_list(&self, replies: &[Reply]) -> Option<PinGuard> {
        let bytes: usize = values(replies).map(Bytes::len).sum();
        (bytes > CHUNK_BYTES).then(|| self.pin(Held::values(values(replies))))
    }

    pub(super) fn has_copies(&self) -> bool {
        self.queued.iter().any(|(_, guard)| guard.is_copy())
    }

    pub(super) fn pin_queued(&mut self, pipeline: &Pipeline) {
        self.next_ticket = self.next_ticket.max(pipeline.first_ticket());
        while let Some(slot) = pipeline.ready(self.next_ticket) {
            if let Some(held) = held_by(slot) {
                self.queued.push_back((self.next_ticket, self.pin(held)));
            }
            self.next_ticket += 1;
        }
    }
}

fn held_by(slot: &Slot) -> Option<Held> {
    match &slot.state {
        State::LargeRead(view, _) | State::View(view, _) => Some(Held::View(view.share())),
        State::Slice(slice) => Some(Held::values([&slice.value])),
        State::Ready(_) | State::Deferred(_) if slot.is_copy() => {
            (slot.bytes > CHUNK_BYTES).then_some(Held::Copy(slot.bytes))
        }
        State::Ready(Response::Reply(Reply::Value(value))) if value.len() > COPIED_MAX_BYTES => {
            Some(Held::values([value]))
        }
        State::Ready(Response::Reply(Reply::List(replies))) => Some(Held::values(values(replies))),
        State::Ready(_) | State::Waiting(_) | State::Deferred(_) | State::Feed(..) => None,
    }
}

fn values(replies: &[Reply]) -> impl Iterator<Item = &Bytes> {
    replies.iter().filter_map(|reply| match reply {
        Reply::Value(value) => Some(value),
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};

    use crate::client::Options;
    use crate::client::testing::fake::Fake;

    const KEYS: usize = 10;
    const VALUE_BYTES: usize = 100_000;
    const DATA_BYTES: u64 = (KEYS * VALUE_BYTES) as u64;

    /// Readers may pin three and a half copies of the data.
    async fn node() -> Fake {
        let options = Options {
            buffered_max_bytes: 5 * DATA_BYTES as usize,
            ..Options::default()
        };
        let fake = Fake::start(options, Duration::ZERO);
        overwrite(&fake).await;
        fake
    }

    fn for_each_key(template: &str) -> String {
        (0..KEYS).map(|n| template.replace('#', &n.to_string())).collect()
    }

    /// The line protocol escapes these values, so that a reply with one of them exceeds the output buffer.
    async fn overwrite(fake: &Fake) {
        let value = "\0".repeat(VALUE_BYTES);
        let set = format!("*3\r\n$3\r\nSET\r\n$2\r\nk#\r\n${VALUE_BYTES}\r\n{value}\r\n");
        fake.talk(for_each_key(&set)).await;
    }

    async fn until(what: &str, condition: impl Fn() -> bool) {
        let wait = async {
            while !condition() {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(20), wait)
            .await
            .expect(what);
    }

    async fn stalled_reader(fake: &Fake, request: &str) -> DuplexStream {
        let mut reader = fake.connect_with(1024);
        reader.write_all(request.as_bytes()).await.unwrap();
        reader.shutdown().await.unwrap();
        reader.read_u8().await.unwrap();
        reader
    }

    async fn rest(mut reader: DuplexStream) -> Vec<u8> {
        let mut output = Vec::new();
        reader.read_to_end(&mut output).await.unwrap();
        output
    }

    #[tokio::test]
    #[ignore = "slow"]
    async fn every_kind_of_reader_is_counted_and_the_oldest_is_evicted() {
        let queued = [
            "KEYS *\n",
            "SCAN 0\n",
            "RANDOMKEY\n",
            &for_each_key("GETRANGE k# 5 5\n"),
        ];
        let requests = [
            "PREFIX k\n".into(),
            "RAFT BACKUP\n".into(),
            for_each_key("GET k#\n"),
            format!("MGET{}\n", for_each_key(" k#")),
        ];
        for request in requests
            .into_iter()
            .chain(queued.map(|queued| format!("GET k0\n{queued}")))
        {
            let (fake, mut readers) = (node().await, Vec::new());
            for _ in 0..5 {
                readers.push(stalled_reader(&fake, &request).await);
                overwrite(&fake).await;
            }
            let is_bounded = || (2 * DATA_BYTES..4 * DATA_BYTES).contains(&fake.service.pinned_bytes());
            until(&request, || fake.service.evicted_readers() > 0 && is_bounded()).await;
            assert!((1..=3).contains(&fake.service.evicted_readers()), "{request}");
            let (newest, oldest) = (readers.remove(4), readers.remove(0));
            assert!(rest(oldest).await.len() < rest(newest).await.len(), "{request}");
            drop(readers);
            until(&request, || fake.service.buffered_bytes() == 0).await;
        }
    }

    #[tokio::test]
    #[ignore = "slow"]
    async fn without_free_memory_stalled_readers_are_evicted_without_an_audit_but_no_prompt_one() {
        let read = format!("MGET{}\n", for_each_key(" k#").repeat(9));
        for steps in [read.clone(), read + "PUBSUB NUMPAT\n"] {
            let (fake, request) = (node().await, format!("MULTI\n{steps}EXEC\n"));
            fake.service.pins.disable_audits();
            fake.service
                .node
                .ledger()
                .set_free(crate::node::MemoryState::Critical, 2 << 20);
            assert!(fake.talk(&request).await.len() > 9 * DATA_BYTES as usize);
            assert_eq!(fake.service.evicted_readers(), 0);
            let _reader = stalled_reader(&fake, &request).await;
            until("an eviction", || fake.service.evicted_readers() == 1).await;
        }
    }

    #[tokio::test]
    async fn readers_of_one_version_count_once_however_much_is_written() {
        let (fake, mut readers) = (node().await, Vec::new());
        let expected = fake.talk("PREFIX k\n").await;
        for _ in 0..6 {
            readers.push(stalled_reader(&fake, "PREFIX k\n").await);
            fake.talk("INCR other\n").await;
        }
        for _ in 0..10 {
            overwrite(&fake).await;
        }
        until("an audit", || fake.service.pinned_bytes() >= DATA_BYTES).await;
        assert!(fake.service.pinned_bytes() < DATA_BYTES * 11 / 10);
        for reader in readers {
            assert!(rest(reader).await == expected.as_bytes()[1..]);
        }
    }
}
