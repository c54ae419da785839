//! The items that the commands on collections need.

pub(super) use std::ops::Range;

pub(super) use super::access::{Family, Hashes, Lists, Sets, SortedSets};
pub(super) use super::operation::{CollectionRead, CollectionWrite, growth};
pub(super) use super::position::{End, index_range, to_usize};
pub(super) use crate::kv::collection::{Collection, Entry, List, Score, Scored, SortedSet, Table};
pub(super) use crate::kv::commands::prelude::*;
pub(super) use crate::kv::{Budget, parse_integer};

pub(super) const READ: &[Flag] = &[Flag::Read];
pub(super) const FAST_READ: &[Flag] = &[Flag::Read, Flag::Fast];
pub(super) const WRITE: &[Flag] = &[Flag::Write];
pub(super) const FAST_WRITE: &[Flag] = &[Flag::Write, Flag::Fast];

pub(super) fn read<A: Parsed>(op: impl Into<Read>) -> Result<A, Error> {
    Ok(A::from(op.into()))
}

pub(super) fn write<A: Parsed>(op: impl Into<Mutation>) -> Result<A, Error> {
    Ok(A::from(op.into()))
}
