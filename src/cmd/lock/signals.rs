//! The signals that are forwarded to the command.

use std::{fs, io};

use rustix::process::{Signal, getpgrp};
use rustix::termios::tcgetpgrp;

use crate::base::platform::is_ignored;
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
