//! The console: its embedded files and its event stream. Both a node and `raftline dev` serve it.

mod requests;
mod stream;

use hyper::StatusCode;
use hyper::header::{CONNECTION, HeaderValue};

use super::reply::{Reply, reply};
pub(crate) use requests::{Hosts, check_origin, read_json};
pub(crate) use stream::{Source, Viewers, last_event_id};

macro_rules! embed {
    ($($name:literal),* $(,)?) => { &[$(($name, include_str!(concat!("assets/", $name)))),*] };
}

const ASSETS: &[(&str, &str)] = embed![
    "banner.js",
    "charts.js",
    "client.js",
    "connection.js",
    "controls.js",
    "dom.js",
    "entry.js",
    "format.js",
    "icon.svg",
    "index.html",
    "keys.js",
    "logs.js",
    "main.js",
    "members.js",
    "model.js",
    "packets.js",
    "panels.css",
    "proxies.js",
    "recording.js",
    "requests.js",
    "resources.js",
    "shards.js",
    "steps.js",
    "theme.css",
    "timeline.js",
    "topology.js",
];

/// The page at `/`, or one of its files under `/assets/`.
pub(crate) fn asset(path: &str) -> Option<Reply> {
    let name = if path == "/" {
        "index.html"
    } else {
        path.strip_prefix("/assets/")?
    };
    let (_, text) = ASSETS.iter().find(|(own, _)| *own == name)?;
    let content_type = match name.rsplit_once('.')?.1 {
        "js" => "text/javascript; charset=utf-8",
        "css" => "text/css; charset=utf-8",
        "svg" => "image/svg+xml",
        _ => "text/html; charset=utf-8",
    };
    let mut reply = reply(StatusCode::OK, content_type, *text);
    if path != "/" {
        // A browser would otherwise keep six idle connections, which health checks may need.
        reply
            .headers_mut()
            .insert(CONNECTION, HeaderValue::from_static("close"));
    }
    Some(reply)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_file_but_the_type_declarations_is_served() {
        for file in
            std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/src/admin/console/assets")).unwrap()
        {
            let name = file.unwrap().file_name().into_string().unwrap();
            assert_eq!(
                asset(&format!("/assets/{name}")).is_some(),
                name != "types.d.ts",
                "{name}"
            );
        }
        assert!(asset("/assets/../mod.rs").is_none());
    }
}
