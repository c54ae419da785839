//! Which invalid commands abort a transaction, and which fail alone.

use std::collections::BTreeSet;

use support::resp::{Connection, Reply};

use crate::compare::shown;
use crate::server::Version;
use crate::{Pair, call};

fn send(connection: &mut Connection, line: &str) -> String {
    shown(&call(connection, &Vec::from_iter(line.split(' '))))
}

/// Compares a server with one column of the table.
fn assert_column(connection: &mut Connection, column: usize) {
    for row in include_str!("transactions.txt")
        .lines()
        .filter(|row| !row.starts_with('#'))
    {
        let cells = Vec::from_iter(row.split_whitespace());
        let command = cells[3..].join(" ").replace("LONG", &"x".repeat(70_000));
        for line in [
            "FLUSHALL",
            "XGROUP CREATE x g $ MKSTREAM",
            "MULTI",
            "ZADD z 1 a",
            &command,
            "ZADD z 2 b",
        ] {
            send(connection, line);
        }
        let reply = send(connection, "EXEC");
        let result = match send(connection, "ZCARD z").as_str() {
            ":0" if reply.starts_with('-') => "aborts",
            ":2" if reply.starts_with("*[:1 -") && reply.ends_with(" :1]") => "fails",
            ":2" => "runs",
            _ => &reply,
        };
        assert_eq!(result, cells[column], "column {column} of {row}: {reply}");
    }
}

#[test]
fn an_argument_fails_alone_unless_the_error_is_our_own() {
    for (column, version, hello) in [(0, Version::Redis7, "HELLO 2"), (1, Version::Redis8, "HELLO 3")] {
        let Some(mut pair) = Pair::start(version) else {
            return;
        };
        send(&mut pair.raftline[0], hello);
        assert_column(&mut pair.redis[0], column);
        assert_column(&mut pair.raftline[0], 2);
    }
}

/// Such a command aborts an EXEC under SEQ. Any other fails there for lack of the session, and does not run either.
fn is_queued_as_invalid(connection: &mut Connection, line: &str) -> bool {
    for line in ["MULTI", "SET k v", line] {
        send(connection, line);
    }
    send(connection, "SEQ 999999999 1 EXEC").contains("discarded because of:")
}

#[test]
fn every_command_is_queued_with_invalid_arguments_if_redis_queues_it() {
    let Some(mut pair) = Pair::start(Version::Redis8) else {
        return;
    };
    let Reply::List(_, names) = call(&mut pair.raftline[0], &["COMMAND", "LIST"]) else {
        panic!("COMMAND LIST has failed")
    };
    let mut differences = BTreeSet::new();
    for name in &names {
        let name = shown(name).replace(['$', '"'], "").replace('|', " ");
        // These run at once.
        if ["quit", "reset", "auth", "multi", "exec", "discard", "watch"].contains(&name.as_str()) {
            continue;
        }
        for count in 0..9 {
            let line = name.clone() + &" 1.5x".repeat(count);
            let queue = |connection: &mut Connection| {
                connection
                    .send(format!("MULTI\r\n{line}\r\nDISCARD\r\n").as_bytes())
                    .unwrap();
                let [_, reply, _] = [(); 3].map(|()| connection.receive().unwrap());
                shown(&reply)
            };
            let ours = queue(&mut pair.raftline[0]);
            let differs = match (queue(&mut pair.redis[0]) == "+QUEUED", ours == "+QUEUED") {
                (true, false) => !ours.contains("not allowed inside a transaction"),
                // One of our own commands must be valid.
                (false, true) => is_queued_as_invalid(&mut pair.raftline[0], &line),
                _ => false,
            };
            differences.extend(differs.then(|| name.clone()));
        }
    }
    // The syntax of rules is our own.
    assert_eq!(Vec::from_iter(differences), ["acl setuser"]);
}

#[test]
fn watches_permissions_and_statistics_treat_an_invalid_command_as_redis_does() {
    let Some(mut pair) = Pair::start(Version::Redis7) else {
        return;
    };
    let conversation = "MULTI; INCRBY a x; EXEC; MULTI; GET a; LRANGE a x y; GET a; EXEC; \
        MULTI; INCRBY a x; GET; INCRBY a x; EXEC; MULTI; INCRBY a x; DISCARD; \
        WATCH a; MULTI; INCRBY a x; EXEC; WATCH a; SET a 1; MULTI; INCRBY a x; EXEC; \
        MULTI; INCRBY a x; SELECT 1; INCRBY a x; PUBLISH c m; CLIENT GETNAME; INCR a; EXEC; INCR a; \
        ACL SETUSER u on >pw ~a %R~r +@all -lpop; AUTH u pw; MULTI; INCR a; EXPIRE a x; LRANGE r x y; EXEC; \
        MULTI; INCR a; EXPIRE b x; EXEC; MULTI; INCR a; EXPIRE r x; EXEC; MULTI; INCR a; LPOP a x; EXEC; \
        MULTI; INCR a; ZUNION 1 b WEIGHTS x; EXEC; MULTI; INCR a; ZUNION x b; EXEC; GET a";
    for line in conversation.split("; ") {
        let [theirs, ours] = pair
            .both(&Vec::from_iter(line.split(' ')))
            .map(|reply| shown(&reply));
        let are_denied = theirs.starts_with("-NOPERM") && ours.starts_with("-NOPERM");
        assert!(theirs == ours || are_denied, "{line}: {theirs}, but {ours}");
    }
    for page in pair.both(&["INFO", "commandstats"]).map(|reply| shown(&reply)) {
        let line = page
            .split("cmdstat_")
            .find(|line| line.starts_with("expire:"))
            .unwrap();
        assert!(line.contains("rejected_calls=2,failed_calls=1"), "{line}");
    }
}
