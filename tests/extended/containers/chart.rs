//! Runs the pods that the Helm chart renders with other values than the defaults. The submodules only render it.

mod backups;
mod releases;
mod template;
mod values;

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use rustix::process::Signal;
use serde_json::Value;
use support::tools::require_tool;

use super::engine::{Container, Engine, quote, sh, with_engine, with_image};
use super::procedures::{documented, kubectl};
use super::{NAMESPACE, StatefulSet, cli, create_secrets, pod, poll, wait_for_voters, yaml};

fn render(engine: &Engine, values: &str) -> Vec<Value> {
    let chart = quote(concat!(env!("CARGO_MANIFEST_DIR"), "/config/helm"));
    let path = engine.path("rendered.yaml");
    sh(&format!(
        "helm template raftline {chart} --kubeconfig /dev/null --set {values} >{}",
        quote(&path)
    ));
    yaml(&path)
}

/// Replaces a node's volume with one that its pod in `objects` has filled.
fn restore(engine: &mut Engine, objects: &[Value], node: &str, backup: &Path) {
    let claim = format!("data-{node}");
    pod::object(objects, "PersistentVolumeClaim", &claim);
    sh(&format!("rm -rf {}", quote(engine.path(&claim))));
    let name = format!("restore-{node}");
    let spec = pod::spec(
        engine,
        objects,
        &name,
        &pod::object(objects, "Pod", &name)["spec"],
    );
    engine.run(spec, File::open(backup).unwrap().into()).wait();
}

#[test]
#[ignore = "slow"]
fn one_node_grows_to_three_and_is_rescued_after_losing_two() {
    if !require_tool("helm") {
        return;
    }
    with_engine(|engine| {
        create_secrets(engine);
        let only = StatefulSet::find(&render(engine, "replicas=1"), "raftline").start(engine, 0);
        wait_for_voters(&only, 1);
        assert_eq!(cli(&only, &["SET", "precious", "data"]), "OK");

        let set = StatefulSet::read();
        let others = [1, 2].map(|ordinal| set.start(engine, ordinal));
        poll("liveness", || set.probe(&others[1], "livenessProbe"));
        only.stop();
        let survivor = set.start(engine, 0);
        wait_for_voters(&survivor, 3);

        drop(others);
        kubectl(engine, &survivor, documented("--stale"));
        drop(survivor);
        let (objects, backup) = (render(engine, "restore=true"), engine.path("rescued.raftline"));
        for node in ["raftline-0", "raftline-1", "raftline-2"] {
            restore(engine, &objects, node, &backup);
        }
        let pods = [0, 1, 2].map(|ordinal| set.start(engine, ordinal));
        wait_for_voters(&pods[2], 3);
        assert_eq!(cli(&pods[2], &["GET", "precious"]), "data");
    });
}

#[test]
#[ignore = "slow"]
fn a_pod_that_got_sigterm_is_not_ready_but_serves_new_clients() {
    if !require_tool("helm") {
        return;
    }
    with_engine(|engine| {
        create_secrets(engine);
        let set = StatefulSet::find(&render(engine, "stopDelaySeconds=600"), "raftline");
        let [pod, ..] = &[0, 1, 2].map(|ordinal| set.start(engine, ordinal));
        wait_for_voters(pod, 3);
        pod.signal(Signal::TERM);
        poll("the end of readiness", || {
            match set.probe(pod, "readinessProbe") {
                Err(response) if response.starts_with("HTTP/1.1 503") => Ok(()),
                other => Err(format!("{other:?}")),
            }
        });
        set.probe(pod, "livenessProbe").unwrap();
        assert_eq!(cli(pod, &["INCR", "writes"]), "1");
    });
}

/// Creates a Secret with a CA of its own, and one certificate for all pods.
fn create_certificate(engine: &Engine, name: &str) {
    let directory = quote(engine.path(name));
    let create = "openssl req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256 -days 365";
    sh(&format!(
        "mkdir {directory}; cd {directory}
         {create} -subj /CN={name} -keyout ca.key -out ca.crt
         {create} -subj /CN=node -keyout tls.key -out tls.crt -CA ca.crt -CAkey ca.key \
             -addext basicConstraints=CA:FALSE -addext 'subjectAltName=DNS:*.raftline-nodes.{NAMESPACE}.svc'
         chmod -R a+rX ."
    ));
}

/// Starts two pods of each StatefulSet, and waits until they have no problem.
fn start(engine: &mut Engine, objects: &[Value], sets: &[&str]) -> Vec<Container> {
    let mut pods = Vec::new();
    for name in sets {
        let set = StatefulSet::find(objects, name);
        pods.extend([0, 1].map(|ordinal| set.start(engine, ordinal)));
    }
    for pod in &pods {
        poll("readiness", || pod.check_health());
        pod.exec(&["raftline", "check-config"]).unwrap();
        poll("the status", || pod.exec(&["raftline", "status"]));
    }
    pods
}

/// Fetches scheduled backups with the manual's commands, and returns the file. The Redis image stands in for BusyBox's.
fn fetch_oldest_then_newest(engine: &Engine) -> PathBuf {
    let objects = render(engine, "restore=fetch");
    let spec = &pod::object(&objects, "Pod", "fetch-raftline")["spec"];
    let fetched = engine.path("monday.raftline");
    with_image(Some("redis"), |busybox| {
        let pod = busybox.start(pod::spec(engine, &objects, "fetch-raftline", spec));
        poll("the pod", || pod.exec(&["ls", "/backups"]));
        let listing = kubectl(engine, &pod, documented("ls -l"));
        let oldest = listing
            .split_whitespace()
            .find(|word| word.ends_with(".raftline"))
            .unwrap();
        kubectl(engine, &pod, &documented("/NAME").replace("NAME", oldest));
        let stored = engine.path("raftline-backup").join(oldest);
        assert_eq!(fs::read(&fetched).unwrap(), fs::read(stored).unwrap());
        kubectl(engine, &pod, documented("tail"));
    });
    fetched
}

#[test]
#[ignore = "slow"]
fn a_scheduled_backup_is_restored_into_shards_with_tls() {
    const VALUES: &str = "replicas=2,tls.clientSecret=client,tls.peerSecret=peer,backup.schedule=@daily";
    if !["helm", "openssl", "busybox", "gosu", "tini"]
        .into_iter()
        .all(require_tool)
    {
        return;
    }
    // The address comes from the pod's variables.
    let call = |pod: &Container, command: &str| {
        let line = format!("raftline cli --timeout 1m {command}");
        pod.exec(&line.split(' ').collect::<Vec<_>>()).unwrap()
    };
    with_engine(|engine| {
        create_secrets(engine);
        create_certificate(engine, "client");
        create_certificate(engine, "peer");
        let objects = render(engine, VALUES);
        let pods = start(engine, &objects, &["raftline"]);
        let job = &pod::object(&objects, "CronJob", "raftline-backup")["spec"]["jobTemplate"];
        let spec = pod::spec(engine, &objects, "job", &job["spec"]["template"]["spec"]);
        engine.start(spec.clone()).wait();
        // The slots are 15495 and 3300.
        call(&pods[0], "MSET a high b low");
        call(&pods[0], "RAFT FENCE 0-16383");
        engine.start(spec).wait();
        drop(pods);

        let interrupted = "raftline-backup/backup-9999-01-01T000000.000Z.raftline.tmp";
        fs::write(engine.path(interrupted), "").unwrap();
        let backup = fetch_oldest_then_newest(engine);
        let objects = render(engine, &format!("{VALUES},shards=2,restore=true"));
        for node in ["s0-0", "s0-1", "s1-0", "s1-1"] {
            restore(engine, &objects, &format!("raftline-{node}"), &backup);
        }
        let objects = render(engine, &format!("{VALUES},shards=2"));
        for pod in &start(engine, &objects, &["raftline-s0", "raftline-s1"]) {
            assert_eq!(call(pod, "GET a"), b"high\n");
            assert_eq!(call(pod, "GET b"), b"low\n");
        }
    });
}
