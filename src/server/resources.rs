//! The resources that the replica cannot see: clients, proxies, files, CPU time, certificates and recent traffic.
//!
//! They are measured on the event loop, and only when a caller asks for the node's view.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use rustix::process::{Resource, getrlimit};

use super::ports::Ports;
use crate::base::{lock, platform};
use crate::client::{Service, Traffic};
use crate::node::{Node, Resources};

/// Recent traffic is what has been added since the oldest baseline, so it covers 45 to 60 seconds.
const BASELINE_INTERVAL: Duration = Duration::from_secs(15);
const BASELINES_MAX: usize = 4;
const BUSIEST_MAX: usize = 5;

/// What takes system calls or parsing is measured at most this often, however many views are requested.
const SAMPLE_LIFE: Duration = Duration::from_secs(1);
/// Listing the open files takes time for each, so it is not done with more clients than this.
const LISTED_CLIENTS_MAX: u64 = 500;

struct Meter {
    tls: Ports,
    /// Weak, because the service owns the node handle that owns this meter.
    service: Weak<Service>,
    baselines: VecDeque<(Instant, Traffic)>,
    /// The open files other than client connections, as of the last listing.
    other_files: Option<u64>,
    process: platform::ProcessStats,
    certificate_expires_ms: Option<u64>,
    /// When the three fields above were measured.
    sampled_at: Option<Instant>,
}

/// Adds these resources to the node's view.
pub(super) fn install(node: &Node, service: &Arc<Service>, tls: Ports) {
    let meter = Arc::new(Mutex::new(Meter {
        tls,
        service: Arc::downgrade(service),
        baselines: VecDeque::from([(Instant::now(), Traffic::default())]),
        other_files: other_files(0),
        process: platform::ProcessStats::default(),
        certificate_expires_ms: None,
        sampled_at: None,
    }));
    tokio::spawn(keep_baselines(Arc::downgrade(&meter)));
    node.set_resource_meter(move |resources| lock(&meter).measure(resources));
}

async fn keep_baselines(meter: Weak<Mutex<Meter>>) {
    loop {
        tokio::time::sleep(BASELINE_INTERVAL).await;
        let Some(meter) = meter.upgrade() else { return };
        lock(&meter).add_baseline();
    }
}

fn other_files(clients: u64) -> Option<u64> {
    platform::open_files().map(|files| (files as u64).saturating_sub(clients))
}

impl Meter {
    fn add_baseline(&mut self) {
        let Some(service) = self.service.upgrade() else {
            return;
        };
        if self.baselines.len() == BASELINES_MAX {
            self.baselines.pop_front();
        }
        self.baselines.push_back((Instant::now(), service.traffic()));
    }

    fn sample(&mut self, clients: u64) {
        self.sampled_at = Some(Instant::now());
        if clients <= LISTED_CLIENTS_MAX {
            // The listing needs a descriptor, so it fails at the limit.
            self.other_files = other_files(clients).or(self.other_files);
        }
        self.process = platform::ProcessStats::read();
        let ports = self.tls.client.iter().chain(&self.tls.peer);
        let expiries = ports.filter_map(|tls| Some(tls.certificates().expiry()?.unix_time().unsigned_abs()));
        self.certificate_expires_ms = expiries.min().map(|seconds| seconds.saturating_mul(1000));
    }

    fn measure(&mut self, resources: &mut Resources) {
        let Some(service) = self.service.upgrade() else {
            return;
        };
        let clients = service.counters().connections();
        resources.clients = Some(clients);
        resources.clients_limit = Some(service.max_connections() as u64);
        resources.proxies = service.proxies.list();
        if self.sampled_at.is_none_or(|at| at.elapsed() >= SAMPLE_LIFE) {
            self.sample(clients);
        }
        resources.open_files = self.other_files.map(|others| others + clients);
        resources.open_files_limit = getrlimit(Resource::Nofile).current;
        resources.memory_bytes = resources.memory_bytes.or(self.process.resident_bytes);
        let cpu = self.process.user_cpu.zip(self.process.system_cpu);
        resources.cpu_seconds = cpu.map(|(user, system)| (user + system).as_secs_f64());
        resources.certificate_expires_ms = self.certificate_expires_ms;

        if let Some((at, baseline)) = self.baselines.front() {
            let recent = service.traffic().since(baseline);
            resources.window_ms = at.elapsed().as_millis() as u64;
            resources.read_p99_us = (recent.reads().count() > 0).then(|| recent.reads().percentile(99.0));
            resources.busiest = recent.busiest(BUSIEST_MAX);
        }
    }
}
