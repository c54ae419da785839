//! Locates the programs that tests run, and reports tests that are skipped for lack of one.

use std::io::{self, Write};
use std::path::PathBuf;
use std::{env, thread};

/// If this environment variable is set, as it is in CI, a skipped test fails.
const REQUIRE_TOOLS: &str = "RAFTLINE_REQUIRE_TOOLS";

/// The `raftline` binary of the same build as the running test, benchmark or example. `RAFTLINE_TEST_BINARY` names
/// another, such as a saved binary that lacks a fix.
pub fn raftline() -> PathBuf {
    let variables = ["RAFTLINE_TEST_BINARY", "CARGO_BIN_EXE_raftline"];
    if let Some(path) = variables.into_iter().find_map(env::var_os) {
        // Some tests change the working directory of the process.
        return std::path::absolute(path).unwrap();
    }
    // The executable is in `deps` or `examples`, and the binary is next to that directory.
    env::current_exe()
        .unwrap()
        .parent()
        .unwrap()
        .with_file_name("raftline")
}

/// Finds a program in `PATH`.
pub fn which(program: &str) -> Option<PathBuf> {
    env::split_paths(&env::var_os("PATH")?)
        .map(|directory| directory.join(program))
        .find(|path| path.is_file())
}

/// Returns whether `program` is installed, and calls [`skip`] if it is not.
#[must_use]
pub fn require_tool(program: &str) -> bool {
    let found = which(program).is_some();
    if !found {
        skip(&format!("{program} is not installed"));
    }
    found
}

/// Reports that the current test, or a part of it, cannot run here. Panics if `RAFTLINE_REQUIRE_TOOLS` is set.
pub fn skip(reason: &str) {
    assert!(
        env::var_os(REQUIRE_TOOLS).is_none(),
        "{REQUIRE_TOOLS} forbids skipping: {reason}"
    );
    let line = format!(
        "SKIPPED {}: {reason}\n",
        thread::current().name().unwrap_or("test")
    );
    // Unlike eprintln!, this is not captured by the test runner.
    let _ = io::stderr().write_all(line.as_bytes());
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn an_installed_tool_is_found() {
        if require_tool("sh") {
            assert!(which("sh").unwrap().ends_with("sh"));
        }
    }

    #[test]
    fn a_missing_tool_is_reported_and_fails_in_ci() {
        const TEST: &str = "tools::tests::an_installed_tool_is_found";
        let empty = tempfile::tempdir().unwrap();
        let mut command = Command::new(env::current_exe().unwrap());
        command
            .args(["--exact", TEST, "--test-threads=2"])
            .env("PATH", empty.path());

        let skipped = command.env_remove(REQUIRE_TOOLS).output().unwrap();
        assert!(skipped.status.success());
        assert_eq!(
            String::from_utf8_lossy(&skipped.stderr),
            format!("SKIPPED {TEST}: sh is not installed\n")
        );

        let required = command.env(REQUIRE_TOOLS, "1").output().unwrap();
        assert!(!required.status.success());
    }
}
