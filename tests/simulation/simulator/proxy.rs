//! A proxy's process: the production `Discovery` and `Relay`, between simulated clients and the nodes' sockets.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::{Buf, BytesMut};
use raftline::kv::Reply;
use raftline::unstable::base::rng::Rng;
use raftline::unstable::{Close, Discovery, Relay, SendQueue, Step};

use crate::simulator::connection::decode;
use crate::simulator::node::Node;
use crate::simulator::request::encode;
use crate::simulator::socket::{self, End, Program, Shared, Style};

type Nodes = BTreeMap<u64, Node>;

#[derive(Default)]
pub struct Proxy {
    discovery: Discovery<u64>,
    watches: BTreeMap<u64, Upstream>,
    pub clients: BTreeMap<String, Relayed>,
    /// The nodes with which it exchanges no packets.
    pub unreachable: BTreeSet<u64>,
    /// The links that it has given up, and whose nodes have yet to get the rest of the input and the close.
    abandoned: Vec<Upstream>,
    pub holds_abandoned: bool,
    /// Whether the nodes' output arrives in pieces.
    pub splits_frames: bool,
    pub resumptions: usize,
}

/// A client and its relay. The client reads all output at once.
pub struct Relayed {
    relay: Relay,
    pub link: Option<Upstream>,
    /// The node of its latest link.
    pub node: u64,
    incoming: BytesMut,
    pub replies: VecDeque<Reply>,
    pub close: Option<Close>,
    has_left: bool,
}

/// The proxy's end of a connection to a node.
pub struct Upstream {
    node: u64,
    wire: Shared<Inbox>,
    in_flight: BytesMut,
    pub holds_input: bool,
    pub holds_output: bool,
    /// Whether the proxy sees an error next.
    pub is_broken: bool,
}

#[derive(Default)]
struct Inbox {
    bytes: BytesMut,
    has_ended: bool,
}

impl Program for Inbox {
    fn on_bytes(&mut self, bytes: &[u8], _: &mut BytesMut) -> bool {
        self.bytes.extend_from_slice(bytes);
        true
    }

    fn on_end(&mut self, _: End) {
        self.has_ended = true;
    }
}

impl Upstream {
    fn dial(node: &Node, first: BytesMut) -> Option<Upstream> {
        let process = node
            .process
            .as_ref()
            .filter(|process| process.frontend.is_listening())?;
        let (wire, socket) = socket::pair(Inbox::default(), Style::default());
        process.frontend.accept(socket);
        Some(Upstream {
            node: node.id,
            wire,
            in_flight: first,
            holds_input: false,
            holds_output: false,
            is_broken: false,
        })
    }

    fn deliver_input(&mut self) {
        if !self.in_flight.is_empty() {
            self.wire
                .lock()
                .send(|_, out| out.unsplit(std::mem::take(&mut self.in_flight)));
        }
    }

    /// Returns output, or `None` once the connection has ended.
    fn exchange(&mut self, unreachable: &BTreeSet<u64>, max_bytes: usize) -> Option<BytesMut> {
        let is_cut = unreachable.contains(&self.node);
        if !is_cut && !self.holds_input {
            self.deliver_input();
        }
        if self.is_broken || is_cut || self.holds_output {
            return (!self.is_broken).then(BytesMut::new);
        }
        let Inbox { bytes, has_ended } = &mut self.wire.lock().program;
        (!*has_ended || !bytes.is_empty()).then(|| bytes.split_to(bytes.len().min(max_bytes)))
    }
}

impl Relayed {
    pub fn send(&mut self, command: &[impl AsRef<str>]) {
        let mut bytes = BytesMut::new();
        encode(command, &mut bytes);
        self.relay.on_input(&bytes);
    }

    /// Closes the client's socket, which further output then resets.
    pub fn leave(&mut self) {
        self.has_left = true;
        self.relay.on_input_ended();
    }

    fn take_output(&mut self) {
        while let bytes @ 1.. = self.relay.output().len() {
            if self.has_left {
                self.relay.on_client_gone();
            } else {
                self.incoming.extend_from_slice(self.relay.output());
                self.relay.on_written(bytes);
            }
        }
        while let Some((reply, rest)) = decode(&self.incoming) {
            self.incoming.advance(self.incoming.len() - rest.len());
            self.replies.push_back(reply);
        }
    }
}

impl Proxy {
    pub fn accept(&mut self, name: &str, rng: &mut Rng) {
        let client = Relayed {
            relay: Relay::new(std::array::from_fn(|_| rng.next_u64() as u8)),
            link: None,
            node: 0,
            incoming: BytesMut::new(),
            replies: VecDeque::new(),
            close: None,
            has_left: false,
        };
        self.clients.insert(name.into(), client);
    }

    /// Ends the process, and starts another without clients.
    pub fn restart(&mut self) {
        let links = std::mem::take(&mut self.clients)
            .into_values()
            .filter_map(|client| client.link);
        self.abandoned
            .extend(links.chain(std::mem::take(&mut self.watches).into_values()));
        self.discovery = Discovery::default();
    }

    /// Moves the bytes of every connection once.
    pub fn step(&mut self, nodes: &Nodes, now_ms: u64, rng: &mut Rng) {
        nodes.values().for_each(|node| self.watch(node));
        let mut clients = std::mem::take(&mut self.clients);
        for client in clients.values_mut().filter(|client| client.close.is_none()) {
            let max_bytes = if self.splits_frames {
                1 + rng.below(300) as usize
            } else {
                usize::MAX
            };
            match client
                .link
                .as_mut()
                .map(|link| link.exchange(&self.unreachable, max_bytes))
            {
                Some(Some(bytes)) => client
                    .relay
                    .on_frames(&bytes, now_ms)
                    .expect("a node sends valid frames"),
                Some(None) => {
                    self.abandoned.extend(client.link.take());
                    client.relay.on_link_lost();
                }
                None => {}
            }
            client.take_output();
            self.advance(client, nodes, now_ms);
        }
        self.clients = clients;
        let arrives = |link: &mut Upstream| !self.holds_abandoned && !self.unreachable.contains(&link.node);
        for mut link in Vec::from_iter(self.abandoned.extract_if(.., arrives)) {
            // The node reads the input before it sees the close.
            if link.in_flight.is_empty() {
                link.wire.lock().close();
            } else {
                link.deliver_input();
                self.abandoned.push(link);
            }
        }
    }

    fn watch(&mut self, node: &Node) {
        match self
            .watches
            .get_mut(&node.id)
            .map(|watch| watch.exchange(&self.unreachable, usize::MAX))
        {
            Some(Some(bytes)) => self
                .discovery
                .on_bytes(&node.id, &bytes)
                .expect("a node sends valid frames"),
            Some(None) => {
                self.watches.remove(&node.id);
                self.discovery.on_lost(&node.id);
            }
            None => {
                self.discovery.on_resolved(node.id as usize, vec![vec![node.id]]);
                match Upstream::dial(node, Discovery::<u64>::request()) {
                    Some(watch) => _ = self.watches.insert(node.id, watch),
                    None => self.discovery.on_lost(&node.id),
                }
            }
        }
    }

    fn advance(&mut self, client: &mut Relayed, nodes: &Nodes, now_ms: u64) {
        while let Some(step) = client.relay.advance(now_ms, self.discovery.leader()) {
            match step {
                Step::Dial(failures) => {
                    client.node = *self
                        .discovery
                        .target(failures)
                        .expect("a relay dials only a known leader");
                    client.link = Upstream::dial(&nodes[&client.node], BytesMut::new());
                    match client.link {
                        Some(_) => self.resumptions += usize::from(failures == 1),
                        None => client.relay.on_link_lost(),
                    }
                }
                Step::HangUp => self.abandoned.extend(client.link.take()),
                Step::Report => client.relay.report(SendQueue::default()),
                Step::Finish(close) => return client.close = Some(close),
            }
        }
        if let Some(link) = &mut client.link {
            link.in_flight.extend_from_slice(client.relay.frames());
            client.relay.on_sent(client.relay.frames().len());
        }
    }
}
