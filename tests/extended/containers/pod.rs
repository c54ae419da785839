//! Stands in for the kubelet: turns the `spec` of a pod into that of a container.
//!
//! A claim or a Secret is the engine's directory of that name, except that the Secret `raftline` is `secrets`.

use std::fs;
use std::path::PathBuf;

use serde_json::Value;

use super::engine::{Engine, Spec, quote, sh};
use super::{NAMESPACE, list, named, text};

pub fn object<'a>(objects: &'a [Value], kind: &str, name: &str) -> &'a Value {
    let matches = |object: &&Value| object["kind"] == kind && object["metadata"]["name"] == name;
    objects.iter().find(matches).expect(name)
}

pub fn spec(engine: &Engine, objects: &[Value], name: &str, pod: &Value) -> Spec {
    let (container, security) = (&pod["containers"][0], &pod["securityContext"]);
    let mut spec = engine.image.clone();
    (spec.host_name, spec.dns_name) = (name.into(), name.into());
    spec.user = format!("{}:{}", security["runAsUser"], security["runAsGroup"]);
    if let Some(command) = container.get("command") {
        spec.entrypoint = serde_json::from_value(command.clone()).unwrap();
    }
    spec.arguments = serde_json::from_value(container["args"].clone()).unwrap();
    for variable in container["env"].as_array().into_iter().flatten() {
        if let Some(value) = value(engine, objects, &spec, variable) {
            spec.variables.insert(text(&variable["name"]).into(), value);
        }
    }
    for mount in list(&container["volumeMounts"]) {
        let volume = named(&pod["volumes"], &mount["name"]).unwrap();
        let source = match volume["persistentVolumeClaim"]["claimName"].as_str() {
            Some(claim) => {
                // A new file system belongs to root, and `fsGroup` opens it to the pod.
                let (path, group) = (quote(engine.path(claim)), &security["fsGroup"]);
                sh(&format!(
                    "mkdir -p {path}/lost+found; chgrp {group} {path}; chmod 2775 {path}"
                ));
                engine.path(claim)
            }
            None => secret(engine, &volume["secret"]["secretName"]),
        };
        spec.mounts.push((source, text(&mount["mountPath"]).into()));
    }
    spec
}

/// `None` if the variable comes from an optional key that is missing.
fn value(engine: &Engine, objects: &[Value], spec: &Spec, variable: &Value) -> Option<String> {
    let from = &variable["valueFrom"];
    if let Some(source) = from.get("secretKeyRef") {
        assert_eq!(source["optional"], true);
        return fs::read_to_string(secret(engine, &source["name"]).join(text(&source["key"]))).ok();
    }
    if let Some(source) = from.get("configMapKeyRef") {
        let map = object(objects, "ConfigMap", text(&source["name"]));
        let value = map["data"][text(&source["key"])].as_str();
        assert!(value.is_some() || source["optional"] == true, "{source}");
        return value.map(String::from);
    }
    let mut value = match from["fieldRef"]["fieldPath"].as_str() {
        Some("metadata.namespace") => NAMESPACE.into(),
        Some("metadata.name") => spec.host_name.clone(),
        _ => text(&variable["value"]).into(),
    };
    for (name, earlier) in &spec.variables {
        value = value.replace(&format!("$({name})"), earlier);
    }
    Some(value)
}

fn secret(engine: &Engine, name: &Value) -> PathBuf {
    engine.path(if name == "raftline" { "secrets" } else { text(name) })
}
