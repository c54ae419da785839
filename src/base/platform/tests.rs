//! What callers rely on, checked for this system's calls and for the portable ones.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::fd::AsFd;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};
use std::{env, fs, thread};

use rustix::process::{Signal, getpid};

use super::posix::parse_pid;
use super::{Ready, Watched, host_name, is_ignored, portable};

const DEADLINE: Duration = Duration::from_secs(60);

#[track_caller]
fn wait_until(mut holds: impl FnMut() -> bool) {
    let start = Instant::now();
    while !holds() {
        assert!(start.elapsed() < DEADLINE, "timed out");
        thread::sleep(Duration::from_millis(10));
    }
}

fn connected() -> (TcpStream, TcpStream) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
    (client, listener.accept().unwrap().0)
}

macro_rules! contract {
    ($name:ident, $calls:ident) => {
        mod $name {
            use super::*;
            use crate::base::platform::$calls as calls;

            #[test]
            fn a_file_without_a_writer_is_not_open_for_writing() {
                assert!(!calls::is_open_for_writing(&env::current_exe().unwrap()));
            }

            #[test]
            fn the_clock_advances() {
                let before = calls::time_with_suspend();
                thread::sleep(Duration::from_millis(20));
                assert!(calls::time_with_suspend() - before >= Duration::from_millis(19));
            }

            #[test]
            fn a_file_keeps_its_content_when_it_is_reopened_or_evicted() {
                let file = tempfile::tempfile().unwrap();
                file.write_all_at(b"kept", 0).unwrap();
                if let Some(direct) = calls::reopen_direct(&file) {
                    assert_eq!(
                        direct.metadata().unwrap().ino(),
                        file.metadata().unwrap().ino()
                    );
                }
                calls::drop_cache(&file).unwrap();
                assert_eq!(io::read_to_string(&file).unwrap(), "kept");
            }

            #[test]
            fn the_process_describes_itself() {
                let _files: Vec<_> = (0..20)
                    .map(|_| fs::File::open("/dev/null").unwrap())
                    .collect();
                assert!(calls::open_files().unwrap() > 20);
                wait_until(|| {
                    let stats = calls::process_stats();
                    stats.user_cpu.unwrap() + stats.system_cpu.unwrap() > Duration::ZERO
                });
                let inode = |path| fs::metadata(path).unwrap().ino();
                assert_eq!(
                    inode(calls::own_executable().unwrap()),
                    inode(env::current_exe().unwrap())
                );
                match calls::ResidentMemory::open() {
                    Ok(mut memory) => {
                        assert!(memory.anonymous_bytes().unwrap() > 0);
                        assert!(memory.bytes().unwrap() < calls::available_memory_bytes().unwrap())
                    }
                    Err(error) => assert_eq!(error.kind(), io::ErrorKind::Unsupported),
                }
            }

            #[test]
            fn tuning_a_thread_leaves_the_priority_of_the_others() {
                let priority = || rustix::process::getpriority_process(None).unwrap();
                let before = priority();
                calls::disable_huge_pages();
                thread::spawn(|| calls::lower_thread_priority(19))
                    .join()
                    .unwrap()
                    .unwrap();
                assert_eq!(priority(), before);
            }

            #[test]
            fn a_hang_up_is_seen_without_consuming_input() {
                let (mut client, mut server) = connected();
                calls::limit_tcp_output(&client, Some(DEADLINE), Some(4096)).unwrap();
                assert!(!calls::has_hung_up(&server));
                client.write_all(b"x").unwrap();
                server.peek(&mut [0]).unwrap();
                assert!(!calls::has_hung_up(&server));
                assert_eq!(calls::unsent_bytes(&client).unwrap_or(0), 0);
                if let Some(input) = calls::tcp_input(&server) {
                    // Linux delays an acknowledgement by at least 40 ms.
                    assert!(input.reaction_time.as_millis() >= 40, "{input:?}");
                    assert_eq!(input.progress, 1);
                }
                wait_until(|| calls::unacknowledged_bytes(&client).unwrap_or(0) == 0);
                drop(client);
                assert_eq!(io::read_to_string(&mut server).unwrap(), "x");
                assert!(calls::has_hung_up(&server));
            }

            #[test]
            fn the_poller_reports_input_writability_and_the_end_of_a_stream() {
                let ((mut client, server), (_open, idle)) = (connected(), connected());
                let watched = |has_output| {
                    [(&idle, 3, false), (&server, 7, has_output)].map(|(socket, token, has_output)| Watched {
                        socket: socket.as_fd(),
                        token,
                        has_output,
                    })
                };
                let mut poller = calls::Poller::new().unwrap();
                for socket in watched(false) {
                    poller.add(socket).unwrap();
                }
                let mut wait = |has_output, timeout| {
                    let mut ready = Vec::new();
                    poller.update(watched(has_output)[1]).unwrap();
                    poller
                        .wait(watched(has_output).into_iter(), timeout, &mut ready)
                        .unwrap();
                    ready
                };
                let ready = |is_readable| {
                    [Ready {
                        token: 7,
                        is_readable,
                    }]
                };
                assert!(wait(false, Duration::from_micros(100)).is_empty());
                wait_until(|| wait(true, DEADLINE) == ready(false));
                client.write_all(b"x").unwrap();
                wait_until(|| wait(false, DEADLINE) == ready(true));
                assert_eq!(
                    wait(false, Duration::ZERO),
                    ready(true),
                    "the input is still unread"
                );
                (&server).read_exact(&mut [0]).unwrap();
                assert!(wait(false, Duration::ZERO).is_empty());
                drop(client);
                wait_until(|| wait(false, DEADLINE) == ready(true));
            }

            /// Runs itself again below a shell, which it then kills.
            #[test]
            fn an_orphan_is_killed() {
                if env::var_os("RAFTLINE_TEST_ORPHAN").is_some() {
                    calls::exit_with_parent().unwrap();
                    eprintln!("watching");
                    thread::sleep(DEADLINE);
                    return eprintln!("survived");
                }
                let name = concat!(
                    "platform::tests::",
                    stringify!($name),
                    "::an_orphan_is_killed"
                );
                let mut shell = Command::new("sh")
                    .args(["-c", r#""$0" --nocapture "$1" & wait"#])
                    .arg(env::current_exe().unwrap())
                    .arg(name)
                    .env("RAFTLINE_TEST_ORPHAN", "1")
                    .stdout(Stdio::null())
                    .stderr(Stdio::piped())
                    .spawn()
                    .unwrap();
                let mut lines = BufReader::new(shell.stderr.take().unwrap())
                    .lines()
                    .map(Result::unwrap);
                assert_eq!(lines.next().as_deref(), Some("watching"));
                shell.kill().unwrap();
                shell.wait().unwrap();
                assert_eq!(lines.next(), None);
            }
        }
    };
}

contract!(native, system);
contract!(fallback, portable);

#[test]
fn the_fallback_tracks_a_listed_descendant_after_its_parent_has_exited() {
    let mut descendants = portable::Descendants::track().unwrap();
    assert!(!descendants.has_orphans());
    let mut shell = Command::new("sh")
        .args(["-c", "exec 3<&0; cat <&3 & echo $$ $!; wait"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let (input, mut line) = (shell.stdin.take(), String::new());
    BufReader::new(shell.stdout.take().unwrap())
        .read_line(&mut line)
        .unwrap();
    let family: Vec<_> = line.split_whitespace().filter_map(parse_pid).collect();
    // Other tests have children too.
    let listed = |descendants: &mut portable::Descendants| {
        let mut listed = descendants.list();
        assert!(!listed.contains(&getpid()));
        listed.retain(|pid| family.contains(pid));
        listed
    };
    assert_eq!(listed(&mut descendants), [family[0], family[1]]);
    shell.kill().unwrap();
    shell.wait().unwrap();
    assert_eq!(listed(&mut descendants), [family[1]]);
    assert!(descendants.has_orphans());
    drop(input);
    wait_until(|| listed(&mut descendants).is_empty());
}

#[test]
fn the_fallback_rejects_abstract_sockets_and_never_skips_the_sync() {
    let error = portable::abstract_socket_address(b"name").unwrap_err();
    assert_eq!(error.to_string(), "abstract socket names need Linux");
    assert!(portable::reopen_direct(&tempfile::tempfile().unwrap()).is_none());
    assert_eq!(portable::available_memory_bytes(), None);
    assert_eq!(portable::machine_memory_bytes(), None);
    assert_eq!(portable::memory_usage(), None);
    let file = tempfile::tempfile().unwrap();
    assert!(!portable::is_on_disk(&file) && portable::allocate_from_file(&file).is_err());
}

#[test]
fn the_host_name_and_ignored_signals_are_found() {
    let uname = Command::new("uname").arg("-n").output().unwrap();
    assert_eq!(host_name(), String::from_utf8_lossy(&uname.stdout).trim());
    // Rust's runtime ignores SIGPIPE.
    assert!(is_ignored(Signal::PIPE) && !is_ignored(Signal::ALARM));
}

#[cfg(target_os = "linux")]
#[test]
fn linux_reports_memory_threads_and_the_start_time() {
    let stats = super::ProcessStats::read();
    assert!(Some(1 << 20) < stats.resident_bytes && stats.resident_bytes <= stats.peak_resident_bytes);
    assert!(stats.resident_bytes < stats.virtual_bytes && stats.threads >= Some(1));
    assert!(stats.started.unwrap().elapsed().unwrap() < Duration::from_secs(24 * 3600));
    assert_eq!(super::ProcessStats::read().started, stats.started);
}
