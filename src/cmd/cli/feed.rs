//! Prints a change feed. If the connection is lost, it resumes on the next node without printing anything twice.
//!
//! The changes of one revision are contiguous and in the same order on every node, and a mark follows if there are
//! several. A revision is therefore complete once its mark or a later revision is seen. A resumed feed starts after the
//! last complete revision, and skips the changes of the next one that were already printed.

use std::io::{self, Write};
use std::time::Duration;

use bytes::Bytes;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use tokio::time::sleep;

use super::print::{Event, Style};
use crate::cmd::remote::{Caller, Reply, Request, Unreachable, name};

/// How long a feed may be silent. An idle feed gets marks far more often, so a silent node is down.
const SILENCE: Duration = Duration::from_secs(30);

/// Why a feed ended.
#[derive(Debug)]
pub(super) enum Ended {
    /// The node rejected it with this error.
    Rejected(Reply),
    /// No node can be reached. Holds the command that resumes the feed, if known.
    Unreachable(Unreachable, Option<String>),
    /// The output cannot be written.
    Unwritable(io::Error),
}

/// The position of a feed.
#[derive(Debug)]
struct Position {
    /// The request without its FROM.
    request: Request,
    /// Changes up to this revision were all shown; `None` while that is not known.
    complete: Option<i64>,
    /// The revision after it, and how many of its changes were shown.
    shown: Option<(i64, usize)>,
    /// The revision that the resumed feed sends again, and how many of its changes to skip.
    again: Option<(i64, usize)>,
}

/// Whether a request starts a stream that lasts until the user interrupts it.
pub(super) fn is_stream(args: &[Bytes]) -> bool {
    matches!(
        name(args).as_slice(),
        b"FEED" | b"MONITOR" | b"SUBSCRIBE" | b"PSUBSCRIBE" | b"SSUBSCRIBE"
    )
}

/// Prints changes until the feed cannot continue.
pub(super) async fn run(caller: &mut Caller, args: &[Bytes], style: Style, out: &mut impl Write) -> Ended {
    let mut position = Position::new(args);
    let mut request = args.to_vec();
    loop {
        match caller.call(&request).await {
            Ok(reply @ Reply::Error(_)) => return Ended::Rejected(reply),
            Ok(_) => {}
            Err(error) => return Ended::Unreachable(error, position.resumption()),
        }
        let error = loop {
            let received = tokio::select! {
                received = caller.receive(SILENCE) => received,
                () = reader_is_gone() => return Ended::Unwritable(io::ErrorKind::BrokenPipe.into()),
            };
            let reply = match received {
                Ok(reply) => reply,
                Err(error) => break error,
            };
            let written = match event(reply) {
                Ok(event) if position.is_new(&event) => style.event(&event, out),
                Ok(_) => Ok(()),
                // This node cannot continue the feed, but another one can.
                Err(Reply::Error(text))
                    if [&b"READONLY "[..], b"CLUSTERDOWN ", b"COMPACTED "]
                        .iter()
                        .any(|code| text.starts_with(code)) =>
                {
                    caller.abandon();
                    position.note_end(&text);
                    break io::Error::other(String::from_utf8_lossy(&text).into_owned());
                }
                Err(Reply::Error(text)) => return Ended::Rejected(Reply::Error(text)),
                Err(other) => style.reply(&other, false, out),
            };
            if let Err(error) = written.and_then(|()| out.flush()) {
                return Ended::Unwritable(error);
            }
        };
        request = position.resume();
        let loss = if position.complete.is_none() {
            "; there is no revision to resume from, so changes made in the meantime are missed"
        } else {
            ""
        };
        caller.lost_stream(&error, &format!("resuming the feed{loss}"));
    }
}

/// Waits until the reader of standard output has exited, as with `| head -1`. An idle feed writes nothing, so no write
/// error would reveal that.
pub(super) async fn reader_is_gone() {
    const LOOK_EVERY: Duration = Duration::from_millis(500);
    let out = io::stdout();
    loop {
        sleep(LOOK_EVERY).await;
        // macOS reports nothing unless an event is requested, and then reports a hang-up where Linux reports an error.
        let mut descriptors = [PollFd::new(&out, PollFlags::OUT)];
        let now = Timespec::default();
        let is_looked = poll(&mut descriptors, Some(&now)).is_ok();
        if is_looked
            && descriptors
                .iter()
                .any(|fd| fd.revents().intersects(PollFlags::ERR | PollFlags::HUP))
        {
            return;
        }
    }
}

/// Parses a pushed change; returns any other reply as the error.
fn event(reply: Reply) -> Result<Event, Reply> {
    let Reply::Push(fields) = &reply else {
        return Err(reply);
    };
    let bytes = |at: usize| fields.get(at)?.as_string().cloned();
    match (fields.first(), bytes(1)) {
        (Some(Reply::Integer(revision)), Some(kind)) => Ok(Event {
            revision: *revision,
            kind,
            key: bytes(2),
            value: bytes(3),
        }),
        _ => Err(reply),
    }
}

impl Position {
    fn new(args: &[Bytes]) -> Position {
        let mut position = Position {
            request: args.get(..1).unwrap_or_default().to_vec(),
            complete: None,
            shown: None,
            again: None,
        };
        for option in args.get(1..).unwrap_or_default().chunks(2) {
            match option {
                [arg, revision] if arg.eq_ignore_ascii_case(b"FROM") => {
                    position.complete = std::str::from_utf8(revision)
                        .ok()
                        .and_then(|text| text.parse().ok());
                }
                other => position.request.extend_from_slice(other),
            }
        }
        position
    }

    /// Records an event, and returns whether to print it.
    fn is_new(&mut self, event: &Event) -> bool {
        if event.kind == "mark" {
            self.complete = Some(event.revision);
            self.shown = None;
            return true;
        }
        let ordinal = match self.shown {
            Some((revision, count)) if revision == event.revision => count + 1,
            Some((revision, _)) => {
                self.complete = Some(revision);
                1
            }
            None => 1,
        };
        self.shown = Some((event.revision, ordinal));
        self.again
            .is_none_or(|(revision, count)| event.revision != revision || ordinal > count)
    }

    /// Takes the resume revision from the error that ended the feed, which may come before any event or mark.
    fn note_end(&mut self, error: &[u8]) {
        let error = String::from_utf8_lossy(error);
        let revision = error
            .rsplit_once(", FROM ")
            .and_then(|(_, number)| number.parse().ok());
        self.complete = self.complete.max(revision);
    }

    /// The request that resumes the feed after the connection was lost.
    fn resume(&mut self) -> Request {
        if let Some((revision, count)) = self.shown.take() {
            // More of this revision may have been printed before an earlier disconnect than has been received since.
            let before = self.again.filter(|(other, _)| *other == revision);
            self.again = Some((revision, before.map_or(count, |(_, other)| count.max(other))));
            self.complete = self.complete.or(Some(revision - 1));
        }
        let mut args = self.request.clone();
        if let Some(complete) = self.complete {
            args.extend([Bytes::from_static(b"FROM"), Bytes::from(complete.to_string())]);
        }
        args
    }

    /// The command with which the user can resume the feed.
    fn resumption(&self) -> Option<String> {
        self.complete.map(|revision| {
            let mut text = Vec::new();
            for (n, arg) in self.request.iter().enumerate() {
                match n {
                    0 | 1 => text.extend_from_slice(arg),
                    _ => crate::base::escape::quote(arg, &mut text),
                }
                text.push(b' ');
            }
            format!("{}FROM {revision}", String::from_utf8_lossy(&text))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn position(line: &str) -> Position {
        let args: Request = line.split(' ').map(|w| Bytes::from(w.to_string())).collect();
        Position::new(&args)
    }

    fn takes(position: &mut Position, revision: i64, kind: &'static str) -> bool {
        position.is_new(&Event {
            revision,
            kind: kind.into(),
            key: None,
            value: None,
        })
    }

    fn resumed(position: &mut Position) -> String {
        let args = position.resume();
        let args: Vec<_> = args.iter().map(|w| String::from_utf8_lossy(w)).collect();
        args.join(" ")
    }

    #[test]
    fn a_feed_resumes_after_the_last_complete_revision() {
        let mut p = position("FEED PREFIX a FROM 3");
        assert_eq!(resumed(&mut p), "FEED PREFIX a FROM 3");
        assert!(takes(&mut p, 5, "set"));
        assert_eq!(resumed(&mut p), "FEED PREFIX a FROM 3");
        assert!(!takes(&mut p, 5, "set"));
        assert!(takes(&mut p, 6, "set"));
        assert!(takes(&mut p, 9, "mark"));
        assert_eq!(resumed(&mut p), "FEED PREFIX a FROM 9");
        assert_eq!(p.resumption().unwrap(), "FEED PREFIX \"a\" FROM 9");
    }

    #[test]
    fn an_interrupted_revision_resumes_where_it_stopped() {
        let mut p = position("FEED");
        for _ in 0..3 {
            assert!(takes(&mut p, 5, "set"));
        }
        assert_eq!(resumed(&mut p), "FEED FROM 4");
        // Again in the middle, and earlier than before.
        assert!(!takes(&mut p, 5, "set"));
        assert_eq!(resumed(&mut p), "FEED FROM 4");
        let new: Vec<bool> = (0..4).map(|_| takes(&mut p, 5, "set")).collect();
        assert_eq!(new, [false, false, false, true]);
        assert!(takes(&mut p, 5, "mark"));
        assert_eq!(resumed(&mut p), "FEED FROM 5");
    }

    #[test]
    fn without_any_event_there_is_no_resume_position() {
        let mut p = position("FEED");
        assert_eq!(resumed(&mut p), "FEED");
        assert_eq!(p.resumption(), None);
    }

    #[test]
    fn a_push_is_parsed_as_an_event_or_shown_unchanged() {
        let push = Reply::Push(vec![
            Reply::Integer(7),
            Reply::Text("del".into()),
            Reply::Value("k".into()),
            Reply::Nil,
        ]);
        let expected = Event {
            revision: 7,
            kind: "del".into(),
            key: Some("k".into()),
            value: None,
        };
        assert_eq!(event(push), Ok(expected));
        assert!(event(Reply::Push(vec![])).is_err());
        assert!(event(Reply::Integer(1)).is_err());
    }
}
