//! The examples of an application behind a proxy.

use serde_json::json;
use support::client::{Client, Reply, http_get};
use support::wait::SOON;

use super::engine::{packaged, with_engine};
use super::{PASSWORD, StatefulSet, create_secrets, pod, poll, services, text, up, yaml};

#[test]
fn a_connection_to_the_compose_proxy_outlives_each_node() {
    with_engine(|engine| {
        create_secrets(engine);
        let file = yaml(&packaged("compose.proxy.yaml")).remove(0);
        let (service, mut spec) = (&file["services"]["proxy"], engine.image.clone());
        (spec.dns_name, spec.host_name) = ("proxy".into(), text(&service["hostname"]).into());
        spec.arguments = serde_json::from_value(service["command"].clone()).unwrap();
        spec.variables
            .append(&mut serde_json::from_value(service["environment"].clone()).unwrap());
        let (proxy, specs) = (engine.start(spec), services(engine));
        let mut nodes = up(engine, specs.clone());
        poll("the health check", || proxy.check_health());
        let port = text(&file["services"]["app"]["environment"]["REDIS_URL"]).strip_prefix("redis://proxy:");
        let mut client = Client::connect(proxy.address(port.unwrap().parse().unwrap()), SOON).unwrap();
        assert_eq!(client.call(&format!("AUTH {PASSWORD}")).unwrap(), Reply::ok());
        // Each returns at a new IP address.
        for (count, spec) in (1..).zip(specs) {
            nodes.remove(0).stop();
            assert_eq!(client.call("INCR n").unwrap(), Reply::Integer(count));
            nodes.extend(up(engine, vec![spec]));
        }
        drop(client);
        proxy.stop();
    });
}

#[test]
fn the_sidecar_starts_before_the_stateful_set_and_serves_its_pod() {
    with_engine(|engine| {
        create_secrets(engine);
        let template = &yaml(&packaged("sidecar.yaml"))[0]["spec"]["template"]["spec"];
        let mut container = template["initContainers"][0].clone();
        assert_eq!(container["restartPolicy"], "Always");
        container["volumeMounts"] = json!([]);
        let alone = json!({"containers": [container], "securityContext": container["securityContext"]});
        let spec = pod::spec(engine, &[], "app", &alone);
        let (sidecar, probe) = (engine.start(spec), &container["startupProbe"]["httpGet"]);
        let admin = sidecar.address(probe["port"].to_string().parse().unwrap());
        let get = |path| match http_get(admin, path, "HTTP/1.0") {
            Ok(page) if page.contains("200 OK") => Ok(()),
            other => Err(format!("{other:?}")),
        };
        poll("the startup probe", || get(text(&probe["path"])));
        let set = StatefulSet::read();
        let _nodes = [0, 1, 2].map(|ordinal| set.start(engine, ordinal));
        poll("a leader", || get("/readyz"));
        let address = text(&template["containers"][0]["env"][0]["value"])
            .strip_prefix("redis://")
            .unwrap();
        let mut cli = sidecar.command(&["raftline", "cli", "--addr", address, "INCR", "n"]);
        let output = cli.env("RAFTLINE_PASSWORD", PASSWORD).output().unwrap();
        assert_eq!(output.stdout, b"1\n", "{output:?}");
    });
}
