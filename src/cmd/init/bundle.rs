//! Edits the files of an earlier run. Whatever else the operator has changed in them is kept.

use anyhow::{Context, anyhow, ensure};
use serde::Deserialize;
use serde::de::IgnoredAny;
use toml::Spanned;

use super::host::Host;

#[derive(Deserialize)]
struct Configuration {
    cluster: Section,
}

#[derive(Deserialize)]
struct Section {
    members: Option<Spanned<IgnoredAny>>,
    join: Option<Spanned<bool>>,
}

/// Sets `cluster.members` in a configuration, and turns off `cluster.join`, with which a restored node ignores them.
pub(super) fn with_members(configuration: &str, list: &str) -> anyhow::Result<String> {
    // The full error would quote the line, which may hold a secret.
    let parse =
        |text: &str| toml::from_str::<Configuration>(text).map_err(|error| anyhow!("{}", error.message()));
    let Section { members, join } = parse(configuration)?.cluster;
    let mut edits = match (members, join) {
        (Some(members), Some(join)) => vec![(members.span(), list.into()), (join.span(), "false".into())],
        (Some(members), None) => vec![(members.span(), list.into())],
        (None, join) => {
            let join = join.context("it has neither cluster.members nor cluster.join")?;
            vec![(join.span(), format!("false\nmembers = {list}"))]
        }
    };
    edits.sort_by_key(|(span, _)| span.start);
    let mut text = configuration.to_owned();
    for (span, value) in edits.into_iter().rev() {
        text.replace_range(span, &value);
    }
    ensure!(
        parse(&text).is_ok(),
        "write cluster.members as `members = [...]` under [cluster]"
    );
    Ok(text)
}

/// Replaces an address in `RAFTLINE_ADDR`. The new one comes last, because its node does not serve yet.
pub(super) fn with_address(environment: &str, old: &Host, new: &Host) -> String {
    const START: &str = "export RAFTLINE_ADDR=";
    let (old, new) = (old.client(), new.client());
    let edit = |line: &str| match line.strip_prefix(START) {
        Some(list) => {
            let listed = list.trim().trim_matches(['\'', '"']).split(',');
            let kept = listed.filter(|address| *address != old && *address != new);
            let addresses: Vec<&str> = kept.chain([new.as_str()]).collect();
            format!("{START}'{}'\n", addresses.join(","))
        }
        None => format!("{line}\n"),
    };
    environment.lines().map(edit).collect()
}
