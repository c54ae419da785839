//! Stands in for a container engine: builds the image's file system, and runs it in namespaces of its own.
//!
//! The containers share a bridge in a private network namespace, and a hosts file in place of DNS.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::net::{Ipv4Addr, SocketAddr};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::thread;

use rustix::process::{Pid, Signal, kill_process};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use support::process::KillOnDrop;
use support::tools::{raftline, require_tool, skip, which};
use support::wait::{SOON, wait_for};
use tempfile::TempDir;

/// Debian's own interpreter, for which `python3-yaml` installs its module.
pub const PYTHON: &str = "/usr/bin/python3";

/// What a container runs, and with which files.
#[derive(Clone, Default)]
pub struct Spec {
    pub host_name: String,
    /// The name under which the others find it.
    pub dns_name: String,
    /// `UID:GID`.
    pub user: String,
    /// The working directory, unless it is the root.
    pub directory: Option<String>,
    pub entrypoint: Vec<String>,
    pub arguments: Vec<String>,
    pub variables: BTreeMap<String, String>,
    pub health_check: Vec<String>,
    /// The source and target of each mount. The root is read-only.
    pub mounts: Vec<(PathBuf, String)>,
}

/// A running container, killed on drop.
pub struct Container {
    spec: Spec,
    ip: Ipv4Addr,
    /// Its first process, as seen from outside.
    pid: Pid,
    parent: KillOnDrop,
    _network: KillOnDrop,
}

pub struct Engine {
    directory: TempDir,
    /// The defaults from the Dockerfile.
    pub image: Spec,
    hosts: BTreeMap<String, Ipv4Addr>,
    started: u8,
}

/// Runs `test` in a thread whose only network is the containers' bridge. Needs root.
pub fn with_engine(test: impl FnOnce(&mut Engine) + Send) {
    with_image(None, test);
}

/// Like [`with_engine`], for a target of the Dockerfile other than the default.
pub fn with_image(target: Option<&str>, test: impl FnOnce(&mut Engine) + Send) {
    let succeeds = |program: &str, arguments: &[&str]| {
        let output = Command::new(program).args(arguments).output();
        output.is_ok_and(|output| output.status.success())
    };
    if !["unshare", "nsenter", "ip", "chroot"]
        .into_iter()
        .all(require_tool)
    {
        return;
    }
    if target == Some("redis") && !["busybox", "gosu", "tini"].into_iter().all(require_tool) {
        return;
    }
    if !succeeds("unshare", &["--net", "--mount", "true"]) || !succeeds(PYTHON, &["-c", "import yaml"]) {
        return skip("containers need root and python3-yaml");
    }
    let network = new_network();
    let namespace = File::open(format!("/proc/{}/ns/net", network.0.id())).unwrap();
    thread::scope(|scope| {
        scope.spawn(|| {
            move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network)).unwrap();
            // A bridge otherwise has the MAC address of one of its ports, and loses replies when that container ends.
            sh("ip link add name hub up address 02:00:00:00:00:01 type bridge");
            sh("ip link set lo up; ip address add 192.0.2.254/24 dev hub");
            test(&mut Engine::build(target));
        });
    });
}

impl Engine {
    /// Follows the Dockerfile, with the binary under test in place of a release build.
    fn build(target: Option<&str>) -> Engine {
        let mut engine = Engine {
            directory: TempDir::new().unwrap(),
            image: Spec {
                user: "0:0".into(),
                ..Spec::default()
            },
            hosts: BTreeMap::new(),
            started: 0,
        };
        let dockerfile = fs::read_to_string(packaged("Dockerfile")).unwrap();
        let stages = Vec::from_iter(
            dockerfile
                .split("\nFROM ")
                .filter_map(|stage| stage.split_once('\n')),
        );
        let named = |name: &str| {
            let mut all = stages.iter();
            all.find(|(from, _)| from.ends_with(&format!(" AS {name}")))
                .unwrap()
        };
        let (base, last) = target.map_or(stages.last().unwrap(), named);
        assert!(base.starts_with("scratch"));
        let source = last.split(' ').find_map(|flag| flag.strip_prefix("--from="));
        let (_, first) = named(source.unwrap());
        let stage = engine.path("stage");
        for command in first.lines().filter_map(|line| line.strip_prefix("RUN ")) {
            if !command.contains("build-optimized") && !command.starts_with("apt-get") {
                let command = command.replace(" /", &format!(" {}/", quote(&stage)));
                let command = command.replace("target/optimized/raftline", &quote(raftline()));
                sh(&format!("cd {}; {command}", quote(env!("CARGO_MANIFEST_DIR"))));
            }
        }
        for line in last
            .lines()
            .filter(|line| !line.is_empty() && !line.starts_with('#'))
        {
            engine.follow(line);
        }
        let root = quote(engine.path("root"));
        sh(&format!(
            "cd {root}; mkdir proc dev; touch etc/hosts dev/null dev/urandom; ln -s /proc/self/fd dev/fd"
        ));
        engine
    }

    fn follow(&mut self, line: &str) {
        let (instruction, rest) = line.split_once(' ').unwrap();
        let list = || serde_json::from_str::<Vec<String>>(&rest[rest.find('[').unwrap()..]).unwrap();
        match (instruction, &rest.split(' ').collect::<Vec<_>>()[..]) {
            ("COPY", ["--from=build" | "--from=build-redis", flags @ .., from, to]) => {
                let from = quote(self.path(&format!("stage{from}.")));
                let to = quote(self.path(&format!("root{to}")));
                sh(&format!("umask 022; mkdir -p {to}; cp -al {from} {to}"));
                for flag in flags {
                    sh(&format!(
                        "chown -R {} {to}",
                        flag.strip_prefix("--chown=").unwrap()
                    ));
                }
            }
            ("ENV", [variable]) => {
                let (name, value) = variable.split_once('=').unwrap();
                self.image.variables.insert(name.into(), value.into());
            }
            ("USER", _) => self.image.user = rest.into(),
            ("WORKDIR", _) => self.image.directory = Some(rest.into()),
            ("HEALTHCHECK", _) => self.image.health_check = list(),
            ("ENTRYPOINT", _) => self.image.entrypoint = list(),
            ("CMD", _) => self.image.arguments = list(),
            ("EXPOSE" | "VOLUME", _) => {}
            _ => panic!("unsupported instruction: {line}"),
        }
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Starts a container at a new IP address.
    pub fn start(&mut self, spec: Spec) -> Container {
        self.run(spec, Stdio::null())
    }

    /// Like [`Engine::start`], with a standard input.
    pub fn run(&mut self, spec: Spec, input: Stdio) -> Container {
        self.started += 1;
        let (ip, link) = (Ipv4Addr::new(192, 0, 2, self.started), self.started);
        let network = new_network();
        let holder = network.0.id().to_string();
        sh(&format!(
            "ip link add name veth{link} up master hub type veth peer name eth0 netns {holder}
             nsenter -t {holder} -n sh -ec 'ip link set lo up; ip link set eth0 up; ip address add {ip}/24 dev eth0'"
        ));
        self.hosts.insert(spec.dns_name.clone(), ip);
        let hosts = self.hosts.iter().map(|(name, ip)| format!("{ip} {name}\n"));
        fs::write(self.path("hosts"), hosts.collect::<Vec<_>>().concat()).unwrap();
        let log = File::options().create(true).append(true).open(self.path("log"));
        let mut command = Command::new("nsenter");
        command.args([
            "-t", &holder, "-n", "unshare", "--mount", "--uts", "--pid", "--fork",
        ]);
        command.args(["sh", "-ec", &self.launcher(&spec), "sh"]);
        command.args(
            spec.directory
                .iter()
                .flat_map(|directory| ["env", "-C", directory]),
        );
        command.args(&spec.entrypoint).args(&spec.arguments);
        command.stdin(input).stdout(Stdio::piped()).stderr(log.unwrap());
        let mut parent = KillOnDrop(command.spawn().unwrap());
        let pid = Pid::from_raw(first_line(&mut parent).parse().unwrap()).unwrap();
        Container {
            spec,
            ip,
            pid,
            parent,
            _network: network,
        }
    }

    /// A script that prints its outer process ID, and then executes its arguments in the image.
    fn launcher(&self, spec: &Spec) -> String {
        let root = quote(self.path("root"));
        let mut mounts = spec.mounts.clone();
        mounts.push((self.path("hosts"), "/etc/hosts".into()));
        mounts
            .extend(["/dev/null", "/dev/urandom"].map(|device| (PathBuf::from(device), device.to_string())));
        let mut script = format!("read pid rest </proc/self/stat; mount --bind {root} {root}\n");
        for (source, target) in mounts {
            let create = if source.is_dir() {
                "mkdir -p"
            } else {
                "install -D /dev/null"
            };
            let (source, target) = (quote(source), format!("{root}{target}"));
            script += &format!("[ -e {target} ] || {create} {target}; mount --bind {source} {target}\n");
        }
        let variables = spec
            .variables
            .iter()
            .map(|(name, value)| quote(format!("{name}={value}")));
        let variables = variables.collect::<Vec<_>>().join(" ");
        let Spec { host_name, user, .. } = spec;
        script
            + &format!(
                "mount -t proc proc {root}/proc; mount -o remount,bind,ro {root}
                 echo {host_name} >/proc/sys/kernel/hostname; echo $pid
                 exec env -i {variables} \"$(command -v chroot)\" --userspec={user} --groups= {root} \"$@\" >&2"
            )
    }
}

impl Drop for Engine {
    fn drop(&mut self) {
        if thread::panicking() {
            eprintln!("{}", fs::read_to_string(self.path("log")).unwrap_or_default());
        }
    }
}

impl Container {
    pub fn address(&self, port: u16) -> SocketAddr {
        (self.ip, port).into()
    }

    /// Runs a command inside, as `docker exec` does. Returns its standard output, or all output if it fails.
    pub fn exec(&self, arguments: &[impl AsRef<str>]) -> Result<Vec<u8>, String> {
        let output = self.command(arguments).output().unwrap();
        match output.status.success() {
            true => Ok(output.stdout),
            false => Err(String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into()),
        }
    }

    /// The command that [`Container::exec`] runs.
    pub fn command(&self, arguments: &[impl AsRef<str>]) -> Command {
        let (user, group) = self.spec.user.split_once(':').unwrap();
        let mut command = Command::new(which("nsenter").unwrap());
        command.args([
            "-t",
            &self.pid.as_raw_pid().to_string(),
            "-m",
            "-u",
            "-n",
            "-p",
            "-r",
            "-w",
        ]);
        command.args(["-S", user, "-G", group]);
        command.args(arguments.iter().map(|argument| -> &str { argument.as_ref() }));
        command.env_clear().envs(&self.spec.variables);
        command
    }

    pub fn check_health(&self) -> Result<Vec<u8>, String> {
        self.exec(&self.spec.health_check)
    }

    /// Sends SIGTERM, and expects a clean exit.
    pub fn stop(self) {
        self.signal(Signal::TERM);
        self.wait();
    }

    pub fn signal(&self, signal: Signal) {
        kill_process(self.pid, signal).unwrap();
    }

    /// Expects the exit code 0.
    pub fn wait(self) {
        self.wait_for_code(0);
    }

    pub fn wait_for_code(mut self, code: i32) {
        let status = wait_for("the container to exit", SOON, || {
            self.parent.0.try_wait().unwrap()
        });
        assert_eq!(status.code(), Some(code), "{}: {status}", self.spec.host_name);
    }
}

impl Drop for Container {
    fn drop(&mut self) {
        if let Ok(None) = self.parent.0.try_wait() {
            let _ = kill_process(self.pid, Signal::KILL);
            let _ = self.parent.0.wait();
        }
    }
}

/// Starts a process that holds a new network namespace.
fn new_network() -> KillOnDrop {
    let mut command = Command::new("unshare");
    command.args(["--net", "sh", "-c", "echo created; read line"]);
    let mut holder = KillOnDrop(
        command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap(),
    );
    assert_eq!(first_line(&mut holder), "created");
    holder
}

fn first_line(process: &mut KillOnDrop) -> String {
    let mut lines = BufReader::new(process.0.stdout.take().unwrap()).lines();
    lines.next().expect("the process has failed").unwrap()
}

pub fn packaged(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("packaging/container")
        .join(name)
}

pub fn quote(text: impl AsRef<Path>) -> String {
    format!("'{}'", text.as_ref().to_str().unwrap().replace('\'', r"'\''"))
}

pub fn sh(script: &str) {
    let output = Command::new("sh").args(["-ec", script]).output().unwrap();
    assert!(
        output.status.success(),
        "{script}\n{}",
        String::from_utf8_lossy(&output.stderr)
    );
}
