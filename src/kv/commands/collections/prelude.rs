//! The items that the commands on collections need.

pub(super) use std::ops::Range;

pub(super) use super::access::{Family, Hashes, Lists, Sets, SortedSets};
pub(super) use super::operation::{CollectionRead, CollectionWrite, growth};
pub(super) use super::position::{End, index_range, to_usize};
pub(super) use crate::kv::collection::{Collection, Entry, List, Score, Scored, SortedSet, Table};
pub(super) use crate::kv::commands::prelude::*;
pub(super) use crate::kv::{Budget, parse_integer};
