//! What the engine and the libraries share: limits, errors, access to the host, and conversions.

mod bridge;
mod call;
mod compiler;
mod context;
mod convert;
mod fault;
mod hash;

pub(super) use call::{Buffer, Call, Module, c_string, c_text, number_of, type_name};
pub(super) use compiler::{Chunk, Compiler};
pub(super) use context::{Context, SANDBOX_NAME, VALUE_STEPS};
pub(super) use convert::{from_reply, heap_bytes, to_reply};
pub(super) use fault::{Fallible, Fault, Limit, abort_reason};
