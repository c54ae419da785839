//! The settings that a save carries, and the directives that override them.

use support::client::Reply;
use support::datasets::Product;
use support::tools::raftline;
use support::wait::{SOON, wait_until};

use super::reloads::stopped_with;
use super::unread::export;
use super::volume::{APPEND_ONLY, PRODUCTS, Server, Volume};

const NAMES: [&str; 6] = [
    "databases",
    "cache-databases",
    "maxmemory-policy",
    "delivery",
    "delivery-except",
    "redeliver-keys",
];
const SAVED: &str = "32,0 1,volatile-ttl,at-most-once,sem:*,jobs";
const DEFAULTS: &str = "16,,noeviction,at-least-once,,";

fn flags(line: &'static str) -> &'static [&'static str] {
    Vec::from_iter(line.split_whitespace().map(|flag| flag.trim_matches('\''))).leak()
}

fn values(node: &mut Server) -> String {
    node.run("SELECT 1");
    NAMES.map(|name| node.setting(name)).join(",")
}

fn saved() -> (Server, Volume) {
    let volume = Volume::new(APPEND_ONLY);
    let mut node = volume.start(&raftline());
    for (name, value) in NAMES.into_iter().zip(SAVED.split(',')) {
        node.run(&format!("CONFIG SET {name} \"{value}\""));
    }
    for line in ["ACL SETUSER app on >secret", "SET k saved", "SAVE"] {
        node.run(line);
    }
    (node, volume)
}

/// In each row, Redis 7.4, 0.1.5 and 0.1.6 have the defaults beside the directives, or reject a directive as unknown.
#[test]
fn a_new_volume_takes_the_settings_of_a_save_unless_a_directive_gives_them() {
    let (_, source) = saved();
    for (line, expected) in [
        ("", SAVED),
        ("--appendonly yes --maxmemory 8mb", SAVED),
        ("--delivery at-most-once", SAVED),
        // This directive has no effect without --maxmemory.
        ("--maxmemory-policy allkeys-lru", SAVED),
        (
            "--databases 16 --maxmemory-policy noeviction",
            "16,0 1,noeviction,at-most-once,sem:*,jobs",
        ),
        (
            "--delivery at-least-once --delivery-except ''",
            "32,0 1,volatile-ttl,at-least-once,,jobs",
        ),
        ("--cache-databases ''", "32,,noeviction,at-most-once,sem:*,jobs"),
        (
            "--cache-databases 1 2",
            "32,1 2,volatile-ttl,at-most-once,sem:*,jobs",
        ),
        (
            "--maxmemory 8mb --maxmemory-policy allkeys-lru",
            "32,0 1,allkeys-lru,at-most-once,sem:*,jobs",
        ),
    ] {
        let volume = Volume::new(flags(line));
        volume.restore(&source);
        let mut node = volume.start(&raftline());
        assert_eq!(values(&mut node), expected, "{line}");
        node.wait_for_log("redeliver-keys 'jobs'");
        node.wait_for_log("users are missing");
        assert_eq!(node.log().contains("are not applied"), expected != SAVED);
        drop(node);
        assert_eq!(values(&mut volume.start(&raftline())), expected, "{line}");
    }
}

#[test]
fn a_used_volume_takes_settings_only_in_a_restore_and_keeps_its_own() {
    let ((_, source), volume) = (saved(), stopped_with("own", &[]));
    volume.restore(&source);
    let mut node = volume.start(&raftline());
    assert_eq!([node.value(), values(&mut node)], ["saved", DEFAULTS]);
    node.wait_for_log("are not applied");
    node.run("CONFIG SET redeliver-keys own");
    node.stop();
    volume.request_restore(&source.path("dump.rdb")).unwrap();
    assert_eq!(
        values(&mut volume.start(&raftline())),
        SAVED.replace("jobs", "own")
    );
}

#[test]
fn a_directive_at_its_default_overrides_a_replaced_data_directory() {
    let (mut node, mut volume) = saved();
    node.stop();
    volume.request_restore(&volume.path("dump.rdb")).unwrap();
    volume.flags = flags("--maxmemory-policy noeviction");
    assert_eq!(
        values(&mut volume.start(&raftline())),
        SAVED.replace("volatile-ttl", "noeviction")
    );
}

#[test]
fn redis_exports_and_imports_get_only_the_keys() {
    let ((node, source), exported, imported) = (saved(), Volume::new(&[]), Volume::new(&[]));
    for program in PRODUCTS.into_iter().filter_map(Product::program) {
        let volume = Volume::new(&[]);
        volume.restore(&source);
        assert_eq!(volume.start(&program).value(), "saved");
    }
    export(&node, &exported, &[]);
    let nodes = [&exported, &imported].map(|volume| volume.start(&raftline()));
    let mut import = std::process::Command::new(raftline());
    import.args(["import", "--addr", &nodes[1].address.to_string()]);
    assert!(
        import
            .arg(source.path("dump.rdb"))
            .output()
            .unwrap()
            .status
            .success()
    );
    for mut node in nodes {
        assert_eq!([node.value(), values(&mut node)], ["saved", DEFAULTS]);
    }
}

#[test]
fn cache_databases_is_a_directive() {
    let mut volume = Volume::new(&[]);
    for (line, expected) in [
        ("--cache-databases 1", "16,1,allkeys-lru,"),
        (
            "--cache-databases 1 20 --databases 21 --maxmemory-policy volatile-lru",
            "21,1 20,volatile-lru,",
        ),
        ("", "21,1 20,volatile-lru,"),
        ("--cache-databases ''", "21,,noeviction,"),
    ] {
        volume.flags = flags(line);
        let values = values(&mut volume.start(&raftline()));
        assert!(values.starts_with(expected), "{line}: {values}");
    }
    volume.flags = flags("--cache-databases 16");
    super::volume::assert_exits(&volume, "expected numbers below 16");
}

#[test]
fn a_named_cache_takes_the_policy_of_a_directive_or_else_keeps_its_own() {
    for db in ["0", "1"] {
        let mut volume = Volume::new(&[]);
        for (line, expected) in [
            ("--maxmemory 3mb", "allkeys-lru"),
            ("--maxmemory 3mb --maxmemory-policy noeviction", "noeviction"),
            ("--maxmemory-policy volatile-lru", "volatile-lru"),
            ("--maxmemory 4mb", "volatile-lru"),
        ] {
            volume.flags = flags(format!("{line} --cache-databases {db}").leak());
            let mut node = volume.start(&raftline());
            node.run(&format!("SELECT {db}"));
            let values = ["cache-databases", "maxmemory-policy"].map(|name| node.setting(name));
            assert_eq!(values, [db, expected], "{line}");
        }
    }
}

#[test]
fn a_single_node_rejects_the_cache_variable_of_a_cluster() {
    for line in ["", "--cache-databases 1"] {
        let mut volume = Volume::new(flags(line));
        volume.variables = vec![("RAFTLINE_CLUSTER__CACHE_DATABASES", "1".into())];
        super::volume::assert_exits(&volume, "unset it and use --cache-databases");
    }
}

#[test]
fn changed_directives_make_no_more_keys_of_a_stored_cache_evictable() {
    const LRU: &str = "--maxmemory-policy allkeys-lru --maxmemory 3mb";
    // 0.1.6, which lacks --cache-databases, has the same results. It logs no warning.
    for (before, db, after, expected) in [
        (LRU, 0, "--maxmemory 3mb", "noeviction"),
        (LRU, 0, "--maxmemory-policy allkeys-lru", "noeviction"),
        (LRU, 0, "--maxmemory-policy noeviction", "noeviction"),
        ("--maxmemory 3mb", 0, "--maxmemory 4mb", "noeviction"),
        (LRU, 1, "--maxmemory-policy noeviction", "volatile-lru"),
        ("", 1, "--cache-databases 1", "volatile-lru"),
        ("--cache-databases 1", 1, "--cache-databases 1 2", "volatile-lru"),
    ] {
        let mut volume = Volume::new(flags(before));
        let mut node = volume.start(&raftline());
        let set = format!("CONFIG SET cache-databases {db} maxmemory-policy volatile-lru");
        assert_eq!(node.run(&set), Reply::ok());
        drop(node);
        volume.flags = flags(after);
        let mut node = volume.start(&raftline());
        node.run(&format!("SELECT {db}"));
        assert_eq!(node.setting("maxmemory-policy"), expected, "{db}, {after}");
        if after.contains("noeviction") && db == 1 {
            node.wait_for_log("still evict by volatile-lru");
        }
    }
}

#[test]
fn a_configured_cache_keeps_no_removed_policy_for_other_databases() {
    let mut volume = Volume::new(flags(
        "--maxmemory 3mb --maxmemory-policy allkeys-lru --cache-databases 1",
    ));
    let mut node = volume.start(&raftline());
    let set = r#"CONFIG SET cache-databases "" maxmemory-policy allkeys-lru"#;
    assert_eq!(node.run(set), Reply::ok());
    drop(node);
    volume.flags = flags("--maxmemory 3mb --cache-databases 1");
    assert_eq!(
        volume.start(&raftline()).setting("maxmemory-policy"),
        "noeviction"
    );
}

#[test]
fn a_feature_level_below_the_floor_is_rejected_before_any_file_is_written() {
    let mut volume = Volume::new(&[]);
    volume.variables = vec![("RAFTLINE_CLUSTER__MAX_FEATURE_LEVEL", "7".into())];
    super::volume::assert_exits(&volume, "remove the key");
    assert!(!volume.path("raftline").exists());
}

#[test]
fn a_raised_maxmemory_is_restored_for_the_same_directive() {
    let Some(redis) = Product::Redis7.program() else {
        return;
    };
    let volume = Volume::new(flags("--maxmemory 3mb --maxmemory-policy allkeys-lru"));
    let mut server = volume.start(&redis);
    let ids = String::from_iter((0..800).map(|id| format!(" {}", 1_000_000 + id)));
    (0..300).for_each(|key| drop(server.run(&format!("RPUSH {key}{ids}"))));
    server.stop();
    let mut node = volume.start(&raftline());
    node.wait_for_log("maxmemory is raised");
    let raised = node.setting("maxmemory");
    node.run("SAVE");
    let (same, mut other) = (volume.backup(), volume.backup());
    // Redis 7.4 keeps all keys. 0.1.5 and 0.1.6 evict.
    let dumped = Volume::new(volume.flags);
    crate::daily::dumps::dump(Product::Redis7, node.address, &dumped.path(""), &[]).unwrap();
    for backup in [same, dumped] {
        let mut restored = backup.start(&raftline());
        assert_eq!(restored.setting("maxmemory"), raised);
        assert_eq!(restored.run("DBSIZE"), Reply::Integer(300));
    }
    other.flags = flags("--maxmemory 3m --maxmemory-policy allkeys-lru");
    assert_eq!(other.start(&raftline()).setting("maxmemory"), "3000000");
    node.run("CONFIG SET maxmemory 3mb");
    node.stop();
    assert_eq!(volume.backup().start(&raftline()).setting("maxmemory"), "3145728");
}

/// Redis and 0.1.5 lack these settings.
#[test]
fn an_absent_directive_keeps_the_exceptions_of_config_set() {
    const BOTH: &str = "--delivery at-most-once --delivery-except old";
    const MODE: &str = "--delivery at-least-once";
    for (before, is_set, after, _in_0_1_6, expected) in [
        ("", true, MODE, "", "set"),
        (BOTH, true, MODE, "", "set"),
        (BOTH, false, MODE, "", ""),
        ("", true, "--delivery at-least-once --delivery-except ''", "", ""),
        (
            "",
            true,
            "--delivery at-least-once --delivery-except a,b",
            "a,b",
            "a,b",
        ),
    ] {
        let mut volume = Volume::new(flags(before));
        volume.start(&raftline()).run(if is_set {
            "CONFIG SET delivery-except set"
        } else {
            "SET k v"
        });
        volume.flags = flags(after);
        let mut node = volume.start(&raftline());
        wait_until("the directives", SOON, || {
            let found = ["delivery", "delivery-except"].map(|name| node.setting(name));
            (found == ["at-least-once", expected])
                .then_some(())
                .ok_or(format!("{before}, {after}: {found:?}"))
        });
        node.stop();
        assert_eq!(node.log().contains("a comma is part"), after.contains(','));
    }
}

#[test]
fn a_node_that_gets_a_peer_port_keeps_its_cache_databases_and_takes_no_password() {
    let mut volume = Volume::new(flags("--cache-databases 1"));
    volume.start(&raftline()).run("CONFIG SET cache-databases 2");
    volume.join(1);
    let mut node = volume.start(&raftline());
    assert_eq!(node.setting("cache-databases"), "2");
    assert_eq!(
        node.client.call("CONFIG SET requirepass pw").unwrap().code(),
        Some("ERR")
    );
    node.wait_for_log("has not changed requirepass");
}

#[test]
fn a_dump_from_redis_cli_has_the_settings_of_a_save() {
    if Product::Redis7.program().is_some() {
        let ((node, _source), volume) = (saved(), Volume::new(&[]));
        crate::daily::dumps::dump(Product::Redis7, node.address, &volume.path(""), &[]).unwrap();
        assert_eq!(values(&mut volume.start(&raftline())), SAVED);
    }
}
