//! Checks that an import would leave out no key of an RDB file, for a node that takes the place of its server.

use std::path::Path;

use anyhow::{Result, bail};

use super::file::{self, Format};
use super::record::Record;
use super::tally::Tally;
use crate::kv::SizeLimits;

/// Reads the whole file, and returns its number of function libraries.
pub(in crate::cmd) fn check(path: &Path) -> Result<usize> {
    let (mut unreadable, mut oversized) = (Tally::default(), Tally::default());
    let measure = |record: Record| -> Result<()> {
        for chunk in record.into_requests(0, SizeLimits::LATEST) {
            if chunk.check_limits(SizeLimits::LATEST).is_err() {
                oversized.skip(&chunk.key, "key or value outside the size limits");
            }
        }
        Ok(())
    };
    let libraries = file::read(&file::open(path)?, Some(Format::Rdb), &mut unreadable, measure)?;
    if unreadable.has_skipped() || oversized.has_skipped() {
        unreadable.report();
        oversized.report();
        bail!(
            "it has keys that raftline cannot store. To do without them, delete them in Redis, or move the file \
             away, start the server, and load the other keys with `raftline import FILE`"
        );
    }
    Ok(libraries.len())
}
