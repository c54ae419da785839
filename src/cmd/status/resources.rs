//! The tables of how full and how busy each member is.
//!
//! Their rows start with `node`, so a script that selects the rows of the first table by their ID does not see them.

use std::fmt;

use indicatif::HumanBytes;

use super::table::{cell, write_table};
use crate::base::words::printable;
use crate::node::Resources;

const CAPACITY: [&str; 5] = ["MEMBER", "MEMORY", "DATA", "DISK", "FILES"];
const LOAD: [&str; 5] = ["MEMBER", "CLIENTS", "CPU TIME", "READ P99", "BUSIEST"];
const BUSIEST_SHOWN: usize = 3;

/// Writes nothing if no member has reported its resources.
pub(super) fn write_tables(out: &mut fmt::Formatter<'_>, members: &[(u64, &Resources)]) -> fmt::Result {
    if members.is_empty() {
        return Ok(());
    }
    write_table(
        out,
        CAPACITY,
        members.iter().map(|(id, used)| capacity(*id, used)),
    )?;
    write_table(out, LOAD, members.iter().map(|(id, used)| load(*id, used)))
}

fn capacity(id: u64, used: &Resources) -> [String; CAPACITY.len()] {
    let bytes = |bytes| HumanBytes(bytes).to_string();
    let disk = used.disk_free_bytes.map(|free| {
        let total = used.disk_total_bytes.map(|total| format!(" of {}", bytes(total)));
        let (total, reserve) = (total.unwrap_or_default(), bytes(used.disk_reserve_bytes));
        format!("{} free{total}, reserve {reserve}", bytes(free))
    });
    [
        format!("node {id}"),
        share(used.memory_bytes, used.memory_limit_bytes, bytes),
        share(Some(used.data_bytes), used.data_limit_bytes, bytes),
        cell(disk),
        share(used.open_files, used.open_files_limit, |files| files.to_string()),
    ]
}

fn load(id: u64, used: &Resources) -> [String; LOAD.len()] {
    let busiest = used.busiest.iter().take(BUSIEST_SHOWN).map(|busy| {
        let rate = busy.calls as f64 * 1000.0 / used.window_ms.max(1) as f64;
        let decimals = if rate < 10.0 { 2 } else { 0 };
        format!("{} {rate:.decimals$}/s", printable(&busy.command))
    });
    let busiest = busiest.collect::<Vec<_>>().join(", ");
    [
        format!("node {id}"),
        share(used.clients, used.clients_limit, |clients| clients.to_string()),
        cell(used.cpu_seconds.map(|seconds| format!("{seconds:.1} s"))),
        cell(
            used.read_p99_us
                .map(|micros| format!("{:.3} ms", micros as f64 / 1000.0)),
        ),
        cell(Some(busiest).filter(|text| !text.is_empty())),
    ]
}

/// `3 of 10 (30%)`, or `3` without a limit.
fn share(used: Option<u64>, limit: Option<u64>, show: impl Fn(u64) -> String) -> String {
    cell(used.map(|used| match limit.filter(|limit| *limit > 0) {
        Some(limit) => format!(
            "{} of {} ({}%)",
            show(used),
            show(limit),
            used.saturating_mul(100) / limit
        ),
        None => show(used),
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_shown_against_their_limits() {
        let json = r#"{"memory_bytes":1024,"memory_limit_bytes":4096,"data_bytes":5,"disk_free_bytes":30,
            "disk_total_bytes":100,"disk_reserve_bytes":10,"clients":9,"clients_limit":10,"read_p99_us":256,
            "window_ms":50000,"busiest":[{"command":"get","calls":60000},{"command":"set","calls":1}],"later":1}"#;
        let used: Resources = serde_json::from_str(json).unwrap();
        assert_eq!(
            capacity(2, &used).join("|"),
            "node 2|1.00 KiB of 4.00 KiB (25%)|5 B|30 B free of 100 B, reserve 10 B|-"
        );
        assert_eq!(
            load(2, &used).join("|"),
            "node 2|9 of 10 (90%)|-|0.256 ms|get 1200/s, set 0.02/s"
        );
        assert_eq!(load(2, &Resources::default()).join("|"), "node 2|-|-|-|-");
    }
}
