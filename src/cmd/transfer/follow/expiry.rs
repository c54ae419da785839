//! Releases the [held](crate::cmd::transfer::held) expiries of a cluster.

use anyhow::Result;
use bytes::Bytes;

use super::rewrite::for_fields;
use super::shared::Shared;
use super::writer::Writer;
use crate::cmd::remote::{Reply, Request, request};
use crate::cmd::transfer::held::released;
use crate::cmd::transfer::server::Server;
use crate::cmd::transfer::tally::keys;

const PAGE: &str = "1000";
/// The number of hashes that are scanned at a time.
const HASHES_MAX: usize = 64;

/// How far the cluster's clock is ahead of that of a key's source.
type Skew<'a> = &'a dyn Fn(&[u8]) -> i64;

/// Gives keys, and fields if `with_fields`, their expiries.
pub(super) fn release(
    writer: &mut Writer,
    skew_ms: Skew<'_>,
    with_fields: bool,
    shared: &Shared,
) -> Result<()> {
    let mut scanned = 0;
    for_each_page(writer, |writer, database, names| {
        if with_fields {
            release_fields(writer, database, &names, skew_ms)?;
        }
        for (key, time) in names.iter().zip(read_each(writer, "PEXPIRETIME", &names)?) {
            if let Some(time) = released(time.into_integer()?, skew_ms(key)) {
                writer.add(
                    database,
                    vec![request!["PEXPIREAT", key.clone(), time.to_string()]],
                )?;
            }
        }
        scanned += names.len() as u64;
        shared.show_status(format!("setting TTLs: {} done", keys(scanned)));
        Ok(())
    })
}

/// Visits all keys with their database, and commits what `visit` has added.
pub(super) fn for_each_page(
    writer: &mut Writer,
    mut visit: impl FnMut(&mut Writer, u32, Vec<Bytes>) -> Result<()>,
) -> Result<()> {
    writer.flush()?;
    for database in 0..writer.count_databases()? {
        writer.select(database)?;
        let mut cursor = Some(Bytes::from("0"));
        while let Some(from) = cursor {
            let names;
            (cursor, names) = page(writer.cluster().read(request!["SCAN", from, "COUNT", PAGE])?)?;
            visit(writer, database, names)?;
        }
    }
    writer.flush()
}

fn release_fields(writer: &mut Writer, database: u32, names: &[Bytes], skew_ms: Skew<'_>) -> Result<()> {
    let mut hashes = Vec::new();
    for (key, kind) in names.iter().zip(read_each(writer, "TYPE", names)?) {
        if kind.into_bytes()? == "hash" {
            hashes.push((key.clone(), Bytes::from("0")));
        }
    }
    while !hashes.is_empty() {
        let batch = hashes.split_off(hashes.len().saturating_sub(HASHES_MAX));
        let scan = |(key, from): &(Bytes, Bytes)| {
            request!["HSCAN", key.clone(), from.clone(), "COUNT", PAGE, "NOVALUES"]
        };
        let scans: Vec<Request> = batch.iter().map(scan).collect();
        let (mut fields, mut reads) = (Vec::new(), Vec::new());
        for ((key, _), reply) in batch.into_iter().zip(writer.cluster().read_all(&scans)?) {
            let (cursor, names) = page(reply)?;
            hashes.extend(cursor.map(|cursor| (key.clone(), cursor)));
            reads.extend(for_fields(&request!["HPEXPIRETIME", key.clone()], &names));
            fields.extend(names.into_iter().map(|name| (key.clone(), name)));
        }
        let mut times = Vec::new();
        for reply in writer.cluster().read_all(&reads)? {
            times.extend(reply.into_list()?);
        }
        for ((key, field), time) in fields.into_iter().zip(times) {
            if let Some(time) = released(time.into_integer()?, skew_ms(&key)) {
                writer.add(
                    database,
                    for_fields(&request!["HPEXPIREAT", key, time.to_string()], &[field]),
                )?;
            }
        }
    }
    Ok(())
}

fn read_each(writer: &mut Writer, command: &'static str, names: &[Bytes]) -> Result<Vec<Reply>> {
    let reads: Vec<Request> = names.iter().map(|key| request![command, key.clone()]).collect();
    writer.cluster().read_all(&reads)
}

/// Parses the reply to a scan. The last page has no cursor.
fn page(reply: Reply) -> Result<(Option<Bytes>, Vec<Bytes>)> {
    let [cursor, names] = reply.into_array()?;
    Ok((
        Some(cursor.into_bytes()?).filter(|cursor| cursor != "0"),
        names.into_strings()?,
    ))
}
