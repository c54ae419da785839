//! Converts replies to the types that a subcommand expects. An error reply becomes an error with its text.

use anyhow::{Result, anyhow, bail};
use bytes::Bytes;

use super::resp::Reply;
use crate::kv::Import;

impl Reply {
    /// Whether this is an error that a later attempt may not get.
    pub(in crate::cmd) fn is_temporary(&self) -> bool {
        matches!(
            self.code(),
            Some(b"CLUSTERDOWN" | b"TRYAGAIN" | b"LOADING" | b"BUSY" | b"READONLY" | b"UNKNOWNRESULT")
        ) && !self.is_import_rejection()
    }

    /// Whether this is the `READONLY` that all nodes send for as long as an import owns the cluster.
    pub(in crate::cmd) fn is_import_rejection(&self) -> bool {
        let Reply::Error(text) = self else { return false };
        text.strip_prefix(b"READONLY ")
            .is_some_and(|text| text.starts_with(Import::NOTICE.as_bytes()))
    }

    /// The content of a simple or bulk string.
    pub(in crate::cmd) fn as_string(&self) -> Option<&Bytes> {
        match self {
            Reply::Text(bytes) | Reply::Value(bytes) => Some(bytes),
            _ => None,
        }
    }

    pub(in crate::cmd) fn into_result(self) -> Result<Reply> {
        match self {
            Reply::Error(text) => bail!("{}", String::from_utf8_lossy(&text)),
            reply => Ok(reply),
        }
    }

    pub(in crate::cmd) fn into_bytes(self) -> Result<Bytes> {
        match self.into_result()? {
            Reply::Text(bytes) | Reply::Value(bytes) | Reply::Number(bytes) => Ok(bytes),
            _ => bail!("the reply is not a string"),
        }
    }

    pub(in crate::cmd) fn into_integer(self) -> Result<i64> {
        match self.into_result()? {
            Reply::Integer(number) => Ok(number),
            _ => bail!("the reply is not an integer"),
        }
    }

    pub(in crate::cmd) fn into_list(self) -> Result<Vec<Reply>> {
        match self.into_result()? {
            Reply::List(items) | Reply::Set(items) | Reply::Map(items) => Ok(items),
            _ => bail!("the reply is not an array"),
        }
    }

    pub(in crate::cmd) fn into_array<const N: usize>(self) -> Result<[Reply; N]> {
        self.into_list()?
            .try_into()
            .map_err(|_| anyhow!("the reply does not have {N} elements"))
    }

    pub(in crate::cmd) fn into_strings(self) -> Result<Vec<Bytes>> {
        self.into_list()?.into_iter().map(Reply::into_bytes).collect()
    }
}
