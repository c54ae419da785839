//! Runs a program on a pseudo-terminal, types into it and reads the screen.

use std::fs::File;
use std::io::{Read, Write};
use std::process::{Child, Command};

use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};
use support::wait::{SOON, wait_for, wait_until};

/// A person at a terminal.
pub struct Person {
    child: Child,
    terminal: File,
    seen: std::sync::mpsc::Receiver<Vec<u8>>,
    text: String,
}

impl Person {
    /// Starts `command` on a new terminal.
    pub fn runs(command: &mut Command) -> Person {
        let master = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY).unwrap();
        grantpt(&master).unwrap();
        unlockpt(&master).unwrap();
        let name = ptsname(&master, Vec::new()).unwrap().into_string().unwrap();
        let side = || File::options().read(true).write(true).open(&name).unwrap();
        let child = command
            .env("TERM", "xterm")
            .stdin(side())
            .stdout(side())
            .stderr(side())
            .spawn()
            .unwrap();
        let terminal = File::from(master);
        let mut reader = terminal.try_clone().unwrap();
        let (sender, seen) = std::sync::mpsc::channel();
        std::thread::spawn(move || {
            let mut buffer = [0; 4096];
            // The terminal ends with an error when nobody has it open any more.
            while let Ok(count) = reader.read(&mut buffer) {
                if count == 0 || sender.send(buffer[..count].to_vec()).is_err() {
                    return;
                }
            }
        });
        Person {
            child,
            terminal,
            seen,
            text: String::new(),
        }
    }

    /// Waits for the program to exit.
    pub fn exit_code(&mut self) -> Option<i32> {
        wait_for("the program exits", SOON, || self.child.try_wait().unwrap()).code()
    }

    pub fn types(&mut self, keys: &str) {
        self.terminal.write_all(keys.as_bytes()).unwrap();
    }

    /// Waits until this is on the screen, below what was waited for before.
    pub fn sees(&mut self, part: &str) {
        let text = &mut self.text;
        let seen = &self.seen;
        wait_until("it is on the screen", SOON, || {
            while let Ok(bytes) = seen.try_recv() {
                text.push_str(&String::from_utf8_lossy(&bytes));
            }
            match text.find(part) {
                Some(at) => Ok(at),
                None => Err(format!("{part:?} is not in {text:?}")),
            }
        });
        let at = text.find(part).unwrap();
        text.drain(..at + part.len());
    }
}

impl Drop for Person {
    fn drop(&mut self) {
        self.child.kill().ok();
        self.child.wait().ok();
    }
}
