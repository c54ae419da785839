//! The options that CONFIG SET can change.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Mutex, OnceLock};
use std::time::Duration;

use super::options::KEEPALIVE;
use crate::client::Options;
use crate::client::acl::auth::PasswordPolicy;

/// The default threshold of the slow log, as in Redis.
const SLOW_MICROS: u64 = 10_000;

/// As in Redis.
const BUSY_THRESHOLD_MS: u64 = 5000;

#[derive(Debug)]
pub(crate) struct Settings {
    max_connections: AtomicUsize,
    idle_timeout_ms: AtomicU64,
    keepalive_s: AtomicU64,
    /// `u64::MAX`: no command is slow.
    slow_micros: AtomicU64,
    busy_threshold_ms: AtomicU64,
    /// The values with which `redis-server` has started, and which cannot change.
    pub(crate) fixed: OnceLock<BTreeMap<&'static str, String>>,
    /// The values of its directives without effect, where they are not the defaults.
    pub(crate) inert: Mutex<BTreeMap<&'static str, String>>,
    pub(crate) password_policy: OnceLock<PasswordPolicy>,
    /// The configuration file.
    pub(crate) file: OnceLock<PathBuf>,
}

impl Settings {
    pub(crate) fn new(options: &Options) -> Settings {
        let idle_timeout_ms = u64::try_from(options.idle_timeout.as_millis()).unwrap_or(u64::MAX);
        Settings {
            max_connections: AtomicUsize::new(options.max_connections),
            idle_timeout_ms: AtomicU64::new(idle_timeout_ms),
            keepalive_s: AtomicU64::new(KEEPALIVE.as_secs()),
            slow_micros: AtomicU64::new(SLOW_MICROS),
            busy_threshold_ms: AtomicU64::new(BUSY_THRESHOLD_MS),
            fixed: OnceLock::new(),
            inert: Mutex::default(),
            file: OnceLock::new(),
            password_policy: OnceLock::new(),
        }
    }

    /// `limits.max_connections` or `maxclients`.
    pub(crate) fn max_connections(&self) -> usize {
        self.max_connections.load(Ordering::Relaxed)
    }

    /// `limits.idle_timeout` or `timeout`; zero disables it.
    pub(crate) fn idle_timeout(&self) -> Duration {
        Duration::from_millis(self.idle_timeout_ms.load(Ordering::Relaxed))
    }

    /// `limits.tcp_keepalive` or `tcp-keepalive`, for new connections; zero disables it.
    pub(crate) fn keepalive_s(&self) -> u64 {
        self.keepalive_s.load(Ordering::Relaxed)
    }

    pub(crate) fn set_keepalive_s(&self, seconds: u64) {
        self.keepalive_s.store(seconds, Ordering::Relaxed);
    }

    /// `busy-reply-threshold`: how long a script runs before Redis serves `SCRIPT KILL`. It is only reported, because a
    /// node does so at once.
    pub(crate) fn busy_threshold_ms(&self) -> u64 {
        self.busy_threshold_ms.load(Ordering::Relaxed)
    }

    pub(crate) fn set_busy_threshold_ms(&self, ms: u64) {
        self.busy_threshold_ms.store(ms, Ordering::Relaxed);
    }

    /// `slowlog-log-slower-than`.
    pub(crate) fn slow_micros(&self) -> u64 {
        self.slow_micros.load(Ordering::Relaxed)
    }

    pub(crate) fn set_max_connections(&self, count: usize) {
        self.max_connections.store(count, Ordering::Relaxed);
    }

    pub(crate) fn set_idle_timeout_ms(&self, ms: u64) {
        self.idle_timeout_ms.store(ms, Ordering::Relaxed);
    }

    pub(crate) fn set_slow_micros(&self, micros: u64) {
        self.slow_micros.store(micros, Ordering::Relaxed);
    }
}
