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
pub(super) fn with_address(environment: &str, old: &Host, new: &Host) -> anyhow::Result<String> {
    const NAME: &str = "RAFTLINE_ADDR=";
    let (old, new) = (old.client(), new.client());
    let edit = |line: &str| {
        let assignment = line
            .split_once(NAME)
            .filter(|(start, _)| matches!(start.trim(), "" | "export"));
        let Some((start, value)) = assignment else {
            return Ok(format!("{line}\n"));
        };
        let (list, rest) = literal(value).context("write RAFTLINE_ADDR as a plain list on one line")?;
        let kept = list
            .split(',')
            .filter(|address| !["", old.as_str(), new.as_str()].contains(address));
        let addresses: Vec<&str> = kept.chain([new.as_str()]).collect();
        Ok(format!("{start}{NAME}'{}'{rest}\n", addresses.join(",")))
    };
    environment.lines().map(edit).collect()
}

/// Splits shell text into its first word, without quotes, and the rest. `None` if only a shell can evaluate that word.
fn literal(text: &str) -> Option<(&str, &str)> {
    let (word, rest) = text.split_at(text.find([' ', '\t', ';']).unwrap_or(text.len()));
    let unquoted = |quote: char| word.strip_prefix(quote)?.strip_suffix(quote);
    let word = unquoted('\'').or_else(|| unquoted('"')).unwrap_or(word);
    (!word.contains(['\'', '"', '$', '`', '\\'])).then_some((word, rest))
}
