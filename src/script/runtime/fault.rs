//! The errors of library functions, and the limits that abort a script.

use crate::kv::{Code, Error};

pub(crate) type Fallible<T> = Result<T, Fault>;

/// Why a library function failed. Scripts can catch all but `Abort`.
#[derive(Debug)]
pub(crate) enum Fault {
    /// Raised as a string, after the caller's position.
    Message(String),
    /// Like `Message`, for the argument with this number.
    Argument(usize, String),
    /// Raised as the table `{err = ...}`.
    Reply(&'static str),
    /// Raised as a string, without a position.
    Text(String),
    /// The error is the last value on the stack.
    Raised,
    Abort(Error),
}

impl Fault {
    pub(crate) fn message(text: impl Into<String>) -> Fault {
        Fault::Message(text.into())
    }

    pub(crate) fn argument(number: usize, text: impl Into<String>) -> Fault {
        Fault::Argument(number, text.into())
    }

    /// The reason to abort, where no script can catch the fault.
    pub(crate) fn into_error(self) -> Error {
        match self {
            Fault::Abort(error) => error,
            other => Error::custom(format!("ERR unhandled script error: {other:?}")),
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Limit {
    Steps,
    Memory,
    Nesting,
    Values,
    Reply,
}

impl Limit {
    /// Recognises the interpreter's own limits. Lua reports them only by their messages.
    pub(crate) fn reported_by(message: &[u8]) -> Option<Limit> {
        match message {
            b"not enough memory" => Some(Limit::Memory),
            b"error in error handling" => Some(Limit::Nesting),
            _ if message.ends_with(b": stack overflow") || message.ends_with(b"C stack overflow") => {
                Some(Limit::Nesting)
            }
            b"stack overflow" => Some(Limit::Nesting),
            _ => None,
        }
    }

    pub(crate) fn error(self) -> Error {
        let limit = match self {
            Limit::Steps => "instruction limit",
            Limit::Memory => "memory limit",
            Limit::Nesting => "nesting limit (stack overflow)",
            Limit::Values => "limit on the arguments and results of one call",
            Limit::Reply => "reply size limit",
        };
        Error::new(
            Code::Err,
            format!("script exceeded the {limit}; nothing was written"),
        )
    }
}

impl From<Limit> for Fault {
    #[cold]
    fn from(limit: Limit) -> Fault {
        Fault::Abort(limit.error())
    }
}
