//! Dedicated client threads (`limits.client_threads`). Each has its own runtime and keeps its connections, so there is
//! no work stealing and no contention between runtimes.

use std::io;
use std::sync::mpsc;
use std::thread;

use tokio::net::TcpStream;
use tokio::runtime::{Builder, Handle};
use tokio_util::sync::{CancellationToken, DropGuard};

/// Dropping this ends the threads and their connections.
#[derive(Debug)]
pub(super) struct Threads {
    runtimes: Vec<Handle>,
    next: usize,
    _end: DropGuard,
}

impl Threads {
    /// Starts up to `count` threads. With none, the accepting thread serves the connections.
    pub(super) fn start(count: usize) -> Threads {
        let end = CancellationToken::new();
        let started = (0..count).map_while(|running| {
            let started = start_one(end.clone());
            started
                .inspect_err(
                    |error| tracing::error!(%error, running, "failed to start all limits.client_threads threads"),
                )
                .ok()
        });
        Threads {
            runtimes: started.collect(),
            next: 0,
            _end: end.drop_guard(),
        }
    }

    /// Picks a thread round-robin. Returns its runtime, and the stream registered with that runtime.
    pub(super) fn assign(&mut self, stream: TcpStream) -> io::Result<(Handle, TcpStream)> {
        let Some(runtime) = self.runtimes.get(self.next) else {
            return Ok((Handle::current(), stream));
        };
        self.next = (self.next + 1) % self.runtimes.len();
        let stream = stream.into_std()?;
        let _entered = runtime.enter();
        Ok((runtime.clone(), TcpStream::from_std(stream)?))
    }
}

/// The new thread builds the runtime, which could not be dropped here if spawning failed.
fn start_one(end: CancellationToken) -> io::Result<Handle> {
    let (tell, made) = mpsc::channel();
    let run = move || {
        let runtime = Builder::new_current_thread().enable_all().build();
        let _ = match &runtime {
            Ok(runtime) => tell.send(Ok(runtime.handle().clone())),
            Err(error) => tell.send(Err(io::Error::new(error.kind(), error.to_string()))),
        };
        if let Ok(runtime) = runtime {
            runtime.block_on(end.cancelled());
        }
    };
    thread::Builder::new().name("clients".into()).spawn(run)?;
    made.recv().unwrap_or_else(|ended| Err(io::Error::other(ended)))
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    /// Echoes a byte, and says on which thread.
    async fn echo(mut stream: TcpStream) -> thread::ThreadId {
        let byte = stream.read_u8().await.unwrap();
        stream.write_u8(byte).await.unwrap();
        thread::current().id()
    }

    #[tokio::test]
    async fn connections_are_assigned_to_threads_round_robin() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        for (count, expected) in [(0, 1), (3, 3)] {
            let mut threads = Threads::start(count);
            let mut ids = HashSet::new();
            for _ in 0..6 {
                let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
                let (stream, _) = listener.accept().await.unwrap();
                let (runtime, stream) = threads.assign(stream).unwrap();
                let served = runtime.spawn(echo(stream));
                client.write_u8(7).await.unwrap();
                assert_eq!(client.read_u8().await.unwrap(), 7);
                ids.insert(served.await.unwrap());
            }
            assert_eq!(ids.len(), expected);
            assert_eq!(ids.contains(&thread::current().id()), count == 0);
        }
    }
}
