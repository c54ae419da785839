//! The commands of a script for the clients of a proxy.
//!
//! `connect CLIENT proxy` opens one. `send`, `call`, `waiting` and `close` work as for other clients. `expect` also
//! takes a subscriber's messages, and waits for up to 10 s. A long reply may be given by its length, as in
//! `50000 bytes`.
//!
//! | Command | Effect |
//! | --- | --- |
//! | `hold CLIENT` | The further output of its current link does not reach the proxy. |
//! | `stall CLIENT` | The further input of that link reaches the node only after the proxy has given it up. |
//! | `unlink CLIENT` | The proxy sees that link fail. |
//! | `proxy lingers`, `proxy flushes` | The nodes hear nothing more from links that are given up, or hear the rest. |
//! | `proxy loses NODE` | The proxy exchanges no packets with this node, until `proxy flushes`. |

use super::{ELECTION_MAX_US, written};
use crate::simulator::proxy::{Relayed, Upstream};
use crate::simulator::world::{MS, World};

impl World {
    pub(super) fn concerns_proxy(&self, words: &[&str]) -> bool {
        let is_relayed = |name: &&str| self.proxy.iter().any(|proxy| proxy.clients.contains_key(*name));
        matches!(words, ["proxy", ..] | ["connect", _, "proxy"]) || words.get(1).is_some_and(is_relayed)
    }

    pub(super) fn perform_relayed(&mut self, words: &[&str]) -> Result<(), String> {
        self.note_trouble(self.now);
        match *words {
            ["proxy", "lingers"] => self.proxy().holds_abandoned = true,
            ["proxy", "flushes"] => {
                (self.proxy().holds_abandoned, self.proxy().unreachable) = Default::default()
            }
            ["proxy", "loses", node] => {
                let id = self.id(node)?;
                self.proxy().unreachable.insert(id);
            }
            ["connect", name, "proxy"] => {
                let mut rng = raftline::unstable::base::rng::Rng::new(self.rng.next_u64());
                self.proxy().accept(name, &mut rng);
            }
            ["send", name, ref command @ ..] => self.relayed(name).send(command),
            ["expect", name, ref reply @ ..] => self.expect_relayed(name, reply)?,
            ["call", name, ref rest @ ..] => {
                let arrow = rest
                    .iter()
                    .position(|word| *word == "->")
                    .ok_or("expected `->`")?;
                self.relayed(name).send(&rest[..arrow]);
                self.expect_relayed(name, &rest[arrow + 1..])?;
            }
            ["waiting", name] => self
                .next_relayed(name)
                .map_or(Ok(()), |(_, details)| Err(details))?,
            ["close", name] => self.relayed(name).leave(),
            ["hold", name] => self.link_of(name)?.holds_output = true,
            ["stall", name] => self.link_of(name)?.holds_input = true,
            ["unlink", name] => self.link_of(name)?.is_broken = true,
            _ => return Err("unknown command".into()),
        }
        Ok(())
    }

    fn relayed(&mut self, name: &str) -> &mut Relayed {
        self.proxy().clients.get_mut(name).expect("it has connected")
    }

    fn link_of(&mut self, name: &str) -> Result<&mut Upstream, String> {
        self.relayed(name)
            .link
            .as_mut()
            .ok_or_else(|| format!("{name} has no link"))
    }

    /// What has arrived next, as a script writes it and in full.
    fn next_relayed(&mut self, name: &str) -> Option<(String, String)> {
        let client = self.relayed(name);
        let reply = client
            .replies
            .pop_front()
            .map(|reply| (written(&reply), format!("found {reply:?}")));
        reply.or(client
            .close
            .map(|close| ("closed".into(), format!("found a close: {close:?}"))))
    }

    fn expect_relayed(&mut self, name: &str, expected: &[&str]) -> Result<(), String> {
        let end = self.now + ELECTION_MAX_US;
        while self.now < end {
            match self.next_relayed(name) {
                Some((found, _)) if found == expected.join(" ") => return Ok(()),
                Some((found, _)) if expected == [&found.len().to_string(), "bytes"] => return Ok(()),
                Some((_, details)) => return Err(details),
                None => self.run_until(self.now + MS),
            }
        }
        Err("no reply has arrived".into())
    }
}
