//! What the engine and the libraries share: Lua's stack, limits, errors, access to the host, and conversions.

mod bridge;
mod buffer;
mod call;
mod compiler;
mod context;
mod convert;
mod digits;
mod fault;
mod hash;
mod heap;
mod module;
mod stack;

pub(super) use buffer::Buffer;
pub(super) use call::{c_string, c_text};
pub(super) use compiler::{Compiler, run_internal};
pub(super) use context::{Context, VALUE_STEPS};
pub(super) use convert::{push_reply, to_reply};
pub(super) use digits::digits;
pub(super) use fault::{Fallible, Fault, Limit};
pub(super) use module::Module;
pub(super) use stack::{Call, ELEMENT_BYTES, Interpreter, Stored, Value};
