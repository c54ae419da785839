//! Tells the errors of raftline's own limits from those that Redis has too.
//!
//! An application written for Redis does not expect the former, so from feature level 4 they discard the whole
//! transaction or script. [`Error`] is a released type that cannot gain a field, and the log holds some errors as text,
//! so the start of the text identifies them. Which errors count is part of the feature level.

use super::{Code, Error};

/// A test in `tests/tidy/` fails if one of these errors is reworded.
const PREFIXES: &[&str] = &[
    // The budget of an entry.
    "work limit exceeded",
    "reply too large",
    "the reply is too long to be remembered",
    "too many bytes for one transaction",
    "DELPREFIX exceeds",
    "the strings are too long",
    // Values.
    "string exceeds maximum allowed size (67108864 bytes)",
    "element exceeds maximum allowed size",
    "bit offset is out of range: a string has at most",
    "Elements are too large to be stored",
    "a float has at most",
    "the value is too large to restore",
    "Bad data format: a string exceeds 64 MiB",
    "Bad data format: a group or consumer has too long a name",
    // Arguments.
    "a key can have at most",
    "a channel or pattern can have at most",
    "a message can have at most",
    "a blocking command can wait for at most",
    "a command can read at most",
    "the name of a group or a consumer can have at most",
    // Libraries and users.
    "a library can have at most",
    "the name of a library or function can have at most",
    "all libraries together",
    "one ACL SETUSER can have at most",
    "Error in ACL SETUSER: a user can ",
    "Error in ACL SETUSER: a cluster can have at most",
    "Error in ACL SETUSER: all users together",
];

impl Error {
    /// Whether a command failed because of a limit that Redis does not have.
    #[cold]
    pub(crate) fn is_own_limit(&self) -> bool {
        matches!(self.code, Code::Oom | Code::Busy)
            || PREFIXES.iter().any(|prefix| self.text.starts_with(prefix))
    }
}
