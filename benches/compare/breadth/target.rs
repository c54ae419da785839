//! One server under the cases: sends their stages, and measures its CPU time and its log.

use std::collections::HashMap;
use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::ops::Range;
use std::time::{Duration, Instant};
use std::{fs, thread};

use support::process::cpu_time;
use support::resp::{Connection, Reply};
use support::wait::SOON;

use super::cases::{Case, Instance, Size, Stage};
use crate::servers::call;

/// The argument of the `PING` that ends each pipeline, so that no reply has to be parsed.
const END: &str = "end-of-the-pipeline";

/// A socket takes this much without a reader.
const SOCKET_BYTES: usize = 32 << 10;

pub struct Target {
    pub is_raftline: bool,
    pub address: SocketAddr,
    /// The server, and its proxy if the address is that of one.
    pub pids: Vec<u32>,
}

/// For one operation.
#[derive(Clone, Copy, Default)]
pub struct Cost {
    pub cpu_us: f64,
    pub log_bytes: f64,
}

impl Target {
    pub fn call(&self, args: &[&str]) -> Reply {
        call(&mut Connection::tcp(self.address).unwrap(), args)
    }

    /// Waits until no thread runs. The kernel updates the time of a running thread only at its ticks, and the
    /// operation's cost includes what the server does after it has replied.
    pub fn settled_cpu_time(&self) -> Duration {
        let runs = |pid: &u32| {
            let threads = fs::read_dir(format!("/proc/{pid}/task")).expect("the server runs");
            let mut states = threads.flat_map(|thread| fs::read_to_string(thread?.path().join("stat")));
            states.any(|stat| stat.contains(") R ") || stat.contains(") D "))
        };
        let deadline = Instant::now() + SOON;
        while self.pids.iter().any(runs) {
            assert!(Instant::now() < deadline, "the server does not come to rest");
            thread::sleep(Duration::from_micros(200));
        }
        self.pids.iter().map(|pid| cpu_time(*pid)).sum()
    }
}

/// The connections of one case.
pub struct Session<'a> {
    target: &'a Target,
    case: Case,
    size: Size,
    stages: Vec<Stage>,
    /// The arguments that the server supplies.
    supplied: HashMap<String, Vec<u8>>,
    main: TcpStream,
    others: Vec<TcpStream>,
    control: Connection,
    buffer: Vec<u8>,
}

impl Session<'_> {
    pub fn open(target: &Target, case: Case, size: Size) -> Session<'_> {
        let mut session = Session {
            target,
            case,
            size,
            stages: case.stages(target.is_raftline),
            supplied: HashMap::new(),
            main: connect(target.address),
            others: vec![],
            control: Connection::tcp(target.address).unwrap(),
            buffer: vec![0; 1 << 20],
        };
        for word in session.stages.iter().flat_map(|stage| &stage.words) {
            let word = Instance {
                size,
                number: 0,
                serial: 0,
            }
            .fill(word, 0);
            let request = match (word.strip_prefix('`'), word.strip_prefix("$dump(")) {
                (Some(script), _) => vec!["SCRIPT", "LOAD", script],
                (_, Some(key)) => vec!["DUMP", key.trim_end_matches(')')],
                _ => continue,
            };
            let Reply::Bulk(_, bytes) = call(&mut session.control, &request) else {
                panic!("{request:?} returned no string");
            };
            session.supplied.insert(word, bytes);
        }
        if case.interface == "resp3" {
            let words = [["HELLO", "3"], ["PING", END]].map(|words| words.map(String::from).into());
            session.exchange(&session.encode(&words));
        }
        session
    }

    /// Runs each stage for all copies, and returns the cost of one. Asking for the log's size cools the CPU's caches.
    pub fn run(&mut self, serials: Range<u64>, counts_log: bool) -> Cost {
        let (mut total, size, [_, errors]) = (Cost::default(), self.size, self.counters());
        let copies = (0..).zip(serials);
        let copies = Vec::from_iter(copies.map(|(number, serial)| Instance { size, number, serial }));
        for at in 0..self.stages.len() {
            let is_measured = self.stages[at].is_measured;
            let log_bytes = (is_measured && counts_log).then(|| self.counters()[0]);
            let cpu_time = self.run_stage(at, &copies);
            if is_measured {
                total.cpu_us += cpu_time.as_secs_f64() * 1e6 / copies.len() as f64;
            }
            if let Some(before) = log_bytes {
                // A snapshot shortens the log.
                total.log_bytes += self.counters()[0].saturating_sub(before) as f64 / copies.len() as f64;
            }
        }
        let keys: Vec<_> = copies.iter().map(|copy| copy.fill("$k", 0)).collect();
        let words = ["DEL"].into_iter().chain(keys.iter().map(String::as_str));
        call(&mut self.control, &words.collect::<Vec<_>>());
        if self.counters()[1] > errors && self.case.family != "generated" {
            let (line, errors) = (self.case.line, self.info(&["errorstats"]));
            panic!("{line} failed on {}: {errors}", self.target.address);
        }
        total
    }

    /// Returns the server's CPU time.
    fn run_stage(&mut self, at: usize, copies: &[Instance]) -> Duration {
        let stage = &self.stages[at];
        let encode = |copy: &Instance| self.encode(&copy.commands(&stage.words));
        let requests: Vec<_> = copies.iter().map(encode).collect();
        if !stage.has_own_connections {
            let pipeline =
                |all: &[Vec<u8>]| [all.concat(), self.encode(&[vec!["PING".into(), END.into()]])].concat();
            let pipelines = Vec::from_iter(requests.chunks(self.case.depth()).map(pipeline));
            let before = self.settle();
            pipelines.iter().for_each(|pipeline| self.exchange(pipeline));
            return self.settle().saturating_sub(before);
        }
        while self.others.len() < copies.len() {
            let stream = connect(self.target.address);
            stream.set_nonblocking(true).unwrap();
            self.others.push(stream);
        }
        let before = self.settle();
        for (mut stream, request) in self.others.iter().zip(&requests) {
            stream.write_all(request).unwrap();
        }
        self.settle().saturating_sub(before)
    }

    fn encode(&self, commands: &[Vec<String>]) -> Vec<u8> {
        let mut out = vec![];
        for words in commands {
            if self.case.interface == "line" && self.target.is_raftline {
                writeln!(out, "{}", words.join(" ")).unwrap();
                continue;
            }
            write!(out, "*{}\r\n", words.len()).unwrap();
            for word in words {
                let supplied = word.starts_with(['`', '$']).then(|| self.supplied.get(word));
                let bytes = supplied.flatten().map_or(word.as_bytes(), Vec::as_slice);
                write!(out, "${}\r\n", bytes.len()).unwrap();
                out.extend_from_slice(bytes);
                out.extend_from_slice(b"\r\n");
            }
        }
        out
    }

    /// Sends a pipeline, and discards its replies.
    fn exchange(&mut self, requests: &[u8]) {
        let mut stream = &self.main;
        thread::scope(|scope| {
            // The server may stop reading until its replies are read.
            match requests.len() {
                ..SOCKET_BYTES => stream.write_all(requests).unwrap(),
                _ => drop(scope.spawn(move || stream.write_all(requests).unwrap())),
            }
            let mut tail = vec![];
            while !tail.trim_ascii_end().ends_with(END.as_bytes()) || !tail.ends_with(b"\n") {
                let len = stream.read(&mut self.buffer).expect(self.case.line);
                assert!(len > 0, "{} closed the connection", self.case.line);
                tail.drain(..tail.len().saturating_sub(2 * END.len()));
                tail.extend(&self.buffer[len.saturating_sub(2 * END.len())..len]);
            }
        });
    }

    /// Discards what the other connections receive until the server rests, and returns its CPU time.
    fn settle(&mut self) -> Duration {
        loop {
            let (cpu_time, mut has_received) = (self.target.settled_cpu_time(), false);
            for mut stream in &self.others {
                loop {
                    match stream.read(&mut self.buffer) {
                        Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                        result => assert!(result.unwrap() > 0, "{} lost a connection", self.case.line),
                    }
                    has_received = true;
                }
            }
            if !has_received {
                return cpu_time;
            }
        }
    }

    fn info(&mut self, sections: &[&str]) -> String {
        match call(&mut self.control, &[&["INFO"], sections].concat()) {
            Reply::Bulk(_, text) => String::from_utf8(text).unwrap(),
            other => panic!("INFO returned {other:?}"),
        }
    }

    /// The bytes of the log, and the number of error replies.
    fn counters(&mut self) -> [u64; 2] {
        let info = self.info(&["persistence", "stats"]);
        // Older releases do not report the size of their log.
        ["aof_current_size:", "total_error_replies:"].map(|name| {
            let value = info.lines().find_map(|line| line.strip_prefix(name));
            value.map_or(0, |value| value.parse().unwrap())
        })
    }
}

fn connect(address: SocketAddr) -> TcpStream {
    let stream = TcpStream::connect(address).unwrap();
    stream.set_nodelay(true).unwrap();
    stream.set_read_timeout(Some(SOON)).unwrap();
    stream
}
