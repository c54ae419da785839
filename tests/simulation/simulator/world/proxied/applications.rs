//! The clients of a run with a proxy, and the checks of what they see.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use raftline::kv::Reply;
use raftline::unstable::Close;
use raftline::unstable::base::rng::Rng;

use super::pipelines::Pipelines;
use crate::simulator::request::words;
use crate::simulator::world::returns::marked_elements;
use crate::simulator::world::scenario::written;
use crate::simulator::world::{MS, Mark, World};

/// A floor advances each second, if the proxy has a leader.
const FLOOR_AGE_MAX_US: u64 = 3000 * MS;
/// A wait can time out this late without the leader's confirmation. It may then still get an offer, which is undone.
const UNCONFIRMED_TIMEOUT_US: u64 = 250 * MS;
const IN_FLIGHT_MAX: usize = 12;
const PUBLISH: &str = "EVAL local\tn=redis.call('INCR','news');redis.call('PUBLISH','news',n);return(n) 0";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Role {
    Pipelines,
    /// Shares a counter, pushes jobs and publishes.
    Producer,
    Consumer(&'static str),
    Subscriber,
}

const ROLES: [Role; 9] = [
    Role::Pipelines,
    Role::Pipelines,
    Role::Producer,
    Role::Producer,
    Role::Consumer("BLPOP list 0"),
    Role::Consumer("BLMOVE list taken LEFT RIGHT 0.3"),
    Role::Consumer("BZPOPMIN sorted 0"),
    Role::Consumer("XREADGROUP GROUP group consumer COUNT 1 BLOCK 0 STREAMS stream >"),
    Role::Subscriber,
];

#[derive(Debug)]
enum Expected {
    Exactly(String),
    /// The shared counter, after adding this.
    Count(u64),
    Pushed(u64),
    Published,
    Job,
}

#[derive(Debug)]
struct Sent {
    request: String,
    expected: Expected,
    at: u64,
    /// The highest value of the shared counter that any client had seen by then.
    seen: u64,
}

struct Client {
    name: String,
    role: Role,
    pipelines: Pipelines,
    unsent: VecDeque<(String, Expected)>,
    sent: VecDeque<Sent>,
    heard_at: u64,
    /// Whether its last wait may have ended like that, so that its next element can be missing for a moment.
    may_get_offer: bool,
    /// The jobs of its recorded pops, each with its time.
    popped: Vec<(u64, u64)>,
    /// The last value of the shared counter, and the last message of each kind.
    seen: u64,
    messages: BTreeMap<String, u64>,
}

/// What all clients together have sent and seen.
#[derive(Default)]
struct Ledger {
    increments: u64,
    counts: BTreeSet<u64>,
    seen: u64,
    last_job: u64,
    pushed: BTreeSet<u64>,
    received: BTreeSet<u64>,
    /// Those of them that must not return. One may if its client has gone, or a journal lacks its pop.
    taken: BTreeSet<u64>,
    /// The pops whose clients have gone, or have got an error.
    losable: usize,
    published: u64,
}

pub(super) struct Applications {
    rng: Rng,
    clients: Vec<Client>,
    opened: u64,
    ledger: Ledger,
    /// For each node, the sum of its starts and installed snapshots, and when that has last grown.
    gaps: BTreeMap<u64, (u64, Option<u64>)>,
    pub(super) is_stopping: bool,
    pub(super) done: usize,
    pub(super) doubts: usize,
}

impl Applications {
    pub(super) fn new(rng: Rng) -> Applications {
        let (clients, ledger, gaps) = Default::default();
        Applications {
            rng,
            clients,
            opened: 0,
            ledger,
            gaps,
            is_stopping: false,
            done: 0,
            doubts: 0,
        }
    }

    pub(super) fn step(&mut self, world: &mut World) {
        for node in world.nodes.values() {
            let count = node.boot + node.disk.installed;
            if self.gaps.entry(node.id).or_insert((count, None)).0 < count {
                self.gaps.insert(node.id, (count, Some(world.now)));
            }
        }
        let mut clients = std::mem::take(&mut self.clients);
        if clients.is_empty() {
            clients.extend(ROLES.map(|role| self.connect(role, world)));
        }
        for client in &mut clients {
            if !self.receive(client, world) {
                *client = self.replace(client, world);
            }
            self.send(client, world);
        }
        self.clients = clients;
    }

    pub(super) fn on_proxy_killed(&mut self, world: &mut World) {
        for mut client in std::mem::take(&mut self.clients) {
            self.receive(&mut client, world);
            self.ledger.on_gone(&client, world);
        }
        world.proxy().restart();
    }

    pub(super) fn dismiss_one(&mut self, world: &mut World) {
        let mut client = self
            .clients
            .swap_remove(self.rng.below(ROLES.len() as u64) as usize);
        self.receive(&mut client, world);
        client = self.replace(&client, world);
        self.clients.push(client);
    }

    /// Returns what is still missing.
    pub(super) fn check_finished(&self, world: &World) -> Result<(), String> {
        for Client {
            name, sent, messages, ..
        } in &self.clients
        {
            if let Some(sent) = sent
                .front()
                .filter(|sent| !matches!(sent.expected, Expected::Job))
            {
                return Err(format!(
                    "liveness: {name} has no reply to {sent:?} at {}",
                    world.now
                ));
            }
            if messages.values().any(|last| *last < self.ledger.published) {
                return Err(format!("each message arrives once: {name} stops at {messages:?}"));
            }
        }
        let mut processes = world.nodes.values().filter_map(|node| node.process.as_ref());
        if processes.any(|process| process.machine().has_unconfirmed_pops()) {
            return Err("redelivery: some pops are neither confirmed nor returned".into());
        }
        let lost = Vec::from_iter(self.ledger.pushed.difference(&self.ledger.received));
        match lost.len() > self.ledger.losable {
            true => Err(format!(
                "each job arrives once: {lost:?} are lost, {} may be",
                self.ledger.losable
            )),
            false => Ok(()),
        }
    }

    fn connect(&mut self, role: Role, world: &mut World) -> Client {
        self.opened += 1;
        let name = format!("c{}", self.opened);
        world.proxy().accept(&name, &mut self.rng);
        let (mut unsent, sent, messages) = Default::default();
        if role == Role::Subscriber {
            unsent = script("SUBSCRIBE news -> [subscribe news 1]\nPSUBSCRIBE n* -> [psubscribe n* 2]");
        }
        Client {
            pipelines: Pipelines::new(&name),
            name,
            role,
            unsent,
            sent,
            heard_at: world.now,
            may_get_offer: false,
            popped: Vec::new(),
            seen: 0,
            messages,
        }
    }

    fn replace(&mut self, client: &Client, world: &mut World) -> Client {
        world.say(Mark::Client, |_| format!("{} leaves", client.name));
        world.note_trouble(world.now);
        world
            .proxy()
            .clients
            .get_mut(&client.name)
            .expect("it has connected")
            .leave();
        self.ledger.on_gone(client, world);
        self.connect(client.role, world)
    }

    fn send(&mut self, client: &mut Client, world: &mut World) {
        let burst = match client.role {
            Role::Consumer(_) | Role::Subscriber => u64::from(client.sent.is_empty()),
            _ if self.is_stopping || client.sent.len() >= IN_FLIGHT_MAX || !self.rng.one_in(8) => 0,
            _ => [1, 1, 2, 6][self.rng.below(4) as usize],
        };
        for _ in 0..burst {
            match client.role {
                _ if !client.unsent.is_empty() => {}
                Role::Pipelines => client.unsent = script(&client.pipelines.next(&mut self.rng)),
                Role::Producer => client.unsent.push_back(self.ledger.produce(&mut self.rng)),
                Role::Consumer(command) => client.unsent.push_back((command.into(), Expected::Job)),
                Role::Subscriber => return,
            }
            let (request, expected) = client.unsent.pop_front().expect("it was refilled");
            world.say(Mark::Client, |_| format!("{} sends {request}", client.name));
            world
                .proxy()
                .clients
                .get_mut(&client.name)
                .expect("it has connected")
                .send(&words(&request));
            client.sent.push_back(Sent {
                request,
                expected,
                at: world.now,
                seen: self.ledger.seen,
            });
        }
    }

    /// Returns whether the client can continue.
    fn receive(&mut self, client: &mut Client, world: &mut World) -> bool {
        let relayed = world
            .proxy()
            .clients
            .get_mut(&client.name)
            .expect("it has connected");
        let (replies, close, node) = (std::mem::take(&mut relayed.replies), relayed.close, relayed.node);
        let gap_at = self.gaps.get(&node).and_then(|(_, at)| *at);
        let has_gap_since = |time: u64| gap_at.is_some_and(|at| at + FLOOR_AGE_MAX_US >= time);
        for reply in replies {
            let (text, name) = (written(&reply), client.name.clone());
            world.say(Mark::Client, |_| format!("{name} gets {text} from node {node}"));
            let heard_at = std::mem::replace(&mut client.heard_at, world.now);
            if client.on_message(&text) {
                continue;
            }
            let sent = client
                .sent
                .front()
                .unwrap_or_else(|| panic!("fitting answers: {name} gets {text}"));
            if let Reply::Error(error) = &reply
                && !matches!(&sent.expected, Expected::Exactly(expected) if *expected == text)
            {
                assert!(
                    error.text.contains("journal does not reach back") && has_gap_since(sent.at),
                    "a failover shows no error: {name} gets {error:?} for {sent:?}"
                );
                self.doubts += 1;
                return false;
            }
            if is_pop(&sent.request) {
                client.may_get_offer =
                    text == "nil" && world.now >= sent.at.max(heard_at) + UNCONFIRMED_TIMEOUT_US;
            }
            self.ledger.on_reply(client, &text, world);
            self.done += 1;
        }
        for (job, _) in client.popped.extract_if(.., |(_, at)| has_gap_since(*at)) {
            self.ledger.taken.remove(&job);
        }
        let may_close = client.role == Role::Subscriber && has_gap_since(client.heard_at);
        assert!(
            close.is_none() || close == Some(Close::ByNode) && may_close,
            "a failover closes no connection: {} is closed: {close:?}",
            client.name
        );
        close.is_none()
    }
}

impl Client {
    /// Returns whether the reply is a message.
    fn on_message(&mut self, text: &str) -> bool {
        let Some((kind, number)) = text.rsplit_once(' ').filter(|(kind, _)| kind.contains("message")) else {
            return false;
        };
        let number = number.trim_end_matches(']').parse().expect("a number");
        let last = self.messages.insert(kind.into(), number);
        assert!(
            last.is_none_or(|last| last + 1 == number),
            "each message arrives once: {} gets {text} after {last:?}",
            self.name
        );
        true
    }
}

impl Ledger {
    fn produce(&mut self, rng: &mut Rng) -> (String, Expected) {
        let push = match rng.below(9) {
            0 | 1 => return ("GET shared".into(), Expected::Count(0)),
            2 | 3 => {
                self.increments += 1;
                return ("INCR shared".into(), Expected::Count(1));
            }
            4 => return (PUBLISH.into(), Expected::Published),
            5 => "ZADD sorted 0",
            6 => "XADD stream * job",
            _ => "RPUSH list",
        };
        self.last_job += 1;
        (
            format!("{push} @{}@", self.last_job),
            Expected::Pushed(self.last_job),
        )
    }

    fn on_reply(&mut self, client: &mut Client, text: &str, world: &World) {
        let (sent, name) = (client.sent.pop_front().expect("a request"), &client.name);
        match sent.expected {
            Expected::Exactly(_)
                if client.may_get_offer && sent.request.starts_with("LLEN") && text == "0" => {}
            Expected::Exactly(expected) => assert!(
                expected == text,
                "each request runs once and in order: {name} gets {text} for {}, not {expected}",
                sent.request
            ),
            Expected::Count(step) => {
                let value = if text == "nil" {
                    0
                } else {
                    text.parse().expect("a number")
                };
                let possible = sent.seen.max(client.seen) + step..=self.increments;
                assert!(
                    possible.contains(&value) && (step == 0 || self.counts.insert(value)),
                    "linearizability: {name} gets {value} for {}, not a new one of {possible:?}",
                    sent.request
                );
                (client.seen, self.seen) = (value, self.seen.max(value));
            }
            Expected::Pushed(job) => _ = self.pushed.insert(job),
            Expected::Published => self.published = self.published.max(text.parse().expect("a number")),
            Expected::Job => {
                for job in marked_elements(text.as_bytes()) {
                    self.received.insert(job);
                    if world.setup.is_at_least_once && is_pop(&sent.request) {
                        client.popped.push((job, world.now));
                    }
                    assert!(
                        self.taken.insert(job),
                        "each job arrives once: {name} gets {job} again"
                    );
                }
            }
        }
    }

    fn on_gone(&mut self, client: &Client, world: &World) {
        client
            .popped
            .iter()
            .for_each(|(job, _)| _ = self.taken.remove(job));
        if let Role::Consumer(command) = client.role
            && !(world.setup.is_at_least_once && is_pop(command))
        {
            self.losable += client.sent.len();
        }
    }
}

/// Whether `delivery at-least-once` covers it. The other consumers leave their jobs in a key.
fn is_pop(request: &str) -> bool {
    request.contains("POP")
}

fn script(lines: &str) -> VecDeque<(String, Expected)> {
    let pairs = lines
        .lines()
        .map(|line| line.split_once(" -> ").expect("a request and a reply"));
    pairs
        .map(|(request, reply)| (request.into(), Expected::Exactly(reply.into())))
        .collect()
}
