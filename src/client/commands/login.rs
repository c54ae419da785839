//! The credentials in AUTH and HELLO.

use std::fmt;

use bytes::Bytes;

use super::ConnectionAction;

/// The user for AUTH without a name, and for all clients if no users are configured.
pub(crate) const DEFAULT_USER: &str = "default";

/// The request with which raftline's own tools identify the cluster on each connection. They handle every error code,
/// and need it to know that a write was not executed.
pub(crate) const TOOL_HANDSHAKE: &[u8] =
    b"*4\r\n$4\r\nINFO\r\n$11\r\npersistence\r\n$11\r\nreplication\r\n$4\r\nraft\r\n";

/// Stands for the fields that the tools read from that reply. A user who may not run INFO gets only those.
pub(crate) const IDENTITY: &str = "identity";

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Login {
    pub(crate) user: Bytes,
    /// Whether the request named the user explicitly.
    pub(crate) is_named: bool,
    pub(crate) password: Password,
    /// Whether the user has been confirmed, and the password has been through its slow hashes.
    pub(crate) is_prepared: bool,
}

/// A password in clear text. Its `Debug` output is redacted.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Password(Box<[u8]>);

impl Password {
    pub(crate) fn new(bytes: &[u8]) -> Password {
        Password(bytes.into())
    }

    pub(crate) fn as_bytes(&self) -> &[u8] {
        &self.0
    }
}

impl fmt::Debug for Password {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Password(…)")
    }
}

impl ConnectionAction {
    pub(crate) fn login(&self) -> Option<&Login> {
        match self {
            ConnectionAction::Login(login) => Some(login),
            ConnectionAction::Hello { login, .. } => login.as_ref(),
            _ => None,
        }
    }

    pub(crate) fn login_mut(&mut self) -> Option<&mut Login> {
        match self {
            ConnectionAction::Login(login) => Some(login),
            ConnectionAction::Hello { login, .. } => login.as_mut(),
            _ => None,
        }
    }
}
