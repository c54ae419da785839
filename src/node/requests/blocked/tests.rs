//! Drives [`Blocked`] against a store, with control over when its tasks complete.

use super::*;
use crate::kv::{AwaitLength, Mutation, Statement};

struct Node {
    store: Store,
    feeds: Feeds,
    blocked: Blocked,
    now: Ticks,
    clients: u64,
    /// The database of new clients and of writes.
    db: DbIndex,
}

struct Client(mpsc::UnboundedReceiver<Answer>);

fn parse(line: &str) -> Mutation {
    match Statement::parse(&line.split(' ').map(|word| Bytes::from(word.to_owned())).collect()) {
        Some(Ok(Statement::Write(mutation))) => mutation,
        other => panic!("{line}: {other:?}"),
    }
}

fn popped(key: &'static str, element: &'static str) -> Option<Reply> {
    Some(Reply::List(vec![
        Reply::Value(key.into()),
        Reply::Value(element.into()),
    ]))
}

impl Client {
    fn reply(&mut self) -> Option<Reply> {
        let Outcome::Reply(reply) = self.0.try_recv().ok()?.outcome else {
            panic!("not a reply")
        };
        Some(reply)
    }
}

impl Node {
    fn new() -> Node {
        Node {
            store: Store::at_latest_level(),
            feeds: Feeds::new(0),
            blocked: Blocked::new(),
            now: Ticks(0),
            clients: 0,
            db: DbIndex::ZERO,
        }
    }

    fn admit(&mut self, line: &str) -> Client {
        self.admit_command(parse(line).blocking().unwrap())
    }

    fn admit_command(&mut self, command: Arc<dyn Blocking>) -> Client {
        let (answers, inbox) = mpsc::unbounded_channel();
        self.clients += 1;
        self.blocked.admit(
            &self.store,
            self.now,
            self.clients,
            self.db,
            command,
            Local { answers, ticket: 0 },
        );
        Client(inbox)
    }

    fn block(&mut self, line: &str) -> Client {
        let client = self.admit(line);
        assert_eq!(self.settle(), 0);
        client
    }

    fn apply(&mut self, write: &Write) -> Reply {
        let reply = self.store.apply_write(self.store.applied() + 1, 0, write);
        self.feeds.record(&mut self.store);
        reply
    }

    fn write(&mut self, line: &str) {
        self.apply(&Write::new(parse(line), None).in_database(self.db));
    }

    fn tasks(&mut self) -> Vec<(u64, Task)> {
        self.blocked.advance(&self.store, &self.feeds, self.now)
    }

    fn respond(&self, ticket: u64, reply: Reply) {
        Local {
            answers: self.blocked.answers(),
            ticket,
        }
        .reply(reply);
    }

    fn complete(&mut self, tasks: Vec<(u64, Task)>) {
        for (ticket, task) in tasks {
            let reply = if let Task::Write(write) = task {
                self.apply(&write)
            } else {
                Reply::Integer(0)
            };
            self.respond(ticket, reply);
        }
    }

    /// Completes tasks until there are none, and returns the number of log entries that they took.
    fn settle(&mut self) -> u64 {
        let before = self.store.applied();
        while let tasks = self.tasks()
            && !tasks.is_empty()
        {
            self.complete(tasks);
        }
        self.store.applied() - before
    }
}

#[test]
fn clients_are_served_in_order_with_one_write_each_and_none_while_idle() {
    let mut node = Node::new();
    let mut clients =
        ["BZPOPMIN q 5", "BLPOP p q 5", "BLPOP q q 5", "BLPOP q 5"].map(|line| node.block(line));
    node.write("RPUSH q a b");
    let mut late = node.admit("BLPOP q 5");
    assert_eq!(node.settle(), 2);
    assert_eq!(
        clients.each_mut().map(Client::reply),
        [None, popped("q", "a"), popped("q", "b"), None]
    );
    node.now = node.blocked.deadline().unwrap();
    assert!(node.now >= Ticks(5000) && node.tasks().is_empty() && node.blocked.is_idle());
    assert_eq!(late.reply(), Some(Reply::null_array()));
}

#[test]
fn a_client_that_loses_to_another_node_keeps_its_position() {
    let mut node = Node::new();
    let mut clients = ["BLPOP q 0"; 2].map(|line| node.block(line));
    node.write("RPUSH q a");
    let pop = node.tasks();
    node.write("LPOP q");
    node.complete(pop);
    node.write("RPUSH q b");
    assert_eq!(node.settle(), 1);
    assert_eq!(clients.each_mut().map(Client::reply), [popped("q", "b"), None]);
}

#[test]
fn nothing_interrupts_a_pop_in_flight() {
    let mut node = Node::new();
    let mut client = node.block("BLPOP q 1");
    node.write("RPUSH q a");
    let pop = node.tasks();
    node.now = Ticks(2000);
    node.settle();
    assert!(!node.blocked.unblock(1, None));
    node.blocked
        .fail_all(&Reply::error(Code::ClusterDown, "isolated"));
    node.complete(pop);
    node.settle();
    assert_eq!(client.reply(), popped("q", "a"));
}

#[test]
fn a_lagging_node_does_not_time_out_over_an_element_that_exists() {
    let mut node = Node::new();
    let mut client = node.admit("BLPOP q 0.001");
    node.now = Ticks(50);
    let sync = node.tasks();
    node.write("RPUSH q a");
    node.complete(sync);
    node.settle();
    assert_eq!(client.reply(), popped("q", "a"));
}

#[test]
fn a_reply_that_overtakes_the_log_wakes_no_second_client() {
    let mut node = Node::new();
    let _clients = ["BLPOP q 0"; 2].map(|line| node.block(line));
    node.write("RPUSH q a");
    let (ticket, _) = node.tasks().remove(0);
    node.respond(ticket, popped("q", "a").unwrap());
    assert!(matches!(node.tasks()[..], [(_, Task::Read(..))]));
}

#[test]
fn a_snapshot_wakes_the_first_connected_client_and_a_rejected_pop_is_retried() {
    let mut node = Node::new();
    drop(node.block("BLPOP q 0"));
    let mut client = node.block("BLPOP q 0");
    node.store
        .apply_write(1, 0, &Write::new(parse("RPUSH q a"), None));
    node.feeds.jump(1);
    let (ticket, _) = node.tasks().remove(0);
    node.respond(ticket, Reply::error(Code::TryAgain, "no leader"));
    assert_eq!(node.settle(), 0);
    node.now = node.blocked.deadline().unwrap();
    assert_eq!((node.settle(), client.reply()), (1, popped("q", "a")));
}

#[test]
fn a_change_wakes_every_reader_that_is_ready_without_a_write() {
    let mut node = Node::new();
    let mut clients = [2, 1, 1].map(|length| node.admit_command(Arc::new(AwaitLength("k".into(), length))));
    assert_eq!(node.settle(), 0);
    let value = |text: &'static str| Some(Reply::Value(text.into()));
    for expected in [[None, value("a"), value("a")], [value("aa"), None, None]] {
        node.write("APPEND k a");
        assert_eq!(node.settle(), 0);
        assert_eq!(clients.each_mut().map(Client::reply), expected);
    }
    assert!(node.blocked.is_idle());
}

#[test]
fn a_client_is_served_from_its_own_database() {
    let mut node = Node::new();
    let mut clients = [0, 1, 2].map(|number| {
        node.db = DbIndex::new(number).unwrap();
        node.block("BLPOP q 0")
    });
    node.write("RPUSH q a b c");
    for (served, element, next) in [(2, "a", "MOVE q 1"), (1, "b", "SWAPDB 0 1"), (0, "c", "DEL q")] {
        assert_eq!(node.settle(), 1);
        let mut expected = [None, None, None];
        expected[served] = popped("q", element);
        assert_eq!(clients.each_mut().map(Client::reply), expected);
        node.write(next);
    }
    assert!(node.blocked.is_idle());
}
