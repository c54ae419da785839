//! Collects new files, then writes all of them or none. Only their owner can read them.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow, bail};

use crate::base::limits::CONFIGURATION_MAX_BYTES;
use crate::base::text;
use crate::cmd::shell::shell_word;
use crate::storage::fs::{Fs, RealFs, durable_rename};

pub(super) struct Files {
    root: PathBuf,
    new: Vec<(PathBuf, String)>,
    appended: BTreeMap<PathBuf, String>,
    /// New files that then take the place of existing ones.
    renamed: Vec<(PathBuf, PathBuf)>,
}

impl Files {
    pub(super) fn new(root: &Path) -> io::Result<Files> {
        Ok(Files {
            root: std::path::absolute(root)?,
            new: Vec::new(),
            appended: BTreeMap::new(),
            renamed: Vec::new(),
        })
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.root.join(name)
    }

    /// The path as one word for a shell.
    pub(super) fn quoted(&self, name: &str) -> String {
        shell_word(self.path(name).display())
    }

    /// Reads a file that an earlier run wrote.
    pub(super) fn read(&self, name: &str) -> anyhow::Result<String> {
        let path = self.path(name);
        let bytes = File::open(&path).and_then(|file| text::read(file, CONFIGURATION_MAX_BYTES));
        let bytes = bytes.with_context(|| {
            format!(
                "cannot read {}, which the first `raftline init` creates",
                path.display()
            )
        })?;
        text::to_utf8(bytes).map_err(|error| anyhow!("{}:{error}", path.display()))
    }

    pub(super) fn add(&mut self, name: &str, text: String) {
        self.new.push((self.path(name), text));
    }

    /// Replaces a file atomically, after everything else is written.
    pub(super) fn rewrite(&mut self, name: &str, text: String) {
        let temporary = format!("{name}.{}.tmp", std::process::id());
        self.renamed.push((self.path(&temporary), self.path(name)));
        self.add(&temporary, text);
    }

    /// Adds text that is appended to a file, in one write, after all new files are written.
    pub(super) fn append(&mut self, name: &str, text: &str) {
        self.appended.entry(self.path(name)).or_default().push_str(text);
    }

    pub(super) fn write(&self) -> anyhow::Result<()> {
        if let Some((path, _)) = self.new.iter().find(|(path, _)| path.symlink_metadata().is_ok()) {
            bail!(
                "{} already exists, so nothing was written. Use a new directory for a new cluster, --add for another \
                 node, or --renew for new certificates",
                path.display()
            );
        }
        let mut created = Vec::new();
        let result = self.write_each(&mut created);
        if result.is_err() {
            for path in created {
                let _ = fs::remove_file(path);
            }
        }
        result?;
        for (from, to) in &self.renamed {
            durable_rename(&RealFs, from, to)
                .with_context(|| format!("cannot rename {} to {}", from.display(), to.display()))?;
        }
        Ok(())
    }

    fn write_each<'a>(&'a self, created: &mut Vec<&'a Path>) -> anyhow::Result<()> {
        let new = self.new.iter().map(|(path, text)| ((path, text), true));
        for ((path, text), is_new) in new.chain(self.appended.iter().map(|file| (file, false))) {
            let mut write = || {
                let directory = path.parent().unwrap_or(&self.root);
                DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
                let mut file = OpenOptions::new()
                    .append(true)
                    .create_new(is_new)
                    .mode(0o600)
                    .open(path)?;
                if is_new {
                    created.push(path);
                }
                file.write_all(text.as_bytes())?;
                file.sync_all()?;
                RealFs.sync_dir(directory)
            };
            write().with_context(|| format!("cannot write {}", path.display()))?;
        }
        Ok(())
    }
}
