//! The signals that are forwarded to the command.

use std::{fs, io};

use rustix::process::{Signal, getpgrp};
use rustix::termios::tcgetpgrp;

use crate::server::Signals;

pub(super) fn listen() -> io::Result<Signals> {
    let mut signals = vec![
        Signal::TERM,
        Signal::INT,
        Signal::QUIT,
        Signal::USR1,
        Signal::USR2,
    ];
    // A handler would undo `nohup` for the command.
    if !is_ignored(Signal::HUP) {
        signals.push(Signal::HUP);
    }
    Signals::listen(&signals)
}

/// A terminal signals its whole foreground process group, and many programs abort their cleanup on a second Ctrl-C.
pub(super) fn is_from_keyboard(signal: Signal) -> bool {
    [Signal::INT, Signal::QUIT].contains(&signal)
        && fs::File::open("/dev/tty")
            .is_ok_and(|terminal| tcgetpgrp(terminal).is_ok_and(|group| group == getpgrp()))
}

fn is_ignored(signal: Signal) -> bool {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let mask = mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
    mask.is_some_and(|mask| mask & (1 << (signal.as_raw() - 1)) != 0)
}
