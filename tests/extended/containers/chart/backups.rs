//! The objects for scheduled backups.

use serde_json::{Value, json};

use super::template::{Chart, example, id, of_kind, pod_of};
use crate::containers::pod::object;
use crate::containers::{list, named, text};

#[test]
fn a_job_uses_each_backup_claim_until_it_is_bound() {
    const RELEASE: &str = "a --set shards=2,backup.schedule=@daily";
    let Some(chart) = Chart::new() else { return };
    let claims = |objects: &[Value]| -> Vec<Value> {
        let pods = of_kind(objects, "Job").into_iter().filter_map(pod_of);
        let claims = pods.map(|pod| pod["spec"]["volumes"][0]["persistentVolumeClaim"]["claimName"].clone());
        claims.collect()
    };
    let objects = chart.render(RELEASE, "");
    assert_eq!(claims(&objects), ["a-s0-backup", "a-s1-backup"]);
    let job = of_kind(&objects, "Job")[0];
    // Helm would run a hook only after it has waited for the claim.
    assert_eq!(job["metadata"].get("annotations"), None);
    for values in ["image: other", "podLabels: {a: b}"] {
        assert_ne!(id(of_kind(&chart.render(RELEASE, values), "Job")[0]), id(job));
    }

    let mut claim = object(&objects, "PersistentVolumeClaim", "a-s0-backup").clone();
    claim["status"] = json!({"phase": "Bound"});
    chart.connect("a", &[claim]);
    assert_eq!(claims(&chart.render(RELEASE, "")), ["a-s1-backup"]);
}

#[test]
fn a_fetch_mounts_the_backups_of_each_shard_and_touches_no_other_object() {
    const RELEASE: &str =
        "a --set shards=2,backup.schedule=@daily,serviceAccount.create=true,imageRegistry=example.com";
    let Some(chart) = Chart::new() else { return };
    let [running, restoring, fetching] =
        ["false", "true", "fetch"].map(|mode| chart.render(RELEASE, format!("restore: {mode}")));
    for shard in ["a-s0", "a-s1"] {
        let job = pod_of(object(&running, "CronJob", &format!("{shard}-backup"))).unwrap();
        let spec = &object(&fetching, "Pod", &format!("fetch-{shard}"))["spec"];
        assert_eq!(spec["volumes"], json!([job["spec"]["volumes"][0]]));
        assert_eq!(spec["containers"][0]["volumeMounts"][0]["readOnly"], true);
        assert_eq!(spec["containers"][0]["image"], "example.com/busybox:1.37");
        object(&fetching, "ServiceAccount", text(&spec["serviceAccountName"]));
    }
    for item in &fetching {
        assert_eq!(item["metadata"]["labels"]["app.kubernetes.io/name"], "a-fetch");
        assert!(
            running
                .iter()
                .chain(&restoring)
                .all(|other| id(other) != id(item))
        );
    }
    chart.assert_rejects("a --is-upgrade", "restore: fetch", "would stop all nodes");
}

#[test]
fn the_documented_upload_runs_after_the_backup() {
    let Some(chart) = Chart::new() else { return };
    let values = example(
        include_str!("../../../../docs/operations/kubernetes.md"),
        "rclone",
    );
    let extra = "backup.volumes[0].name=ca,backup.after.volumeMounts[0].name=ca";
    let spec = |more: &str, values: &str| {
        let objects = chart.render(
            &format!("a --set shards=2,imageRegistry=example.com,{more}"),
            values,
        );
        pod_of(object(&objects, "CronJob", "a-s1-backup")).unwrap()["spec"].clone()
    };
    let (with, without) = (spec(extra, values), spec("backup.schedule=@daily", ""));
    let backup = &without["containers"][0];
    assert_eq!(with["initContainers"], json!([backup]));
    // A failed upload must not repeat the backup, which would displace the older ones.
    assert_eq!(with["restartPolicy"], "OnFailure");

    let [upload] = list(&with["containers"]) else {
        panic!("{with}")
    };
    assert_eq!(upload["image"], "example.com/rclone/rclone:1.73");
    assert_eq!(upload["args"][0], "copy");
    assert_eq!(upload["env"][0], json!({"name": "SHARD", "value": "a-s1"}));
    assert_eq!(upload["env"][1]["value"], "s3");
    assert_eq!(upload["securityContext"], backup["securityContext"]);
    let mounts = list(&upload["volumeMounts"]);
    assert_eq!(
        mounts[0],
        json!({"name": "backups", "mountPath": upload["args"][1], "readOnly": true})
    );
    let volumes = mounts
        .iter()
        .map(|mount| &named(&with["volumes"], &mount["name"]).unwrap()["name"]);
    assert_eq!(volumes.collect::<Vec<_>>(), ["backups", "tmp", "ca"]);
}
