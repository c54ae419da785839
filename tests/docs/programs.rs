//! What people type: netcat, telnet, redis-cli, bash, and raftline itself.

use std::env;
use std::fs;
use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::Mutex;
use std::thread;
use std::time::Duration;

use support::tools::{skip, which};
use support::transcript;
use support::wait::wait_for;
use tempfile::TempDir;

use crate::page::{Block, files, read};

/// How long the commands of one block may take.
const BLOCK_MAX: Duration = Duration::from_secs(60);

/// Between what two commands print.
const MARK: &str = "@@ next @@";

/// Programs that may not be installed.
const OPTIONAL_TOOLS: [&str; 3] = ["nc", "telnet", "redis-cli"];

/// The client ports that the manual gives its first three nodes, and its proxy.
const PORTS: [&str; 4] = ["7238", "7248", "7258", "7237"];

/// Where the blocks of one page are played.
pub struct Shell {
    nodes: Vec<SocketAddr>,
    data_dir: PathBuf,
    /// The directories that precede those of `PATH`.
    path: Vec<PathBuf>,
    folder: TempDir,
}

/// The programs of a conversation, which end with this value.
struct Programs(Mutex<Vec<Child>>);

impl Shell {
    /// Talks to these nodes, by default to the first.
    pub fn new(nodes: Vec<SocketAddr>, data_dir: PathBuf) -> Shell {
        let folder = TempDir::with_prefix("raftline-docs-").unwrap();
        let raftline = support::tools::raftline();
        let shell = Shell {
            nodes,
            data_dir,
            path: vec![raftline.parent().unwrap().to_owned()],
            folder,
        };
        fs::create_dir(shell.folder.path().join("examples")).unwrap();
        for script in files("examples", ".sh") {
            fs::write(shell.folder.path().join(&script), shell.here(&read(&script))).unwrap();
        }
        shell
    }

    /// Prefers the programs in this directory to those in `PATH`.
    pub fn with_programs(mut self, directory: PathBuf) -> Shell {
        self.path.push(directory);
        self
    }

    /// Writes a file, under the name that starts its first comment.
    pub fn keep(&self, block: &Block) {
        let name = block
            .lines
            .iter()
            .take(2)
            .find_map(|line| line.strip_prefix("# "));
        let name = name.and_then(|name| name.split(':').next());
        let name = name.unwrap_or_else(|| panic!("{}: its first two lines have no name", block.place()));
        fs::write(self.folder.path().join(name), self.here(&block.lines.join("\n"))).unwrap();
    }

    /// Plays a block of `console`.
    pub fn play(&self, block: &Block) {
        let commands: Vec<&str> = block
            .lines
            .iter()
            .filter_map(|line| line.strip_prefix("$ "))
            .collect();
        let program = commands[0].split(' ').next().unwrap();
        let is_dialog = commands.len() == 1 && ["nc", "telnet"].contains(&program);
        let missing = self.missing(&commands);
        for program in &missing {
            skip(&format!("{}: {program} is not installed", block.place()));
        }
        match is_dialog {
            true if missing.is_empty() => self.talk(commands[0], block),
            // The examples that follow build on it.
            true if program == "nc" => {
                transcript::play(&block.page, &block.dialog(), || {
                    TcpStream::connect(self.nodes[0]).unwrap()
                });
            }
            false if missing.is_empty() => self.type_in(block),
            _ => {}
        }
    }

    /// Which programs these commands need, they or the files that they run, and are not there.
    fn missing(&self, commands: &[&str]) -> Vec<&'static str> {
        let mut text = commands.join("\n");
        for script in files("examples", ".sh") {
            if text.contains(&script) {
                text.push_str(&read(&script));
            }
        }
        let words: Vec<&str> = text
            .split(|c: char| c.is_whitespace() || "()|;&".contains(c))
            .collect();
        let is_needed = |program: &&str| words.contains(program);
        OPTIONAL_TOOLS
            .into_iter()
            .filter(is_needed)
            .filter(|program| which(program).is_none())
            .collect()
    }

    /// A text of the page with the addresses of these nodes and the data directory in it.
    pub fn here(&self, text: &str) -> String {
        let text = ["10.0.0.1", "10.0.0.2", "10.0.0.3"]
            .iter()
            .fold(text.to_owned(), |text, host| text.replace(host, "127.0.0.1"));
        let ports = PORTS.iter().zip(&self.nodes);
        ports
            .fold(text, |text, (port, node)| {
                text.replace(port, &node.port().to_string())
            })
            .replace("/var/lib/raftline", self.data_dir.to_str().unwrap())
    }

    /// A conversation through a program.
    fn talk(&self, command: &str, block: &Block) {
        let programs = Programs(Mutex::new(Vec::new()));
        transcript::play(&block.page, &block.dialog(), || {
            programs.start(&self.here(command))
        });
    }

    /// Commands of bash, all in one.
    fn type_in(&self, block: &Block) {
        let mut script = String::new();
        // A command and what it prints.
        let mut expected: Vec<(&str, Vec<&str>)> = Vec::new();
        let mut goes_on = false;
        for line in &block.lines {
            match line.strip_prefix("$ ") {
                _ if goes_on => script.push_str(line),
                Some(command) => {
                    script.push_str(&format!("printf '\\n{MARK}\\n'\n"));
                    script.push_str(command);
                    expected.push((line, Vec::new()));
                }
                None => expected.last_mut().unwrap().1.push(line),
            }
            if goes_on || line.starts_with("$ ") {
                script.push('\n');
                goes_on = line.ends_with('\\');
            }
        }
        let printed = self.bash(&self.here(&script), &block.place());
        let marks = format!("\n{MARK}\n");
        let printed: Vec<&str> = printed.split(&marks).skip(1).collect();
        assert_eq!(
            printed.len(),
            expected.len(),
            "{}: bash exited early",
            block.place()
        );
        for ((command, expected), printed) in expected.iter().zip(printed) {
            let printed: Vec<&str> = printed.lines().map(str::trim_end).collect();
            let expected: Vec<String> = expected.iter().map(|line| self.here(line)).collect();
            let is_same = expected.len() == printed.len()
                && expected
                    .iter()
                    .zip(&printed)
                    .all(|(expected, printed)| matches(expected, printed));
            let place = block.place();
            assert!(
                is_same,
                "{place}: {command}\nexpected\n{expected:#?}\nbut printed was\n{printed:#?}"
            );
        }
    }

    /// What this script prints, errors included.
    fn bash(&self, script: &str, place: &str) -> String {
        let output = self.folder.path().join("output");
        let child = self.spawn(script, fs::File::create(&output).unwrap());
        let programs = Programs(Mutex::new(vec![child]));
        wait_for(&format!("the end of {place}"), BLOCK_MAX, || {
            programs.0.lock().unwrap()[0].try_wait().unwrap()
        });
        fs::read_to_string(output).unwrap()
    }

    /// Starts a script that writes its output and its errors to this file.
    pub fn spawn(&self, script: &str, file: fs::File) -> Child {
        let mut folders = self.path.clone();
        folders.extend(env::split_paths(&env::var_os("PATH").unwrap_or_default()));
        Command::new("bash")
            .args(["-c", script])
            .current_dir(self.folder.path())
            .env("PATH", env::join_paths(folders).unwrap())
            .env("RAFTLINE_ADDR", self.nodes[0].to_string())
            // It prints what a person sees.
            .env("FAKETTY", "1")
            .stdin(Stdio::null())
            .stdout(file.try_clone().unwrap())
            .stderr(file)
            .spawn()
            .expect("bash is there")
    }
}

impl Programs {
    /// Starts a program and gives the socket that leads to its input and comes from its output. Its lines end in
    /// CR LF there, whatever the program makes of them.
    fn start(&self, command: &str) -> TcpStream {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let ours = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (theirs, _) = listener.accept().unwrap();
        let mut words = command.split(' ');
        let mut child = Command::new(words.next().unwrap())
            .args(words)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let (mut input, mut output) = (child.stdin.take().unwrap(), child.stdout.take().unwrap());
        let (mut typed, mut shown) = (theirs.try_clone().unwrap(), theirs);
        thread::spawn(move || {
            let mut bytes = [0; 4096];
            while let Some(len) = typed.read(&mut bytes).ok().filter(|len| *len > 0) {
                if input
                    .write_all(&bytes[..len])
                    .and_then(|()| input.flush())
                    .is_err()
                {
                    break;
                }
            }
        });
        thread::spawn(move || {
            let mut byte = [0];
            while output.read(&mut byte).ok() == Some(1) {
                let shows = match &byte {
                    b"\r" => Ok(()),
                    b"\n" => shown.write_all(b"\r\n"),
                    other => shown.write_all(other),
                };
                if shows.is_err() {
                    break;
                }
            }
            shown.shutdown(Shutdown::Write).ok();
        });
        self.0.lock().unwrap().push(child);
        ours
    }
}

impl Drop for Programs {
    fn drop(&mut self) {
        for program in self.0.lock().unwrap().iter_mut() {
            program.kill().ok();
            program.wait().ok();
        }
    }
}

/// Whether a line is the expected one, in which `…` stands for anything.
pub fn matches(expected: &str, line: &str) -> bool {
    let Some((start, end)) = expected.split_once('…') else {
        return expected == line;
    };
    let ends_like = |rest: &str| {
        (0..=rest.len())
            .filter_map(|at| rest.get(at..))
            .any(|tail| matches(end, tail))
    };
    line.strip_prefix(start).is_some_and(ends_like)
}
