//! Drives [`Blocked`] with commands that stay out of the cluster's table, and controls when its tasks complete.

use super::*;
use crate::kv::{Budget, DbIndex, FeatureLevel, Mutation, Statement};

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

fn statement(line: &str) -> Statement {
    let argv = line.split(' ').map(|word| Bytes::from(word.to_owned()));
    Statement::parse(&argv.collect()).unwrap().unwrap()
}

fn parse(line: &str) -> Mutation {
    match statement(line) {
        Statement::Write(mutation) => mutation,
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
        let Outcome::Reply(mut reply) = self.0.try_recv().ok()?.outcome else {
            panic!("not a reply")
        };
        reply.take_receipt();
        Some(reply)
    }

    /// The strings of the reply or its error, separated by spaces. Empty while the client waits.
    fn text(&mut self) -> String {
        fn strings(reply: &Reply) -> Vec<String> {
            match reply {
                Reply::Value(value) => vec![value.escape_ascii().to_string()],
                Reply::List(replies) => replies.iter().flat_map(strings).collect(),
                Reply::Error(error) => vec![error.to_string()],
                _ => vec![],
            }
        }
        self.reply()
            .map(|reply| strings(&reply).join(" "))
            .unwrap_or_default()
    }
}

impl Node {
    fn new() -> Node {
        Node {
            store: Store::at_level(FeatureLevel::LATEST),
            feeds: Feeds::new(0),
            blocked: Blocked::new(NodeId(1), 1),
            now: Ticks(0),
            clients: 0,
            db: DbIndex::ZERO,
        }
    }

    fn admit(&mut self, line: &str) -> Client {
        let command = match statement(line) {
            Statement::Write(mutation) => mutation.blocking().unwrap(),
            Statement::Read(read) => read.blocking().unwrap(),
        };
        let (answers, inbox) = mpsc::unbounded_channel();
        self.clients += 1;
        self.blocked.admit(
            &self.store,
            self.now,
            self.clients,
            Command {
                link: None,
                is_pinned: false,
                is_ordered: false,
                db: self.db,
                op: command,
                permit: None,
            },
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
        self.blocked.advance(&self.store, &self.feeds, self.now);
        self.blocked.take_tasks()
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
            let reply = match task {
                Task::Write(write) => self.apply(&write),
                Task::Read(read, db, user, _) => {
                    (self.store.db(db)).read_within(&read, &user, 0, &mut Budget::unlimited())
                }
                other => panic!("{other:?}"),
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
fn a_timeout_after_a_rejected_pop_gives_a_null_only_if_the_key_was_empty() {
    let mut node = Node::new();
    let mut early = node.block("BLPOP q 0.05");
    node.write("RPUSH q a");
    let mut pops = node.tasks();
    // It waits only because the other client has claimed the element.
    let mut late = node.block("BLPOP q 0.05");
    node.write("RPUSH q b");
    pops.extend(node.tasks());
    assert_eq!(pops.len(), 2);
    for (ticket, _) in pops {
        node.respond(ticket, Reply::error(Code::Busy, "overloaded"));
    }
    for now in [0, 60, RETRY_MS] {
        node.now = Ticks(now);
        node.settle();
    }
    assert_eq!(
        [early.reply(), late.reply()],
        [Some(Reply::null_array()), popped("q", "a")]
    );
}

#[test]
fn a_change_wakes_every_reader_that_is_ready_without_a_write() {
    let mut node = Node::new();
    node.write("XADD s 1 f old");
    let lines = ["s 2", "t s $ $", "s s 9 1"].map(|streams| format!("XREAD BLOCK 0 STREAMS {streams}"));
    let mut clients = lines.map(|line| node.block(&line));
    for (line, expected) in [
        ("XADD s 2 f a", ["", "s 2-0 f a", "s 2-0 f a"]),
        ("XADD s 3 f b", ["s 3-0 f b", "", ""]),
    ] {
        node.write(line);
        assert_eq!(node.settle(), 0);
        assert_eq!(clients.each_mut().map(Client::text), expected);
    }
    assert!(node.blocked.is_idle());
}

#[test]
fn the_end_of_a_stream_is_found_by_a_quorum_read_and_then_stays_fixed() {
    let mut node = Node::new();
    let mut client = node.admit("XREAD BLOCK 0 STREAMS s $");
    let anchor = node.tasks();
    assert!(matches!(anchor[..], [(_, Task::Read(.., ReadMode::Quorum))]));
    // The node catches up before the read, and the next entry arrives before its reply is handled.
    node.write("XADD s 1 f old");
    node.complete(anchor);
    node.write("XADD s 2 f a");
    let (ticket, _) = node.tasks().remove(0);
    node.respond(ticket, Reply::error(Code::Busy, "overloaded"));
    node.settle();
    node.write("XADD s 3 f b");
    node.now = node.blocked.deadline().unwrap();
    assert_eq!((node.settle(), client.text()), (0, "s 2-0 f a 3-0 f b".into()));
}

#[test]
fn a_reader_of_the_last_entry_of_an_empty_stream_misses_none() {
    let mut node = Node::new();
    let mut early = node.block(&format!(
        "XREAD BLOCK 0 STREAMS{}{}",
        " s".repeat(2000),
        " +".repeat(2000)
    ));
    (1..=2).for_each(|id| node.write(&format!("XADD s {id} f v")));
    let mut late = node.block("XREAD BLOCK 0 STREAMS s +");
    assert_eq!(early.text(), ["s 1-0 f v 2-0 f v"; 2000].join(" "));
    assert_eq!(late.text(), "s 2-0 f v");
}

#[test]
fn each_group_wakes_as_many_consumers_as_it_has_entries_for() {
    let mut node = Node::new();
    node.write("XGROUP CREATE s g $ MKSTREAM");
    node.write("XGROUP CREATE s h $");
    let mut clients = ["g a", "g b", "g c", "h a"]
        .map(|member| node.admit(&format!("XREADGROUP GROUP {member} COUNT 2 BLOCK 0 STREAMS s >")));
    assert_eq!(node.settle(), 4, "one write creates each consumer");
    (1..=3).for_each(|id| node.write(&format!("XADD s {id} f v")));
    assert_eq!(node.settle(), 3);
    let (first, second) = ("s 1-0 f v 2-0 f v", "s 3-0 f v");
    assert_eq!(clients.each_mut().map(Client::text), [first, second, "", first]);
    let _known = node.block("XREADGROUP GROUP g a BLOCK 0 STREAMS s >");
}

#[test]
fn consumers_fail_when_their_group_is_gone_and_plain_readers_wait_on() {
    for (line, code) in [
        ("XGROUP DESTROY s g", "NOGROUP"),
        ("DEL s", "NOGROUP"),
        ("FLUSHALL", "NOGROUP"),
        ("SWAPDB 0 1", "NOGROUP"),
        ("SET s text", "WRONGTYPE"),
    ] {
        let mut node = Node::new();
        node.write("XGROUP CREATE s g $ MKSTREAM");
        node.write("XGROUP CREATECONSUMER s g c");
        let consumers = ["XREADGROUP GROUP g c BLOCK 0 STREAMS s >"; 2].map(|line| node.block(line));
        let mut reader = node.block("XREAD BLOCK 0 STREAMS s $");
        assert_eq!(node.blocked.key_counts(), (1, 1));
        node.write(line);
        node.settle();
        assert_eq!(node.blocked.key_counts(), (1, 0));
        for mut consumer in consumers {
            assert!(consumer.text().starts_with(code), "{line}");
        }
        assert_eq!(reader.reply(), None, "{line}");
    }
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
