//! Receives the RDB file with which a server replies to `SYNC` or `PSYNC`.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::{Bytes, BytesMut};

use super::link::Link;
use crate::base::escape::excerpt;

/// The default of Redis's `repl-timeout`.
pub(in crate::cmd) const SILENCE_LIMIT: Duration = Duration::from_secs(60);
const LINE_MAX_BYTES: usize = 4096;

/// Skips the empty lines that the source sends while it prepares a copy.
pub(in crate::cmd) async fn receive_line(link: &mut Link) -> Result<String> {
    loop {
        let input = link.input();
        let Some(end) = memchr::memchr(b'\n', input) else {
            ensure!(
                input.len() <= LINE_MAX_BYTES,
                "it does not speak Redis's replication protocol"
            );
            link.receive_bytes(Some(SILENCE_LIMIT)).await?;
            continue;
        };
        let line = input.split_to(end + 1);
        if !line.trim_ascii().is_empty() {
            return Ok(String::from_utf8_lossy(line.trim_ascii()).into());
        }
    }
}

/// Where an RDB file on the link ends.
pub(in crate::cmd) enum FileEnd {
    After(u64),
    /// The source sends nothing after the mark until it gets an acknowledgement.
    Mark(Bytes),
}

impl FileEnd {
    /// Receives the line before the file, which has either its length or the mark.
    pub(in crate::cmd) async fn receive(link: &mut Link) -> Result<FileEnd> {
        let header = receive_line(link).await?;
        if let Some(mark) = header.strip_prefix("$EOF:") {
            return Ok(FileEnd::Mark(Bytes::copy_from_slice(mark.as_bytes())));
        }
        let length = header.strip_prefix('$').and_then(|length| length.parse().ok());
        let unexpected = || format!("it sent no copy: '{}'", excerpt(header.as_bytes(), 200));
        length.map(FileEnd::After).with_context(unexpected)
    }

    /// Removes the bytes that certainly belong to the file. Also returns whether they are its last.
    pub(in crate::cmd) fn split(&mut self, input: &mut BytesMut) -> (Bytes, bool) {
        match self {
            FileEnd::After(left) => {
                let length = (*left).min(input.len() as u64);
                *left -= length;
                (input.split_to(length as usize).freeze(), *left == 0)
            }
            FileEnd::Mark(mark) => {
                let chunk = input.split_to(input.len().saturating_sub(mark.len())).freeze();
                let is_last = **input == **mark;
                if is_last {
                    input.clear();
                }
                (chunk, is_last)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_ends_at_its_length_or_its_mark_in_chunks_of_any_size() {
        for size in 1..=8 {
            for (mut end, rest) in [(FileEnd::After(4), "mark"), (FileEnd::Mark("mark".into()), "")] {
                let (mut input, mut file, mut is_complete) = (BytesMut::new(), Vec::new(), false);
                for bytes in b"filemark".chunks(size) {
                    input.extend_from_slice(bytes);
                    let (chunk, is_last) = end.split(&mut input);
                    file.extend_from_slice(&chunk);
                    is_complete = is_last;
                }
                assert_eq!(
                    (&file[..], &input[..], is_complete),
                    (&b"file"[..], rest.as_bytes(), true)
                );
            }
        }
    }
}
