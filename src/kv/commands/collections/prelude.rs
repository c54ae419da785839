//! The items that the commands on collections need.

pub(in crate::kv::commands) use std::ops::Range;

pub(in crate::kv::commands) use super::access::{Family, Hashes, Lists, Sets, SortedSets, growth, growth_by};
pub(in crate::kv::commands) use super::position::{End, index_range, to_usize};
pub(in crate::kv::commands) use crate::kv::commands::prelude::*;
pub(in crate::kv::commands) use crate::kv::parse_integer;
pub(in crate::kv::commands) use crate::kv::types::{
    Collection, Element, Entry, List, Pair, Score, Scored, SortedSet, Table,
};
