//! The `os` table, which has only `clock`.

use std::sync::LazyLock;
use std::time::Instant;

use crate::script::runtime::{Fallible, Module};

/// Scripts subtract two readings, and a running script does not wait, so elapsed time serves as processor time.
pub(super) fn install(module: &Module<'_>) -> Fallible<()> {
    static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);
    module.define("clock", |call| call.push_number(ORIGIN.elapsed().as_secs_f64()))
}
