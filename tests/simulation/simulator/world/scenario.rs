//! Runs a script on three simulated nodes with the default timeouts. Node 1 leads, and no fault happens by itself.
//!
//! Unlike a seed, a script keeps its meaning when the product changes. Each line is a command, and `#` starts a
//! comment.
//!
//! | Command | Effect |
//! | --- | --- |
//! | `connect CLIENT NODE` | Opens a connection. |
//! | `send CLIENT COMMAND…` | Sends a request. |
//! | `expect CLIENT REPLY` | The oldest reply that was not expected yet must have arrived, and be this one. |
//! | `call CLIENT COMMAND… -> REPLY` | Sends a request, waits for its reply, and expects this one. |
//! | `waiting CLIENT` | No further reply has arrived. |
//! | `hold CLIENT` | The node's further output neither reaches the client, nor is it acknowledged. |
//! | `close CLIENT` | The client closes its connection. |
//! | `pass TIME` | Lets time pass, as in `20ms` or `4.1s`. |
//! | `isolate NODE`, `cut FROM TO`, `heal` | Drops the packets of a node to and from its peers, of a link, or none. |
//! | `pause NODE TIME`, `hang NODE TIME` | Suspends the node's process, or its disk. |
//! | `kill NODE`, `stop NODE`, `start NODE` | Ends the process by a power failure or gracefully, or starts one. |
//!
//! A reply is written as `OK`, `nil`, `7`, `text`, `[a b]` or `-CODE`. It is `closed` if the node has closed the
//! connection instead, and `lost` if its process has ended. The checks of every seed apply too.

use std::collections::{BTreeMap, VecDeque};

use raftline::kv::{FeatureLevel, Reply};

use super::{Event, MS, Mark, SWEEP_US, World};
use crate::simulator::connection::{CLOSED, Connection, LOST, Pending, Terms};
use crate::simulator::disk::End;
use crate::simulator::node::{self, Node, Setup};
use crate::simulator::request::{Request, arguments};
use crate::simulator::socket::Style;

struct Scenario {
    world: World,
    /// Each with the requests whose replies were not expected yet.
    clients: BTreeMap<String, (Connection, VecDeque<Pending>)>,
}

/// Runs a script with this seed for the random delays. Returns the first line that fails, and why.
pub fn run(script: &str, seed: u64, trace: bool) -> Result<(), String> {
    let mut scenario = Scenario::start(seed, trace);
    for (number, line) in (1..).zip(script.lines()) {
        let words = Vec::from_iter(line.split('#').next().unwrap_or_default().split_whitespace());
        scenario.world.say(Mark::World, |_| line.into());
        let result = scenario.perform(&words);
        result.map_err(|problem| format!("line {number}, `{line}`: {problem}"))?;
    }
    Ok(())
}

impl Scenario {
    fn start(seed: u64, trace: bool) -> Scenario {
        let mut world = World::new(seed, 3, trace);
        world.setup = Setup::as_released();
        (world.time.is_synchronized, world.uneven.wrong_clock) = (false, None);
        for id in world.ids() {
            let node = Node::new(id, &world.setup, node::first_membership(3), &mut world.rng);
            world.nodes.insert(id, node);
            world.at(0, Event::Start(id));
        }
        world.calm_down();
        (world.network.may_stall, world.network.style.is_tcp) = (false, true);
        world.at(SWEEP_US, Event::Sweep);
        while !world.nodes[&1].is_leader() || world.readers.store().level() < FeatureLevel::LATEST {
            assert!(world.now < 60_000 * MS, "liveness: the cluster does not start");
            world.run_until(world.now + 500 * MS);
            world.call_node(1, Request::transfer(Some(1)));
        }
        world.run_until(world.now + 1000 * MS);
        let clients = BTreeMap::new();
        Scenario { world, clients }
    }

    fn perform(&mut self, words: &[&str]) -> Result<(), String> {
        match *words {
            [] => {}
            ["connect", name, node] => {
                let style = Style {
                    loses_output: true,
                    ..Style::default()
                };
                let connection = self.world.connect(
                    number(node)?,
                    Terms {
                        style,
                        ..Terms::default()
                    },
                );
                self.clients.insert(name.into(), (connection, VecDeque::new()));
            }
            ["send", name, ref command @ ..] => _ = self.send(name, command)?,
            ["expect", name, ref reply @ ..] => self.expect(name, reply)?,
            ["call", name, ref rest @ ..] => {
                let arrow = rest
                    .iter()
                    .position(|word| *word == "->")
                    .ok_or("expected `->`")?;
                let pending = self.send(name, &rest[..arrow])?;
                self.world.await_reply(&pending);
                self.expect(name, &rest[arrow + 1..])?;
            }
            ["waiting", name] => match self.client(name)?.1.front() {
                Some(pending) if pending.is_waiting() => {}
                other => return Err(format!("found {other:?}")),
            },
            ["hold", name] => self.client(name)?.0.slow_down(),
            ["close", name] => {
                let connection = self.client(name)?.0.clone();
                self.world.give_up(&connection);
            }
            ["pass", time] => self.world.run_until(self.world.now + micros(time)?),
            _ => self.world.inject(words)?,
        }
        Ok(())
    }

    fn client(&mut self, name: &str) -> Result<&mut (Connection, VecDeque<Pending>), String> {
        self.clients
            .get_mut(name)
            .ok_or_else(|| format!("{name} is not connected"))
    }

    fn send(&mut self, name: &str, command: &[&str]) -> Result<Pending, String> {
        let (connection, unexpected) = self.client(name)?;
        let pending = connection.send(&arguments(command).into());
        unexpected.push_back(pending.clone());
        Ok(pending)
    }

    fn expect(&mut self, name: &str, expected: &[&str]) -> Result<(), String> {
        let pending = self.client(name)?.1.pop_front().ok_or("no request is pending")?;
        match pending.reply() {
            Some(reply) if written(&reply) == expected.join(" ") => Ok(()),
            Some(reply) => Err(format!("found {}: {reply:?}", written(&reply))),
            None => Err("no reply has arrived".into()),
        }
    }
}

impl World {
    fn inject(&mut self, words: &[&str]) -> Result<(), String> {
        self.note_trouble(self.now);
        match *words {
            ["isolate", node] => self.send_away(number(node)?),
            ["cut", from, to] => self.network.cut(number(from)?, number(to)?),
            ["heal"] => self.come_back(),
            ["pause", node, time] => self.pause(number(node)?, micros(time)?),
            ["hang", node, time] => {
                let dues = self.node(number(node)?).disk.hang(micros(time)?);
                self.expect_disk(number(node)?, dues);
            }
            [command @ ("kill" | "stop" | "start"), node] => {
                let id = number(node)?;
                self.node(id).is_retired = command != "start";
                match command {
                    "kill" => self.end(id, End::PowerFailed),
                    "stop" => self.begin_to_stop(id),
                    _ => self.on_start(id),
                }
            }
            _ => return Err("unknown command".into()),
        }
        Ok(())
    }
}

fn number(node: &str) -> Result<u64, String> {
    let id = node.parse().ok().filter(|id| (1..=3).contains(id));
    id.ok_or_else(|| format!("found {node}, expected 1, 2 or 3"))
}

fn micros(time: &str) -> Result<u64, String> {
    let milliseconds = time.strip_suffix("ms").map(|amount| (amount, 1e3));
    let with_unit = milliseconds.or(time.strip_suffix('s').map(|amount| (amount, 1e6)));
    let micros = with_unit.and_then(|(amount, unit)| Some(amount.parse::<f64>().ok()? * unit));
    Ok(micros.ok_or_else(|| format!("found {time}, expected a time such as 20ms or 4.1s"))? as u64)
}

fn written(reply: &Reply) -> String {
    match reply {
        Reply::Ok => "OK".into(),
        Reply::Nil => "nil".into(),
        Reply::Integer(number) => number.to_string(),
        Reply::Value(value) => String::from_utf8_lossy(value).into(),
        Reply::Text(text) => text.to_string(),
        Reply::List(items) => format!("[{}]", Vec::from_iter(items.iter().map(written)).join(" ")),
        Reply::Error(error) if error.text == CLOSED => "closed".into(),
        Reply::Error(error) if error.text == LOST => "lost".into(),
        Reply::Error(error) => format!("-{}", error.code.as_str()),
    }
}
