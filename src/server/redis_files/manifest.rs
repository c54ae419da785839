//! The manifest that lists Redis's append-only files, with one line for each: `file NAME seq NUMBER type b|i|h`.

use std::fs;
use std::io::ErrorKind;
use std::path::PathBuf;

use anyhow::{Context, Result, anyhow, bail, ensure};
use bytes::Bytes;

use crate::client::line;
use crate::config::Persistence;

/// Omits the files of type `h`, which Redis is about to delete.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Manifest {
    base: Option<String>,
    increments: Vec<String>,
    /// The highest number of any file.
    sequence: u64,
}

impl Manifest {
    pub(crate) fn parse(text: &[u8]) -> Result<Manifest> {
        let mut manifest = Manifest::default();
        for (line, number) in text.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii).zip(1..) {
            if !line.is_empty() && !line.starts_with(b"#") {
                manifest.add(line).with_context(|| format!("line {number}"))?;
            }
        }
        ensure!(manifest.names().next().is_some(), "it lists no file");
        Ok(manifest)
    }

    fn add(&mut self, line: &[u8]) -> Result<()> {
        let arguments = line::to_arguments(&Bytes::copy_from_slice(line), usize::MAX);
        let arguments = arguments.map_err(|error| anyhow!("{error}"))?;
        let value = |key: &str| {
            let mut pairs = arguments.as_chunks::<2>().0.iter();
            let pair = pairs.find(|[name, _]| name.eq_ignore_ascii_case(key.as_bytes()));
            pair.and_then(|[_, value]| str::from_utf8(value).ok())
                .with_context(|| format!("expected `{key}` and its value"))
        };
        let name = value("file")?.to_owned();
        ensure!(!name.contains('/'), "{name} is a path, not a file name");
        ensure!(self.names().all(|known| *known != name), "{name} is listed twice");
        self.sequence = self.sequence.max(value("seq")?.parse().context("seq")?);
        match value("type")? {
            "b" => ensure!(self.base.replace(name).is_none(), "a second base file"),
            "i" => self.increments.push(name),
            "h" => {}
            other => bail!("unknown type {other}"),
        }
        Ok(())
    }

    pub(super) fn path(persistence: &Persistence) -> PathBuf {
        let name = format!("{}.manifest", persistence.appendfilename);
        persistence.dir.join(&persistence.appenddirname).join(name)
    }

    /// A missing manifest lists nothing.
    pub(super) fn read(persistence: &Persistence) -> Result<Manifest> {
        let path = Manifest::path(persistence);
        match fs::read(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Manifest::default()),
            Err(error) => Err(error.into()),
            Ok(text) => Manifest::parse(&text),
        }
        .with_context(|| format!("cannot read {}", path.display()))
    }

    fn names(&self) -> impl Iterator<Item = &String> {
        self.base.iter().chain(&self.increments)
    }

    /// Unused names for a base and an increment, and the text of a manifest that lists them.
    pub(super) fn next(
        &self,
        prefix: &str,
        is_taken: impl Fn(&str) -> bool,
    ) -> Result<([String; 2], String)> {
        let names = |sequence| ["base.rdb", "incr.aof"].map(|suffix| format!("{prefix}.{sequence}.{suffix}"));
        let mut sequences = self.sequence.saturating_add(1)..=u64::MAX;
        let sequence = sequences.find(|sequence| !names(*sequence).iter().any(|name| is_taken(name)));
        let sequence = sequence.context("the manifest has the last number")?;
        let names = names(sequence);
        let mut text = String::new();
        for (name, kind) in names.iter().zip(["b", "i"]) {
            ensure!(
                self.names().all(|used| used != name),
                "the manifest has {name} under another number"
            );
            let name = match name.contains([' ', '\t', '"', '\'']) {
                true => format!("'{}'", name.replace('\'', "\\'")),
                false => name.clone(),
            };
            text += &format!("file {name} seq {sequence} type {kind}\n");
        }
        Ok((names, text))
    }
}

/// The append-only file of Redis 6.
pub(super) fn single_file(persistence: &Persistence) -> PathBuf {
    persistence.dir.join(&persistence.appendfilename)
}

/// The append-only files in the order in which Redis reads them, whatever `appendonly` says.
pub(crate) fn append_only_files(persistence: &Persistence) -> Result<Vec<PathBuf>> {
    let (manifest, path) = (Manifest::read(persistence)?, Manifest::path(persistence));
    let files = Vec::from_iter(manifest.names().map(|name| path.with_file_name(name)));
    // Redis 6 has a single file. Redis 7 first lists it in a manifest, and then moves it.
    let single = single_file(persistence);
    let is_unmoved = |file: &PathBuf| file.ends_with(&persistence.appendfilename) && !file.exists();
    Ok(match single.exists() && files.iter().all(is_unmoved) {
        true => vec![single],
        false => files,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_next_manifest_has_new_names_and_reads_back() {
        let text =
            b"# note\nfile b seq 4 type i startoffset 9\r\nfile h seq 7 type h\ntype b seq 2 file \"a a\"\n";
        let manifest = Manifest::parse(text).unwrap();
        assert!(manifest.names().eq(["a a", "b"]));
        let (names, text) = manifest
            .next("Jo's log", |name| name.ends_with("8.incr.aof"))
            .unwrap();
        assert_eq!(names, ["Jo's log.9.base.rdb", "Jo's log.9.incr.aof"]);
        assert!(Manifest::parse(text.as_bytes()).unwrap().names().eq(&names));
    }

    #[test]
    fn a_malformed_manifest_is_rejected() {
        for (text, reason) in [
            ("", "no file"),
            ("file a seq 1", "line 1: expected `type`"),
            ("file ../a seq 1 type b", "is a path"),
            ("file a seq 1 type i\nfile a seq 2 type i", "twice"),
            (
                "file a seq 1 type b\nfile b seq 2 type b",
                "line 2: a second base",
            ),
        ] {
            let error = format!("{:#}", Manifest::parse(text.as_bytes()).unwrap_err());
            assert!(error.contains(reason), "{error}");
        }
    }
}
