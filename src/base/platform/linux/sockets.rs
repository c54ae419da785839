//! TCP options and queues, abstract addresses, and `epoll`.

use std::ffi::c_int;
use std::io;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::SocketAddr;
use std::time::Duration;

use rustix::buffer::spare_capacity;
use rustix::event::epoll::{self, EventData, EventFlags};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use rustix::ioctl::{Getter, Opcode, ioctl};
use socket2::SockRef;

use crate::base::platform::TcpInput;
use crate::base::platform::posix::{Ready, Watched};

/// Its number on x86, Arm and RISC-V. On the few architectures that differ, a socket rejects it.
const SIOCOUTQ: Opcode = 0x5411;

/// The same on all architectures.
const SIOCOUTQNSD: Opcode = 0x894B;

/// The most events that one wait returns.
const EVENTS_MAX: usize = 1024;

/// Limits how long output may stay unacknowledged, and how much of it the kernel buffers before sending.
pub(crate) fn limit_tcp_output(
    socket: &impl AsFd,
    timeout: Option<Duration>,
    unsent_max_bytes: Option<u32>,
) -> io::Result<()> {
    let socket = SockRef::from(socket);
    socket.set_tcp_user_timeout(timeout)?;
    unsent_max_bytes.map_or(Ok(()), |bytes| socket.set_tcp_notsent_lowat(bytes))
}

/// The bytes that were written to a TCP socket and that the peer has not acknowledged.
#[allow(unsafe_code)]
pub(crate) fn unacknowledged_bytes(socket: &impl AsFd) -> Option<u64> {
    // SAFETY: on a TCP socket, SIOCOUTQ writes one `int` and has no other effect.
    let bytes = unsafe { ioctl(socket, Getter::<SIOCOUTQ, c_int>::new()) };
    bytes.ok()?.try_into().ok()
}

/// The bytes that were written to a TCP socket and have not been sent.
#[allow(unsafe_code)]
pub(crate) fn unsent_bytes(socket: &impl AsFd) -> Option<u64> {
    // SAFETY: on a TCP socket, SIOCOUTQNSD writes one `int` and has no other effect.
    let bytes = unsafe { ioctl(socket, Getter::<SIOCOUTQNSD, c_int>::new()) };
    bytes.ok()?.try_into().ok()
}

/// The start of `struct tcp_info` in Linux. That of the `libc` crate ends too early for glibc.
#[derive(Default)]
#[repr(C)]
struct TcpInfo {
    _before_ato: [u32; 3],
    ato_us: u32,
    _before_bytes_received: [u64; 14],
    bytes_received: u64,
    _before_min_rtt: [u32; 3],
    /// From Linux 4.6.
    min_rtt_us: u32,
    _before_out_of_order: [u64; 9],
    /// From Linux 5.4.
    out_of_order_segments: u32,
}

/// `None` if the kernel does not tell.
#[allow(unsafe_code)]
pub(crate) fn tcp_input(socket: &impl AsFd) -> Option<TcpInput> {
    let (fd, mut info, mut bytes) = (
        socket.as_fd().as_raw_fd(),
        TcpInfo::default(),
        size_of::<TcpInfo>() as libc::socklen_t,
    );
    // SAFETY: the kernel writes at most `bytes` of the struct, whose integers can have any value.
    let result = unsafe {
        libc::getsockopt(
            fd,
            libc::IPPROTO_TCP,
            libc::TCP_INFO,
            (&raw mut info).cast(),
            &raw mut bytes,
        )
    };
    // The smoothed round trip would include the peer's delayed acknowledgements.
    (result == 0 && info.min_rtt_us > 0).then(|| TcpInput {
        reaction_time: Duration::from_micros(u64::from(info.ato_us) + 2 * u64::from(info.min_rtt_us)),
        least_round_trip: Duration::from_micros(info.min_rtt_us.into()),
        progress: info.bytes_received + u64::from(info.out_of_order_segments),
    })
}

/// Whether the other side has closed the connection. Consumes no input.
pub(crate) fn has_hung_up(socket: &impl AsFd) -> bool {
    let mut socket = [PollFd::new(socket, PollFlags::RDHUP)];
    poll(&mut socket, Some(&Timespec::default())).is_ok_and(|ready| ready > 0)
}

/// The address of a Unix socket that has a name but no file.
pub(crate) fn abstract_socket_address(name: &[u8]) -> io::Result<SocketAddr> {
    SocketAddr::from_abstract_name(name)
}

/// Waits for many sockets on one thread. It is level-triggered, and forgets a socket when that is closed.
pub(crate) struct Poller {
    epoll: OwnedFd,
    events: Vec<epoll::Event>,
}

impl Poller {
    pub(crate) fn new() -> io::Result<Poller> {
        Ok(Poller {
            epoll: epoll::create(epoll::CreateFlags::CLOEXEC)?,
            events: Vec::with_capacity(EVENTS_MAX),
        })
    }

    pub(crate) fn add(&self, watched: Watched<'_>) -> io::Result<()> {
        let (data, flags) = interest(watched);
        Ok(epoll::add(&self.epoll, watched.socket, data, flags)?)
    }

    /// Must follow each change of `has_output`.
    pub(crate) fn update(&self, watched: Watched<'_>) -> io::Result<()> {
        let (data, flags) = interest(watched);
        Ok(epoll::modify(&self.epoll, watched.socket, data, flags)?)
    }

    /// Appends the sockets that are ready. The iterator repeats the open sockets that were added, for systems whose
    /// kernel keeps no such list. A signal may end the wait early.
    pub(crate) fn wait<'a>(
        &mut self,
        _: impl Iterator<Item = Watched<'a>>,
        timeout: Duration,
        ready: &mut Vec<Ready>,
    ) -> io::Result<()> {
        let timeout = Timespec::try_from(timeout).map_err(io::Error::other)?;
        match epoll::wait(&self.epoll, spare_capacity(&mut self.events), Some(&timeout)) {
            Ok(_) | Err(Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
        ready.extend(self.events.drain(..).map(|event| {
            let (data, flags) = (event.data, event.flags);
            Ready {
                token: data.u64() as usize,
                is_readable: flags.intersects(EventFlags::IN | EventFlags::HUP | EventFlags::ERR),
            }
        }));
        Ok(())
    }
}

fn interest(watched: Watched<'_>) -> (EventData, EventFlags) {
    let mut flags = EventFlags::IN;
    flags.set(EventFlags::OUT, watched.has_output);
    (EventData::new_u64(watched.token as u64), flags)
}
