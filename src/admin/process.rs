//! The standard `process_*` metrics. Those that the system does not report are left out.

use std::fmt;
use std::sync::Mutex;
use std::time::UNIX_EPOCH;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use rustix::process::{Resource, getrlimit};

use crate::base::lock;
use crate::base::platform::{self, ProcessStats};

#[derive(Debug, Default)]
pub(super) struct ProcessCollector {
    /// Reading takes a file descriptor, so concurrent scrapes take turns.
    reading: Mutex<()>,
}

impl Collector for ProcessCollector {
    fn encode(&self, mut encoder: DescriptorEncoder) -> Result<(), fmt::Error> {
        let _reading = lock(&self.reading);
        let stats = ProcessStats::read();
        if let Some((user, system)) = stats.user_cpu.zip(stats.system_cpu) {
            let seconds = ConstCounter::new((user + system).as_secs_f64());
            add(
                &mut encoder,
                "process_cpu_seconds",
                "User and system CPU time",
                &seconds,
            )?;
        }
        let started = stats.started.and_then(|at| at.duration_since(UNIX_EPOCH).ok());
        let started = started.map(|since| since.as_secs());
        let files = platform::open_files().map(|files| files as u64);
        let files_max = getrlimit(Resource::Nofile).current;
        for (name, help, value) in [
            (
                "process_resident_memory_bytes",
                "Resident memory",
                stats.resident_bytes,
            ),
            (
                "process_virtual_memory_bytes",
                "Virtual memory",
                stats.virtual_bytes,
            ),
            ("process_open_fds", "Open file descriptors", files),
            ("process_max_fds", "The limit on open file descriptors", files_max),
            ("process_threads", "Threads of the process", stats.threads),
            ("process_start_time_seconds", "Unix time of the start", started),
        ] {
            if let Some(value) = value {
                add(&mut encoder, name, help, &ConstGauge::new(value))?;
            }
        }
        Ok(())
    }
}

fn add(encoder: &mut DescriptorEncoder, name: &str, help: &str, metric: &impl EncodeMetric) -> fmt::Result {
    metric.encode(encoder.encode_descriptor(name, help, None, metric.metric_type())?)
}
