//! Members that differ from the others: by a wall clock that is far off, by free disk space, or by release.

use bytes::Bytes;
use raftline::kv::{self, Command, Control, FeatureLevel, LogEntry, Store};
use raftline::raft::{Batch, Entry, EntryId, Envelope, HardState, Index, Message, NodeId, Payload, Term};
use raftline::unstable::base::rng::Rng;
use raftline::unstable::transport::Release;

use super::{Event, Fault, MS, Mark, World, forwarding};
use crate::simulator::disk::End;
use crate::simulator::node::{EPOCH_MS, MIN_FREE_BYTES, Version};

/// The term of the log from which an upgraded cluster starts.
const OLD_TERM: Term = Term(1);

const HOUR_MS: i64 = 3_600_000;

/// Far more than drift and small jumps add up to in one run, and less than any large jump.
const TIME_ERROR_MAX_MS: u64 = 30 * 60_000;

/// The releases and feature levels of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Versions {
    /// What most users run.
    Latest,
    /// With this `cluster.max_feature_level`, as during an upgrade that keeps a rollback possible.
    Pinned(u32),
    /// The members start from a log of this level. Some run the previous release or are pinned, and are upgraded or
    /// rolled back one by one.
    Upgrading(FeatureLevel),
}

impl Versions {
    /// A new feature level changes the share of no other kind.
    pub fn any(rng: &mut Rng) -> Versions {
        match rng.below(50) {
            0..40 => Versions::Latest,
            40..45 => Versions::Pinned(FeatureLevel::FLOOR.0),
            _ => Versions::Upgrading(FeatureLevel(1 + rng.below(FeatureLevel::FLOOR.0.into()) as u32)),
        }
    }

    pub fn pinned_level(self) -> Option<u32> {
        match self {
            Versions::Pinned(level) => Some(level),
            _ => None,
        }
    }
}

pub struct Uneven {
    rng: Rng,
    /// The only node whose wall clock makes large jumps. If `None`, any clock may.
    pub wrong_clock: Option<u64>,
    has_space_faults: bool,
    pub versions: Versions,
}

impl Uneven {
    pub fn new(seed: u64, nodes: u64, versions: Versions) -> Uneven {
        let mut rng = Rng::new(Rng::new(seed.rotate_left(32) ^ 1).next_u64() ^ nodes);
        Uneven {
            wrong_clock: rng.one_in(3).then(|| 1 + rng.below(nodes)),
            has_space_faults: rng.one_in(6),
            versions,
            rng,
        }
    }

    fn pick<T: Copy>(&mut self, of: &[T]) -> T {
        of[self.rng.below(of.len() as u64) as usize]
    }
}

impl World {
    pub(super) fn begin_uneven(&mut self) {
        if let Versions::Upgrading(level) = self.uneven.versions {
            self.checker.elections.inherit(OLD_TERM);
            for node in self.nodes.values_mut() {
                node.version = self
                    .uneven
                    .pick(&[Version::Old, Version::Pinned, Version::Current]);
                let log = old_log(level, self.uneven.rng.below(3));
                node.disk.preload(&log, &mut self.uneven.rng);
            }
        }
        self.at(500 * MS, Event::Uneven);
        if self.setup.max_feature_level.is_some() && !self.uneven.rng.one_in(3) {
            let at = (1500 + self.uneven.rng.below(1000)) * MS;
            self.at(at, Event::Unpin(1));
        }
    }

    /// One step of the rolling restart that lets the level rise, while clients wait on the other nodes.
    pub(super) fn on_unpin(&mut self, id: u64) {
        if self.is_calm || !self.nodes.contains_key(&id) {
            return;
        }
        self.say(Mark::Fault, |_| {
            format!("node {id} restarts without cluster.max_feature_level")
        });
        self.setup.max_feature_level = None;
        self.strike(Fault::Stop, id, id);
        self.at(self.now + 50 * MS, Event::Start(id));
        self.at(self.now + 300 * MS, Event::Unpin(id + 1));
    }

    pub(super) fn on_uneven(&mut self) {
        if self.is_calm {
            return;
        }
        let next = self.now + self.uneven.rng.below(2000 * MS);
        self.at(next, Event::Uneven);
        let id = self.uneven.pick(&self.ids());
        if let Some(wrong) = self
            .uneven
            .wrong_clock
            .filter(|_| self.readers.store().time_ms() > 0)
        {
            // A sole voter that starts with its clock ahead sees downtime, which must not end the clients' sessions.
            let hours = self.uneven.pick(&[0, 2, -2, 240, -8760]);
            // A slow clock in a bare quorum hides a lag of log time, which a restart then takes for downtime.
            let hours = if self.time.is_synchronized {
                hours.max(0)
            } else {
                hours
            };
            self.say(Mark::Fault, |_| {
                format!("the clock of node {wrong} is off by {hours} h")
            });
            self.node(wrong).wall_offset_ms = hours * HOUR_MS;
        }
        if self.uneven.has_space_faults {
            let bytes = match self.nodes[&id].free_bytes_max {
                u64::MAX => MIN_FREE_BYTES - 1,
                low => self.uneven.pick(&[low / 4, u64::MAX]),
            };
            self.say(Mark::Fault, |_| {
                format!("node {id} has at most {bytes} bytes free")
            });
            self.node(id).limit_free_space(bytes);
            self.wake_soon(id);
        }
        match self.nodes[&id].version {
            Version::Current => {}
            _ if !self.uneven.rng.one_in(3) => self.install(id, Version::Current),
            Version::Old => self.install(id, Version::Pinned),
            // A pinned non-member does not hold the feature level back.
            Version::Pinned if self.has_always_been_member(id) => {
                self.install(id, Version::Old);
            }
            Version::Pinned => {}
        }
    }

    fn install(&mut self, id: u64, version: Version) {
        self.say(Mark::Fault, |_| format!("node {id} restarts as {version:?}"));
        if self.boot(id).is_some() {
            self.end(id, End::Killed);
        }
        self.node(id).version = version;
    }

    pub(super) fn release_of(&self, id: u64) -> Release {
        match self.nodes[&id].version {
            Version::Old => Release::new("previous", FeatureLevel::FLOOR.0),
            Version::Pinned | Version::Current => Release::current(),
        }
    }

    pub(super) fn require_level(&mut self, id: u64, level: u32) {
        assert!(
            level >= FeatureLevel::FLOOR.0,
            "feature level: node {id} admits peers of level {level}"
        );
        self.node(id).required_level = level;
        for ((from, to), _) in self.network.partners(id) {
            self.upgrade_rejected(from, to);
        }
    }

    /// Checks that a leader's first entry after its no-op is the raise, if it needs one. Both leave together.
    pub(super) fn check_raise(&self, envelope: &Envelope) {
        let Message::AppendEntries(append) = &envelope.message else {
            return;
        };
        let Some(machine) = self.nodes[&envelope.from.0]
            .process
            .as_ref()
            .map(|process| process.machine())
        else {
            return;
        };
        let (raft, has_own) = (
            machine.raft(),
            append.entries.iter().any(|entry| entry.id.term == envelope.term),
        );
        if !has_own || !raft.is_leader() || machine.versions().level >= FeatureLevel::FLOOR {
            return;
        }
        let mut unapplied = (machine.applied().0.0 + 1..).map_while(|index| raft.log().entry(Index(index)));
        assert!(
            unapplied.any(|entry| raised_level(&entry.payload) >= Some(FeatureLevel::FLOOR)),
            "feature level: leader {} sends entries of its term, and has not raised the level",
            envelope.from
        );
    }

    /// Checks that a node forwards no write before it has applied the floor: its leader could be below that level.
    pub(super) fn check_gate(&self, id: u64, order: &Bytes) {
        let level = self.nodes[&id]
            .process
            .as_ref()
            .map(|process| process.machine().versions().level);
        assert!(
            !forwarding::is_stream_write(order) || level.is_none_or(|level| level >= FeatureLevel::FLOOR),
            "feature level: node {id} forwards a write at level {level:?}"
        );
    }

    /// The transport rejects an old node once the level has risen, and the operator then upgrades it.
    pub(super) fn upgrade_rejected(&mut self, a: u64, b: u64) {
        for (old, other) in [(a, b), (b, a)] {
            let is_old = self
                .nodes
                .get(&old)
                .is_some_and(|node| node.version == Version::Old);
            if is_old
                && self
                    .nodes
                    .get(&other)
                    .is_some_and(|node| node.required_level > FeatureLevel::FLOOR.0)
            {
                self.install(old, Version::Current);
            }
        }
    }

    /// Checks that an old node is never sent an entry that it cannot decode.
    pub(super) fn check_readable(&self, envelope: &Envelope) {
        let Message::AppendEntries(append) = &envelope.message else {
            return;
        };
        if self.nodes[&envelope.to.0].version != Version::Old {
            return;
        }
        for entry in &append.entries {
            assert!(
                raised_level(&entry.payload) <= Some(FeatureLevel::FLOOR),
                "feature level: node {} sends entry {} to node {}, which cannot read it",
                envelope.from,
                entry.id,
                envelope.to
            );
        }
    }

    /// Checks the committed state against true time and against the members' versions.
    pub(super) fn check_time_and_level(&self) {
        let store: &Store = self.readers.store();
        if self
            .uneven
            .wrong_clock
            .is_some_and(|id| !self.has_been_sole_voter(id))
            && store.time_ms() > 0
        {
            let error_ms = store.time_ms().abs_diff(EPOCH_MS + self.now / MS);
            assert!(
                error_ms.max(store.clock_offset_ms().unsigned_abs()) < TIME_ERROR_MAX_MS,
                "one clock does not move time: log time is off by {error_ms} ms, with an offset of {} ms",
                store.clock_offset_ms()
            );
        }
        if store.level() > FeatureLevel::FLOOR {
            for node in self
                .nodes
                .values()
                .filter(|node| node.version != Version::Current)
            {
                assert!(
                    !self.has_always_been_member(node.id),
                    "feature level: it has risen although node {} is {:?}",
                    node.id,
                    node.version
                );
            }
        }
    }

    /// The clock of a sole voter is a majority, so it may move time.
    pub(super) fn has_been_sole_voter(&self, id: u64) -> bool {
        let mut memberships = self.checker.memberships.iter();
        memberships.any(|membership| membership.voters.iter().eq([&NodeId(id)]))
    }

    pub(super) fn has_always_been_member(&self, id: u64) -> bool {
        self.checker
            .memberships
            .iter()
            .all(|membership| membership.contains(NodeId(id)))
    }
}

fn raised_level(payload: &Payload) -> Option<FeatureLevel> {
    let Payload::Command(bytes) = payload else {
        return None;
    };
    match kv::decode_control(bytes)? {
        Control::RaiseLevel(level) => Some(level),
        _ => None,
    }
}

/// The log of a cluster at this level, which ends with some writes that other members may lack.
fn old_log(level: FeatureLevel, writes: u64) -> Batch {
    let founding = [
        LogEntry::Control(Control::RaiseLevel(level)),
        LogEntry::Write(Command::Bootstrap { cluster_id: [7; 16] }.into()),
    ];
    let writes = (0..writes).map(|_| LogEntry::Write(Command::FlushAll.into()));
    let commands = founding.into_iter().chain(writes);
    let payloads = commands.map(|entry| Payload::Command(entry.encode(EPOCH_MS - 2000)));
    let (term, payloads) = (OLD_TERM, [Payload::Noop].into_iter().chain(payloads));
    let entry = |(index, payload)| Entry {
        id: EntryId { term, index },
        payload,
    };
    Batch {
        install: None,
        hard_state: Some(HardState { term, vote: None }),
        entries: (1..).map(Index).zip(payloads).map(entry).collect(),
    }
}
