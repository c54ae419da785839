//! Times each hot path of a request in isolation:
//!
//! ```sh
//! cargo bench --features benchmarks --bench paths              # all of them
//! cargo bench --features benchmarks --bench paths -- apply     # one
//! ```
//!
//! The `instructions` benchmark is better at detecting changes of a few percent.
#![allow(clippy::unwrap_used, clippy::indexing_slicing)]

mod hot;

use criterion::{Criterion, Throughput};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() {
    let mut criterion = Criterion::default().configure_from_args();
    let mut group = criterion.benchmark_group("paths");
    group.throughput(Throughput::Elements(hot::BATCH));
    for (name, make) in hot::PATHS {
        group.bench_function(name, |bencher| bencher.iter(make()));
    }
    group.finish();
    criterion.final_summary();
}
