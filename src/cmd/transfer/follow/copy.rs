//! Loads the copy that a full synchronization sends, in place of the data that the cluster has from that server.

use std::io::{self, BufReader, Read};

use anyhow::{Result, bail, ensure};
use bytes::{Buf, Bytes};
use indicatif::HumanBytes;

use super::queue::{Message, Queue};
use super::shared::Shared;
use super::source::Source;
use super::writer::Writer;
use super::{Follower, POLL};
use crate::cmd::transfer::held::hold;
use crate::cmd::transfer::library::and_libraries;
use crate::cmd::transfer::loader::{Loader, Policy};
use crate::cmd::transfer::loaders::Loaders;
use crate::cmd::transfer::rdb_reader::{self, Contents};
use crate::cmd::transfer::tally::{Tally, keys};

const POLICY: Policy = Policy {
    overwrite: true,
    compares: false,
    dry_run: false,
    leased_ttl: None,
};

/// Reads the chunks of one file from the queue.
struct Download<'a> {
    shared: &'a Shared,
    queue: &'a Queue,
    /// Whether the cluster has had no complete copy. A stop then does not wait for this one.
    is_first: bool,
    chunk: Bytes,
    read: u64,
    /// The message after the last chunk.
    end: Option<Message>,
}

impl Read for Download<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.chunk.is_empty() && self.end.is_none() {
            if self.shared.is_aborted() || (self.is_first && self.shared.stop_requested().is_some()) {
                return Err(io::Error::other("the import was stopped"));
            }
            let (read, queued) = (HumanBytes(self.read), HumanBytes(self.queue.unread_bytes()));
            self.shared
                .show_status(format!("loading the copy: {read} done, {queued} queued"));
            match self.queue.pop(POLL).map_err(io::Error::other)? {
                Some(Message::Chunk(chunk)) => self.chunk = chunk,
                other => self.end = other,
            }
        }
        let count = self.chunk.as_ref().read(buffer)?;
        self.chunk.advance(count);
        self.read += count as u64;
        Ok(count)
    }
}

impl Follower {
    /// Loads the copy that has begun. Returns the start of the next one if the link broke meanwhile.
    pub(super) fn load_copy(
        &mut self,
        source: &mut Source,
        new_history_keys: Option<u64>,
    ) -> Result<Option<Message>> {
        let (shared, feed, name) = (self.shared.clone(), source.feed.clone(), source.feed.name());
        if let Some(left) = new_history_keys.filter(|_| source.is_whole) {
            let copied = self.writers.count_keys(feed.slots.as_ref())?;
            ensure!(
                copied == 0 || left > copied / 2,
                "{name} has a new replication ID and only {left} of {}, as after a restart that lost its data",
                keys(copied)
            );
        }
        (source.copies, self.is_caught_up) = (source.copies + 1, false);
        shared.say(match source.copies {
            1 => format!("loading a copy from {name}"),
            _ => format!("{name} cannot resume where the link broke; loading a new copy"),
        });
        let mut download = Download {
            shared: &shared,
            queue: &feed.queue,
            is_first: !self.is_whole(),
            chunk: Bytes::new(),
            read: 0,
            end: None,
        };
        let open = |writer: &mut Writer| {
            Loader::in_session(writer.cluster().connect_again()?, writer.session(), POLICY)
        };
        let mut loader = Loaders(self.writers.0.iter_mut().map(open).collect::<Result<_>>()?);
        let mut tally = Tally::default();
        let loaded = self.load_file(source, &mut download, &mut loader, &mut tally);
        // No batch may still be in flight when the next copy clears the cluster.
        let flushed = loader.flush();
        let imported = shared.without_status(|| {
            tally.report();
            loader.0.iter_mut().map(Loader::finish).sum::<u64>()
        });
        if matches!(download.end, Some(Message::Copy { .. })) {
            return flushed.map(|()| download.end);
        }
        let (count, contents) = loaded?;
        flushed?;
        let Some(Message::CopyEnd { offset }) = download.end else {
            bail!("the copy has no end")
        };
        ensure!(
            imported == count && !tally.has_skipped(),
            "--follow needs every key; to leave out the skipped ones, stop the writers and import without --follow"
        );
        let libraries = and_libraries(contents.libraries.len());
        if self.missing_copies == 1 {
            self.writers.each(Writer::complete_copy)?;
        }
        self.missing_copies -= 1;
        source.on_copy(contents, offset, !tally.is_empty());
        shared.say(format_args!("loaded {}{libraries}", keys(count)));
        Ok(None)
    }

    /// Returns the number of keys in the file.
    fn load_file(
        &mut self,
        source: &mut Source,
        download: &mut Download<'_>,
        loader: &mut Loaders,
        tally: &mut Tally,
    ) -> Result<(u64, Contents)> {
        let (mut input, mut count, mut is_cleared) = (BufReader::new(download), 0, false);
        let contents = rdb_reader::read(&mut input, tally, |mut record| {
            // Redis too ignores an empty collection in a file.
            if record.is_empty() && !record.more {
                return Ok(());
            }
            if !std::mem::replace(&mut is_cleared, true) {
                self.clear(source)?;
            }
            source.feed.check_key(&record.key)?;
            self.writers
                .each(|writer| writer.require_database(record.database))?;
            count += u64::from(!record.more);
            source.has_field_expiries |= !record.field_expiries.is_empty();
            record.map_expiries(hold);
            loader.load(record)
        })?;
        ensure!(
            io::copy(&mut input, &mut io::sink())? == 0,
            "the copy has bytes after its end"
        );
        if !is_cleared {
            self.clear(source)?;
        }
        loader.flush()?;
        let libraries = loader.load_libraries(&contents.libraries)?;
        ensure!(
            libraries == contents.libraries.len(),
            "--follow needs every function library"
        );
        Ok((count, contents))
    }

    /// Deletes the previous copy.
    fn clear(&mut self, source: &mut Source) -> Result<()> {
        self.missing_copies += usize::from(std::mem::take(&mut source.is_whole));
        match &source.feed.slots {
            _ if source.copies == 1 => Ok(()),
            None => self.writers.each(Writer::delete_copy),
            Some(slots) => {
                self.writers.each(Writer::reopen_copy)?;
                self.writers.delete_keys(slots, None)
            }
        }
    }
}
