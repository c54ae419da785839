//! The floor: three nodes that do nothing for a write but what can't be left out. The leader reads requests as far as
//! to know where they end, gives their bytes to its disk and to two others, and answers when two of the three have them
//! durably. There is no log that could be read again, no term, no state, and no error: what raftline takes beyond this
//! is its own doing. Reads are answered as they come.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::fs::File;
use std::net;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::mpsc as jobs;
use std::thread;

use bytes::BytesMut;
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufStream};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, mpsc};
use tokio::task::{LocalSet, spawn_local};

use crate::Subject;
use crate::resp;

const NODES: usize = 3;

/// Its threads end with this process.
pub fn start(folder: &Path) -> Subject {
    let listen = || net::TcpListener::bind("127.0.0.1:0").unwrap();
    let disk = |n| folder.join(format!("floor-{n}"));
    let followers = [1, 2].map(|n| {
        let (listener, disk) = (listen(), disk(n));
        let address = listener.local_addr().unwrap();
        thread::spawn(move || run(follow(listener, disk)));
        address
    });
    let (listener, disk) = (listen(), disk(0));
    let address = listener.local_addr().unwrap().to_string();
    thread::spawn(move || run(lead(listener, disk, followers)));
    Subject {
        name: "floor, 3 nodes",
        run: Box::new(move |load, duration| resp::run(&address, load, duration)),
    }
}

fn run(node: impl Future<Output = ()>) {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    LocalSet::new().block_on(&runtime, node);
}

fn listener(listener: net::TcpListener) -> TcpListener {
    listener.set_nonblocking(true).unwrap();
    TcpListener::from_std(listener).unwrap()
}

/// Makes one batch durable at a time, in a file that was written before.
struct Disk {
    batches: jobs::Sender<Vec<u8>>,
    done: mpsc::UnboundedReceiver<()>,
}

impl Disk {
    fn start(path: PathBuf) -> Disk {
        const FILE_BYTES: usize = 64 << 20;
        let file = File::create(path).unwrap();
        file.write_all_at(&vec![0; FILE_BYTES], 0).unwrap();
        file.sync_all().unwrap();
        let (batches, queue) = jobs::channel::<Vec<u8>>();
        let (durable, done) = mpsc::unbounded_channel();
        thread::spawn(move || {
            let mut at = 0;
            for batch in queue {
                at = if at + batch.len() > FILE_BYTES { 0 } else { at };
                file.write_all_at(&batch, at as u64).unwrap();
                file.sync_data().unwrap();
                at += batch.len();
                let _ = durable.send(());
            }
        });
        Disk { batches, done }
    }

    async fn write(&mut self, batch: Vec<u8>) {
        self.batches.send(batch).unwrap();
        self.done.recv().await.unwrap();
    }
}

async fn follow(from: net::TcpListener, disk: PathBuf) {
    let mut disk = Disk::start(disk);
    let (leader, _) = listener(from).accept().await.unwrap();
    leader.set_nodelay(true).unwrap();
    let mut leader = BufStream::with_capacity(1 << 18, 16, leader);
    while let Ok(length) = leader.read_u32().await {
        let mut batch = vec![0; length as usize];
        leader.read_exact(&mut batch).await.unwrap();
        disk.write(batch).await;
        leader.write_u8(1).await.unwrap();
        leader.flush().await.unwrap();
    }
}

/// Where a batch is made durable.
enum Replica {
    Disk(Disk),
    Follower(BufStream<TcpStream>),
}

impl Replica {
    async fn write(&mut self, batch: Vec<u8>) {
        match self {
            Replica::Disk(disk) => disk.write(batch).await,
            Replica::Follower(follower) => {
                follower.write_u32(batch.len() as u32).await.unwrap();
                follower.write_all(&batch).await.unwrap();
                follower.flush().await.unwrap();
                follower.read_u8().await.unwrap();
            }
        }
    }
}

#[derive(Default)]
struct Leader {
    /// What each replica has not been given yet.
    pending: RefCell<[Vec<u8>; NODES]>,
    news: [Notify; NODES],
    /// How many bytes of requests there were, and how many each replica has.
    end: RefCell<u64>,
    durable: RefCell<[u64; NODES]>,
    /// Up to where, how many requests, and whose.
    waiting: RefCell<VecDeque<(u64, usize, mpsc::UnboundedSender<usize>)>>,
}

impl Leader {
    fn add(&self, requests: &[u8], count: usize, client: &mpsc::UnboundedSender<usize>) {
        *self.end.borrow_mut() += requests.len() as u64;
        self.waiting
            .borrow_mut()
            .push_back((*self.end.borrow(), count, client.clone()));
        for (pending, news) in self.pending.borrow_mut().iter_mut().zip(&self.news) {
            pending.extend_from_slice(requests);
            news.notify_one();
        }
    }

    /// What comes while a batch is on its way is the next one.
    async fn replicate(self: Rc<Leader>, n: usize, mut replica: Replica) {
        loop {
            let batch = std::mem::take(&mut self.pending.borrow_mut()[n]);
            if batch.is_empty() {
                self.news[n].notified().await;
                continue;
            }
            let length = batch.len() as u64;
            replica.write(batch).await;
            self.durable.borrow_mut()[n] += length;
            self.answer();
        }
    }

    fn answer(&self) {
        let mut durable = *self.durable.borrow();
        durable.sort_unstable();
        let committed = durable[NODES / 2];
        let mut waiting = self.waiting.borrow_mut();
        let done = waiting.partition_point(|(end, ..)| *end <= committed);
        for (_, count, client) in waiting.drain(..done) {
            let _ = client.send(count);
        }
    }
}

async fn lead(clients: net::TcpListener, disk: PathBuf, followers: [net::SocketAddr; 2]) {
    let leader = Rc::new(Leader::default());
    let mut replicas = vec![Replica::Disk(Disk::start(disk))];
    for address in followers {
        let follower = TcpStream::connect(address).await.unwrap();
        follower.set_nodelay(true).unwrap();
        replicas.push(Replica::Follower(BufStream::with_capacity(16, 1 << 18, follower)));
    }
    for (n, replica) in replicas.into_iter().enumerate() {
        spawn_local(Rc::clone(&leader).replicate(n, replica));
    }
    let clients = listener(clients);
    while let Ok((client, _)) = clients.accept().await {
        client.set_nodelay(true).unwrap();
        spawn_local(serve(Rc::clone(&leader), client));
    }
}

async fn serve(leader: Rc<Leader>, client: TcpStream) {
    let (mut read, mut write) = client.into_split();
    let (answers, mut inbox) = mpsc::unbounded_channel();
    spawn_local(async move {
        while let Some(mut count) = inbox.recv().await {
            while let Ok(more) = inbox.try_recv() {
                count += more;
            }
            if write.write_all(&b"+OK\r\n".repeat(count)).await.is_err() {
                return;
            }
        }
    });
    let mut buffer = BytesMut::new();
    while read.read_buf(&mut buffer).await.is_ok_and(|count| count > 0) {
        let (mut end, mut count) = (0, 0);
        while let Some(length) = request_len(&buffer[end..]) {
            (end, count) = (end + length, count + 1);
        }
        let requests = buffer.split_to(end);
        match requests.get(1) {
            None => {}
            Some(b'2') => drop(answers.send(count)), // GET key
            Some(_) => leader.add(&requests, count, &answers),
        }
    }
}

/// The length of the first request, if it is whole.
fn request_len(bytes: &[u8]) -> Option<usize> {
    let (words, mut at) = number(bytes, 0)?;
    for _ in 0..words {
        let (length, word) = number(bytes, at)?;
        at = word + length + 2;
    }
    (at <= bytes.len()).then_some(at)
}

/// The number in the line that begins here, and where the next line does.
fn number(bytes: &[u8], at: usize) -> Option<(usize, usize)> {
    let digits = bytes.get(at + 1..)?;
    let end = digits.iter().position(|byte| *byte == b'\r')?;
    let number = digits[..end]
        .iter()
        .fold(0, |number, digit| number * 10 + usize::from(digit - b'0'));
    Some((number, at + 1 + end + 2))
}
