//! The values for registries, placement, metadata and names.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::template::{Chart, example, id, of_kind, pod_of, selects};
use crate::containers::pod::object;
use crate::containers::{list, named, text};

/// The objects of a release with two shards and backups, and those for its restore.
fn running_and_restoring(chart: &Chart, values: &str) -> [Vec<Value>; 2] {
    ["backup.schedule=@daily", "restore=true"]
        .map(|mode| chart.render(&format!("a --set shards=2,{mode}"), values))
}

#[test]
fn the_usual_values_reach_every_pod() {
    let Some(chart) = Chart::new() else { return };
    let term = json!({"matchExpressions": [{"key": "disk", "operator": "Exists"}]});
    let machines = json!({"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [term]}});
    let spread = json!({
        "topologyKey": "rack", "maxSkew": 1, "whenUnsatisfiable": "DoNotSchedule",
        "labelSelector": {"matchLabels": {"team": "shop"}},
    });
    let values = json!({
        "global": {"imageRegistry": "example.com", "imagePullSecrets": ["all", "both"]},
        "imagePullSecrets": [{"name": "both"}, {"name": "own"}],
        "imagePullPolicy": "Always",
        "nodeSelector": {"pool": "true"},
        "tolerations": [{"key": "pool", "operator": "Exists"}],
        "affinity": {"nodeAffinity": machines},
        "topologySpreadConstraints": [spread],
        "priorityClassName": "high",
        "commonLabels": {"team": "shop"},
        "commonAnnotations": {"owner": "a: {{ b }}\n# c"},
        "podLabels": {"tier": "1"},
        "podAnnotations": {"scrape": "true"},
        "service": {"annotations": {"internal": "yes"}},
        "serviceAccount": {"create": true, "annotations": {"role": "backup"}},
    });
    let mut kinds = BTreeSet::new();
    let renderings = running_and_restoring(&chart, &values.to_string());
    for objects in &renderings {
        for item in objects {
            let pod = pod_of(item);
            for metadata in [item].into_iter().chain(pod).map(|part| &part["metadata"]) {
                assert_eq!(metadata["labels"]["team"], "shop", "{item}");
                assert_eq!(
                    metadata["annotations"]["owner"],
                    values["commonAnnotations"]["owner"]
                );
            }
            let Some(pod) = pod else { continue };
            kinds.insert(text(&item["kind"]));
            let spec = &pod["spec"];
            assert_eq!(pod["metadata"]["labels"]["tier"], "1");
            assert_eq!(pod["metadata"]["annotations"]["scrape"], "true");
            for field in [
                "nodeSelector",
                "tolerations",
                "priorityClassName",
                "topologySpreadConstraints",
            ] {
                assert_eq!(spec[field], values[field], "{item}");
            }
            assert_eq!(spec["affinity"]["nodeAffinity"], machines);
            let secrets = ["all", "both", "own"].map(|name| json!({"name": name}));
            assert_eq!(list(&spec["imagePullSecrets"]), secrets);
            assert_eq!(spec["containers"][0]["image"], "example.com/raftline:local");
            assert_eq!(spec["containers"][0]["imagePullPolicy"], "Always");
            let account = object(objects, "ServiceAccount", text(&spec["serviceAccountName"]));
            assert_eq!(account["metadata"]["annotations"]["role"], "backup");
            // Otherwise the pods would still need the account after a rollback has deleted it.
            assert_eq!(spec["serviceAccount"], spec["serviceAccountName"]);
        }
    }
    assert_eq!(kinds, ["CronJob", "Job", "Pod", "StatefulSet"].into());
    let service = object(&renderings[0], "Service", "a");
    assert_eq!(service["metadata"]["annotations"]["internal"], "yes");
}

#[test]
fn a_registry_applies_to_images_that_name_none() {
    let Some(chart) = Chart::new() else { return };
    for (image, expected) in [
        ("team/raftline:1.2", "own.example.com/team/raftline:1.2"),
        ("other.example.com/raftline", "other.example.com/raftline"),
        ("registry:5000/raftline", "registry:5000/raftline"),
    ] {
        let global = json!({"imageRegistry": "example.com"});
        let values = json!({"image": image, "imageRegistry": "own.example.com/", "global": global});
        let objects = chart.render("a", values);
        let pod = pod_of(object(&objects, "StatefulSet", "a")).unwrap();
        assert_eq!(pod["spec"]["containers"][0]["image"], expected);
    }
}

#[test]
fn each_shard_is_spread_over_zones_and_machines() {
    let Some(chart) = Chart::new() else { return };
    let strict = example(
        include_str!("../../../../docs/operations/kubernetes.md"),
        "minDomains",
    );
    for (values, action, path) in [
        (
            "",
            "ScheduleAnyway",
            "/preferredDuringSchedulingIgnoredDuringExecution/0/podAffinityTerm",
        ),
        (
            strict,
            "DoNotSchedule",
            "/requiredDuringSchedulingIgnoredDuringExecution/0",
        ),
    ] {
        let objects = running_and_restoring(&chart, values).concat();
        for item in [of_kind(&objects, "StatefulSet"), of_kind(&objects, "Pod")].concat() {
            let pod = pod_of(item).unwrap();
            let zones = &pod["spec"]["topologySpreadConstraints"][0];
            assert_eq!(zones["topologyKey"], "topology.kubernetes.io/zone");
            assert_eq!(zones["whenUnsatisfiable"], action);
            let apart = &pod["spec"]["affinity"]["podAntiAffinity"];
            assert_eq!(apart.as_object().unwrap().len(), 1);
            let machines = apart.pointer(path).unwrap();
            assert_eq!(machines["topologyKey"], "kubernetes.io/hostname");
            for rule in [zones, machines] {
                let labels = &rule["labelSelector"]["matchLabels"];
                let selected = objects
                    .iter()
                    .filter_map(pod_of)
                    .filter(|pod| selects(labels, pod));
                assert!(selects(labels, pod));
                assert_eq!(selected.count(), if item["kind"] == "Pod" { 3 } else { 1 });
            }
        }
        let backup = pod_of(object(&objects, "CronJob", "a-s0-backup")).unwrap();
        assert_eq!(backup["spec"]["affinity"], json!({}));
    }
}

#[test]
fn dependencies_share_no_name_or_pod_with_the_application() {
    let dependencies = json!([
        {"name": "raftline", "version": "*", "condition": "raftline.enabled"},
        {"name": "raftline", "version": "*", "condition": "Queue.enabled", "alias": "Queue"},
    ]);
    let Some(chart) = Chart::application(&dependencies) else {
        return;
    };
    let on = json!({"enabled": true, "backup": {"schedule": "@daily"}, "serviceAccount": {"create": true}});
    let objects = chart.render("shop", json!({"raftline": on, "Queue": on}));
    assert_eq!(
        objects.iter().map(id).collect::<BTreeSet<_>>().len(),
        objects.len()
    );
    for (kind, selector, count) in [
        ("Service", "/spec/selector", 5),
        ("PodDisruptionBudget", "/spec/selector/matchLabels", 2),
        ("NetworkPolicy", "/spec/podSelector/matchLabels", 2),
        ("StatefulSet", "/spec/selector/matchLabels", 2),
    ] {
        assert_eq!(of_kind(&objects, kind).len(), count);
        for item in of_kind(&objects, kind) {
            let labels = item.pointer(selector).unwrap();
            let is_selected = |other: &&Value| pod_of(other).is_some_and(|pod| selects(labels, pod));
            let name = text(&item["metadata"]["name"]).trim_end_matches("-nodes");
            let owner = if name == "shop" {
                "Deployment"
            } else {
                "StatefulSet"
            };
            // The pod of `helm test` has the application's labels.
            let selected = objects
                .iter()
                .filter(is_selected)
                .filter(|other| other["kind"] != "Pod");
            assert_eq!(selected.map(id).collect::<Vec<_>>(), [format!("{owner}/{name}")]);
        }
    }

    let sets = |raftline: Value, queue: Value| -> Vec<String> {
        let objects = chart.render("shop", json!({"raftline": raftline, "Queue": queue}));
        of_kind(&objects, "StatefulSet").into_iter().map(id).collect()
    };
    let off = json!({"enabled": false});
    assert_eq!(sets(on.clone(), off.clone()), ["StatefulSet/shop-raftline"]);
    assert_eq!(sets(off.clone(), on), ["StatefulSet/shop-queue"]);
    assert_eq!(
        sets(json!({"nameOverride": "db"}), off.clone()),
        ["StatefulSet/shop-db"]
    );
    assert_eq!(
        sets(json!({"fullnameOverride": "db"}), off.clone()),
        ["StatefulSet/db"]
    );
    // The values that the chart of 0.1.3 accepted keep the name that it gave.
    assert_eq!(sets(json!({}), off), ["StatefulSet/shop"]);
    chart.assert_rejects("shop", "", "are both named shop");
}

#[test]
fn names_stay_strings_and_a_global_secret_needs_no_list() {
    let Some(chart) = Chart::new() else { return };
    let values = json!({
        "fullnameOverride": "null",
        "serviceAccount": {"create": true, "name": "123"},
        "global": {"imagePullSecrets": "all"},
    });
    let objects = chart.render("a", values);
    let pod = pod_of(object(&objects, "StatefulSet", "null")).unwrap();
    assert!(selects(
        &object(&objects, "Service", "null")["spec"]["selector"],
        pod
    ));
    assert_eq!(
        object(&objects, "ConfigMap", "null-slots")["data"]["null"],
        "0-16383"
    );
    assert_eq!(
        pod["spec"]["serviceAccountName"],
        object(&objects, "ServiceAccount", "123")["metadata"]["name"]
    );
    assert_eq!(pod["spec"]["imagePullSecrets"], json!([{"name": "all"}]));
}

/// The value of a variable of the first StatefulSet.
fn variable<'a>(objects: &'a [Value], name: &str) -> Option<&'a str> {
    let pod = pod_of(of_kind(objects, "StatefulSet")[0]).unwrap();
    named(&pod["spec"]["containers"][0]["env"], &json!(name)).map(|found| text(&found["value"]))
}

#[test]
fn numbers_and_booleans_in_env_keep_their_spelling() {
    let Some(chart) = Chart::new() else { return };
    for value in ["0", "17179869184", "0.5", "false", "a<b"] {
        let objects = chart.render(
            &format!("a --set env.FLAG={value}"),
            format!("env: {{FILE: {value}}}"),
        );
        assert_eq!(
            ["FLAG", "FILE"].map(|name| variable(&objects, name)),
            [Some(value); 2]
        );
    }
}

#[test]
fn the_settings_for_a_rollout_become_variables() {
    let Some(chart) = Chart::new() else { return };
    for (values, expected, grace_s) in [
        ("replicas: 1", None, 40),
        ("shards: 1", Some("10s"), 40),
        ("stopDelaySeconds: 90", Some("90s"), 120),
        ("shards: 2, stopDelaySeconds: 0", None, 30),
    ] {
        let objects = chart.render("a", format!("{{{values}}}"));
        assert_eq!(
            variable(&objects, "RAFTLINE_NODE__STOP_DELAY"),
            expected,
            "{values}"
        );
        let pod = pod_of(of_kind(&objects, "StatefulSet")[0]).unwrap();
        assert_eq!(pod["spec"]["terminationGracePeriodSeconds"], grace_s);
    }
}

#[test]
fn the_modes_and_the_delivery_are_set_only_if_they_are_chosen() {
    let Some(chart) = Chart::new() else { return };
    for (values, expected) in [
        ("{}", [None; 3]),
        (
            "{redisMode: standalone, delivery: at-least-once, readMode: lease}",
            [Some("standalone"), Some("at-least-once"), Some("lease")],
        ),
    ] {
        let objects = chart.render("a", values.to_string());
        let names = [
            "RAFTLINE_REDIS__MODE",
            "RAFTLINE_CLUSTER__DELIVERY",
            "RAFTLINE_RAFT__READ_MODE",
        ];
        assert_eq!(names.map(|name| variable(&objects, name)), expected);
    }
}

#[test]
fn only_the_service_for_clients_can_prefer_their_zone() {
    let Some(chart) = Chart::new() else { return };
    for (values, expected) in [
        ("{}", Value::Null),
        (
            "{service: {trafficDistribution: PreferSameZone}}",
            json!("PreferSameZone"),
        ),
    ] {
        let objects = chart.render("a", values.to_string());
        let distribution = |name| &object(&objects, "Service", name)["spec"]["trafficDistribution"];
        assert_eq!(["a", "a-nodes"].map(distribution), [&expected, &Value::Null]);
    }
}

#[test]
fn harmful_values_are_rejected() {
    let Some(chart) = Chart::new() else { return };
    for (values, cause) in [
        (json!({"podLabels": {"shard": "x"}}), "podLabels cannot set shard"),
        (
            json!({"commonLabels": {"app.kubernetes.io/name": "a"}}),
            "commonLabels cannot set",
        ),
        (json!({"nameOverride": "x".repeat(39)}), "at most 40"),
        (json!({"fullnameOverride": "a-"}), "not end with a hyphen"),
        (json!({"backup": {"after": {"args": ["copy"]}}}), "image"),
        (json!({"readMode": "stale"}), "readMode"),
        (
            json!({"service": {"trafficDistribution": "zone"}}),
            "trafficDistribution",
        ),
        (json!({"nodeSelectors": {}}), "nodeSelectors"),
    ] {
        chart.assert_rejects("a", values, cause);
    }
}
