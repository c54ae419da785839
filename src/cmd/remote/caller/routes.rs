//! Sends each command to the shard of its first key, for `cli` and `lock`.
//!
//! A command without a key goes to the *home* shard, that of the first address, whatever ran before it. The shard is
//! chosen before the first attempt, so all retries under one token stay in it. A transaction moves to the shard of
//! its first key, and then stays there.

use std::io;

use bytes::Bytes;

use super::batches::add_new;
use super::{CONNECT_TIMEOUT, Caller, Unreachable, begins_with, name};
use crate::base::slot::{SLOTS, SlotRange, key_slot};
use crate::client::first_key;
use crate::cmd::remote::{Affinity, Link, Reply, Request, Shard};
use crate::kv::parse_integer;

const HOME: usize = 0;

/// The commands that concern only the connection, so that they work while the home shard is down.
const IN_ANY_SHARD: &[&str] = &[
    "AUTH", "DISCARD", "HELP", "MULTI", "QUIT", "READ", "RESET", "SELECT", "UNWATCH",
];

#[derive(Debug, Default)]
pub(super) struct Routes {
    shards: Vec<Shard>,
    /// Empty unless the caller follows the slots.
    targets: Vec<Target>,
    /// The index of the target whose connection the caller holds.
    current: usize,
    /// Whether a key has fixed the shard of the transaction or the WATCH.
    is_pinned: bool,
}

/// A shard, and the connection to it while another shard is in use.
#[derive(Debug, Default)]
struct Target {
    addresses: Vec<String>,
    affinity: Affinity,
    at: usize,
    link: Option<Link>,
    /// The requests that would give a new connection the state of `link`.
    setup: Vec<Request>,
}

impl Routes {
    fn add(&mut self, addresses: &[String], affinity: Affinity) {
        self.targets.push(Target {
            addresses: addresses.to_vec(),
            affinity,
            ..Target::default()
        });
    }

    fn target_of(&self, shard: &Shard) -> Option<usize> {
        self.targets
            .iter()
            .position(|target| target.affinity.slots() == Some(shard.slots))
    }

    fn owner(&self, slot: u16) -> Option<usize> {
        self.target_of(self.shards.iter().find(|shard| shard.slots.contains(slot))?)
    }

    fn update(&mut self, shards: Vec<Shard>, known: &Affinity) {
        for shard in &shards {
            if self.target_of(shard).is_none() {
                self.add(&[], known.for_shard(shard.slots));
            }
            for (index, target) in self.targets.iter_mut().enumerate() {
                let is_listed = target
                    .addresses
                    .first()
                    .is_some_and(|first| shard.addresses.contains(first));
                let is_same = target
                    .affinity
                    .slots()
                    .map_or(is_listed, |slots| slots == shard.slots);
                // A single address means that node only.
                if is_same && (index != HOME || target.addresses.len() > 1) {
                    add_new(&mut target.addresses, &shard.addresses);
                }
            }
        }
        self.shards = shards;
    }
}

impl Caller {
    /// From now on, [`Caller::call`] chooses the shard. Other requests go to the shard that it chose last.
    pub(in crate::cmd) async fn follow_slots(&mut self) {
        if self.affinity.is_pending() {
            self.affinity = Affinity::anchored(&self.addresses);
        }
        let is_shard = self.affinity.slots().is_some();
        if is_shard && self.at != 0 {
            self.routes
                .add(&self.addresses, Affinity::anchored(&self.addresses));
            self.routes.current = HOME + 1;
        }
        self.routes.add(&self.addresses, self.affinity.clone());
        if is_shard && self.addresses.len() > 1 {
            self.refresh_routes().await;
        }
    }

    /// The slots of the shard that gets the commands without a key.
    pub(in crate::cmd) fn home_slots(&self) -> Option<SlotRange> {
        self.routes.targets.get(HOME)?.affinity.slots()
    }

    /// Sends a command to its shard.
    pub(super) async fn route(&mut self, args: &[Bytes]) -> Result<Reply, Unreachable> {
        if self.routes.targets.is_empty() || self.affinity.slots().is_none() && self.affinity.is_bound() {
            return self.send(args).await;
        }
        let slot = slot_of(args);
        if self.affinity.slots().is_some() && slot.is_some_and(|slot| self.routes.owner(slot).is_none()) {
            self.refresh_routes().await;
        }
        if let Err(error) = self.steer(args, slot).await {
            match name(args).as_slice() {
                b"EXEC" if self.awaits_exec() => self.session.on_exec_sent(),
                name => self.session.not_executed(name),
            }
            return Ok(Reply::error(format!("ERR not sent: {error}")));
        }
        let reply = self.send(args).await?;
        // After an attempt that may have been executed, the reply is UNKNOWNRESULT instead.
        if let (Some(b"MOVED"), Some(slot), false) = (reply.code(), slot, self.session.is_bound()) {
            self.refresh_routes().await;
            if let Some(owner) = self
                .routes
                .owner(slot)
                .filter(|owner| *owner != self.routes.current)
            {
                self.switch(owner);
                return self.send(args).await;
            }
        }
        Ok(reply)
    }

    /// Turns to the shard for this command, and takes an open transaction along.
    async fn steer(&mut self, args: &[Bytes], slot: Option<u16>) -> io::Result<()> {
        let (name, current, in_transaction) = (name(args), self.routes.current, self.in_transaction());
        let is_pinned = self.routes.is_pinned && self.session.is_bound();
        self.routes.is_pinned = is_pinned || slot.is_some();
        let wanted = match slot {
            Some(slot) => self.routes.owner(slot).filter(|_| !is_pinned).unwrap_or(current),
            None if begins_with(args, &["SEQ"]) => HOME,
            None if in_transaction && (is_pinned || name != b"EXEC") => current,
            None if IN_ANY_SHARD.iter().any(|other| other.as_bytes() == name) => {
                let connected = self
                    .routes
                    .targets
                    .iter()
                    .position(|target| target.link.is_some());
                connected.filter(|_| self.link.is_none()).unwrap_or(current)
            }
            None => HOME,
        };
        match (is_pinned, in_transaction) {
            _ if wanted == current => {}
            (true, _) => {
                let text = "this command belongs to the shard of the first address, but the watched or queued keys \
                            are in another shard";
                return Err(io::Error::other(text));
            }
            (false, true) => self
                .move_transaction(wanted)
                .await
                .inspect_err(|_| self.abandon())?,
            (false, false) => self.switch(wanted),
        }
        Ok(())
    }

    async fn move_transaction(&mut self, target: usize) -> io::Result<()> {
        let queued = self.session.transaction_to_retry().map(<[_]>::to_vec);
        let queued =
            queued.ok_or_else(|| io::Error::other("an earlier command of the transaction failed"))?;
        self.discard_on_server().await;
        self.switch(target);
        if self.link.is_none() {
            let opened = self
                .dial(false)
                .await
                .map_err(|_| io::Error::other("cannot reach the transaction's shard"))?;
            self.adopt(opened);
        }
        let mut link = self.link.take().ok_or(io::ErrorKind::NotConnected)?;
        // Not pipelined, because the commands after a rejected MULTI would be executed.
        for request in &queued {
            link.call(request, Some(self.limit))
                .await?
                .into_result()
                .map_err(io::Error::other)?;
        }
        self.link = Some(link);
        Ok(())
    }

    fn switch(&mut self, index: usize) {
        let setup = self.session.setup(self.session.initial_database());
        if let Some(old) = self.routes.targets.get_mut(self.routes.current) {
            old.link = self.link.take().filter(|_| !self.speaks_resp2);
            (old.at, old.setup) = (self.at, setup.clone());
        }
        if let Some(new) = self.routes.targets.get_mut(index) {
            self.link = new
                .link
                .take()
                .filter(|link| new.setup == setup && !link.is_stale());
            (self.addresses, self.affinity) = (new.addresses.clone(), new.affinity.clone());
            (self.at, self.speaks_resp2, self.routes.current) = (new.at, false, index);
        }
    }

    /// Asks the current shard for all shards. It uses a second connection, because the first may have a transaction.
    async fn refresh_routes(&mut self) {
        let limit = self.limit.min(CONNECT_TIMEOUT);
        for at in (self.at..self.addresses.len()).chain(0..self.at) {
            if let Ok(mut link) = self.open_link(at, self.limit).await
                && self.affinity.slots().is_some()
                && let Ok(shards) = Shard::list(&mut link, limit).await
            {
                self.routes.update(shards, &self.affinity);
                break;
            }
        }
        if let Some(current) = self.routes.targets.get(self.routes.current) {
            self.addresses.clone_from(&current.addresses);
        }
    }
}

/// The slot of a command's first key, shard channel or lease.
fn slot_of(args: &[Bytes]) -> Option<u16> {
    let command = if begins_with(args, &["ONCE"]) {
        args.get(2..)?
    } else {
        args
    };
    match (name(command).as_slice(), command) {
        // A session is valid only in the shard that opened it, where its ID is unique.
        (b"SEQ", _) => None,
        (b"LEASE", [.., option, key]) if option.eq_ignore_ascii_case(b"KEY") => Some(key_slot(key)),
        (b"LEASE", [_, subcommand, id]) if !subcommand.eq_ignore_ascii_case(b"GRANT") => {
            u16::try_from(parse_integer(id)? % i64::from(SLOTS)).ok()
        }
        (b"CLUSTER", [_, subcommand, slot, ..])
            if subcommand.to_ascii_uppercase().ends_with(b"KEYSINSLOT") =>
        {
            u16::try_from(parse_integer(slot)?)
                .ok()
                .filter(|slot| *slot < SLOTS)
        }
        _ => first_key(command).map(|key| key_slot(key)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_has_the_slot_of_its_first_key_channel_or_lease() {
        let slot = |line: &'static str| slot_of(&line.split(' ').map(Bytes::from).collect::<Vec<_>>());
        for line in [
            "get k",
            "ONCE t SET k v",
            "EVAL s 1 k",
            "XREAD BLOCK 0 STREAMS k $",
            "OBJECT ENCODING k",
            "WATCH k",
            "SSUBSCRIBE k",
            "SPUBLISH k m",
            "REV k",
            "LEASE GRANT 5 key k",
            "LEASE REVOKE 24013",
        ] {
            assert_eq!(slot(line), Some(key_slot(b"k")), "{line}");
        }
        for line in [
            "GET",
            "ONCE",
            "NOSUCH k",
            "EVAL s 0 k",
            "EVAL s 9 k",
            "SEQ 1 2 SET k v",
            "SEQ 1 2 EXEC",
            "SUBSCRIBE k",
            "LEASE GRANT 5",
            "LEASE INFO -1",
            "DELPREFIX k",
            "RAFT REMOVE 1",
        ] {
            assert_eq!(slot(line), None, "{line}");
        }
    }
}
