//! Compares one family of commands with Redis, in RESP2 and RESP3, on random conversations. Each invalid command
//! is repeated in a transaction.

use std::collections::BTreeMap;

use raftline::unstable::base::rng::Rng;
use support::resp::Reply;

use crate::compare::shown;
use crate::generate::Request;
use crate::server::Version;
use crate::{Pair, number};

/// A command's name and arguments.
pub type Args = Vec<Vec<u8>>;

/// Expands command templates at random.
///
/// Templates are separated by semicolons, and their arguments by white space. `x|y` is a choice, `_` is no argument,
/// `''` is an empty argument, and a placeholder stands for its own templates, which may have several arguments.
pub struct Templates {
    pub rng: Rng,
    placeholders: &'static [(&'static str, &'static str)],
}

impl Templates {
    pub fn new(seed: u64, placeholders: &'static [(&'static str, &'static str)]) -> Templates {
        Templates {
            rng: Rng::new(seed),
            placeholders,
        }
    }

    /// Picks one of the templates and expands it.
    pub fn pick(&mut self, templates: &str) -> Args {
        let mut args = Vec::new();
        for choices in self.choose(templates, ';').split_whitespace() {
            let choice = self.choose(choices, '|');
            let placeholder = self.placeholders.iter().find(|(name, _)| *name == choice);
            match (placeholder, choice) {
                (Some(&(_, templates)), _) => args.extend(self.pick(templates)),
                (None, "_") => {}
                (None, "''") => args.push(Vec::new()),
                (None, literal) => args.push(literal.into()),
            }
        }
        args
    }

    fn choose<'a>(&mut self, choices: &'a str, separator: char) -> &'a str {
        let choices: Vec<&str> = choices.split(separator).collect();
        choices[self.rng.below(choices.len() as u64) as usize]
    }
}

/// A generator of conversations, and how to compare their replies.
pub struct Family {
    pub redis: Version,
    /// How many conversations a run has, unless `CONVERSATIONS` is set.
    pub conversations: u64,
    /// The names that [`Templates`] replaces, each with its templates.
    pub placeholders: &'static [(&'static str, &'static str)],
    /// Generates the commands of one connection, which starts on empty servers.
    pub conversation: fn(&mut Templates) -> Vec<Args>,
    /// Removes from a command's reply what is random, depends on the time, or is documented to differ.
    pub normalize: fn(&Args, Reply) -> Reply,
}

/// Fails if a reply differs from Redis's, and shows the shortest conversation found for each command that differs.
pub fn compare(family: &Family) {
    let Some(mut pair) = Pair::start(family.redis) else {
        return;
    };
    let (first, mut differences) = (number("SEED", 0), BTreeMap::new());
    for seed in first..first + number("CONVERSATIONS", family.conversations) {
        let protocol = if seed % 2 == 0 { "2" } else { "3" };
        let mut commands = (family.conversation)(&mut Templates::new(seed, family.placeholders));
        let mut run = |commands: &[Args]| first_difference(&mut pair, family, protocol, commands);
        let Some((at, replies)) = run(&commands) else {
            continue;
        };
        commands.truncate(at + 1);
        differences.entry(commands[at][0].clone()).or_insert_with(|| {
            for removed in (0..at).rev() {
                let shorter = [&commands[..removed], &commands[removed + 1..]].concat();
                if run(&shorter) == Some((shorter.len() - 1, replies.clone())) {
                    commands = shorter;
                }
            }
            let lines: Vec<String> = commands.into_iter().map(line).collect();
            format!("SEED={seed}, RESP{protocol}\n{}\n{replies}\n", lines.join("\n"))
        });
    }
    let all: String = differences.into_values().collect();
    assert!(all.is_empty(), "differences:\n{all}");
}

/// The index of the first command whose replies differ, and those replies.
fn first_difference(
    pair: &mut Pair,
    family: &Family,
    protocol: &str,
    commands: &[Args],
) -> Option<(usize, String)> {
    pair.both(&["RESET"]);
    pair.both(&["FLUSHALL"]);
    pair.both(&["HELLO", protocol]);
    commands.iter().enumerate().find_map(|(at, args)| {
        let replies = pair.both(args);
        let is_invalid = replies.iter().all(|reply| shown(reply).starts_with("-ERR"));
        let [mut theirs, mut ours] =
            replies.map(|reply| shown(&(family.normalize)(args, without_detail(reply))));
        if is_invalid && theirs == ours {
            [theirs, ours] = in_transaction(pair, args);
        }
        (theirs != ours).then(|| {
            (
                at,
                format!("   redis:    {theirs:.500}\n   raftline: {ours:.500}"),
            )
        })
    })
}

/// Whether each server commits a transaction with this command.
fn in_transaction(pair: &mut Pair, args: &Args) -> [String; 2] {
    pair.both(&["MULTI"]);
    pair.both(args);
    pair.both(&["EXEC"]).map(|reply| match reply {
        Reply::List(..) => "EXEC succeeds".into(),
        other => shown(&other),
    })
}

/// Our syntax errors add the argument and the usage to Redis's text.
fn without_detail(reply: Reply) -> Reply {
    match reply {
        Reply::Line(b'-', text) if text.starts_with(b"ERR syntax error") => {
            Reply::Line(b'-', "ERR syntax error".into())
        }
        other => other,
    }
}

fn line(words: Args) -> String {
    let request = Request { words, is_line: true };
    format!("> {:.200}", request.shown())
}
