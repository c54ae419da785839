//! The `os` table, which has only `clock`.

use std::sync::LazyLock;
use std::time::Instant;

use crate::script::runtime::Module;

/// Scripts subtract two readings, and a running script does not wait, so elapsed time serves as processor time.
pub(super) fn install(module: &Module<'_>) -> mlua::Result<()> {
    static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);
    module.define("clock", |_| Ok(ORIGIN.elapsed().as_secs_f64()))
}
