//! How rates, times and memory change as there is more of everything, as a table and as a picture.

use std::path::Path;

use raftline::unstable::base::units;
use raftline::unstable::cmd::chart::{self, Area, Chart, DrawError, Scale};
use support::bench::bench;
use support::process::{raise_file_limit, resident_bytes};

use crate::costs::warm_up;
use crate::{builder, cluster, load, ready_again_after, take_snapshot};

const KEYS: [usize; 4] = [1_000, 10_000, 100_000, 1_000_000];
const CLIENTS: [usize; 5] = [1, 10, 100, 1_000, 10_000];
const VALUE_BYTES: [usize; 5] = [16, 256, 4 << 10, 64 << 10, 1 << 20];
const NODES: [usize; 4] = [1, 3, 5, 7];
const FILE: &str = "growth.svg";

/// One thing that grows, and what was measured at each size.
struct Growth {
    sizes_are: &'static str,
    sizes: Vec<String>,
    values_are: &'static str,
    rows: Vec<(&'static str, Vec<f64>)>,
}

/// A few minutes of it.
pub fn growth() {
    let [rates, times, memory] = keys();
    let all = [rates, clients(), values(), times, memory, nodes()];
    all.iter().for_each(print);
    let title = "three nodes on two cores and one disk, the load included";
    chart::draw(Path::new(FILE), (1200, 640), title, |area| {
        let parts = area.split_evenly((2, 3));
        parts
            .iter()
            .zip(&all)
            .try_for_each(|(part, growth)| growth.draw(part))
    })
    .unwrap();
    println!("drawn into {FILE}");
}

impl Growth {
    fn draw(&self, area: &Area<'_>) -> Result<(), DrawError> {
        let chart = Chart {
            places: &|n| self.sizes.get(n).cloned().unwrap_or_default(),
            places_are: self.sizes_are,
            values: &short,
            values_are: self.values_are,
            scale: Scale::Logarithmic,
            rows: self.rows.clone(),
        };
        chart.lines(area)
    }
}

fn print(growth: &Growth) {
    println!("-- {} by {}", growth.values_are, growth.sizes_are);
    let print_row = |name: &str, values: Vec<String>| {
        print!("{name:>24}");
        values.iter().for_each(|value| print!(" {value:>10}"));
        println!();
    };
    print_row("", growth.sizes.clone());
    for (name, row) in &growth.rows {
        print_row(name, row.iter().map(|value| short(*value)).collect());
    }
}

/// Three digits that count, and a letter for thousands or millions.
fn short(value: f64) -> String {
    let (value, unit) = match value {
        1e6.. => (value / 1e6, "M"),
        1e3.. => (value / 1e3, "k"),
        _ => (value, ""),
    };
    let digits = match value {
        100.0.. => 0,
        10.0.. => 1,
        1.0.. => 2,
        _ => 3,
    };
    let text = format!("{value:.digits$}");
    let text = if digits > 0 {
        text.trim_end_matches('0').trim_end_matches('.')
    } else {
        &text
    };
    format!("{text}{unit}")
}

fn names(sizes: &[usize]) -> Vec<String> {
    sizes.iter().map(|size| short(*size as f64)).collect()
}

/// Rates, times and memory of nodes with more and more keys.
fn keys() -> [Growth; 3] {
    let mut rows = [const { vec![] }; 5];
    for count in KEYS {
        let mut cluster = cluster();
        let leader = cluster.leader();
        let address = cluster.client_address(leader);
        load(&mut cluster.client(leader), count);
        let follower = cluster.ids_without(leader)[0];
        let snapshot = take_snapshot(&cluster, follower);
        let restart = ready_again_after(&mut cluster, follower);
        let memory = resident_bytes(cluster.pid(follower));
        let keys = format!("-c 64 -p 16 --keys {count} --warmup 1s -d 3s");
        let measured = [
            bench(address, &keys).rate(),
            bench(address, &format!("{keys} --reads 100")).rate(),
            snapshot.as_secs_f64(),
            restart.as_secs_f64(),
            memory as f64 / 1e6,
        ];
        rows.iter_mut()
            .zip(measured)
            .for_each(|(row, value)| row.push(value));
    }
    let [writes, reads, snapshots, restarts, memory] = rows;
    let growth = |values_are, rows| Growth {
        sizes_are: "keys of 128 bytes",
        sizes: names(&KEYS),
        values_are,
        rows,
    };
    [
        growth(
            "requests per second, 64 × 16 deep",
            vec![("writes", writes), ("reads", reads)],
        ),
        growth(
            "seconds",
            vec![("a snapshot", snapshots), ("a restart", restarts)],
        ),
        growth("MB of memory after a restart", vec![("", memory)]),
    ]
}

/// Each with one request under way.
fn clients() -> Growth {
    raise_file_limit();
    let cluster = builder(3).set("limits", "max_connections = 20000").start();
    warm_up(&cluster);
    let address = cluster.client_address(cluster.leader());
    let rates = |reads: u32| {
        let rate = |count| bench(address, &format!("-c {count} --reads {reads} --warmup 2s -d 3s")).rate();
        CLIENTS.map(rate).to_vec()
    };
    Growth {
        sizes_are: "clients",
        sizes: names(&CLIENTS),
        values_are: "requests per second",
        rows: vec![("writes", rates(0)), ("reads", rates(100))],
    }
}

fn values() -> Growth {
    let cluster = builder(3).set("limits", "max_request = \"2MiB\"").start();
    warm_up(&cluster);
    let address = cluster.client_address(cluster.leader());
    let mut rows = [vec![], vec![]];
    for bytes in VALUE_BYTES {
        // What is read was written just before.
        for (row, reads) in rows.iter_mut().zip([0, 100]) {
            let load = format!("-c 16 --value-size {bytes} --keys 64 --reads {reads} --warmup 1s -d 3s");
            row.push(bench(address, &load).rate() * bytes as f64 / 1e6);
        }
    }
    let [writes, reads] = rows;
    Growth {
        sizes_are: "size of a value, 16 clients",
        sizes: VALUE_BYTES.map(|bytes| units::size(bytes as u64)).to_vec(),
        values_are: "MB per second",
        rows: vec![("writes", writes), ("reads", reads)],
    }
}

fn nodes() -> Growth {
    let mut rows = [vec![], vec![]];
    for count in NODES {
        let cluster = builder(count as u64).start();
        warm_up(&cluster);
        let address = cluster.client_address(cluster.leader());
        for (row, load) in rows.iter_mut().zip(["-c 64", "-c 64 -p 16"]) {
            row.push(bench(address, &format!("{load} --warmup 1s -d 3s")).rate());
        }
    }
    let [single, deep] = rows;
    Growth {
        sizes_are: "nodes",
        sizes: names(&NODES),
        values_are: "writes per second",
        rows: vec![("64 clients", single), ("64 × 16 deep", deep)],
    }
}
