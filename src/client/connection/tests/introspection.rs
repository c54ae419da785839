//! What COMMAND, INFO and CLIENT report.

use super::*;

async fn reply(fake: &Fake, requests: &str) -> String {
    fake.talk(format!("{requests}\n"))
        .await
        .trim_end()
        .replace("\r\n", " ")
}

#[tokio::test]
async fn keys_are_found_with_their_flags() {
    let fake = fake();
    for (request, expected) in [
        ("MEMORY USAGE k", "*1 *2 +k *1 +RO"),
        ("SET k v", "*1 *2 +k *2 +OW +update"),
        ("SET k v GET", "*1 *2 +k *3 +RW +access +update"),
        (
            "SORT k BY store STORE x STORE d",
            "*2 *2 +k *2 +RO +access *2 +d *2 +OW +update",
        ),
        ("ZDIFFSTORE d 1 k", "*2 *2 +d *2 +OW +update *2 +k *2 +RO +access"),
        ("EVAL x 5 k", "*0"),
        ("ONCE t INCR n", "*1 *2 +n *3 +RW +access +update"),
        ("SEQ 1 2 SET k v", "*1 *2 +k *2 +OW +update"),
        ("ONCE t EXEC", "-ERR The command has no key arguments"),
        ("ONCE t ONCE t INCR n", "-ERR Invalid command specified"),
        ("ONCE t", "-ERR Invalid number of arguments specified for command"),
        (
            "ZUNION 9223372036854775807 k",
            "-ERR Invalid arguments specified for command",
        ),
        ("MEMORY STATS", "-ERR The command has no key arguments"),
        ("SPUBLISH c m", "-ERR The command has no key arguments"),
        ("MEMORY NOSUCH", "-ERR Invalid command specified"),
        (
            "OBJECT FREQ",
            "-ERR Invalid number of arguments specified for command",
        ),
    ] {
        assert_eq!(
            reply(&fake, &format!("COMMAND GETKEYSANDFLAGS {request}")).await,
            expected
        );
    }
}

#[tokio::test]
async fn command_describes_movable_keys_and_subcommands() {
    let fake = fake();
    let sort = reply(&fake, "COMMAND INFO SORT").await;
    assert!(
        sort.starts_with("*1 *10 +sort :-2 *3 +write +denyoom +movablekeys :1 :1 :1 "),
        "{sort}"
    );
    assert!(
        sort.contains("+OW +update +begin_search *4 +type +unknown"),
        "{sort}"
    );
    // Cluster clients ask for the keys only of a command with this flag.
    let once = reply(&fake, "COMMAND INFO ONCE").await;
    assert!(
        once.starts_with("*1 *10 +once :-3 *3 +write +noscript +movablekeys :0 :0 :0 "),
        "{once}"
    );
    let usage = reply(&fake, "COMMAND INFO memory|usage").await;
    assert!(
        usage.starts_with("*1 *10 +memory|usage :-3 *1 +readonly :2 :2 :1 "),
        "{usage}"
    );
    let names = reply(&fake, "COMMAND LIST FILTERBY PATTERN script*").await;
    assert!(
        names.contains(" +script ") && names.contains(" +script|load"),
        "{names}"
    );
}

#[tokio::test]
async fn errors_count_under_the_code_that_the_client_sees_up_to_a_limit() {
    let fake = fake();
    let fail = |code: &str| format!("EVAL \"return redis.error_reply(ARGV[1])\" 0 \"{code} x\"\n");
    fake.talk(fail("LIMIT") + &fail("a:b") + "SET k v\nMULTI\nLLEN k\nEXEC\n")
        .await;
    assert_eq!(
        reply(&fake, "INFO errorstats").await,
        "*4 +# Errorstats +errorstat_ERR:count=1 +errorstat_LIMIT:count=1 +errorstat_WRONGTYPE:count=1"
    );
    fake.talk((0..130).map(|n| fail(&format!("C{n}"))).collect::<String>())
        .await;
    let counts = fake.service.counters.errors_by_name();
    assert_eq!((counts.len(), counts["ERR"]), (129, 5));
    assert_eq!(
        reply(&fake, "CONFIG RESETSTAT\nINFO errorstats").await,
        "+OK *1 +# Errorstats"
    );
}

#[tokio::test]
async fn client_info_has_the_fields_of_redis_in_their_order() {
    let info = reply(&fake(), "CLIENT INFO").await;
    let names: Vec<_> = info
        .split(' ')
        .filter_map(|field| Some(field.split_once('=')?.0))
        .collect();
    let redis = "+id addr laddr fd name age idle flags db sub psub ssub multi watch qbuf qbuf-free argv-mem multi-mem \
                 rbs rbp obl oll omem tot-mem events cmd user redir resp lib-name lib-ver";
    assert!(names.join(" ").starts_with(redis), "{info}");
}

#[tokio::test]
async fn monitor_shows_the_commands_of_scripts() {
    let fake = fake();
    let mut monitor = fake.connect();
    monitor.write_all(b"MONITOR\n").await.unwrap();
    assert_eq!(read_line(&mut monitor).await, "+OK");
    let script = "EVAL \"redis.call('SELECT', 1); return redis.call('INCR', 'n')\" 0";
    assert_eq!(reply(&fake, script).await, ":1");
    let lines = timeout(Duration::from_secs(60), read_lines(&mut monitor, 3))
        .await
        .unwrap();
    assert!(lines.ends_with(r#"[1 lua] "INCR" "n""#), "{lines}");
}

#[tokio::test]
async fn statistics_count_the_commands_that_run_inside_other_requests() {
    let fake = fake();
    let script = "redis.call('HSET', 'h', 'f', 1); redis.pcall('HSET', 'k', 'f', 1); redis.pcall('HSET'); \
                  redis.call('TIME')";
    fake.talk(format!(
        "MULTI\nAPPEND k v\nDISCARD\nMULTI\nPING\nSET k v\nLLEN k\nSCAN 0\nEXEC\nMULTI\nPING\nEXEC\n\
         ONCE t INCR n\nEVAL \"{script}\" 0\n"
    ))
    .await;
    let stats = reply(&fake, "INFO commandstats").await;
    assert!(!stats.contains("cmdstat_append"), "{stats}");
    for (name, calls, rejected, failed) in [
        ("ping", 2, 0, 0),
        ("set", 1, 0, 0),
        ("llen", 1, 0, 1),
        ("scan", 1, 0, 0),
        ("incr", 1, 0, 0),
        ("hset", 2, 1, 1),
        ("time", 1, 0, 0),
    ] {
        let counts = format!(
            "calls={calls},usec=0,usec_per_call=0.00,rejected_calls={rejected},failed_calls={failed}"
        );
        assert!(
            stats.contains(&format!("cmdstat_{name}:{counts}")),
            "{name}: {stats}"
        );
    }
}

#[tokio::test]
async fn help_shows_the_groups_on_one_screen_but_all_commands_in_resp() {
    let (fake, count) = (fake(), crate::client::commands::specs().count());
    let overview = fake.talk("HELP\n").await;
    assert!(overview.lines().count() < 24, "{overview}");
    assert!(
        overview.lines().all(|line| line.chars().count() <= 80),
        "{overview}"
    );
    assert_eq!(fake.talk("help groups\n").await, overview);
    assert!(fake.talk("MULTI\nHELP\nEXEC\n").await.ends_with(&overview));

    let mut listed = Vec::new();
    for line in overview.lines().filter_map(|line| line.strip_prefix("+@")) {
        let group = line.split(' ').next().unwrap();
        let members = fake.talk(format!("HELP @{group}\n")).await;
        listed.extend(members.lines().skip(1).map(String::from));
    }
    let all = fake.talk("HELP ALL\n").await;
    let mut all: Vec<&str> = all.lines().skip(1).collect();
    all.sort_unstable();
    listed.sort_unstable();
    assert_eq!(listed, all);
    assert_eq!(all.len(), count);

    assert_eq!(fake.talk("HELP hash\n").await, fake.talk("HELP @HASH\n").await);
    assert!(fake.talk("HELP set\n").await.starts_with("*1\r\n+SET key value"));
    assert!(
        fake.talk("HELP @get\n")
            .await
            .starts_with("-ERR there is no group '@get'")
    );

    let resp = fake.talk("*1\r\n$4\r\nHELP\r\n").await;
    assert!(resp.starts_with(&format!("*{count}\r\n")) && resp.contains("\r\nGET key - "));
}
