//! Redis's `rename-command`.
//!
//! A request is rewritten to the command's own name before anything else sees it, so permissions and statistics use
//! that name, as in Redis.

use bytes::{Bytes, BytesMut};

use super::{CommandId, absent, at, find, lookup_request};
use crate::client::protocol::resp;
use crate::kv::{Argv, Span};
use crate::node::{Node, Renames};

/// Gives a command another name, or none if `new` is empty.
pub(crate) fn rename_command(renames: &mut Renames, old: &[u8], new: &[u8]) -> Result<(), &'static str> {
    let known = |name: &[u8]| {
        let name = renames.resolve(name)?;
        find(name)
            .map(|spec| spec.name)
            .or_else(|| absent::name(str::from_utf8(name).ok()?))
    };
    // A misspelled name would leave the intended command available.
    let command = known(old).ok_or("raftline has no such command")?;
    if known(new).is_some() && !new.eq_ignore_ascii_case(old) {
        return Err("another command has the new name");
    }
    renames.set(old, None);
    if !new.is_empty() {
        renames.set(new, Some(command));
    }
    // A file for Redis cannot name this command, which deletes as much.
    if matches!(command, "FLUSHALL" | "FLUSHDB" | "DEL") {
        renames.set(b"DELPREFIX", None);
    }
    Ok(())
}

/// Like [`lookup_request`], and restores the names in `argv`. A removed command is unknown, also inside a wrapper.
#[inline]
pub(crate) fn lookup_renamed(node: &Node, argv: &mut Argv) -> Option<CommandId> {
    match node.commands().renames() {
        None => lookup_request(argv),
        Some(renames) => restore_all(renames, argv),
    }
}

#[cold]
fn restore_all(renames: &Renames, argv: &mut Argv) -> Option<CommandId> {
    restore(renames, argv, 0)?;
    let id = lookup_request(argv)?;
    match at(id)?.wraps.filter(|position| *position < argv.len()) {
        Some(position) if restore(renames, argv, position).is_none() => {
            *argv = argv.from(position);
            None
        }
        _ => Some(id),
    }
}

/// The new text is a request too, because it is decoded again when permissions change.
fn restore(renames: &Renames, argv: &mut Argv, position: usize) -> Option<()> {
    let sent = argv.get(position)?;
    let name = renames.resolve(sent)?;
    if name != sent {
        let (mut text, mut ranges) = (BytesMut::new(), Vec::new());
        resp::head(b'*', argv.len() as u64, &mut text);
        for (at, argument) in argv.iter().enumerate() {
            let argument = if at == position { name } else { &argument };
            resp::encode_bulk(argument, &mut text);
            let end = text.len() - "\r\n".len();
            ranges.push(Span::new(end - argument.len()..end));
        }
        *argv = Argv {
            text: Bytes::from(text),
            ranges,
        };
    }
    Some(())
}
