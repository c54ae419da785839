//! The faults. Each lasts for a fixed time, and is then repaired.

use std::time::Duration;

use clap::ValueEnum;
use rustix::process::Signal;
use support::disk::PausedDisk;
use support::wait::let_pass;

use super::hosts::{Hosts, Role};
use super::network::{CLIENTS, HOSTS, Network};

/// Clients that outlast a frozen raftline leader stay on it as a follower, so the leader's other faults come first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Fault {
    /// Nothing fails, for comparison
    None,
    /// The leader gets SIGKILL
    LeaderKilled,
    /// Only the clients reach the leader's host
    LeaderCutOff,
    /// The packets of the leader's host vanish, and it loses its processes
    HostDead,
    /// The leader gets SIGSTOP
    LeaderFrozen,
    /// A follower gets SIGKILL
    FollowerKilled,
    /// The disk of a follower hangs
    FollowerLagging,
    /// All disks hang
    DisksPaused,
    /// All servers get SIGSTOP
    AllPaused,
    /// Each server in turn gets SIGTERM, and starts again
    RollingRestart,
}

impl Fault {
    fn duration(self) -> Duration {
        Duration::from_secs(match self {
            Fault::RollingRestart => 1,
            Fault::None | Fault::FollowerKilled | Fault::AllPaused => 5,
            Fault::FollowerLagging => 8,
            Fault::LeaderKilled => 10,
            Fault::LeaderFrozen | Fault::LeaderCutOff | Fault::HostDead => 15,
            Fault::DisksPaused => 18,
        })
    }

    /// Returns when the fault has been repaired. The servers may not have recovered yet.
    pub fn inject(self, leader: usize, hosts: &mut Hosts<'_>, network: &Network) {
        let followers = Vec::from_iter(HOSTS.into_iter().filter(|host| *host != leader));
        let last = || let_pass(self.duration());
        let pause_disk = |host| PausedDisk::of(hosts.pid(host)).expect("strace can attach");
        match self {
            Fault::None => last(),
            Fault::LeaderKilled | Fault::FollowerKilled => {
                let host = if self == Fault::LeaderKilled {
                    leader
                } else {
                    followers[0]
                };
                hosts.end(host, Role::Data, Signal::KILL);
                last();
            }
            Fault::LeaderFrozen => freeze(hosts, &[leader], &[Role::Data], last),
            Fault::AllPaused => freeze(hosts, &HOSTS, hosts.roles(), last),
            Fault::LeaderCutOff => network.partition(leader, &followers, last),
            Fault::HostDead => network.partition(leader, &[CLIENTS, followers[0], followers[1]], || {
                for role in hosts.roles() {
                    hosts.end(leader, *role, Signal::KILL);
                }
                last();
            }),
            Fault::FollowerLagging => {
                let _paused = pause_disk(followers[0]);
                last();
            }
            Fault::DisksPaused => {
                let _paused = HOSTS.map(pause_disk);
                last();
            }
            Fault::RollingRestart => {
                for host in [followers[0], followers[1], leader] {
                    hosts.prepare_stop(host);
                    hosts.end(host, Role::Data, Signal::TERM);
                    last();
                    hosts.start_missing();
                    hosts.await_health();
                }
            }
        }
        hosts.start_missing();
    }
}

fn freeze(hosts: &Hosts<'_>, frozen: &[usize], roles: &[Role], during: impl FnOnce()) {
    let send = |signal| {
        for host in frozen {
            roles.iter().for_each(|role| hosts.signal(*host, *role, signal));
        }
    };
    send(Signal::STOP);
    during();
    send(Signal::CONT);
}
