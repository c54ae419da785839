//! Recognizes files by their first bytes, so that a subcommand can say what it was given in place of its input.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use anyhow::{Result, bail};

use crate::base::text::without_mark;
use crate::kv::rdb::file_version;

/// Enough for the signature of a tar archive, which is the latest.
const HEAD_BYTES: u64 = 512;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FileKind {
    Backup,
    LogSegment,
    Rdb,
    /// An append-only file, or input for `redis-cli --pipe`.
    Resp,
    AofManifest,
    EtcdSnapshot,
    /// With the format, and the command that writes its content to standard output.
    Compressed(&'static str, &'static str),
    Tar,
    Json,
}

impl FileKind {
    pub(super) fn of(head: &[u8]) -> Option<FileKind> {
        let has =
            |at: usize, signature: &[u8]| head.get(at..).is_some_and(|rest| rest.starts_with(signature));
        let text = without_mark(head).trim_ascii_start();
        Some(match head {
            [0x1f, 0x8b, ..] => FileKind::Compressed("gzip", "zcat"),
            [0x28, 0xb5, 0x2f, 0xfd, ..] => FileKind::Compressed("zstd", "zstdcat"),
            [0x04, 0x22, 0x4d, 0x18, ..] => FileKind::Compressed("lz4", "lz4cat"),
            _ if has(0, b"\xfd7zXZ\0") => FileKind::Compressed("xz", "xzcat"),
            _ if has(0, b"BZh") && has(4, b"1AY&SY") => FileKind::Compressed("bzip2", "bzcat"),
            _ if has(0, b"PK\x03\x04") => FileKind::Compressed("zip", "unzip -p"),
            _ if has(0, b"raftsnap") => FileKind::Backup,
            _ if has(0, b"raftlog\n") => FileKind::LogSegment,
            _ if file_version(head).is_some() => FileKind::Rdb,
            // The first page of a bbolt database.
            _ if has(0, &[0; 8]) && has(16, b"\xed\xda\x0c\xed") => FileKind::EtcdSnapshot,
            _ if has(257, b"ustar\0") || has(257, b"ustar  \0") => FileKind::Tar,
            _ if starts_resp_request(text) || has(0, b"#TS:") => FileKind::Resp,
            _ if has(0, b"file ") && memchr::memmem::find(head, b" seq ").is_some() => FileKind::AofManifest,
            _ if matches!(text, [b'{' | b'[', ..]) => FileKind::Json,
            _ => return None,
        })
    }

    /// Says what the file is, and how to get at its keys.
    pub(super) fn describe(self) -> String {
        const VIA_REDIS: &str = "load it into redis-server, and run `raftline import redis://HOST:PORT`";
        match self {
            FileKind::Backup => "this is a raftline backup; `raftline import FILE` loads its keys".into(),
            FileKind::LogSegment => {
                "this is a part of a raftline log; give `raftline backup --data-dir` the \
                                     node's whole data directory"
                    .into()
            }
            FileKind::Rdb => "this is an RDB file of Redis or Valkey; `raftline import FILE` loads it".into(),
            FileKind::Resp => format!(
                "this is RESP, as in an append-only file of Redis; {VIA_REDIS}, or send plain commands with \
                 `redis-cli --pipe`"
            ),
            FileKind::AofManifest => {
                format!("this is the manifest of an append-only file of Redis; {VIA_REDIS}")
            }
            FileKind::EtcdSnapshot => "this is a snapshot of etcd; restore it with etcd, and run \
                                       `etcdctl get '' --prefix -w json | raftline import`"
                .into(),
            FileKind::Compressed(format, command) => {
                format!("the file is compressed with {format}; decompress it with `{command}`")
            }
            FileKind::Tar => "this is a tar archive; extract it first, or use `consul kv export` if it is a \
                              snapshot of Consul"
                .into(),
            FileKind::Json => "this is JSON; `raftline import FILE` loads an export".into(),
        }
    }
}

/// Whether the first line is the header of an array, such as `*3`.
pub(super) fn starts_resp_request(text: &[u8]) -> bool {
    let line = text.split(|byte| *byte == b'\n').next().unwrap_or_default();
    matches!(line.trim_ascii_end(), [b'*', count @ ..] if !count.is_empty() && count.iter().all(u8::is_ascii_digit))
}

/// Fails if the file is of a known kind other than a backup. Any other fault is left to the backup's reader.
pub(super) fn expect_backup(path: &Path) -> Result<()> {
    let mut head = Vec::new();
    let read = File::open(path).and_then(|file| file.take(HEAD_BYTES).read_to_end(&mut head));
    match read.ok().and(FileKind::of(&head)) {
        None | Some(FileKind::Backup) => Ok(()),
        Some(kind) => bail!("{} is not a raftline backup: {}", path.display(), kind.describe()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_named_by_their_first_bytes() {
        let bolt = [&[0; 8][..], b"\x04\0\0\0\0\0\0\0\xed\xda\x0c\xed"].concat();
        let tar = [&[b'a'; 257][..], b"ustar\0"].concat();
        for (head, name) in [
            (&b"raftsnap\x01"[..], "raftline backup"),
            (b"raftlog\n", "raftline log"),
            (b"REDIS0012", "RDB"),
            (b"VALKEY080", "RDB"),
            (b"*2\r\n$6\r\nSELECT\r\n", "RESP"),
            (b"#TS:1700000000\r\n*2", "RESP"),
            (b"file appendonly.aof.1.base.rdb seq 1 type b\n", "manifest"),
            (&bolt, "etcdctl get"),
            (&tar, "tar archive"),
            (b"\x1f\x8b\x08", "zcat"),
            (b"\x28\xb5\x2f\xfd", "zstdcat"),
            (b"\xfd7zXZ\0", "xzcat"),
            (b"BZh91AY&SY", "bzcat"),
            (b"PK\x03\x04", "unzip"),
            (b"\xef\xbb\xbf\n{\"key\"", "JSON"),
        ] {
            assert!(FileKind::of(head).unwrap().describe().contains(name), "{name}");
        }
        for head in ["", "SET a b", "*", "*a", "REDIS is it", "# a comment"] {
            assert_eq!(FileKind::of(head.as_bytes()), None, "{head}");
        }
    }
}
