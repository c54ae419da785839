//! Salvages the highest term, its vote and the membership from a corrupt log. No entries are kept.
//!
//! A sector records its batch and how many sectors follow, but not whether it is the first. Parsing from the middle of
//! a batch would interpret client data as records. A batch is therefore read only if its start is certain: it follows
//! the previous batch, or the number of unreadable sectors equals the number of missing batches.

use std::collections::BTreeMap;
use std::path::Path;

use super::segment_ids;
use crate::raft::{EntryId, HardState, Index, Membership, Payload, Term};
use crate::storage::datadir::identity::Identity;
use crate::storage::datadir::list;
use crate::storage::error::{DiskError, OpenError};
use crate::storage::fs::{File, Fs};
use crate::storage::snapshot::{self, SnapshotReader};
use crate::storage::wal::format::{self, Record, Sector};
use crate::storage::wal::replay::{Reader, read_batch};
use crate::storage::wal::segment::Segment;

/// The state salvaged from a log.
#[derive(Debug, Default)]
pub(crate) struct Salvaged {
    /// The highest term, and the vote in it where that was found.
    pub(crate) known: HardState,
    /// The latest membership that was found.
    pub(crate) membership: Option<Membership>,
    /// All memberships found, by entry index.
    memberships: BTreeMap<Index, Membership>,
}

/// Reads the segments and the heads of the snapshots. Changes nothing.
///
/// # Errors
/// An I/O error.
pub(crate) fn read<F: Fs>(
    fs: &F,
    log: &Path,
    snapshots: &Path,
    identity: &Identity,
) -> Result<Salvaged, DiskError> {
    let mut salvaged = Salvaged::default();
    for id in segment_ids(&list(fs, log)?) {
        let (segment, _) = Segment::open_unchecked(fs, log, id)?;
        salvaged.read_segment(&segment, identity)?;
    }
    // Read snapshots last, because each log entry invalidates the memberships after it.
    for last in list(fs, snapshots)?
        .iter()
        .filter_map(|name| snapshot::parse(name))
    {
        match SnapshotReader::open(fs, snapshots, last) {
            Ok(reader) => {
                let header = reader.header();
                salvaged.know_term(header.last.term);
                let (at, membership) = (header.membership_index, header.membership.clone());
                // The snapshot proves that any membership between these indexes was replaced.
                salvaged
                    .memberships
                    .retain(|index, _| *index < at || *index > header.last.index);
                salvaged.memberships.insert(at, membership);
            }
            Err(OpenError::Disk(error)) => return Err(error),
            Err(_) => {}
        }
    }
    salvaged.membership = salvaged.memberships.pop_last().map(|(_, last)| last);
    Ok(salvaged)
}

impl Salvaged {
    /// Merges a term and vote into the known state.
    pub(crate) fn know(&mut self, found: HardState) {
        if found.term > self.known.term {
            self.known = found;
        } else if found.term == self.known.term {
            self.known.vote = self.known.vote.or(found.vote);
        }
    }

    fn know_term(&mut self, term: Term) {
        self.know(HardState { term, vote: None });
    }

    fn read_segment<F: File>(&mut self, segment: &Segment<F>, identity: &Identity) -> Result<(), DiskError> {
        let sectors = segment.sectors;
        let mut next_start = None;
        if sectors > 0
            && let Ok(header) = segment.read_header()?
        {
            if (header.node_id, header.incarnation) != (identity.node_id, identity.incarnation) {
                return Ok(());
            }
            self.know(header.hard_state);
            self.know_term(header.last.term);
            next_start = Some((1, header.first_batch));
        }
        let mut reader = Reader::new(segment);
        let mut at = 1;
        while at < sectors {
            let Sector::Current {
                batch,
                remaining,
                data,
            } = reader.sector(at)?
            else {
                at += 1;
                continue;
            };
            let first = format::first_hard_state(data);
            let begun = is_batch_start(next_start, at, batch);
            if let Some(found) = first.filter(|_| begun) {
                self.know(found);
            }
            next_start = Some((
                at.saturating_add(remaining).saturating_add(1),
                batch.saturating_add(1),
            ));
            let whole = if begun {
                read_batch(&mut reader, at, batch)?
            } else {
                None
            };
            at += whole.map_or(1, |(data, length)| {
                // Only a bug can have written a batch that does not parse.
                let records = format::read_batch(data).unwrap_or_default();
                records.into_iter().for_each(|record| self.take(record));
                length
            });
        }
        Ok(())
    }

    fn take(&mut self, record: Record) {
        match record {
            Record::HardState(hard_state) => self.know(hard_state),
            Record::Base(EntryId { term, index }) => {
                self.know_term(term);
                self.memberships.split_off(&index.next());
            }
            Record::Seal(_) => {}
            Record::Entry(entry) => {
                self.know_term(entry.id.term);
                self.memberships.split_off(&entry.id.index);
                if let Payload::Membership(membership) = entry.payload {
                    self.memberships.insert(entry.id.index, *membership);
                }
            }
        }
    }
}

/// Whether `sector` is certainly the first of its batch. `next_start` is the latest sector known to start a batch, with
/// that batch's number. If as many batches as sectors are missing since then, each of them took one sector.
fn is_batch_start(next_start: Option<(u32, u64)>, sector: u32, batch: u64) -> bool {
    let Some((next_sector, next_batch)) = next_start else {
        return sector == 1;
    };
    let missing = sector.checked_sub(next_sector).map(u64::from);
    missing.is_some() && missing == batch.checked_sub(next_batch)
}
