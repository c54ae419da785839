//! The switch that selects one of the deliberate bugs that test the simulator.
//!
//! The bugs are in `tests/mutants/`. The `mutants` example injects them into a copy of the source tree, each behind
//! this switch.

use std::cell::RefCell;

thread_local! {
    /// Supports `MUTANT=VoteTwice cargo test --lib --features mutants` in the patched copy.
    static CHOSEN: RefCell<Option<String>> = RefCell::new(std::env::var("MUTANT").ok());
}

/// Whether the bug with this name is selected on this thread.
#[inline]
pub fn is_named(name: &str) -> bool {
    CHOSEN.with_borrow(|chosen| chosen.as_deref() == Some(name))
}

/// Selects a bug for the current thread, or none.
pub fn choose(name: Option<&str>) {
    CHOSEN.set(name.map(String::from));
}
