//! The inputs and results of a script.

use bytes::Bytes;

use crate::base::limits::{LUA_HEAP_MAX_BYTES, REQUEST_MAX_BYTES};
use crate::kv::{Argv, Error, Reply, Sha};

/// A script with its inputs.
pub(crate) struct Invocation<'a> {
    /// The digest of `source`.
    pub sha: Sha,
    pub source: &'a [u8],
    /// The function to call, if `source` is a library.
    pub callee: Option<&'a Callee>,
    pub keys: &'a [Bytes],
    pub args: &'a [Bytes],
    /// Seeds `math.random`.
    pub seed: u64,
    pub budget: Budget,
}

/// A function of a library.
pub(crate) struct Callee {
    /// For error messages.
    pub name: Bytes,
    /// How many functions the library registers before it.
    pub position: usize,
}

/// The resources that one invocation may use.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Budget {
    /// Lua instructions, plus the equivalent work of library functions. This only approximates time, because one
    /// instruction may copy or compare long strings. [`Host::interrupt`] enforces a deadline.
    pub steps: u64,
    /// The growth of the Lua heap.
    pub memory_bytes: usize,
    /// What library functions build outside the heap, such as the arguments of a command.
    pub buffer_bytes: usize,
    /// The strings of the reply, plus 32 bytes for each element.
    pub reply_bytes: usize,
    /// The instructions between two checks of this budget. Each check costs about as much as four simple instructions.
    /// One instruction may process any string in the heap, so this times `memory_bytes` bounds an uninterrupted run.
    pub check_interval: u32,
}

impl Default for Budget {
    fn default() -> Budget {
        Budget {
            steps: 50_000_000,
            memory_bytes: LUA_HEAP_MAX_BYTES,
            buffer_bytes: LUA_HEAP_MAX_BYTES,
            reply_bytes: REQUEST_MAX_BYTES,
            check_interval: 8,
        }
    }
}

/// The server, as a running script sees it.
pub(crate) trait Host {
    /// Executes a command. `args` starts with its name. A command that fails returns an error reply, which the script
    /// may handle; `Err` aborts the script.
    fn call(&mut self, args: Argv) -> Result<Reply, Error>;

    /// Whether the caller's ACL permits a command, or `None` if the command is unknown.
    fn is_permitted(&mut self, args: Argv) -> Option<bool>;

    /// Polled frequently while the script runs. An error aborts the script.
    fn interrupt(&mut self) -> Option<Error>;

    /// Called before and after work that later invocations reuse, such as compiling. If the host interrupts that work,
    /// the next invocation repeats it.
    fn set_preparing(&mut self, _is_preparing: bool) {}
}

/// How a script ended.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// It returned this reply, which may be an error.
    Returned(Reply),
    /// It raised this error. As in Redis, its effects so far are kept.
    Failed(Reply),
    /// It does not compile, so it did not run.
    Rejected(Error),
    /// It exceeded a limit or was interrupted. The caller must discard its effects.
    Aborted(Error),
}
