//! Every kind of state that release 0.1.0 stores, written through node 1 and checked there later.

use support::client::Reply;
use support::cluster::Cluster;

/// `@` stands for a key prefix.
const WRITES: &str = r#"SET @plain value
SET @empty ""
SET "@\x00\xff" "\x00\r\n\xfe"
MSET @a 1 @b 2 @c 3 @d 4
MSETNX @e 5 @f 6
INCRBY @a 41
INCRBYFLOAT @b 0.5
APPEND @c tail
SETRANGE @large 200000 end
GETDEL @d
DEL @e
RENAME @f @renamed
SET @ttl x EX 86400
SET @persistent x EX 86400
PERSIST @persistent
EXPIRE @plain 86400
GETEX @c EX 86400
SET @leased x LEASE {lease}
LEASE KEEPALIVE {lease}
MULTI
INCR @tx
GET @a
EXEC"#;

/// Requests whose replies must never change. A retried ONCE or SEQ returns the stored reply.
const PROBES: &str = r#"ONCE @token INCR @once
SEQ {session} 1 INCR @seq
SEQ {session} 2 SET @seq 9 GET
MGET @plain @empty "@\x00\xff" @a @b @c @d @e @f @renamed @large @ttl @persistent @leased @tx @once @seq
REV @a
PEXPIRETIME @ttl
PEXPIRETIME @plain
PEXPIRETIME @persistent
LEASE KEEPALIVE {lease}"#;

pub struct State {
    prefix: String,
    lease: i64,
    expected: Vec<(String, Reply)>,
}

impl State {
    pub fn write(cluster: &Cluster, name: &str) -> State {
        let mut client = cluster.client(1);
        let mut call = |line: &str| {
            let reply = client.call(line).unwrap();
            assert_eq!(reply.code(), None, "{line}: {reply:?}");
            reply
        };
        let [Reply::Integer(lease), Reply::Integer(session)] =
            ["LEASE GRANT 3600000", "SESSION OPEN 3600000"].map(&mut call)
        else {
            panic!("expected a lease and a session")
        };
        let prefix = format!("{name}:");
        let fill = |line: &str| {
            line.replace('@', &prefix)
                .replace("{lease}", &lease.to_string())
                .replace("{session}", &session.to_string())
        };
        for line in WRITES.lines() {
            call(&fill(line));
        }
        let expected = PROBES
            .lines()
            .map(|line| (fill(line), call(&fill(line))))
            .collect();
        State {
            prefix,
            lease,
            expected,
        }
    }

    /// Revokes the lease, so it can be called once per copy of the state.
    pub fn check(&self, cluster: &Cluster) {
        for (line, expected) in &self.expected {
            assert_eq!(&cluster.call(1, line), expected, "{line}");
        }
        assert_eq!(
            cluster.call(1, &format!("LEASE REVOKE {}", self.lease)),
            Reply::Integer(1)
        );
        assert_eq!(
            cluster.call(1, &format!("GET {}leased", self.prefix)),
            Reply::Nothing
        );
    }
}
