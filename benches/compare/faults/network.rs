//! A private network of three hosts and the clients' machine. Each is a network namespace with one link to a router.
//!
//! Nothing connects it to another network, and it disappears with its processes.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::Ipv4Addr;
use std::os::fd::AsFd;
use std::process::{Command, Stdio};

use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use support::process::KillOnDrop;

/// The numbers of the hosts.
pub const HOSTS: [usize; 3] = [1, 2, 3];
/// The number of the clients' machine.
pub const CLIENTS: usize = 0;

/// The address of a machine, from the range that is reserved for benchmarks.
pub fn address(machine: usize) -> Ipv4Addr {
    Ipv4Addr::new(198, 18, machine as u8, 2)
}

pub struct Network {
    router: Namespace,
    machines: [Namespace; 4],
}

impl Network {
    /// Creates a network, and moves this thread to the clients' machine. Its later children run there too.
    pub fn enter() -> Network {
        let router = Namespace::new();
        router.enter();
        fs::write("/proc/sys/net/ipv4/ip_forward", "1").unwrap();
        let machines: [Namespace; 4] = std::array::from_fn(|n| {
            let (machine, own) = (Namespace::new(), address(n));
            let (pid, gateway) = (machine.0.0.id(), Ipv4Addr::from_bits(own.to_bits() - 1));
            router.configure(&format!(
                "link add to{n} up type veth peer name eth0 netns {pid}\naddress add {gateway}/24 dev to{n}\n"
            ));
            machine.configure(&format!(
                "link set lo up\nlink set eth0 up\naddress add {own}/24 dev eth0\nroute add default via {gateway}\n"
            ));
            machine
        });
        machines[CLIENTS].enter();
        Network { router, machines }
    }

    /// The command that runs a program on a host.
    pub fn command(&self, host: usize, program: impl AsRef<OsStr>) -> Command {
        self.machines[host].command(program)
    }

    /// Silently drops all packets between a host and these machines while `during` runs.
    pub fn partition(&self, host: usize, others: &[usize], during: impl FnOnce()) {
        let rules = |action: &str| {
            let pairs = others.iter().flat_map(|other| [[host, *other], [*other, host]]);
            let pairs = pairs.map(|pair| pair.map(address));
            String::from_iter(
                pairs.map(|[from, to]| format!("rule {action} from {from} to {to} blackhole\n")),
            )
        };
        self.router.configure(&rules("add"));
        during();
        self.router.configure(&rules("delete"));
    }
}

/// A process that holds a network namespace, until its input is closed.
struct Namespace(KillOnDrop);

impl Namespace {
    fn new() -> Namespace {
        let mut command = Command::new("unshare");
        command.args(["--net", "sh", "-c", "echo; exec cat"]);
        let child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
        let mut holder = KillOnDrop(child.expect("unshare is on the PATH"));
        let created = holder.0.stdout.take().unwrap().read_exact(&mut [0]);
        created.expect("a network namespace, which needs root");
        Namespace(holder)
    }

    fn path(&self) -> String {
        format!("/proc/{}/ns/net", self.0.0.id())
    }

    fn enter(&self) {
        let file = File::open(self.path()).unwrap();
        move_into_link_name_space(file.as_fd(), Some(LinkNameSpaceType::Network)).unwrap();
    }

    fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let mut command = Command::new("nsenter");
        command.arg(format!("--net={}", self.path())).arg(program);
        command
    }

    /// Runs lines of `ip` commands.
    fn configure(&self, lines: &str) {
        let ip = self
            .command("ip")
            .args(["-batch", "-"])
            .stdin(Stdio::piped())
            .spawn();
        let mut ip = ip.expect("nsenter is on the PATH");
        ip.stdin.take().unwrap().write_all(lines.as_bytes()).unwrap();
        assert!(ip.wait().unwrap().success(), "ip failed on:\n{lines}");
    }
}
