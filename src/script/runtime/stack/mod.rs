//! A safe interface to Lua's C API. Values stay on Lua's stack, because a handle for each costs more than most library
//! functions do.
//!
//! Lua raises errors with `longjmp`, which must not skip a Rust frame that has something to drop. These rules ensure
//! that:
//!
//! - While Rust code runs, the allocator never fails. The heap's limit is checked after each allocation instead, and
//!   one that could exceed it by much runs in a protected call.
//! - Lua code runs only in protected calls. No value has a finalizer, so the collector runs none.
//! - Every other error of the API, such as a nil key, is ruled out before the call.
//! - A library function returns its error, and `interpreter` raises it from a frame that owns nothing.
#![allow(unsafe_code)]

mod code;
mod frame;
mod interpreter;

pub(crate) use frame::{Call, ELEMENT_BYTES, Stored, Value};
pub(crate) use interpreter::Interpreter;
