//! The users of `user` directives and of an ACL file. They are users of the configuration, not stored ones.

use std::collections::BTreeMap;
use std::path::PathBuf;

use anyhow::{Context, Result, anyhow, bail, ensure};
use bytes::Bytes;

use super::syntax::each_line;
use crate::client::declare_user;
use crate::config::is_user_name;
use crate::kv::StoredUser;

#[derive(Default)]
pub(super) struct Users {
    /// `aclfile`.
    pub file: PathBuf,
    /// `acl-pubsub-default allchannels`, which may follow the users.
    pub have_all_channels: bool,
    rules: BTreeMap<String, Vec<Bytes>>,
}

impl Users {
    /// Takes the values of a `user` directive.
    pub(super) fn add(&mut self, values: &[Bytes]) -> Result<()> {
        let (name, rules) = values.split_first().context("expected a name and rules")?;
        let name = str::from_utf8(name).ok().filter(|name| is_user_name(name));
        let name = name.context("expected a name of 1 to 64 printable ASCII characters")?;
        declare_user(name, rules, false).map_err(|why| anyhow!(why))?;
        ensure!(
            self.rules.insert(name.into(), rules.into()).is_none(),
            "this user is declared twice"
        );
        Ok(())
    }

    /// Quotes have no meaning in an ACL file.
    pub(super) fn add_file(&mut self, file: &str, text: &[u8]) -> Result<()> {
        ensure!(
            self.rules.is_empty(),
            "aclfile and user exclude each other; move the users into {file}"
        );
        each_line(file, text, |line| {
            let parts = line
                .split(u8::is_ascii_whitespace)
                .filter(|part| !part.is_empty());
            match Vec::from_iter(parts.map(Bytes::copy_from_slice)).split_first() {
                Some((first, values)) if first.eq_ignore_ascii_case(b"user") => self.add(values),
                _ => bail!("expected `user`, a name and rules"),
            }
        })
    }

    pub(super) fn declared(&self) -> Result<BTreeMap<String, StoredUser>> {
        let declare = |(name, rules): (&String, &Vec<Bytes>)| {
            let user = declare_user(name, rules, self.have_all_channels);
            Ok((name.clone(), user.map_err(|why| anyhow!("user {name}: {why}"))?))
        };
        self.rules.iter().map(declare).collect()
    }
}
