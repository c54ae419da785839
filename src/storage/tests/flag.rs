//! The flag of commits in memory.

use std::path::Path;

use super::crash::open;
use crate::storage::datadir::{flag, identity};
use crate::storage::fs::SimFs;
use crate::storage::*;

#[test]
fn both_values_survive_a_power_failure() {
    let fs = SimFs::new();
    for (seed, is_set) in (0..).zip([true, true, false, false, true]) {
        open(&fs).unwrap().0.write_flag(is_set).unwrap();
        fs.crash(seed);
        assert_eq!(open(&fs).unwrap().0.is_flagged(), is_set);
    }
}

#[test]
fn it_outlasts_the_log_but_not_the_identity() {
    let fs = SimFs::new();
    let (mut storage, _) = open(&fs).unwrap();
    storage.write_flag(true).unwrap();
    storage.mark_recovering().unwrap();
    drop(storage);
    let (storage, recovered) = open(&fs).unwrap();
    assert!(recovered.recovering && storage.is_flagged());
    drop((storage, recovered));

    let fs = SimFs::new();
    open(&fs).unwrap().0.write_flag(true).unwrap();
    fs.remove(&identity::path(Path::new("data"))).unwrap();
    assert!(!open(&fs).unwrap().0.is_flagged());
}

#[test]
fn a_running_node_writes_a_deleted_flag_again() {
    let (fs, path) = (SimFs::new(), flag::path(Path::new("data")));
    let (mut storage, _) = open(&fs).unwrap();
    storage.write_flag(true).unwrap();
    fs.remove(&path).unwrap();
    assert_eq!(storage.find_lost_file().as_ref(), Some(&path));
    assert!(storage.restore_directory().unwrap());
    assert!(fs.exists(&path));
}
