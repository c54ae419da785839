//! Real `nc` and `telnet` processes that keep writing and reading while nodes come and go.

use std::io::{BufRead, BufReader, Write};
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::{Child, Command, Stdio};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use support::client::Reply;
use support::cluster::Cluster;
use support::wait::{REQUEST_TIMEOUT, SOON, let_pass, wait_for};

/// Writes numbered keys through a program, and moves on to the next node after any failure.
pub struct TerminalClient {
    program: &'static str,
    addresses: Vec<SocketAddr>,
    session: Mutex<Option<Session>>,
    connections: AtomicU64,
    acknowledged: AtomicU64,
}

impl TerminalClient {
    pub fn new(program: &'static str, cluster: &Cluster) -> TerminalClient {
        TerminalClient {
            program,
            addresses: cluster.addresses(),
            session: Mutex::default(),
            connections: AtomicU64::new(0),
            acknowledged: AtomicU64::new(0),
        }
    }

    /// Writes the next key and reads it back.
    pub fn work(&self) {
        let mut slot = self.session.lock().unwrap();
        let mut session = slot.take().unwrap_or_else(|| {
            let turn = self.connections.fetch_add(1, Ordering::Relaxed) as usize;
            Session::start(self.program, self.addresses[turn % self.addresses.len()])
        });
        *slot = self.write_and_read(&mut session).map(|()| session);
        let_pass(Duration::from_millis(5));
    }

    fn write_and_read(&self, session: &mut Session) -> Option<()> {
        let (program, n) = (self.program, self.acknowledged());
        assert_eq!(session.call(&format!("SET {program}:{n} {n}"))?, "+OK");
        self.acknowledged.fetch_add(1, Ordering::Relaxed);
        assert_eq!(session.call(&format!("GET {program}:{n}"))?, format!("+{n}"));
        Some(())
    }

    fn acknowledged(&self) -> u64 {
        self.acknowledged.load(Ordering::Relaxed)
    }

    pub fn wait_for_more(&self, count: u64) {
        let wanted = self.acknowledged() + count;
        wait_for(self.program, SOON, || {
            (self.acknowledged() >= wanted).then_some(())
        });
    }

    pub fn assert_all_there(&self, cluster: &Cluster, id: u64) {
        let mut client = cluster.client(id);
        for n in 0..self.acknowledged() {
            assert_eq!(
                client.call(&format!("GET {}:{n}", self.program)).unwrap(),
                Reply::text(n.to_string())
            );
        }
    }
}

/// One process. Its standard streams are a socket, because a pipe has no read timeout.
struct Session {
    process: Child,
    stream: BufReader<UnixStream>,
}

impl Session {
    fn start(program: &str, address: SocketAddr) -> Session {
        let (ours, theirs) = UnixStream::pair().unwrap();
        ours.set_read_timeout(Some(REQUEST_TIMEOUT / 3)).unwrap();
        let process = Command::new(program)
            .args([address.ip().to_string(), address.port().to_string()])
            .stdin(OwnedFd::from(theirs.try_clone().unwrap()))
            .stdout(OwnedFd::from(theirs))
            .stderr(Stdio::null())
            .spawn()
            .unwrap_or_else(|error| panic!("cannot start {program}: {error}"));
        Session {
            process,
            stream: BufReader::new(ours),
        }
    }

    /// Returns the reply, or `None` if it is an error or does not arrive. Skips telnet's own messages.
    fn call(&mut self, line: &str) -> Option<String> {
        self.stream
            .get_mut()
            .write_all(format!("{line}\n").as_bytes())
            .ok()?;
        let mut lines = (&mut self.stream).lines().map_while(Result::ok);
        lines
            .find(|line| line.starts_with(['+', '-', '_', ':']))
            .filter(|reply| !reply.starts_with('-'))
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
