//! Fuzz target for Redis's configuration.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;

use super::flags::Flags;
use super::syntax::{CommandLine, Directive, each_line};
use super::users::Users;

/// Reads arbitrary bytes as a configuration file, an ACL file and a command line, without following `include`. Also
/// checks that a restarted process gets each accepted directive unchanged.
pub fn directives(data: &[u8]) {
    let mut flags = Flags::default();
    let _ = each_line("file", data, |line| {
        let directive = Directive::parse(line)?;
        if flags.set(&directive).is_ok() {
            let again = CommandLine::parse(&[directive.to_flag()]);
            assert_eq!(again.ok().map(|line| line.flags), Some(vec![directive]));
        }
        Ok(())
    });
    let _ = flags.users.declared();
    let _ = Users::default().add_file("file", data);
    let arguments = data
        .split(|byte| *byte == b'\n')
        .map(|line| OsString::from_vec(line.into()));
    let _ = CommandLine::parse(&Vec::from_iter(arguments));
}

#[cfg(test)]
mod tests {
    use crate::base::fuzzing::play;

    #[test]
    fn fuzz_cases_for_directives() {
        play(
            include_str!("../../../fuzz/cases/directives.txt"),
            2000,
            super::directives,
        );
    }
}
