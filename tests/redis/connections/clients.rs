//! The connections of one scenario to one system: Redis, or the nodes of a cluster.

use std::collections::{BTreeMap, BTreeSet};

use support::resp::{Connection, Reply};
use support::wait::{SOON, wait_for};

use super::NODES;
use super::scenario::{CLIENTS, Form, Step, args};
use crate::call;
use crate::family::Args;
use crate::generate::Request;

/// A waiter that Redis has served counts as not served after this many writes through each node. Serving takes two
/// entries for each waiter in a chain of moves. A deadline in seconds would be either unreliable or slow to shrink.
const ROUNDS_MAX: usize = 4 * CLIENTS;

struct Client {
    connection: Connection,
    node: usize,
    id: Vec<u8>,
}

pub struct Clients {
    /// One for each node, in a database that scenarios do not use.
    observers: Vec<Connection>,
    /// One for each node of raftline, and as many on Redis, so that `PUBLISH` counts the same.
    subscribers: Vec<Connection>,
    clients: Vec<Client>,
    /// The clients whose blocking command has had no reply.
    pub waiting: BTreeSet<usize>,
}

impl Clients {
    /// Empties the system. The seed selects the protocol and rotates the clients over the nodes.
    pub fn connect(seed: u64, nodes: usize, connect: impl Fn(usize) -> Connection) -> Clients {
        let open = |node: usize, command: &str| {
            let mut connection = connect(node);
            succeed(&mut connection, command);
            connection
        };
        let mut observers = Vec::from_iter((0..nodes).map(|node| open(node, "SELECT 9")));
        succeed(&mut observers[0], "FLUSHALL");
        let hello = format!("HELLO {}", 2 + seed % 2);
        let subscribe = |node| {
            let mut subscriber = open(node, &hello);
            succeed(&mut subscriber, "SUBSCRIBE news");
            succeed(&mut subscriber, "PSUBSCRIBE __keyspace@0__:*");
            subscriber
        };
        let client = |index: usize| {
            let node = (seed as usize + index) % nodes;
            let mut connection = open(node, &hello);
            let Reply::Line(b':', id) = succeed(&mut connection, "CLIENT ID") else {
                panic!("expected an ID")
            };
            Client { connection, node, id }
        };
        Clients {
            observers,
            subscribers: (0..NODES).map(|node| subscribe(node % nodes)).collect(),
            clients: (0..CLIENTS).map(client).collect(),
            waiting: BTreeSet::new(),
        }
    }

    /// Returns the replies for each unit, except for a blocking command.
    pub fn send(&mut self, step: &Step) -> Vec<Vec<Reply>> {
        let connection = &mut self.clients[step.client].connection;
        let mut replies = Vec::new();
        for batch in step.units.chunks(if step.is_pipelined { usize::MAX } else { 1 }) {
            let encode = |words: Args| {
                Request {
                    words,
                    is_line: false,
                }
                .bytes()
            };
            let bytes = batch.iter().flat_map(|unit| unit.requests()).flat_map(encode);
            connection.send(&Vec::from_iter(bytes)).unwrap();
            for unit in batch {
                if unit.form == Form::Wait {
                    self.waiting.insert(step.client);
                } else {
                    replies.push(
                        unit.requests()
                            .iter()
                            .map(|_| connection.receive().unwrap())
                            .collect(),
                    );
                }
            }
        }
        replies
    }

    /// Waits until each waiting client has a reply or counts as blocked. Returns the replies by client.
    pub fn settle(&mut self) -> BTreeMap<usize, Reply> {
        let mut replies = BTreeMap::new();
        wait_for("blocked_clients to count the waiting clients", SOON, || {
            let blocked: usize = self.observers.iter_mut().map(blocked_clients).sum();
            let waiting = self.waiting.len();
            self.receive(&mut replies);
            (blocked == waiting && waiting == self.waiting.len()).then_some(())
        });
        replies
    }

    /// Like [`settle`](Self::settle), for a cluster, whose nodes serve their waiters after the reply to a push.
    pub fn settle_like(&mut self, redis: &Clients, sender: usize) -> BTreeMap<usize, Reply> {
        let mut replies = BTreeMap::new();
        for node in (0..self.observers.len())
            .cycle()
            .take(ROUNDS_MAX * self.observers.len())
        {
            self.receive(&mut replies);
            if self.waiting.is_subset(&redis.waiting) {
                break;
            }
            succeed(&mut self.observers[node], "INCR rounds");
        }
        replies.extend(self.settle());
        if self.waiting.contains(&sender) {
            // A wait may begin with a write, which creates a consumer or finds an element gone. The leader has heard of
            // the waiter once it has responded to a later request from that node.
            for command in ["INCR rounds", "DBSIZE"] {
                succeed(&mut self.observers[self.clients[sender].node], command);
            }
        }
        replies
    }

    fn receive(&mut self, replies: &mut BTreeMap<usize, Reply>) {
        for client in self.waiting.clone() {
            let connection = &mut self.clients[client].connection;
            if connection.has_input().unwrap() {
                replies.insert(client, connection.receive().unwrap());
                self.waiting.remove(&client);
            }
        }
    }

    /// Ends all waits, and returns their replies.
    pub fn unblock(&mut self) -> Vec<Reply> {
        let waiting = std::mem::take(&mut self.waiting);
        let unblock = |index: usize| {
            let client = &mut self.clients[index];
            succeed(
                &mut self.observers[client.node],
                &format!("CLIENT UNBLOCK {}", client.id.escape_ascii()),
            );
            client.connection.receive().unwrap()
        };
        waiting.into_iter().map(unblock).collect()
    }

    /// The channel and the text of all that each subscriber has been sent.
    pub fn messages(&mut self) -> Vec<Vec<Reply>> {
        succeed(&mut self.observers[0], "PUBLISH news marker");
        let next = |subscriber: &mut Connection| match subscriber.receive().unwrap() {
            Reply::List(_, parts) if parts.last() == Some(&Reply::Bulk(b'$', "marker".into())) => None,
            Reply::List(kind, parts) => Some(Reply::List(kind, parts[parts.len() - 2..].into())),
            other => panic!("expected a message: {other:?}"),
        };
        let all = |subscriber: &mut Connection| std::iter::from_fn(|| next(subscriber)).collect();
        self.subscribers.iter_mut().map(all).collect()
    }
}

#[track_caller]
pub fn succeed(connection: &mut Connection, command: &str) -> Reply {
    match call(connection, &args(command)) {
        Reply::Line(b'-', error) => panic!("{command}: {}", error.escape_ascii()),
        reply => reply,
    }
}

fn blocked_clients(observer: &mut Connection) -> usize {
    let Reply::Bulk(_, info) = succeed(observer, "INFO clients") else {
        panic!("expected a text")
    };
    let info = String::from_utf8(info).unwrap();
    let count = info
        .lines()
        .find_map(|line| line.strip_prefix("blocked_clients:"));
    count.unwrap().parse().unwrap()
}
