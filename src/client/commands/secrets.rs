//! Recognizes requests that may contain a password, so that no log or history repeats them.

use bytes::Bytes;

/// Whether the request may contain a secret. This includes Redis commands that raftline rejects, and malformed lines
/// that were split at spaces.
pub(crate) fn has_secret(mut argv: &[Bytes]) -> bool {
    while let Some((name, arguments)) = argv.split_first() {
        let mentions = |parts: &[&str]| {
            let mut arguments = arguments.iter().map(normalize);
            arguments.any(|argument| parts.iter().any(|part| argument.contains(part)))
        };
        let wrapped_at = match normalize(name).as_str() {
            "once" => 1,
            "seq" => 2,
            "hello" => return arguments.len() > 1,
            "acl" => return mentions(&["setuser", "dryrun"]),
            // The chunks of a backup hold password hashes.
            "raft" => return mentions(&["chunk"]),
            "config" => return mentions(&["pass", "auth", "masteruser", "primaryuser", "hashseed"]),
            "sentinel" | "migrate" => return mentions(&["pass", "auth"]),
            name => return name.starts_with("auth"),
        };
        argv = arguments.get(wrapped_at..).unwrap_or_default();
    }
    false
}

/// The start of an argument in lower case, without quotes and other punctuation.
fn normalize(argument: &Bytes) -> String {
    let letters = argument.iter().take(64).filter(|byte| byte.is_ascii_alphabetic());
    letters
        .map(|byte| char::from(byte.to_ascii_lowercase()))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_with_passwords_are_recognized() {
        let check = |line: &'static str| has_secret(&line.split(' ').map(Bytes::from).collect::<Vec<_>>());
        for line in [
            "auth pw",
            "AUTH ops \"pw",
            "\"AUTH ops pw",
            "HELLO 3 AUTH ops pw",
            "ACL SETUSER a >pw",
            "ACL DRYRUN a AUTH pw",
            "CONFIG SET timeout 1 requirepass pw",
            "config set masterauth pw",
            "config set masteruser ops",
            "config set hash-seed pw",
            "SENTINEL SET m auth-pass pw",
            "MIGRATE h 1 k 0 10 AUTH2 u pw",
            "ONCE t SEQ 1 2 AUTH pw",
        ] {
            assert!(check(line), "{line}");
        }
        for line in [
            "SET auth pass",
            "HELLO 3",
            "ACL LIST",
            "CONFIG SET timeout 1",
            "ONCE auth",
            "",
        ] {
            assert!(!check(line), "{line}");
        }
    }
}
