//! What scripts know about the commands and the state of their connection.

use super::*;
use crate::client::commands::{Entry, specs};
use crate::kv::{Mutation, Write};

#[tokio::test]
async fn no_command_is_unknown_to_scripts() {
    let requests: String = specs()
        .map(|spec| {
            format!(
                "EVAL_RO \"return redis.acl_check_cmd(ARGV[1])\" 0 {}\n",
                spec.name
            )
        })
        .collect();
    let replies = fake().talk(requests).await;
    assert_eq!(replies.lines().count(), specs().count());
    for (spec, reply) in specs().zip(replies.lines()) {
        assert_eq!(reply, ":1", "{}", spec.name);
    }
}

#[tokio::test]
async fn command_reports_noscript_for_exactly_what_scripts_reject() {
    let (fake, mut wrong) = (fake(), Vec::new());
    for entry in specs().flat_map(Entry::family) {
        let (own, name) = (entry.own(), entry.name());
        if !own.subcommands.is_empty() || name.ends_with("|help") {
            continue;
        }
        let names = 1 + usize::from(entry.sub.is_some());
        let call = name.replace('|', " ") + &" 60000".repeat(own.arity.unsigned_abs() as usize - names);
        let requests = format!("COMMAND INFO {name}\nEVAL \"return redis.pcall(unpack(ARGV))\" 0 {call}\n");
        let replies = fake.talk(requests).await;
        if replies.contains("+noscript") != replies.contains("not allowed from script") {
            wrong.push(name);
        }
    }
    assert!(wrong.is_empty(), "{wrong:?}");
}

#[tokio::test]
async fn a_script_inspects_only_the_keys_of_its_user() {
    let fake = fake_with_users();
    for command in ["OBJECT ENCODING", "MEMORY USAGE"] {
        let request =
            format!("AUTH app secret\nEVAL \"return redis.pcall(unpack(ARGV))\" 0 {command} other\n");
        let replies = fake.talk(request).await;
        assert!(replies.contains("access the key 'other'"), "{replies}");
    }
}

#[tokio::test]
async fn a_rejected_select_reaches_every_script_of_a_transaction() {
    let flush = "EVAL \"return redis.pcall('FLUSHDB')\" 0";
    let requests = format!("SET k v\nSELECT 9999\nMULTI\n{flush}\n{flush}\nEXEC\nGET k\n");
    let replies = fake().talk(requests).await;
    assert_eq!(
        replies.matches("the last SELECT was rejected").count(),
        2,
        "{replies}"
    );
    assert!(replies.ends_with("+v\r\n"), "{replies}");
}

#[test]
fn a_rejected_select_is_forwarded() {
    let mut marked = Mutation::parse("EVAL x 0; EVAL y 0");
    marked.mark_select_rejected();
    let marked = Write::new(marked, None);
    let mut encoded = Vec::new();
    marked.encode(&mut encoded);
    assert_eq!(Write::decode(encoded.into()).as_ref(), Ok(&marked));
}
