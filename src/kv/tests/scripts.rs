//! Runs `testscripts/`: each line `> command` is followed by the reply that was recorded for it.
//! With UPDATE=1 in the environment the replies are recorded again; read them before committing.
//!
//! Writes are applied at the next index and at the time of the last `at ms`; the clock for TTL is that of
//! the last `now ms`. Arguments are as in the client protocol; `""` is empty, `[n]x` is n times x.
//! `user NAME` runs what follows as a restricted user, `user NAME all` as one with access to all keys.

use bytes::Bytes;

use crate::kv::*;

mod arguments;

use arguments::{argument, number, read, write};

#[derive(Default)]
struct Runner {
    store: Store,
    at: u64,
    now: u64,
    user: Option<User>,
}

impl Runner {
    fn line(&mut self, line: &str) -> String {
        let argv: Vec<Bytes> = line.split_whitespace().map(argument).collect();
        let texts: Vec<&str> = argv.iter().map(|w| std::str::from_utf8(w).unwrap()).collect();
        let index = self.store.applied() + 1;
        match texts[..] {
            ["at", ms] => self.at = number(ms) as u64,
            ["now", ms] => self.now = number(ms) as u64,
            ["noop"] => self.store.advance(index),
            ["level", level] => return self.control(Control::RaiseLevel(FeatureLevel(number(level) as u32))),
            ["offset", ms] => return self.control(Control::SetClockOffset(number(ms))),
            ["extend", outage, grace] => {
                let (outage_ms, grace_ms) = (number(outage) as u64, number(grace) as u64);
                return self.control(Control::ExtendLeases { outage_ms, grace_ms });
            }
            ["restore"] => self.restore(),
            ["user", name, ..] => self.user = Some(User::new(name, texts.get(2) == Some(&"all"))),
            ["state"] => return self.state(),
            ["scan", from, to, limit] => return self.scan(from, to, limit),
            _ => {
                let user = self.user.clone().unwrap_or(User::ANONYMOUS);
                return match read(&argv, &texts) {
                    Some(read) => show(&self.store.read(&read, &user, self.now)),
                    None => self.write(write(&argv, &texts).by(&user)),
                };
            }
        }
        "done".into()
    }

    /// Applies the write as a leader at the store's level logged it. At level 1, that omitted the user.
    fn write(&mut self, mut write: Write) -> String {
        let (level, index) = (self.store.level(), self.store.applied() + 1);
        if let Some(feature) = write.feature_above(level) {
            return format!("{} needs level {}", feature.name, feature.level);
        }
        if level == FeatureLevel::BASE {
            write.user = User::ANONYMOUS;
        }
        show(&self.store.apply_write(index, self.at, &write))
    }

    fn control(&mut self, control: Control) -> String {
        show(
            &self
                .store
                .apply_control(self.store.applied() + 1, self.at, &control),
        )
    }

    /// Replaces the store with one restored from its snapshot.
    fn restore(&mut self) {
        let (view, mut restore) = (self.store.view(), Restore::new());
        view.chunks().for_each(|chunk| restore.push(chunk).unwrap());
        self.store = restore.finish().unwrap();
        assert_eq!(self.store.hash(), view.recompute_hash());
    }

    fn state(&self) -> String {
        let s = &self.store;
        let head = format!(
            "applied {} time {} cluster {:?}",
            s.applied(),
            s.time_ms(),
            s.cluster_id().as_ref().map(|id| bytes(id))
        );
        let next = s.next_expiry();
        let keys = (s.len(), s.bytes(), s.expiring_len());
        format!(
            "{head}\nkeys, bytes, expiring {keys:?} next {next:?} hash {:016x}",
            s.hash()
        )
    }

    fn scan(&self, from: &str, to: &str, limit: &str) -> String {
        let scan = Scan {
            from: argument(from),
            to: (to != "-").then(|| argument(to)),
            limit: (limit != "-").then(|| number(limit) as u64),
        };
        let view = self.store.view();
        let pairs = view.scan(&scan);
        let lines: Vec<String> = pairs
            .map(|(k, v)| format!("{} = {}", bytes(&k), bytes(&v)))
            .collect();
        format!("{} found\n{}", lines.len(), lines.join("\n"))
    }
}

fn bytes(bytes: &[u8]) -> String {
    match bytes.len() {
        0..=40 => format!("\"{}\"", bytes.escape_ascii()),
        n => format!("{n} bytes"),
    }
}

fn show(reply: &Reply) -> String {
    match reply {
        Reply::Ok => "+OK".into(),
        Reply::Text(text) => format!("+{text}"),
        Reply::Integer(number) => format!(":{number}"),
        Reply::Value(value) => bytes(value),
        Reply::Nil => "_".into(),
        Reply::List(list) => format!("[{}]", list.iter().map(show).collect::<Vec<_>>().join(", ")),
        Reply::Error(error) => format!("-{error}"),
    }
}

#[test]
fn scripts() {
    let folder = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("src/kv/tests/testscripts");
    let mut files: Vec<_> = std::fs::read_dir(folder)
        .unwrap()
        .map(|f| f.unwrap().path())
        .collect();
    files.sort();
    assert!(!files.is_empty());
    for file in files {
        let recorded = std::fs::read_to_string(&file).unwrap();
        let (mut runner, mut found) = (Runner::default(), String::new());
        for line in recorded.lines() {
            match line.strip_prefix("> ") {
                Some(command) => found += &format!("{line}\n{}\n", runner.line(command).trim_end()),
                None if line.is_empty() || line.starts_with('#') => found += &format!("{line}\n"),
                None => {}
            }
        }
        if std::env::var_os("UPDATE").is_some() {
            std::fs::write(&file, found).unwrap();
        } else {
            assert_eq!(
                recorded,
                found,
                "the replies differ from those recorded in {}",
                file.display()
            );
        }
    }
}
