//! Runs the manual's settings for Java and Go, and `examples/Connect.java`, against a cluster from `raftline init`.
//!
//! `tests/compat/install.sh` compiles the programs.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

use support::cluster::Host;
use support::process::KillOnDrop;
use support::tools::{raftline, skip};
use support::wait::{SOON, wait_for, wait_until};
use tempfile::TempDir;

use crate::page::{Block, blocks};

pub const PAGE: &str = "docs/guides/examples.md";

#[test]
fn the_examples_connect_with_tls_and_a_password() {
    let Some(compat) = env::var_os("RAFTLINE_COMPAT").map(PathBuf::from) else {
        return skip("RAFTLINE_COMPAT does not name a directory that .ci/run has filled");
    };
    let (directory, host) = (TempDir::with_prefix("raftline-docs-").unwrap(), Host::reserve());
    let directory = directory.path();
    let addresses = [4, 8, 12].map(|offset| host.address(offset).to_string());
    save_settings(directory, &addresses);
    let init = format!("init --dir prod --redis-mode sentinel {}", addresses.join(" "));
    output(directory, &format!("exec \"$0\" {init}"), &raftline()).unwrap();
    for block in blocks(PAGE).iter().filter(|block| block.kind == "sh") {
        let script = format!(". prod/admin.env; {}", block.lines.join("\n"));
        output(directory, &script, &raftline()).unwrap();
    }
    let _nodes = [1, 2, 3].map(|id| {
        let serve = format!("serve --config prod/node-{id}/raftline.toml");
        let script = format!("RAFTLINE_NODE__DATA_DIR=data-{id} exec \"$0\" {serve} 2>>log");
        spawn(directory, &script, &raftline())
    });

    // The examples have timeouts of a second, which a first login can exceed on a busy machine.
    let eventually = |command: &str, path: &Path| {
        let script = format!(". prod/admin.env; exec {command}");
        wait_until(command, 5 * SOON, || output(directory, &script, path))
    };
    let visits = || -> u64 {
        eventually("\"$0\" cli INCRBY app/visits 0", &raftline())
            .parse()
            .unwrap()
    };
    let java = |class: &str| {
        let options = "-XX:TieredStopAtLevel=1 -XX:+UseSerialGC -cp \"$0/classes:$0/lib/*\"";
        eventually(&format!("java {options} {class}"), &compat.join("java"))
    };
    assert_eq!(visits(), 0);
    assert_eq!(java("Connect"), visits().to_string());
    let (printed, last) = (java("applications.Secured"), visits());
    assert_eq!(printed, format!("{}\n{last}", last - 1));

    let go = "env NODES=\"$RAFTLINE_ADDR\" SERVICE=raftline \"$0\" manual go-redis rueidis </dev/null";
    let printed = eventually(go, &compat.join("go/applications"));
    for line in ["go-redis request ok", "rueidis request ok", "done"] {
        assert!(printed.contains(line), "{printed}");
    }
}

/// Whether the block is a configuration file of a Java library.
pub fn is_java_settings(block: &Block) -> bool {
    ["properties", "yaml"].contains(&block.kind.as_str())
}

/// Writes each such block that starts with a file's name, with these addresses for those of the page.
fn save_settings(directory: &Path, addresses: &[String]) {
    for block in blocks(PAGE).into_iter().filter(is_java_settings) {
        if let Some(name) = block.lines[0].strip_prefix("# ") {
            let text = (1..)
                .zip(addresses)
                .fold(block.lines.join("\n"), |text, (id, address)| {
                    text.replace(&format!("10.0.0.{id}:7238"), address)
                });
            assert!(!text.contains("10.0.0."), "{text}");
            fs::write(directory.join(name), text).unwrap();
        }
    }
    // Without its file, Spring would connect to Redis's default port.
    assert!(directory.join("application.properties").exists());
}

/// Starts a script in which `$0` is the path.
fn spawn(directory: &Path, script: &str, path: &Path) -> KillOnDrop {
    let mut command = Command::new("bash");
    command.args(["-ec", script]).arg(path).current_dir(directory);
    KillOnDrop(command.spawn().unwrap())
}

/// What such a script prints, or its errors if it fails.
fn output(directory: &Path, script: &str, path: &Path) -> Result<String, String> {
    let mut child = spawn(directory, &format!("exec >output 2>errors; {script}"), path);
    let status = wait_for(script, 5 * SOON, || child.0.try_wait().unwrap());
    let read = |name| fs::read_to_string(directory.join(name)).unwrap();
    match status.success() {
        true => Ok(read("output").trim_end().into()),
        false => Err(read("errors")),
    }
}
