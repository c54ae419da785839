//! Polling with a deadline. Tests wait for a state instead of sleeping.

use std::fmt;
use std::thread;
use std::time::{Duration, Instant};

/// The deadline for anything that should be quick. Generous, so that a loaded machine does not fail a test.
pub const SOON: Duration = Duration::from_secs(60);
/// The default `limits.request_timeout` plus time for the reply. After this, a client tries another node.
pub const REQUEST_TIMEOUT: Duration = Duration::from_millis(4000 + 2000);
/// Every request gets a reply within this time, even if the machine stalls briefly.
pub const ANSWERED: Duration = Duration::from_secs(4 + 15);

/// Sleeps. Only for cases where the duration itself matters, such as the length of a network fault.
pub fn let_pass(time: Duration) {
    thread::sleep(time);
}

/// Polls until `poll` returns a value. Panics after `deadline`.
pub fn wait_for<T>(what: &str, deadline: Duration, mut poll: impl FnMut() -> Option<T>) -> T {
    wait_until(what, deadline, || poll().ok_or(""))
}

/// Polls until `poll` returns `Ok`. Panics after `deadline`, showing the last `Err`.
pub fn wait_until<T, E: fmt::Debug>(
    what: &str,
    deadline: Duration,
    mut poll: impl FnMut() -> Result<T, E>,
) -> T {
    const PAUSE: Duration = Duration::from_millis(5);
    let start = Instant::now();
    loop {
        match poll() {
            Ok(seen) => return seen,
            Err(seen) if start.elapsed() > deadline => {
                panic!("timed out after {deadline:?} waiting for {what}; last seen: {seen:#?}")
            }
            Err(_) => thread::sleep(PAUSE),
        }
    }
}
