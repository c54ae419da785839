//! Rebuilds an earlier state from the history in a data directory, for `raftline backup --until` and `raftline undo`.

mod memory;
#[cfg(test)]
mod tests;

use std::ops::ControlFlow;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, bail};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use crate::base::units::{parse_duration, timestamp};
use crate::kv::{Control, Deleted, Store, decode_control, decode_time};
use crate::node::{SnapshotError, read_snapshot};
use crate::raft::{Entry, Index, Payload};
use crate::storage::fs::{FrozenFs, Fs};
use crate::storage::{HistoryReader, LogState, OpenError, Point};

/// How long a running node may take to learn and record that an entry is committed.
const PATIENCE: Duration = Duration::from_secs(2);
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// The last moment that a state includes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Until {
    Revision(u64),
    /// Unix time in milliseconds.
    Time(u64),
}

impl Until {
    /// Parses a revision, an RFC 3339 time or an age.
    pub(super) fn parse(text: &str) -> Result<Until, String> {
        if let Ok(revision) = text.parse() {
            return Ok(Until::Revision(revision));
        }
        let ms = |time: OffsetDateTime| time.unix_timestamp_nanos() / 1_000_000;
        let time_ms = match (OffsetDateTime::parse(text, &Rfc3339), parse_duration(text)) {
            (Ok(time), _) => ms(time),
            (_, Some(age)) => ms(OffsetDateTime::now_utc()) - age.as_millis().cast_signed(),
            _ => {
                let text = "expected a revision such as 4711, a time with its zone such as 2026-03-01T14:30:00Z, or \
                     an age such as 10m";
                return Err(text.into());
            }
        };
        Ok(Until::Time(u64::try_from(time_ms).unwrap_or(0)))
    }

    fn includes(self, position: Position) -> bool {
        match self {
            Until::Revision(revision) => position.revision <= revision,
            Until::Time(time_ms) => position.time_ms <= time_ms,
        }
    }

    fn is_at(self, position: Position) -> bool {
        self == Until::Revision(position.revision) || self == Until::Time(position.time_ms)
    }
}

impl std::fmt::Display for Until {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Until::Revision(revision) => write!(f, "revision {revision}"),
            Until::Time(time_ms) => f.write_str(&timestamp(*time_ms)),
        }
    }
}

/// A revision and its cluster time, which is 0 before the first command.
#[derive(Clone, Copy, Debug)]
struct Position {
    revision: u64,
    time_ms: u64,
}

impl Position {
    fn of(store: &Store) -> Position {
        Position {
            revision: store.applied(),
            time_ms: store.unix_ms(store.time_ms()),
        }
    }

    fn of_snapshot(point: &Point) -> Position {
        Position {
            revision: point.last.index.0,
            time_ms: point.time_ms,
        }
    }

    /// The position that `store` would have after its next entry.
    fn after(store: &Store, entry: &Entry) -> Position {
        let (time_ms, control) = match &entry.payload {
            Payload::Command(bytes) => (decode_time(bytes), decode_control(bytes)),
            Payload::Noop | Payload::Membership(_) => (None, None),
        };
        let offset_ms = match control {
            Some(Control::SetClockOffset(offset_ms)) => offset_ms,
            _ => store.clock_offset_ms(),
        };
        Position {
            revision: entry.id.index.0,
            time_ms: time_ms
                .unwrap_or(0)
                .max(store.time_ms())
                .saturating_add_signed(offset_ms),
        }
    }
}

impl std::fmt::Display for Position {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "revision {}", self.revision)?;
        match self.time_ms {
            0 => Ok(()),
            time_ms => write!(f, " ({})", timestamp(time_ms)),
        }
    }
}

/// A point before the history, or in a gap of it. Unlike other errors, it does not go away on a second attempt.
#[derive(Debug, thiserror::Error)]
#[error(
    "{0} is not in this node's history; the earliest point after it is {1}. Another node may reach further back"
)]
struct TooEarly(Until, Position);

/// Returns the committed state as of `until`. The node may be running. If memory is short, the process starts again
/// or exits.
pub(super) fn state_until(dir: &Path, until: Until) -> anyhow::Result<Store> {
    memory::supervise(until, "no backup was made", |until| {
        with_retries(|| dir.is_dir(), || rebuild(FrozenFs, dir, until))
    })
}

/// Runs `work`, which rebuilds states at fixed revisions, under the same memory limits as [`state_until`].
pub(super) fn within_memory<T>(outcome: &str, work: impl FnOnce() -> anyhow::Result<T>) -> anyhow::Result<T> {
    memory::supervise(Until::Revision(0), outcome, |_| work())
}

/// Returns the keys that the entry at `revision` deleted, if any. `fs` has a data directory as its root.
pub(super) fn deleted_at<F: Fs>(fs: &F, revision: u64) -> anyhow::Result<Option<Deleted>> {
    let (dir, before) = (Path::new(""), revision.saturating_sub(1));
    let attempt = || {
        let store = rebuild(fs.clone(), dir, Until::Revision(before))?;
        let mut next = None;
        let read = open(fs.clone(), dir)?.read_committed(Index(before), Index(revision), |entry| {
            next = Some(entry.payload);
            ControlFlow::Break(())
        });
        read.map_err(unreadable)?;
        match next.with_context(|| format!("revision {revision} is not in this node's history"))? {
            Payload::Command(bytes) => Ok(Deleted::by(store, bytes)?),
            Payload::Noop | Payload::Membership(_) => Ok(None),
        }
    };
    with_retries(|| true, attempt)
}

/// Applies the later entries, at least up to `latest`.
pub(super) fn follow<F: Fs>(fs: &F, deleted: &mut Deleted, latest: u64) -> anyhow::Result<()> {
    let attempt = || {
        let (history, mut outcome) = (open(fs.clone(), Path::new(""))?, Ok(()));
        let read = history.read_committed(Index(deleted.applied()), Index(latest), |entry| {
            outcome = deleted.follow(match entry.payload {
                Payload::Command(bytes) => Some(bytes),
                Payload::Noop | Payload::Membership(_) => None,
            });
            outcome
                .as_ref()
                .map_or(ControlFlow::Break(()), |()| ControlFlow::Continue(()))
        });
        outcome?;
        if deleted.applied() < latest {
            read.map_err(unreadable)?;
            bail!(
                "this node's history ends at revision {} of {latest}",
                deleted.applied()
            );
        }
        Ok(())
    };
    with_retries(|| true, attempt)
}

/// A running node may not have marked an entry as committed yet, or may replace the files that an attempt has listed.
fn with_retries<T>(
    may_succeed: impl Fn() -> bool,
    mut attempt: impl FnMut() -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let deadline = Instant::now() + PATIENCE;
    loop {
        let is_last = Instant::now() >= deadline;
        match attempt() {
            Err(error) if !is_last && !error.is::<TooEarly>() && may_succeed() => {
                std::thread::sleep(RETRY_INTERVAL)
            }
            rebuilt => return rebuilt,
        }
    }
}

fn open<F: Fs>(fs: F, dir: &Path) -> anyhow::Result<HistoryReader<F>> {
    let history = HistoryReader::open(fs, dir).map_err(unreadable)?;
    let history =
        history.with_context(|| format!("{} is not the data directory of a node", dir.display()))?;
    if history.identity().log != LogState::Whole {
        bail!("this node is being rebuilt and has no history; use another node's data directory");
    }
    Ok(history)
}

fn rebuild<F: Fs>(fs: F, dir: &Path, until: Until) -> anyhow::Result<Store> {
    let history = open(fs, dir)?;
    let snapshots = history.snapshots();
    let is_included = |point: &&Point| until.includes(Position::of_snapshot(point));
    let (earlier, later) = snapshots.split_at(snapshots.iter().take_while(is_included).count());
    let later = later.first().map(Position::of_snapshot);
    let (mut store, failure) = load_newest(&history, earlier);
    let needed = match until {
        Until::Revision(revision) => revision,
        Until::Time(_) => later.map_or(u64::MAX, |later| later.revision),
    };
    let excluded = advance(&history, &mut store, until, Index(needed))?;
    let reached = Position::of(&store);
    let is_empty = match until {
        Until::Revision(_) => reached.revision == 0,
        Until::Time(_) => reached.time_ms == 0,
    };
    if !is_empty && until.includes(reached) && (excluded.is_some() || until.is_at(reached)) {
        return Ok(store);
    }
    match (failure, excluded.or(later)) {
        (Some(failure), _) => Err(failure),
        (None, Some(earliest)) => Err(TooEarly(until, earliest).into()),
        (None, None) => bail!(
            "{until} is not in this node's history; the latest point that it knows to be committed is {reached}"
        ),
    }
}

/// Loads the newest of these snapshots that is intact, or else the empty state. Also returns the first failure.
fn load_newest<F: Fs>(history: &HistoryReader<F>, snapshots: &[Point]) -> (Store, Option<anyhow::Error>) {
    let own = history.identity().cluster_id;
    let mut failure = None;
    for point in snapshots.iter().rev() {
        let reader = history.open_snapshot(point.last).map_err(SnapshotError::from);
        let error = match reader.and_then(read_snapshot) {
            Ok(store)
                if store
                    .cluster_id()
                    .zip(own)
                    .is_none_or(|(found, own)| found == own) =>
            {
                return (store, failure);
            }
            Ok(_) => anyhow!(
                "the snapshot up to entry {} belongs to another cluster",
                point.last
            ),
            Err(SnapshotError::Open(error)) => unreadable(error),
            Err(error) => error.into(),
        };
        failure.get_or_insert(error);
    }
    (Store::new(), failure)
}

/// Applies the committed entries that `until` includes. Returns the first one that it excludes, if that was read.
fn advance<F: Fs>(
    history: &HistoryReader<F>,
    store: &mut Store,
    until: Until,
    needed: Index,
) -> anyhow::Result<Option<Position>> {
    let mut outcome = Ok(None);
    let is_done = |store: &Store| store.applied() > 0 && until == Until::Revision(store.applied());
    if is_done(store) {
        return outcome;
    }
    let read = history.read_committed(Index(store.applied()), needed, |entry| {
        let (position, id) = (Position::after(store, &entry), entry.id);
        match entry.payload {
            _ if !until.includes(position) => outcome = Ok(Some(position)),
            Payload::Command(bytes) => {
                let replayed = store.replay(id.index.0, bytes).map(|_| None);
                outcome = replayed.with_context(|| format!("cannot decode log entry {id}"));
            }
            Payload::Noop | Payload::Membership(_) => store.advance(id.index.0),
        }
        match outcome {
            Ok(None) if !is_done(store) => ControlFlow::Continue(()),
            _ => ControlFlow::Break(()),
        }
    });
    read.map_err(unreadable)?;
    outcome
}

/// The default text for corruption says that the node cannot start, which is not true of its history.
fn unreadable(error: OpenError) -> anyhow::Error {
    match error {
        OpenError::Damage(damage) => anyhow!("{damage}; use another node's data directory"),
        error => error.into(),
    }
}
