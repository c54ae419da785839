//! Loads the copy that a full synchronization sends, in place of the cluster's data.

use std::io::{self, BufReader, Read};

use anyhow::{Result, bail, ensure};
use bytes::{Buf, Bytes};
use indicatif::HumanBytes;

use super::queue::Message;
use super::shared::Shared;
use super::{Follower, POLL};
use crate::cmd::transfer::held::hold;
use crate::cmd::transfer::library::and_libraries;
use crate::cmd::transfer::loader::{Loader, Policy};
use crate::cmd::transfer::rdb_reader::{self, Contents};
use crate::cmd::transfer::tally::{Tally, keys};
use crate::kv::parse_integer;

const POLICY: Policy = Policy {
    overwrite: true,
    dry_run: false,
    leased_ttl: None,
};

/// Reads the chunks of one file from the queue.
struct Download<'a> {
    shared: &'a Shared,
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
            let (read, queued) = (
                HumanBytes(self.read),
                HumanBytes(self.shared.queue.unread_bytes()),
            );
            self.shared
                .show_status(format!("loading the copy: {read} done, {queued} queued"));
            match self.shared.queue.pop(POLL).map_err(io::Error::other)? {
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
    pub(super) fn load_copy(&mut self, new_history_keys: Option<u64>) -> Result<Option<Message>> {
        if let Some(left) = new_history_keys.filter(|_| self.is_whole) {
            let copied = self.writer.count_keys()?;
            ensure!(
                copied == 0 || left > copied / 2,
                "Redis has a new replication ID and only {left} of {}, as after a restart that lost its data",
                keys(copied)
            );
        }
        let shared = self.shared.clone();
        (self.copies, self.is_caught_up) = (self.copies + 1, false);
        shared.say(match self.copies {
            1 => "loading a copy from Redis",
            _ => "Redis cannot resume where the link broke; loading a new copy",
        });
        let is_first = !self.is_whole;
        let mut download = Download {
            shared: &shared,
            is_first,
            chunk: Bytes::new(),
            read: 0,
            end: None,
        };
        let cluster = self.writer.cluster().connect_again()?;
        let mut loader = Loader::in_session(cluster, self.writer.session(), POLICY)?;
        let mut tally = Tally::default();
        let loaded = self.load_file(&mut download, &mut loader, &mut tally);
        // No batch may still be in flight when the next copy clears the cluster.
        let flushed = loader.flush();
        let imported = shared.without_status(|| {
            tally.report();
            loader.finish()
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
            "--follow needs every key; delete the skipped ones from Redis, or import without --follow"
        );
        let database = contents
            .aux
            .get(b"repl-stream-db".as_slice())
            .and_then(|number| parse_integer(number));
        self.database = database.and_then(|number| number.try_into().ok()).unwrap_or(0);
        self.writer.complete_copy()?;
        (self.offset, self.verified) = (offset, None);
        (self.is_whole, self.has_new_writes) = (true, true);
        self.has_omissions = !tally.is_empty();
        shared.say(format_args!(
            "loaded {}{}",
            keys(count),
            and_libraries(contents.libraries.len())
        ));
        Ok(None)
    }

    /// Returns the number of keys in the file.
    fn load_file(
        &mut self,
        download: &mut Download<'_>,
        loader: &mut Loader,
        tally: &mut Tally,
    ) -> Result<(u64, Contents)> {
        let (mut input, mut count, mut is_cleared) = (BufReader::new(download), 0, false);
        let contents = rdb_reader::read(&mut input, tally, |mut record| {
            // Redis too ignores an empty collection in a file.
            if record.is_empty() && !record.more {
                return Ok(());
            }
            if !std::mem::replace(&mut is_cleared, true) {
                self.clear()?;
            }
            self.writer.require_database(record.database)?;
            count += u64::from(!record.more);
            self.has_field_expiries |= !record.field_expiries.is_empty();
            record.map_expiries(hold);
            loader.load(record)
        })?;
        ensure!(
            io::copy(&mut input, &mut io::sink())? == 0,
            "the copy has bytes after its end"
        );
        if !is_cleared {
            self.clear()?;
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
    fn clear(&mut self) -> Result<()> {
        self.is_whole = false;
        if self.copies > 1 {
            self.writer.delete_copy()?;
        }
        Ok(())
    }
}
