//! `--rdb`: asks the server for its dump, with the requests of Redis's client.

use std::fs::File;
use std::io::{self, Write};
use std::path::Path;

use anyhow::{Context, Result};
use tokio::runtime::Runtime;

use super::{Options, open};
use crate::cmd::backup::is_stdout;
use crate::cmd::remote::replication::FileEnd;
use crate::cmd::remote::{Download, request};
use crate::cmd::transfer::export::replace;

/// A file is replaced only once the dump is complete.
pub(super) fn save(runtime: &Runtime, options: &Options, path: &Path) -> Result<()> {
    let write = |out: &mut dyn Write| runtime.block_on(receive(options, out));
    let saved = if is_stdout(path) {
        write(&mut io::stdout())
    } else if path.exists() && !path.is_file() {
        File::create(path)
            .map_err(Into::into)
            .and_then(|mut stream| write(&mut stream))
    } else {
        replace(path, |mut file| write(&mut file))
    };
    let size = saved.with_context(|| format!("cannot save a dump to {}", path.display()))?;
    writeln!(io::stderr(), "Transfer finished with success after {size} bytes").ok();
    Ok(())
}

/// Returns the size of the dump.
async fn receive(options: &Options, out: &mut dyn Write) -> Result<u64> {
    let mut link = open(options, &options.address()).await?;
    // A server that rejects an option may still send the dump.
    let announcements = [
        request!["REPLCONF", "capa", "eof"],
        request!["REPLCONF", "rdb-only", "1"],
    ];
    link.pipeline(&announcements, Some(Download::TIMEOUT)).await?;
    link.send(&[request!["SYNC"]]).await?;
    let (mut end, mut size) = (FileEnd::receive(&mut link).await?, 0);
    loop {
        let (chunk, is_last) = end.split(link.input());
        out.write_all(&chunk)?;
        size += chunk.len() as u64;
        if is_last {
            out.flush()?;
            return Ok(size);
        }
        link.receive_bytes(Some(Download::TIMEOUT)).await?;
    }
}
