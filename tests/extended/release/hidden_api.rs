//! The public items of each release that `#[doc(hidden)]` keeps from cargo-semver-checks. This file stops compiling if
//! one is removed or changes its signature. 0.1.0 has none.
#![allow(clippy::type_complexity)]

use std::fmt::Debug;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use raftline::client::{Options, Service};
use raftline::kv::{Command, Error, LogEntry, Reply};
use raftline::node::{
    Answers, AnyBatch, AnyOperation, Host, JoinAction, Joining, Loaded, Node, NodeError, Operation, Queue,
    ReadMode, Replica, Settings,
};
use raftline::raft::{self, EntryId, Membership, Raft, Recovered, Ticks};
use raftline::storage::fs::{File, Fs, RealFs};
use raftline::storage::{self, DiskError, JoinRecord, Storage};
use raftline::transport::Profile;

fn is_shareable<T: Debug + Send + Sync>() {}

fn is_value<T: Clone + Debug + Eq + Send + Sync>() {}

#[test]
fn release_0_1_1() {
    fn _replica<C, H: Host<CallId = C>>() {
        let _: fn(&mut Replica<C>, Vec<(u64, AnyOperation)>, Answers, &mut H) = Replica::submit_any;
        let _: fn(&mut Replica<C>, Vec<(u64, AnyOperation)>, Answers, &mut H) = Replica::submit_pipelined;
        let _: fn(&Replica<C>) -> bool = Replica::orders_pipelines;
    }
    let _: fn(&LogEntry) -> Option<Command> = LogEntry::script_command;

    is_shareable::<AnyOperation>();
    let _: fn(&AnyOperation) -> AnyOperation = AnyOperation::clone;
    let _: fn(Operation) -> AnyOperation = AnyOperation::from;
    let _: fn(&[&str], ReadMode) -> Result<AnyOperation, Error> = AnyOperation::parse;
    let _: fn(&[&[&str]]) -> Result<AnyOperation, Error> = AnyOperation::transaction;
    let _: fn(AnyOperation, u64) -> AnyOperation = AnyOperation::blocking;
    let _: fn(AnyOperation, Bytes, u64) -> AnyOperation = AnyOperation::once;
    let _: fn(AnyOperation, u64, u64) -> AnyOperation = AnyOperation::seq;
}

#[test]
fn release_0_1_2() {
    fn _replica<C, H: Host<CallId = C>>() {
        let _: fn(&mut Replica<C>, AnyBatch, &mut H) = Replica::submit_batch;
        let _: fn(&Replica<C>) -> bool = Replica::has_unconfirmed_pops;
        let _: fn(&mut Replica<C>) = Replica::on_cluster_exists;
        let _: fn(Replica<C>, Option<Joining>) -> Replica<C> = Replica::with_joining;
        let _: fn(&mut Replica<C>) -> Vec<JoinAction> = Replica::advance_joining;
        let _: fn(&mut Replica<C>, &Profile) -> Option<Profile> = Replica::on_join_request;
        let _: fn(&mut Replica<C>, String, Result<Profile, String>) -> Option<JoinAction> =
            Replica::on_join_response;
        let _: fn(&mut Replica<C>, JoinRecord) = Replica::on_join_stored;
    }
    let _: fn() = raftline::base::platform::disable_huge_pages;
    let _: fn(Duration) = raftline::server::wait_for_memory_pressure;
    let _: fn(Node, Options) -> Arc<Service> = raftline::client::deterministic_service;
    let _: fn(&RealFs, &Path) -> Option<u64> = Fs::disk_size_bytes;

    is_shareable::<AnyBatch>();
    let _: fn(Bytes) -> AnyOperation = AnyOperation::set_redeliver_keys;
    let _: fn(&mut Reply, bool) -> Option<AnyOperation> = AnyOperation::settle;
    let _: fn(AnyOperation, u16) -> Result<AnyOperation, Error> = AnyOperation::in_database;
    let _: fn(&mut AnyBatch, Answers) -> Answers = AnyBatch::redirect;
    let _: fn(&mut Queue) -> Option<AnyBatch> = Queue::try_recv_any;
    let _: fn(&Queue, bool) = Queue::set_orders_pipelines;

    is_shareable::<(Joining, JoinAction)>();
    is_value::<(JoinRecord, Profile)>();
    let _: fn() -> JoinRecord = JoinRecord::default;
    let _: fn(Membership, Option<JoinRecord>, bool, &mut Recovered) -> Joining = Joining::resume;
    let _: fn(&Joining) -> &JoinRecord = Joining::record;
    let _: fn(String, Box<Profile>) -> JoinAction = JoinAction::Exchange;
    let _: fn(JoinRecord) -> JoinAction = JoinAction::Store;
    // The enum is exhaustive.
    let _ = |(JoinAction::Exchange(..) | JoinAction::Store(_)): JoinAction| {};
}

#[test]
fn release_0_1_3() {
    fn _storage<F: Fs>() {
        type Resume = Box<dyn FnOnce(raft::Options, Recovered, Ticks) -> Raft>;
        let _: fn(F, &storage::Options, u64, Membership) -> Result<(Loaded<F>, Resume), NodeError> =
            Loaded::replay;
        let _: fn(&mut Storage<F>, EntryId) -> Result<(), DiskError> = Storage::mark_applied;
    }
    let _: fn(&str) -> Option<AnyOperation> = AnyOperation::fence;
    let _: fn(u16) -> AnyOperation = AnyOperation::set_cache_database;

    let _: fn(&mut Settings, &str) = Settings::set_slots;
    let _: fn(&mut Settings) -> &mut u32 = |settings| &mut settings.priority;
    let _: fn(&mut Settings) -> &mut Option<(u64, u64)> = |settings| &mut settings.execution_limits;
}

#[test]
fn release_0_1_4() {
    let _: fn(&mut Replica<u64>, u64, u64) = Replica::on_resident_memory;
    let _: fn(&Replica<u64>) -> Vec<(&'static str, u64)> = Replica::memory_accounts;
}

#[test]
fn release_0_1_5() {
    fn _host<H: Host>() {
        let _: fn(&H, &H::CallId) -> Option<raft::NodeId> = H::caller_of;
    }
    let _: fn(&mut Settings) -> &mut u64 = |settings| &mut settings.disk_wait_ms;
}

#[test]
fn release_0_1_6() {
    fn _traits<H: Host, F: Fs, O: File>() {
        let _: fn(&mut H, raft::LeaseEnvelope) = H::send_lease;
        let _: fn(&F, &Path) -> bool = F::exists;
        let _: fn(&F, &Path) -> Option<u128> = F::birth;
        let _: fn(&O, &Path) -> bool = O::is_at;
        let _: fn(&O) -> bool = O::has_name;
    }
}
