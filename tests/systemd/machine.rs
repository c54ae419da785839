//! A container that boots systemd. It has a private network, and an overlay on the host's /usr that takes all writes.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, geteuid, kill_process};
use support::tools::{raftline, require_tool, skip};
use support::wait::{let_pass, wait_until};
use tempfile::TempDir;

use crate::cgroup::Cgroup;
use crate::{SOON, source};

/// A file that exists only in the containers.
const MARKER: &str = "etc/raftline-test-machine";

/// Whether a container can run here. If not, the test is reported as skipped.
pub fn can_run() -> bool {
    if !geteuid().is_root() {
        skip("a container needs root");
        return false;
    }
    ["systemd-nspawn", "nsenter"].into_iter().all(require_tool)
}

/// A running container. Dropping it shuts it down and deletes its files.
pub struct Machine {
    nspawn: Child,
    directory: TempDir,
    _cgroup: Cgroup,
}

impl Machine {
    /// Boots a machine without raftline.
    pub fn boot() -> Machine {
        static NEXT: AtomicU32 = AtomicU32::new(1);
        let name = format!("raftline-{}-{}", std::process::id(), NEXT.fetch_add(1, Relaxed));
        let (directory, cgroup) = (TempDir::new().unwrap(), Cgroup::new(&name));
        let [root, usr, console] = ["root", "usr", "console"].map(|name| directory.path().join(name));
        create_root(&root);
        fs::create_dir(&usr).unwrap();
        let log = fs::File::create(&console).unwrap();
        let nspawn = cgroup
            .command("systemd-nspawn")
            .args([
                "--boot",
                "--quiet",
                "--register=no",
                "--keep-unit",
                "--private-network",
            ])
            .args([
                "--kill-signal=SIGRTMIN+3",
                "--link-journal=no",
                "--tmpfs=/usr/local",
                "--machine",
                &name,
            ])
            .arg(format!("--overlay=/usr:{}:/usr", usr.display()))
            .arg(format!("--directory={}", root.display()))
            .args(["systemd.firstboot=off", "systemd.show_status=no"])
            .env_remove("NOTIFY_SOCKET")
            .stdin(Stdio::null())
            .stdout(log.try_clone().unwrap())
            .stderr(log)
            .spawn()
            .expect("systemd-nspawn starts");
        let machine = Machine {
            nspawn,
            directory,
            _cgroup: cgroup,
        };
        wait_until("the end of the boot", SOON, || {
            let booted = machine.try_sh("systemctl is-active multi-user.target");
            booted.map_err(|error| error + &fs::read_to_string(&console).unwrap())
        });
        machine
    }

    /// Boots a machine, and installs the binary, the unit and this configuration without a package.
    pub fn with_unit(config: &str) -> Machine {
        let machine = Machine::boot();
        fs::copy(raftline(), machine.path("root/raftline")).unwrap();
        fs::copy(
            source("systemd/raftline.sysusers"),
            machine.path("root/users.conf"),
        )
        .unwrap();
        fs::copy(
            source("systemd/raftline.service"),
            machine.path("etc/systemd/system/raftline.service"),
        )
        .unwrap();
        machine.sh("mv raftline /usr/bin/; systemd-sysusers /root/users.conf; mkdir /etc/raftline");
        fs::write(machine.path("etc/raftline/raftline.toml"), config).unwrap();
        machine
    }

    /// Where the host finds a file of the container. `path` has no leading slash.
    pub fn path(&self, path: &str) -> PathBuf {
        self.directory.path().join("root").join(path)
    }

    /// The host's ID for the container's process 1.
    pub fn pid(&self) -> Option<String> {
        let pid = self.nspawn.id();
        let children = fs::read_to_string(format!("/proc/{pid}/task/{pid}/children")).ok()?;
        children.split_whitespace().next().map(String::from)
    }

    /// Runs a script in the container's /root. Returns its output, and also its errors if it fails.
    pub fn try_sh(&self, script: &str) -> Result<String, String> {
        let output = Command::new("nsenter")
            .args([
                "--target",
                &self.pid().ok_or("the container is not running")?,
                "--all",
            ])
            // Early in the boot, the process still sees the host's files.
            .args([
                "--",
                "bash",
                "-ec",
                &format!("test -e /{MARKER}; cd /root; {script}"),
            ])
            .env_clear()
            .env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin")
            .output()
            .unwrap();
        let text = String::from_utf8_lossy(&output.stdout).trim_end().to_owned();
        match output.status.success() {
            true => Ok(text),
            false => Err(text + &String::from_utf8_lossy(&output.stderr)),
        }
    }

    /// Like [`Machine::try_sh`], but panics if the script fails.
    pub fn sh(&self, script: &str) -> String {
        self.try_sh(script).unwrap_or_else(|error| {
            let journal = self.try_sh("journalctl -n 40").unwrap_or_default();
            panic!("{script}\n{error}\n{journal}")
        })
    }

    /// Repeats a script until it succeeds and prints `expected`.
    pub fn wait_for(&self, script: &str, expected: &str) {
        wait_until(&format!("{expected:?} from {script}"), SOON, || {
            match self.try_sh(script) {
                Ok(output) if output.contains(expected) => Ok(()),
                other => {
                    let_pass(Duration::from_millis(200));
                    Err(other)
                }
            }
        });
    }

    /// A property of the unit.
    pub fn show(&self, property: &str) -> String {
        self.sh(&format!("systemctl show --value --property {property} raftline"))
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        // An orderly shutdown removes what nspawn has set up on the host.
        kill_process(Pid::from_child(&self.nspawn), Signal::TERM).ok();
        let deadline = Instant::now() + Duration::from_secs(30);
        while matches!(self.nspawn.try_wait(), Ok(None)) && Instant::now() < deadline {
            let_pass(Duration::from_millis(20));
        }
        self.nspawn.kill().ok();
        self.nspawn.wait().ok();
    }
}

fn create_root(root: &Path) {
    for name in "usr var/lib run tmp proc sys dev root etc/systemd/system".split(' ') {
        fs::create_dir_all(root.join(name)).unwrap();
    }
    for name in ["bin", "sbin", "lib", "lib64", "lib32", "libx32"] {
        if let Ok(target) = fs::read_link(Path::new("/").join(name)) {
            symlink(target, root.join(name)).unwrap();
        }
    }
    let write = |name: &str, text: &str| fs::write(root.join(name), text).unwrap();
    write(MARKER, "");
    write("etc/machine-id", "0123456789abcdef0123456789abcdef\n");
    write("etc/os-release", "ID=test\nNAME=test\n");
    write(
        "etc/passwd",
        "root:x:0:0:root:/root:/bin/sh\nnobody:x:65534:65534:nobody:/:/bin/false\n",
    );
    write("etc/group", "root:x:0:\nnogroup:x:65534:\n");
}
