//! `raftline undo` after later requests whose meaning depends on the deleted value.

use support::client::Reply;
use support::cluster::Cluster;
use support::workload::put;

use super::expect;

/// A cluster that has run these requests, which semicolons separate.
pub(super) fn after(requests: &str) -> Cluster {
    let cluster = Cluster::start(1);
    for request in requests.split("; ") {
        assert_eq!(cluster.call(1, request).code(), None, "{request}");
    }
    cluster
}

#[test]
fn an_expiry_counts_if_it_would_have_applied() {
    let cluster = after(
        "MSET gt 1 xx 1 nx 1; HSET h a 1 b 2; FLUSHDB; \
         EXPIRE gt 0 GT; EXPIRE xx 0 XX; EXPIRE nx 0 NX; HEXPIRE h 0 FIELDS 1 a",
    );
    let script =
        "raftline undo last --yes --merge; raftline cli --json KEYS '*'; raftline cli --json HKEYS h";
    expect(&cluster, script, 0, &[r#"["gt","h","xx"]"#, r#"["b"]"#]);
}

#[test]
fn the_expiries_of_getex_and_of_fields_count() {
    let cluster = after(
        "MSET past 1 future 1; HSET h a 1 b 1 c 1 d 1 e 1; HSET token a 1; FLUSHDB; \
         GETEX past PXAT 1; GETEX future EXAT 9000000000; HPEXPIRE token 1 FIELDS 1 a; HPEXPIRE h 1 FIELDS 1 a; \
         HGETEX h EX 9000 FIELDS 2 b c; HPERSIST h FIELDS 1 c; HPEXPIRE h 1 XX FIELDS 1 d",
    );
    let script = "raftline undo last --yes && raftline cli --json HPERSIST h FIELDS 5 a b c d e";
    expect(&cluster, script, 0, &["[-2,1,-1,-1,-1]"]);
    assert_eq!(
        ["EXISTS past token", "PERSIST future"].map(|request| cluster.call(1, request)),
        [0, 1].map(Reply::Integer)
    );
}

#[test]
fn an_expiry_is_extended_only_if_the_request_would_have_applied() {
    let cluster = after(
        "MSET ended 1 kept 1; HSET h ended 1 kept 1; FLUSHDB; PEXPIRE ended 1; HPEXPIRE h 1 FIELDS 1 ended; \
         EXPIREAT kept 8000000000; EXPIREAT kept 9000000000 NX; \
         HEXPIREAT h 8000000000 FIELDS 1 kept; HEXPIREAT h 9000000000 LT FIELDS 1 kept; \
         BLPOP nothing 0.05; GETEX ended EX 9000; HEXPIRE h 9000 FIELDS 1 ended",
    );
    let script = "raftline undo last --yes --merge && raftline cli --json HEXPIRETIME h FIELDS 2 ended kept";
    expect(&cluster, script, 0, &["[-2,8000000000]"]);
    assert_eq!(
        ["EXISTS ended", "EXPIRETIME kept"].map(|request| cluster.call(1, request)),
        [0, 8_000_000_000].map(Reply::Integer)
    );
}

#[test]
fn a_condition_refers_to_the_expiry_that_was_requested_since() {
    let cluster = after(
        "SET k 1; HSET h f 1; RPUSH q a; FLUSHDB; EXPIREAT k 8000000000; EXPIREAT k 9000000000 GT; \
         HEXPIREAT h 8000000000 FIELDS 1 f; HEXPIREAT h 9000000000 XX FIELDS 1 f; \
         EXPIREAT q 8000000000; RPUSH q b; EXPIREAT q 9000000000; RPOP q",
    );
    let script = "raftline undo last --yes --merge && raftline cli --json HEXPIRETIME h FIELDS 1 f";
    expect(&cluster, script, 0, &["[9000000000]"]);
    for request in ["EXPIRETIME k", "EXPIRETIME q"] {
        assert_eq!(cluster.call(1, request), Reply::Integer(9_000_000_000));
    }
}

#[test]
fn an_expiry_that_removes_the_newer_key_counts_as_a_removal() {
    let cluster = after(
        "SADD revoked a; SADD drained a; FLUSHDB; SADD revoked b; EXPIRE revoked 9000; EXPIRE revoked 0 XX; \
         SADD drained b; EXPIRE drained 0 XX; SPOP drained",
    );
    let script = "raftline undo last --yes --merge && raftline cli --json KEYS '*'";
    expect(&cluster, script, 0, &[r#"["drained"]"#]);
}

#[test]
fn an_expiry_that_removes_the_newer_field_counts_as_a_removal() {
    let cluster = after(
        "HSET h f 1 g 1; HEXPIRE h 9000 FIELDS 2 f g; FLUSHDB; HINCRBY h f 2; HEXPIRE h 0 NX FIELDS 2 f g",
    );
    let script = "raftline undo last --yes --merge && raftline cli --json HKEYS h";
    expect(&cluster, script, 0, &[r#"["g"]"#]);
}

#[test]
fn a_merge_keeps_the_expiry_of_the_newer_key() {
    let cluster = after(
        "SADD none a; SADD later a; EXPIREAT none 8000000000; EXPIREAT later 8000000000; FLUSHDB; \
         SADD none b; SADD later b; EXPIREAT later 9000000000",
    );
    expect(
        &cluster,
        "raftline undo last --yes --merge",
        0,
        &["restored 2 keys"],
    );
    assert_eq!(
        ["EXPIRETIME none", "EXPIRETIME later"].map(|request| cluster.call(1, request)),
        [-1, 9_000_000_000].map(Reply::Integer)
    );
}

#[test]
fn a_copy_that_was_swapped_in_is_not_merged() {
    let cluster = after("RPUSH jobs a b; FLUSHDB");
    expect(&cluster, "raftline undo last --yes --into-db 9", 0, &[]);
    put(&mut cluster.client(1), "SWAPDB 0 9");
    expect(&cluster, "raftline undo last --yes --merge", 0, &[]);
    assert_eq!(cluster.call(1, "LLEN jobs"), Reply::Integer(2));
}

#[test]
fn a_list_that_the_application_has_rebuilt_is_not_merged() {
    let cluster = after("RPUSH menu a b; RPUSH jobs a a; FLUSHDB; RPUSH menu b c a; RPUSH jobs a b");
    for _ in 0..2 {
        expect(
            &cluster,
            "raftline undo last --yes --merge",
            1,
            &["even with --merge: 'menu'\n", "--into-db 1"],
        );
        assert_eq!(
            ["LLEN menu", "LLEN jobs"].map(|request| cluster.call(1, request)),
            [3, 4].map(Reply::Integer)
        );
    }
}

#[test]
fn a_list_that_the_application_has_begun_to_rebuild_is_not_merged() {
    let cluster = after("RPUSH menu a b c; FLUSHDB; RPUSH menu a b");
    expect(&cluster, "raftline undo last --yes --merge", 1, &["--into-db 1"]);
    assert_eq!(cluster.call(1, "LLEN menu"), Reply::Integer(2));
}

/// The requests with which an application adds a job for each name. `add` adds the job `#` with the name `@`.
fn jobs(names: &str, add: &str) -> String {
    let add = |(id, name): (u32, char)| add.replace('#', &id.to_string()).replace('@', &name.to_string());
    Vec::from_iter((1..).zip(names.chars()).map(add)).join("; ")
}

#[test]
fn records_that_got_the_same_id_are_held_back_and_the_others_return() {
    for (count, record, read, reference) in [
        ("INCR q:id", "HSET q:# data @", "HGET q:# data", ""),
        ("INCR q:id", "HSET q:jobs # @", "HGET q:jobs #", ""),
        ("HINCRBY q:ids job 1", "SET q:job# @", "GET q:job#", ""),
        ("INCR q:id", "RPUSH q:# @", "LINDEX q:# 0", "q:"),
        ("INCR q:id", "HSET q:000# data @", "HGET q:000# data", "q:000"),
        ("INCR q:id", "HSET q:jobs 00# @", "HGET q:jobs 00#", "00"),
    ] {
        let add = format!("{count}; {record}; RPUSH queue {reference}#");
        let (old, new) = (jobs("abcd", &add), jobs("xy", &add));
        let cluster = after(&format!("{old}; ZADD q:delayed 9 2 9 4; FLUSHDB; {new}"));
        let data = |id: &str| cluster.call(1, &read.replace('#', id));
        // The counter would issue the ID of a restored job again.
        expect(&cluster, "raftline undo last --yes --ids reused", 1, &["--merge"]);
        assert_eq!(data("3"), Reply::Nothing);
        for next in [7, 8] {
            let texts = ["with IDs that newer records have too", "--into-db 1"];
            expect(
                &cluster,
                "raftline undo last --yes --merge --ids reused",
                1,
                &texts,
            );
            let waiting = cluster.call(1, "LRANGE queue 0 -1").into_texts();
            assert_eq!(
                waiting,
                [3, 4, 1, 2].map(|id| format!("{reference}{id}")),
                "{record}"
            );
            assert_eq!(
                ["1", "2", "3", "4"].map(data),
                ["x", "y", "c", "d"].map(Reply::text)
            );
            assert_eq!(cluster.call(1, "ZRANGE q:delayed 0 -1").into_texts(), ["4"]);
            assert_eq!(cluster.call(1, count), Reply::Integer(next));
        }
    }
}

#[test]
fn a_record_whose_successor_has_run_and_is_gone_is_reported() {
    let add = "INCR q:id; HSET q:# data @; RPUSH queue #";
    let (old, new) = (jobs("abc", add), jobs("x", add));
    let cluster = after(&format!("{old}; FLUSHDB; {new}; LPOP queue; DEL q:1"));
    expect(
        &cluster,
        "raftline undo last --yes --merge --ids reused",
        1,
        &["--into-db 1"],
    );
    assert_eq!(cluster.call(1, "LRANGE queue 0 -1").into_texts(), ["2", "3"]);
}

#[test]
fn an_id_is_found_although_the_name_of_the_queue_has_that_number() {
    for (queue, new, waiting) in [
        ("mail-v1", "x", ["2", "3", "1"]),
        ("mail-v1", "xy", ["3", "1", "2"]),
        ("2", "xy", ["3", "1", "2"]),
    ] {
        // As in Bull.
        let add = format!(
            "EVAL \"redis.call('INCR', 'q:{queue}:id') redis.call('HSET', 'q:{queue}:#', 'data', '@') \
             redis.call('RPUSH', 'q:{queue}:wait', #)\" 0"
        );
        let cluster = after(&format!("{}; FLUSHDB; {}", jobs("abc", &add), jobs(new, &add)));
        expect(
            &cluster,
            "raftline undo last --yes --merge --ids reused",
            1,
            &["--into-db 1"],
        );
        let list = cluster.call(1, &format!("LRANGE q:{queue}:wait 0 -1"));
        assert_eq!(list.into_texts(), waiting, "{queue}, {new}");
    }
}

#[test]
fn records_need_an_answer_if_they_differ() {
    for (since, needs_answer) in [
        ("HSET user:1 name bob", true),
        ("INCR next; HSET user:1 name ada mail a logins 2", false),
        ("INCR next; HSET user:1 name ada", true),
        ("HSET user:1 name bob; INCR next", true),
        ("INCR views:1; HSET user:1 name bob", true),
        ("HINCRBY user:1 logins 1; HSET user:1 name bob", true),
    ] {
        let old = "MSET next 2 views:1 9; HSET user:1 name ada mail a logins 2; HSET user:2 name eve";
        let cluster = after(&format!("{old}; FLUSHDB; {since}"));
        let undo = "raftline undo last --yes --merge";
        expect(&cluster, undo, needs_answer.into(), &[]);
        assert_eq!(
            cluster.call(1, "EXISTS user:2"),
            Reply::Integer((!needs_answer).into()),
            "{since}"
        );
        expect(&cluster, &format!("{undo} --ids kept"), 0, &[]);
        assert_eq!(cluster.call(1, "HGET user:1 mail"), Reply::text("a"), "{since}");
    }
}

#[test]
fn the_plan_warns_that_a_script_may_have_revoked_a_key() {
    let cluster = after("SET session ada; FLUSHDB");
    let warning = "raftline undo last --dry-run | grep 'clients use scripts'";
    expect(&cluster, warning, 1, &[]);
    expect(
        &cluster,
        r#"raftline cli EVAL 'return redis.call("DEL", KEYS[1])' 1 session"#,
        0,
        &[],
    );
    expect(&cluster, warning, 0, &["can return"]);
    assert_eq!(cluster.call(1, "SCRIPT FLUSH").code(), None);
    expect(&cluster, "raftline undo last --yes", 0, &["may have returned"]);
}

#[test]
fn the_undo_warns_that_a_merge_doubles_a_rebuilt_counter() {
    let cluster = after("INCRBY total 5; FLUSHDB; INCRBY total 5");
    let warning = "cannot tell rebuilt data from new work";
    expect(&cluster, "raftline undo last --dry-run", 0, &[warning]);
    expect(
        &cluster,
        "raftline undo last --yes --merge",
        0,
        &[warning, "in it twice"],
    );
    assert_eq!(cluster.call(1, "GET total"), Reply::text("10"));
}

#[test]
fn overwriting_a_smaller_value_evicts_nothing() {
    let cluster = after(
        "SETRANGE big 900000 x; FLUSHDB; SET big 1; SETRANGE session 900000 x; EXPIRE session 5000; \
         CONFIG SET maxmemory 1500000 maxmemory-policy volatile-lru",
    );
    expect(
        &cluster,
        "raftline undo last --yes --overwrite",
        1,
        &["would evict"],
    );
    assert_eq!(cluster.call(1, "EXISTS session"), Reply::Integer(1));
}
