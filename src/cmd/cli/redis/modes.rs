//! `--scan`, `--hotkeys`, `--pipe` and `--eval`. Scripts parse their output, so it has the form of Redis's.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Read, Write};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use bytes::Bytes;

use super::{Options, output};
use crate::base::escape::quote;
use crate::base::limits::CONFIGURATION_MAX_BYTES;
use crate::base::text;
use crate::cmd::remote::{Link, Reply, Request, request};

/// How long the server may be silent after the input of `--pipe`. It never replies if the last request is truncated.
const PIPE_TIMEOUT: Duration = Duration::from_secs(30);

/// As many as Redis prints.
const HOT_KEYS_MAX: usize = 16;

/// A lone comma separates the keys from the other arguments.
pub(super) fn eval_request(path: &Path, arguments: &[Bytes]) -> Result<Request> {
    let script = File::open(path).and_then(|file| text::read(file, CONFIGURATION_MAX_BYTES));
    let script = script.with_context(|| format!("cannot read {}", path.display()))?;
    let keys = arguments.iter().take_while(|argument| *argument != ",").count();
    let mut request = request!["EVAL", script, keys.to_string()];
    request.extend(arguments.splitn(2, |argument| argument == ",").flatten().cloned());
    Ok(request)
}

/// Returns the keys at the cursor, and advances it. It is `None` after the last keys.
async fn next_keys(
    link: &mut Link,
    options: &Options,
    cursor: &mut Option<Bytes>,
) -> Result<Option<Vec<Reply>>> {
    let Some(current) = cursor.take() else {
        return Ok(None);
    };
    let request = [request!["SCAN", current], options.scan.clone()].concat();
    let [next, keys] = link.call(&request, None).await?.into_array().context("SCAN")?;
    *cursor = Some(next.into_bytes()?).filter(|next| next != "0");
    keys.into_list().map(Some)
}

pub(super) async fn scan(link: &mut Link, options: &Options) -> Result<()> {
    let mut cursor = Some("0".into());
    while let Some(keys) = next_keys(link, options, &mut cursor).await? {
        let mut text = Vec::new();
        for key in keys {
            options.style.reply(&key, false, &mut text)?;
        }
        output(&text)?;
    }
    Ok(())
}

/// Prints only the summary, and none of Redis's lines on the progress.
pub(super) async fn hot_keys(link: &mut Link, options: &Options) -> Result<()> {
    let (mut cursor, mut hottest, mut sampled) = (Some("0".into()), BTreeSet::new(), 0);
    while let Some(keys) = next_keys(link, options, &mut cursor).await? {
        let keys = keys
            .into_iter()
            .map(Reply::into_bytes)
            .collect::<Result<Vec<_>>>()?;
        let requests = Vec::from_iter(keys.iter().map(|key| request!["OBJECT", "FREQ", key.clone()]));
        sampled += keys.len();
        for (key, reply) in keys.into_iter().zip(link.pipeline(&requests, None).await?) {
            // A key may be gone by now.
            if let Reply::Integer(count @ 1..) = reply.into_result()? {
                hottest.insert((Reverse(count), key));
            }
            if hottest.len() > HOT_KEYS_MAX {
                hottest.pop_last();
            }
        }
        if !options.interval.is_zero() {
            // As in Redis, `-i` is the pause for each 100 pages.
            tokio::time::sleep(options.interval / 100).await;
        }
    }
    let mut text =
        format!("\n-------- summary -------\n\nSampled {sampled} keys in the keyspace!\n").into_bytes();
    for (Reverse(count), key) in hottest {
        text.extend(format!("hot key found with counter: {count}\tkeyname: ").bytes());
        quote(&key, &mut text);
        text.push(b'\n');
    }
    output(&text)
}

/// Sends standard input without parsing it, and then an ECHO that marks the last reply. Returns whether no reply was
/// an error.
pub(super) async fn pipe(link: &mut Link) -> Result<bool> {
    let mark = format!("{:x}", getrandom::u64().context("cannot get random bytes")?);
    let (mut replies, mut errors) = (0u64, 0u64);
    let mut count = |reply| {
        replies += 1;
        if let Reply::Error(text) = reply {
            errors += 1;
            writeln!(io::stderr(), "{}", String::from_utf8_lossy(&text)).ok();
        }
    };
    // The first request selects the protocol, and the input may begin with an inline command.
    link.call(&request!["PING"], None).await?;
    // The last inline command may lack its line end.
    let (mut input, mut buffer) = (io::stdin().chain(&b"\r\n"[..]), vec![0; 64 << 10]);
    while let length @ 1.. = input.read(&mut buffer).context("cannot read standard input")? {
        link.send_raw(buffer.get(..length).unwrap_or_default(), &mut count)
            .await?;
    }
    link.send(&[request!["ECHO", mark.clone()]]).await?;
    writeln!(
        io::stdout(),
        "All data transferred. Waiting for the last reply..."
    )
    .ok();
    loop {
        match link.receive(Some(PIPE_TIMEOUT)).await? {
            Reply::Value(echo) if echo == mark => break,
            reply => count(reply),
        }
    }
    writeln!(
        io::stdout(),
        "Last reply received from server.\nerrors: {errors}, replies: {replies}"
    )
    .ok();
    Ok(errors == 0)
}
