//! How many files, and so connections, this process may have open.

use std::os::fd::{AsFd, RawFd};

use rustix::io::fcntl_dupfd_cloexec;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// What a node may have open beside its clients: 256 connections of peers, a second descriptor for the few of them that
/// are kept, 64 connections of the admin page, 64 of clients that are refused, and for log, snapshots, listeners and
/// what the runtime needs as many as are left.
const OTHERS: u64 = 512;

/// For no more files than this is room made before they are opened: 1 MiB.
const TABLE_MAX: u64 = 1 << 17;

/// Raises the soft limit, which a shell sets to 1024 mostly, to what so many clients need; how many clients there may
/// be now. If the hard limit is too low for all of them there are fewer, so that one too many is still told so: it
/// could not even be accepted otherwise.
pub(super) fn make_room(clients: usize) -> usize {
    let limit = getrlimit(Resource::Nofile);
    let needed = needed_by(clients);
    if limit.current.is_none_or(|current| current >= needed) {
        return clients;
    }
    let raised = limit.maximum.map_or(needed, |most| most.min(needed));
    let wanted = Rlimit {
        current: Some(raised),
        maximum: limit.maximum,
    };
    let allowed = match setrlimit(Resource::Nofile, wanted) {
        Ok(()) => raised,
        Err(error) => {
            tracing::warn!(%error, wanted = raised, "the limit of open files could not be raised");
            limit.current.unwrap_or(raised)
        }
    };
    let room = clients_of(allowed, clients);
    if room < clients {
        tracing::warn!(
            "the system lets this process have {allowed} files open: it takes {room} clients, and not \
             limits.max_connections ({clients}); raise its hard limit of open files (LimitNOFILE, ulimit -Hn) to \
             {needed}"
        );
    }
    room
}

/// Has the kernel's table of this process's descriptors grow now to what so many clients need, by a copy of `any` with
/// the greatest number. Else it doubles when the 64th, the 128th, … is opened, and each time the thread that accepts
/// the client, which is the driver's, stands still for 10 to 30 ms. The table takes 8 bytes for each and never shrinks.
pub(super) fn grow_table(any: impl AsFd, clients: usize) {
    let allowed = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    let files = needed_by(clients).min(allowed).min(TABLE_MAX);
    if let Err(error) = fcntl_dupfd_cloexec(any, files as RawFd - 1) {
        tracing::debug!(%error, files, "the table of open files grows only as clients come");
    }
}

fn needed_by(clients: usize) -> u64 {
    (clients as u64).saturating_add(OTHERS)
}

/// How many of the clients there may be where so many files may be open. Half of them are the clients' in any case.
fn clients_of(files: u64, clients: usize) -> usize {
    let room = files.saturating_sub(OTHERS).max(files / 2);
    usize::try_from(room).map_or(clients, |room| room.min(clients))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_leave_files_for_the_rest() {
        for (files, clients) in [
            (100_000, 10_000),
            (10_512, 10_000),
            (4096, 3584),
            (1024, 512),
            (64, 32),
        ] {
            assert_eq!(clients_of(files, 10_000), clients, "{files}");
        }
    }

    #[test]
    fn what_is_there_already_is_not_changed() {
        let before = getrlimit(Resource::Nofile);
        assert_eq!(make_room(1), 1);
        assert_eq!(getrlimit(Resource::Nofile), before);
    }
}
