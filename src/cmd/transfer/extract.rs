//! Chosen keys of rebuilt states, which `raftline undo` keeps in a temporary file and then imports.

use std::fs::File;
use std::io::{BufRead, BufReader, BufWriter, Seek, Write};
use std::time::Duration;

use anyhow::{Context, Result};

use super::file::temporary;
use super::jsonl::{self, Parsed};
use super::loader::Policy;
use super::loaders::Loaders;
use super::record::Record;
use super::server::Cluster;
use super::{backup, tally};
use crate::cmd::{Failure, NodeArguments, progress};
use crate::kv::View;

const CANNOT_USE: &str = "cannot use a temporary file; check the free space in TMPDIR";

/// Records as JSON Lines. An empty line ends those of one state.
pub(in crate::cmd) struct Extract {
    file: File,
    keys: u64,
    overwrite: bool,
    leased_ttl: Option<Duration>,
}

impl Extract {
    pub(in crate::cmd) fn new(overwrite: bool, leased_ttl: Option<Duration>) -> Result<Extract> {
        Ok(Extract {
            file: temporary()?,
            keys: 0,
            overwrite,
            leased_ttl,
        })
    }

    /// Adds the keys for which `route` names a destination. It gets the database and the name of each key once.
    pub(in crate::cmd) fn add(
        &mut self,
        state: &View,
        route: &mut dyn FnMut(u32, &[u8]) -> Option<u32>,
    ) -> Result<()> {
        let (mut out, mut chunks) = (BufWriter::new(&self.file), state.chunks());
        let (mut is_first, mut destination) = (true, None);
        let mut sink = |record: Record| {
            if std::mem::replace(&mut is_first, !record.more) {
                destination = route(record.database, &record.key);
                self.keys += u64::from(destination.is_some());
            }
            let write = |database| jsonl::write(&Record { database, ..record }, &mut out);
            destination.map_or(Ok(()), write).context(CANNOT_USE)
        };
        backup::read(|| Ok(chunks.next()), &mut sink)?;
        out.write_all(b"\n")
            .and_then(|()| out.flush())
            .context(CANNOT_USE)
    }

    /// Imports the states in order, and reports the skipped keys. Returns the number of the others.
    pub(in crate::cmd) fn import(&self, nodes: &NodeArguments, dry_run: bool) -> Result<u64, Failure> {
        let policy = Policy {
            overwrite: self.overwrite,
            dry_run,
            leased_ttl: self.leased_ttl,
        };
        let mut loaders = Loaders::new(Cluster::connect(nodes, "undo")?, policy)?;
        let result = self.load(&mut loaders, if dry_run { "comparing" } else { "restoring" });
        let count = loaders.close();
        result.with_context(|| match dry_run {
            true => "nothing was restored".into(),
            false => format!("the undo stopped after {}; run it again", tally::keys(count)),
        })?;
        Ok(count)
    }

    fn load(&self, loaders: &mut Loaders, action: &'static str) -> Result<()> {
        let (bar, mut file) = (progress::bar(action, self.keys), &self.file);
        file.rewind().context(CANNOT_USE)?;
        for line in BufReader::new(file).split(b'\n') {
            let line = line.context(CANNOT_USE)?;
            if line.is_empty() {
                loaders.flush()?;
            } else if let Parsed::Record(record) = jsonl::parse(&line)? {
                bar.inc(u64::from(!record.more));
                loaders.load(record)?;
            }
        }
        Ok(())
    }
}
