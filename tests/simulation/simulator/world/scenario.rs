//! Runs a script on a simulated cluster with the default settings. Node 1 leads, the clocks are right, and no fault
//! happens by itself.
//!
//! Unlike a seed, a script keeps its meaning when the product changes. Each line is a command, and `#` starts a
//! comment. `settings` lists the lines that may come first, and `faults` and `relayed` the further commands.
//!
//! | Command | Effect |
//! | --- | --- |
//! | `connect CLIENT NODE` | Opens a connection. |
//! | `send CLIENT COMMAND…` | Sends a request. |
//! | `expect CLIENT REPLY` | The oldest reply that was not expected yet must have arrived, and be this one. |
//! | `call CLIENT COMMAND… -> REPLY` | Sends a request, waits for its reply, and expects this one. |
//! | `waiting CLIENT` | No further reply has arrived. |
//! | `hold CLIENT` | The node's further output does not leave its host. |
//! | `drop CLIENT` | That output leaves, but neither reaches the client, nor is it acknowledged. |
//! | `close CLIENT` | The client closes its connection. |
//! | `pass TIME` | Lets time pass, as in `20ms` or `4.1s`. |
//! | `elected NODE…` | Lets time pass until one of these nodes is the newest leader. |
//! | `leaderless` | No node leads. |
//! | `repeat COUNT LINE` | Runs the rest of the line several times. A `;` separates its commands. |
//!
//! A reply is written as `OK`, `nil`, `7`, `text`, `[a b]` or `-CODE`. It is `closed` if the node has closed the
//! connection instead, and `lost` if its process has ended. A new `$name` accepts any reply but an error, and stands
//! for it in later lines. The checks of every seed apply too.

mod faults;
mod relayed;
mod settings;

use std::collections::{BTreeMap, VecDeque};
use std::path::Path;
use std::str::FromStr;
use std::{fs, panic};

use raftline::kv::Reply;

use super::{MS, Mark, World};
use crate::simulator::connection::{CLOSED, Connection, LOST, Pending, Terms};
use crate::simulator::request::arguments;
use crate::simulator::socket::Style;
use settings::Settings;

const ELECTION_MAX_US: u64 = 10_000 * MS;

struct Scenario {
    world: World,
    /// Each with the requests whose replies were not expected yet.
    clients: BTreeMap<String, (Connection, VecDeque<Pending>)>,
    /// The reply that each `$name` stands for.
    replies: BTreeMap<String, String>,
}

/// The scripts in `tests/simulation/scenarios`, by name.
pub fn scripts() -> BTreeMap<String, String> {
    // Cargo runs tests in the package's root, and the mutant search runs itself there too.
    let files = fs::read_dir("tests/simulation/scenarios").expect("the working directory is the repository");
    let paths = files.map(|entry| entry.unwrap().path());
    let name = |path: &Path| path.file_stem().unwrap().to_string_lossy().into_owned();
    paths
        .map(|path| (name(&path), fs::read_to_string(&path).unwrap()))
        .collect()
}

/// Runs a script with this seed for the random delays. Returns the first line that fails, and why.
pub fn run(script: &str, seed: u64, trace: bool) -> Result<(), String> {
    let (mut settings, mut scenario) = (Settings::default(), None);
    for (number, line) in (1..).zip(script.lines()) {
        let words = Vec::from_iter(line.split('#').next().unwrap_or_default().split_whitespace());
        let perform = panic::AssertUnwindSafe(|| match words[..] {
            [] => Ok(()),
            ["with", name, value] if scenario.is_none() => settings.set(name, value),
            _ => {
                let scenario = scenario.get_or_insert_with(|| Scenario::new(settings.start(seed, trace)));
                scenario.world.say(Mark::World, |_| line.into());
                scenario.perform(&words)
            }
        });
        let result = panic::catch_unwind(perform).unwrap_or_else(|_| Err("a check has failed".into()));
        result.map_err(|problem| format!("line {number}, `{line}`: {problem}"))?;
    }
    Ok(())
}

impl Scenario {
    fn new(world: World) -> Scenario {
        Scenario {
            world,
            clients: BTreeMap::new(),
            replies: BTreeMap::new(),
        }
    }

    fn perform(&mut self, words: &[&str]) -> Result<(), String> {
        match *words {
            _ if self.world.concerns_proxy(words) => self.world.perform_relayed(words)?,
            ["connect", name, node] => {
                let style = Style {
                    loses_output: true,
                    ..Style::default()
                };
                let connection = self.world.connect(
                    self.world.id(node)?,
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
            ["hold", name] => self.client(name)?.0.slow_down(true),
            ["drop", name] => self.client(name)?.0.slow_down(false),
            ["close", name] => {
                let connection = self.client(name)?.0.clone();
                self.world.give_up(&connection);
            }
            ["pass", time] => self.world.run_until(self.world.now + micros(time)?),
            ["elected", ref nodes @ ..] => self.world.await_leader(&self.world.ids_of(nodes)?)?,
            ["leaderless"] => {
                (self.world.newest_leader()).map_or(Ok(()), |id| Err(format!("node {id} leads")))?
            }
            ["repeat", count, ref line @ ..] => (0..number::<u64>(count)?).try_for_each(|_| {
                line.split(|word| *word == ";")
                    .try_for_each(|command| self.perform(command))
            })?,
            _ => self.world.inject(words)?,
        }
        Ok(())
    }

    fn client(&mut self, name: &str) -> Result<&mut (Connection, VecDeque<Pending>), String> {
        self.clients
            .get_mut(name)
            .ok_or_else(|| format!("{name} is not connected"))
    }

    fn substitute<'a>(&'a self, words: &[&'a str]) -> Vec<&'a str> {
        let meaning = |word: &&'a str| self.replies.get(*word).map_or(*word, String::as_str);
        words.iter().map(meaning).collect()
    }

    fn send(&mut self, name: &str, command: &[&str]) -> Result<Pending, String> {
        let request = arguments(&self.substitute(command)).into();
        let (connection, unexpected) = self.client(name)?;
        let pending = connection.send(&request);
        unexpected.push_back(pending.clone());
        Ok(pending)
    }

    fn expect(&mut self, name: &str, expected: &[&str]) -> Result<(), String> {
        let pending = self.client(name)?.1.pop_front().ok_or("no request is pending")?;
        let reply = pending.reply().ok_or("no reply has arrived")?;
        let (found, expected) = (written(&reply), self.substitute(expected).join(" "));
        if expected.starts_with('$') && !matches!(reply, Reply::Error(_)) {
            self.replies.insert(expected, found);
        } else if found != expected {
            return Err(format!("found {found}: {reply:?}"));
        }
        Ok(())
    }
}

impl World {
    fn id(&self, node: &str) -> Result<u64, String> {
        let id = node.parse().ok().filter(|id| self.nodes.contains_key(id));
        id.ok_or_else(|| format!("found {node}, expected a node from 1 to {}", self.nodes.len()))
    }

    fn ids_of(&self, nodes: &[&str]) -> Result<Vec<u64>, String> {
        nodes.iter().map(|node| self.id(node)).collect()
    }

    fn await_leader(&mut self, ids: &[u64]) -> Result<(), String> {
        let end = self.now + ELECTION_MAX_US;
        while !self.newest_leader().is_some_and(|leader| ids.contains(&leader)) {
            if self.now >= end {
                return Err(format!("the leader is {:?}", self.newest_leader()));
            }
            self.run_until(self.now + MS);
        }
        Ok(())
    }
}

fn number<T: FromStr>(text: &str) -> Result<T, String> {
    text.parse()
        .map_err(|_| format!("found {text}, expected a number"))
}

/// Converts a percentage to parts per million.
fn ppm(percent: &str) -> Result<i64, String> {
    let amount = percent
        .strip_suffix('%')
        .and_then(|amount| amount.parse::<f64>().ok());
    let amount = amount.filter(|amount| *amount > -100.0);
    Ok((amount.ok_or_else(|| format!("found {percent}, expected a percentage above -100%"))? * 1e4) as i64)
}

fn micros(time: &str) -> Result<u64, String> {
    let milliseconds = time.strip_suffix("ms").map(|amount| (amount, 1e3));
    let with_unit = milliseconds.or(time.strip_suffix('s').map(|amount| (amount, 1e6)));
    let micros = with_unit.and_then(|(amount, unit)| Some(amount.parse::<f64>().ok()? * unit));
    Ok(micros.ok_or_else(|| format!("found {time}, expected a time such as 20ms or 4.1s"))? as u64)
}

pub(super) fn written(reply: &Reply) -> String {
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
