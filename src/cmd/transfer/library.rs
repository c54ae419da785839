//! Function libraries, which belong to a whole server and not to a database.

use anyhow::{Context, Result};
use bytes::Bytes;

use super::record::quoted;
use super::server::{Fields, Server};
use crate::cmd::remote::{Reply, Request, request};
use crate::cmd::warn;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Library {
    pub name: Bytes,
    pub code: Bytes,
}

impl Library {
    pub(super) fn load(&self, overwrite: bool) -> Request {
        match overwrite {
            true => request!["FUNCTION", "LOAD", "REPLACE", self.code.clone()],
            false => request!["FUNCTION", "LOAD", self.code.clone()],
        }
    }
}

/// Returns `None`, with a warning, if the server may have libraries whose code the user cannot read.
pub(super) fn read_all(server: &mut dyn Server) -> Result<Option<Vec<Library>>> {
    let reply = server.read(request!["FUNCTION", "LIST", "WITHCODE"])?;
    match reply.code() {
        // Functions need Redis 7.
        Some(b"ERR") => Ok(Some(Vec::new())),
        Some(b"NOPERM") if has_none(server)? => Ok(Some(Vec::new())),
        Some(b"NOPERM") => {
            warn("the user may not run FUNCTION LIST WITHCODE, so function libraries are not copied");
            Ok(None)
        }
        _ => parse_list(reply).map(Some),
    }
}

/// Whether the user can see that there is no library.
fn has_none(server: &mut dyn Server) -> Result<bool> {
    if let Ok(names) = names(server) {
        return Ok(names.is_empty());
    }
    let info = server.read(request!["INFO", "memory"])?.into_bytes();
    Ok(info.is_ok_and(|info| {
        info.split(|byte| *byte == b'\n')
            .any(|line| line.trim_ascii() == b"number_of_libraries:0")
    }))
}

/// The libraries of a target, as far as the user may read their code.
pub(super) fn present(target: &mut dyn Server) -> Result<Vec<Library>> {
    let reply = target.read(request!["FUNCTION", "LIST", "WITHCODE"])?;
    Ok(parse_list(reply).unwrap_or_default())
}

fn parse_list(reply: Reply) -> Result<Vec<Library>> {
    let library = |reply| {
        let mut fields = Fields::new(reply)?;
        Ok(Library {
            name: fields.take("library_name").into_bytes()?,
            code: fields.take("library_code").into_bytes()?,
        })
    };
    let libraries: Result<_> = reply
        .into_list()
        .and_then(|list| list.into_iter().map(library).collect());
    libraries.context("cannot list the function libraries")
}

/// Adds the libraries of another master or shard. Returns whether none was skipped.
pub(super) fn merge(all: &mut Vec<Library>, others: Vec<Library>) -> bool {
    let mut is_complete = true;
    for other in others {
        match all.iter().find(|library| library.name == other.name) {
            Some(library) if *library == other => {}
            Some(_) => {
                report_skipped(
                    &other,
                    "the servers have different versions; one of them is copied",
                );
                is_complete = false;
            }
            None => all.push(other),
        }
    }
    is_complete
}

pub(super) fn names(server: &mut dyn Server) -> Result<Vec<Bytes>> {
    let libraries = server.read(request!["FUNCTION", "LIST"])?.into_list()?;
    let name = |library| Fields::new(library)?.take("library_name").into_bytes();
    libraries.into_iter().map(name).collect()
}

pub(super) fn report_skipped(library: &Library, reason: &str) {
    warn(format_args!(
        "skipped the function library {} ({reason})",
        quoted(&library.name)
    ));
}

/// The end of a summary that begins with the number of keys.
pub(super) fn and_libraries(count: usize) -> String {
    match count {
        0 => String::new(),
        1 => " and 1 function library".into(),
        _ => format!(" and {count} function libraries"),
    }
}
