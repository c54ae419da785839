//! Runs the image with the arguments, variables, mounts and probes of the files in `packaging/container`.

mod chart;
mod engine;
mod pod;
mod procedures;
mod proxy;
mod redis;

use std::fs::{self, File};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use serde_json::{Value, json};
use support::client::{Client, Reply, http_get};
use support::wait::{SOON, let_pass, wait_until};

use engine::{Container, Engine, PYTHON, Spec, packaged, quote, sh, with_engine};

const PASSWORD: &str = "correct-horse-battery-staple";
const NAMESPACE: &str = "shop";
const CLIENT_PORT: u16 = 7238;

/// The documents of a YAML file.
fn yaml(path: &Path) -> Vec<Value> {
    const CONVERT: &str =
        "import json, sys, yaml; json.dump(list(yaml.safe_load_all(sys.stdin)), sys.stdout)";
    let file = File::open(path).unwrap();
    let output = Command::new(PYTHON)
        .args(["-c", CONVERT])
        .stdin(file)
        .output()
        .unwrap();
    serde_json::from_slice(&output.stdout).unwrap()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap()
}

fn list(value: &Value) -> &[Value] {
    value.as_array().unwrap()
}

fn named<'a>(values: &'a Value, name: &Value) -> Option<&'a Value> {
    list(values).iter().find(|value| value["name"] == *name)
}

/// Creates the files that the manual tells the operator to create.
fn create_secrets(engine: &Engine) {
    let directory = quote(engine.path("secrets"));
    sh(&format!(
        "umask 022; mkdir {directory}; cd {directory}; echo {PASSWORD} >password; printf '%064d\\n' 7 >join"
    ));
}

/// Repeats a check until it passes, with pauses, because most checks start a process.
fn poll<T>(what: &str, mut check: impl FnMut() -> Result<T, String>) {
    wait_until(what, SOON, || {
        check().inspect_err(|_| let_pass(Duration::from_millis(200)))
    });
}

/// Runs a tool in a container, against that container's node.
fn tool(node: &Container, name: &str, arguments: &[&str]) -> Result<Vec<u8>, String> {
    let address = node.address(CLIENT_PORT).to_string();
    node.exec(&[&["raftline", name, "--addr", address.as_str()][..], arguments].concat())
}

fn cli(node: &Container, command: &[&str]) -> String {
    let output = tool(node, "cli", &[&["--timeout", "1m"][..], command].concat());
    String::from_utf8(output.unwrap()).unwrap().trim().into()
}

/// Waits until the cluster has this many voters and no problem.
fn wait_for_voters(node: &Container, count: usize) {
    poll("all voters", || {
        let status = String::from_utf8(tool(node, "status", &[])?).unwrap();
        let members = cli(node, &["RAFT", "MEMBERS"]);
        let voters = members.lines().filter(|line| ["leader", "voter"].contains(line));
        let is_complete = voters.count() == count;
        is_complete.then_some(()).ok_or(status + &members)
    });
}

/// The `spec` of a StatefulSet, its name, and the objects of its manifest.
struct StatefulSet {
    name: String,
    spec: Value,
    objects: Vec<Value>,
}

impl StatefulSet {
    fn read() -> StatefulSet {
        StatefulSet::find(&yaml(&packaged("kubernetes.yaml")), "raftline")
    }

    fn find(objects: &[Value], name: &str) -> StatefulSet {
        let set = pod::object(objects, "StatefulSet", name);
        let spec = &set["spec"];
        // The test starts pods together, and gives them names before they are ready.
        assert_eq!(spec["podManagementPolicy"], "Parallel");
        let is_headless = |object: &&Value| object["spec"]["clusterIP"] == "None";
        let service = objects.iter().find(is_headless).unwrap();
        assert_eq!(service["metadata"]["name"], spec["serviceName"]);
        assert_eq!(service["spec"]["publishNotReadyAddresses"], true);
        for (label, value) in service["spec"]["selector"].as_object().unwrap() {
            assert_eq!(spec["template"]["metadata"]["labels"][label], *value);
        }
        StatefulSet {
            name: name.into(),
            spec: spec.clone(),
            objects: objects.into(),
        }
    }

    fn container(&self) -> &Value {
        &self.spec["template"]["spec"]["containers"][0]
    }

    fn start(&self, engine: &mut Engine, ordinal: usize) -> Container {
        let name = format!("{}-{ordinal}", self.name);
        let mut pod = self.spec["template"]["spec"].clone();
        for claim in list(&self.spec["volumeClaimTemplates"]) {
            let volume = text(&claim["metadata"]["name"]);
            let claim = json!({"claimName": format!("{volume}-{name}")});
            let volumes = pod["volumes"].as_array_mut().unwrap();
            volumes.push(json!({"name": volume, "persistentVolumeClaim": claim}));
        }
        let mut spec = pod::spec(engine, &self.objects, &name, &pod);
        spec.dns_name = format!("{name}.{}.{NAMESPACE}.svc", text(&self.spec["serviceName"]));
        engine.start(spec)
    }

    /// Sends the request of a probe from outside the pod.
    fn probe(&self, pod: &Container, probe: &str) -> Result<(), String> {
        let request = &self.container()[probe]["httpGet"];
        let port = &named(&self.container()["ports"], &request["port"]).unwrap()["containerPort"];
        let address = pod.address(port.to_string().parse().unwrap());
        let response = http_get(address, text(&request["path"]), "HTTP/1.1");
        let response = response.map_err(|error| error.to_string())?;
        response.starts_with("HTTP/1.1 200").then_some(()).ok_or(response)
    }

    fn wait_until_ready(&self, pod: &Container) {
        poll("readiness", || self.probe(pod, "readinessProbe"));
    }
}

#[test]
#[ignore = "slow"]
fn the_stateful_set_grows_replaces_a_volume_and_restarts() {
    with_engine(|engine| {
        create_secrets(engine);
        let set = StatefulSet::read();
        assert_eq!(set.spec["replicas"], 3);
        let mut pods = vec![set.start(engine, 0)];
        poll("liveness", || set.probe(&pods[0], "livenessProbe"));
        assert!(set.probe(&pods[0], "readinessProbe").is_err());
        assert!(pods[0].check_health().unwrap_err().contains("not ready"));
        pods.extend([1, 2].map(|ordinal| set.start(engine, ordinal)));
        set.wait_until_ready(&pods[0]);
        let mut anonymous = Client::connect(pods[0].address(CLIENT_PORT), SOON).unwrap();
        assert_eq!(anonymous.call("GET writes").unwrap().code(), Some("NOAUTH"));
        assert_eq!(anonymous.call(&format!("AUTH {PASSWORD}")).unwrap(), Reply::ok());
        let mut writes = 0;
        let mut write = |pod: &Container| {
            writes += 1;
            assert_eq!(cli(pod, &["INCR", "writes"]), writes.to_string());
        };
        write(&pods[0]);

        pods.extend([3, 4].map(|ordinal| set.start(engine, ordinal)));
        wait_for_voters(&pods[0], 5);
        write(&pods[4]);

        drop(pods.remove(0));
        fs::remove_dir_all(engine.path("data-raftline-0")).unwrap();
        write(&pods[0]);
        pods.insert(0, set.start(engine, 0));
        set.wait_until_ready(&pods[0]);
        wait_for_voters(&pods[0], 5);
        write(&pods[0]);

        for ordinal in (0..5).rev() {
            pods.remove(ordinal).stop();
            write(&pods[0]);
            pods.insert(ordinal, set.start(engine, ordinal));
            set.wait_until_ready(&pods[ordinal]);
            write(&pods[ordinal]);
        }
        wait_for_voters(&pods[0], 5);
    });
}

/// The containers of `compose.yaml`, with new volumes.
fn services(engine: &Engine) -> Vec<Spec> {
    let file = yaml(&packaged("compose.yaml")).remove(0);
    let service = |(name, service): (&String, &Value)| {
        let mut spec = engine.image.clone();
        spec.dns_name = name.clone();
        spec.host_name = text(&service["hostname"]).into();
        for (name, value) in service["environment"].as_object().unwrap() {
            spec.variables.insert(name.clone(), text(value).into());
        }
        for secret in list(&service["secrets"]).iter().map(text) {
            let source = engine.path(text(&file["secrets"][secret]["file"]));
            spec.mounts.push((source, format!("/run/secrets/{secret}")));
        }
        for volume in list(&service["volumes"]) {
            let (name, target) = text(volume).split_once(':').unwrap();
            // A new volume starts as a copy of the image's directory.
            let (from, to) = (
                quote(engine.path(&format!("root{target}"))),
                quote(engine.path(name)),
            );
            sh(&format!("rm -rf {to}; cp -a {from} {to}"));
            spec.mounts.push((engine.path(name), target.into()));
        }
        spec
    };
    file["services"]
        .as_object()
        .unwrap()
        .iter()
        .map(service)
        .collect()
}

fn up(engine: &mut Engine, services: Vec<Spec>) -> Vec<Container> {
    let nodes: Vec<_> = services.into_iter().map(|spec| engine.start(spec)).collect();
    for node in &nodes {
        poll("the health check", || node.check_health());
    }
    nodes
}

#[test]
fn the_compose_file_forms_a_cluster_and_restores_a_backup() {
    with_engine(|engine| {
        create_secrets(engine);
        let specs = services(engine);
        let mut nodes = up(engine, specs);
        assert_eq!(cli(&nodes[0], &["SET", "precious", "data"]), "OK");
        fs::write(engine.path("backup"), tool(&nodes[1], "backup", &["-"]).unwrap()).unwrap();
        nodes.remove(2).stop();
        poll("health without one member", || nodes[0].check_health());
        drop(nodes);

        let specs = services(engine);
        for mut spec in specs.clone() {
            spec.arguments = ["restore", "-", "--data-dir", "/var/lib/raftline"]
                .map(String::from)
                .into();
            let backup = File::open(engine.path("backup")).unwrap();
            engine.run(spec, backup.into()).wait();
        }
        let nodes = up(engine, specs);
        assert_eq!(cli(&nodes[2], &["GET", "precious"]), "data");
        wait_for_voters(&nodes[0], 3);
    });
}
