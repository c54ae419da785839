//! Upgrades and rollbacks of installed releases.

use serde_json::{Value, json};

use super::template::{Chart, id, of_kind, pod_of};
use crate::containers::pod::object;
use crate::containers::{named, text};

/// The parts of the release `a` that cannot change, as the chart of 0.1.3 rendered them.
fn released(slots: &Value) -> Vec<Value> {
    let claim = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "10Gi"}}});
    let mut objects = vec![json!({"kind": "ConfigMap", "metadata": {"name": "a-slots"}, "data": slots})];
    for name in slots.as_object().unwrap().keys() {
        let mut labels = json!({"app.kubernetes.io/name": "a"});
        if let Some(shard) = name.strip_prefix("a-") {
            labels["shard"] = json!(shard);
        }
        let spec = json!({
            "replicas": 3,
            "serviceName": "a-nodes",
            "podManagementPolicy": "Parallel",
            "selector": {"matchLabels": labels},
            "template": {"spec": {"containers": [{"name": "raftline"}]}},
            "volumeClaimTemplates": [{"metadata": {"name": "data"}, "spec": claim}],
        });
        objects.push(json!({"kind": "StatefulSet", "metadata": {"name": name}, "spec": spec}));
    }
    objects
}

#[test]
fn a_release_of_the_earlier_chart_keeps_what_cannot_change() {
    for (shards, slots) in [
        (1, json!({"a": "0-16383"})),
        (2, json!({"a-s0": "0-8191", "a-s1": "8192-16383"})),
    ] {
        let Some(chart) = Chart::new() else { return };
        let installed = released(&slots);
        let values = json!({
            "shards": shards, "commonLabels": {"a": "b"}, "commonAnnotations": {"a": "b"}, "podLabels": {"c": "d"},
            "global": {"storageClass": "other"},
        });
        let offline = chart.render("a", &values);
        chart.connect("a", &installed);
        for objects in [offline, chart.render("a --is-upgrade", &values)] {
            assert_eq!(object(&objects, "ConfigMap", "a-slots")["data"], slots);
            for old in of_kind(&installed, "StatefulSet") {
                let new = object(&objects, "StatefulSet", text(&old["metadata"]["name"]));
                for field in [
                    "serviceName",
                    "podManagementPolicy",
                    "selector",
                    "volumeClaimTemplates",
                ] {
                    assert_eq!(new["spec"][field], old["spec"][field]);
                }
            }
        }
        chart.assert_rejects(
            "a --is-upgrade --set nameOverride=b",
            &values,
            "set fullnameOverride=a,",
        );
        chart.assert_rejects(
            "a --is-upgrade --set replicas=5",
            &values,
            "with replicas=3 first",
        );
        chart.assert_rejects("a --is-upgrade --set replicas=1", &values, "may end its quorum");
        chart.assert_rejects("a --is-upgrade --set shards=3", &values, "shards cannot change");
    }
}

/// `helm upgrade --reuse-values` takes the defaults from the installed chart.
#[test]
fn the_values_of_the_earlier_chart_are_enough() {
    let Some(chart) = Chart::new() else { return };
    chart.remove("values.yaml");
    let values = json!({
        "image": "raftline", "secret": "raftline", "shards": 1, "replicas": 3, "memory": "1Gi", "cpu": 1,
        "storage": "1Gi", "tls": {}, "backup": {"schedule": "@daily", "keep": 7, "storage": "1Gi"}, "env": {},
    });
    let objects = chart.render("a", values);
    let pod = pod_of(object(&objects, "StatefulSet", "a")).unwrap();
    assert!(pod["spec"]["affinity"]["podAntiAffinity"].is_object());
}

#[test]
fn an_installed_dependency_keeps_its_name_when_another_is_added() {
    let dependencies = json!([
        {"name": "raftline", "version": "*"},
        {"name": "raftline", "version": "*", "condition": "queue.enabled", "alias": "queue"},
    ]);
    let Some(chart) = Chart::application(&dependencies) else {
        return;
    };
    chart.connect("a", &chart.render("a --set queue.enabled=false", ""));
    let objects = chart.render("a --is-upgrade --set queue.enabled=true", "");
    assert_eq!(of_kind(&objects, "StatefulSet").len(), 2);
    let renamed = "a --is-upgrade --set queue.enabled=true,raftline.enabled=true";
    chart.assert_rejects(renamed, "", "cannot change from a to a-raftline");
}

#[test]
fn two_charts_of_one_release_can_each_depend_on_raftline() {
    let Some(chart) = Chart::application(&json!([{"name": "raftline", "version": "*"}])) else {
        return;
    };
    chart.add_intermediate("billing");
    let upgrade = |name: &str| format!("a --is-upgrade --set billing.raftline.fullnameOverride={name}");
    chart.connect("a", &chart.render(&upgrade("b"), ""));
    assert_eq!(of_kind(&chart.render(&upgrade("b"), ""), "StatefulSet").len(), 2);
    chart.assert_rejects(&upgrade("c"), "", "cannot change from b to c");
}

#[test]
fn only_an_installed_dependency_may_have_the_name_of_the_application() {
    let Some(chart) = Chart::application(&json!([{"name": "raftline", "version": "*"}])) else {
        return;
    };
    let installed = chart.render("shop", "");
    chart.connect("shop", &[]);
    chart.assert_rejects("shop", "", "set raftline.enabled=true");
    object(
        &chart.render("shop --set raftline.enabled=true", ""),
        "StatefulSet",
        "shop-raftline",
    );
    chart.connect("shop", &installed);
    object(&chart.render("shop --is-upgrade", ""), "StatefulSet", "shop");
}

#[test]
fn a_rollback_is_rejected_exactly_if_it_lowers_the_replicas() {
    let Some(chart) = Chart::new() else { return };
    let is_hook = |object: &Value| object["metadata"]["annotations"]["helm.sh/hook"] == "pre-rollback";
    // `kubectl apply` would take a hook for a plain object.
    assert!(!chart.render("a", "").iter().any(is_hook));
    chart.connect("a", &chart.render("a --set replicas=1", ""));
    let revisions = [1, 3, 4, 5].map(|replicas| {
        let objects = chart.render("a --is-upgrade", json!({"replicas": replicas}));
        let (hooks, objects): (Vec<_>, Vec<_>) = objects.into_iter().partition(is_hook);
        let [hook] = &hooks[..] else { panic!("{hooks:?}") };
        let policy = &hook["metadata"]["annotations"]["helm.sh/hook-delete-policy"];
        assert_eq!(policy, "hook-succeeded");
        (replicas, hook.clone(), objects)
    });
    for (running, _, objects) in &revisions {
        for (target, hook, _) in &revisions {
            let existing = objects.iter().find(|object| id(object) == id(hook));
            assert_eq!(existing.is_some(), target < running, "from {running} to {target}");
            assert!(existing.is_none_or(|map| map["immutable"] == true && map["data"] != hook["data"]));
        }
    }
}

#[test]
fn a_new_sharded_release_gets_its_own_name_and_an_installed_one_keeps_its_name() {
    let Some(chart) = Chart::new() else { return };
    let render = |release: &str| chart.render(release, "shards: 2");
    // The `cluster.name` of the pods in `objects`, given the ConfigMap in `installed`.
    let name = |objects: &[Value], installed: &[Value]| {
        let pod = pod_of(of_kind(objects, "StatefulSet")[0]).unwrap();
        let variable = named(
            &pod["spec"]["containers"][0]["env"],
            &json!("RAFTLINE_CLUSTER__NAME"),
        )
        .unwrap();
        match variable["valueFrom"].get("configMapKeyRef") {
            Some(source) => {
                assert_eq!(source["optional"], true);
                object(installed, "ConfigMap", text(&source["name"]))["data"][text(&source["key"])].clone()
            }
            None => variable["value"].clone(),
        }
    };
    let own = |objects: &[Value]| name(objects, objects);
    let offline = render("a -n x");
    assert_eq!(own(&offline), Value::Null);
    assert!(own(&render("a --set nameOverride=b")).is_string());

    chart.connect("a", &[]);
    let [first, second, third] = ["a -n x", "b -n x", "a -n y"].map(render);
    assert!(own(&first) != own(&second) && own(&first) != own(&third));
    assert_eq!(name(&offline, &first), own(&first));
    let chosen = render("a --set env.RAFTLINE_CLUSTER__NAME=raftline");
    assert_eq!(own(&chosen), "raftline");
    assert_eq!(
        object(&chosen, "ConfigMap", "a-slots")["data"].get("cluster.name"),
        None
    );
    for installed in [first, offline] {
        chart.connect("a", &installed);
        assert_eq!(own(&render("a -n x")), own(&installed));
    }
}
