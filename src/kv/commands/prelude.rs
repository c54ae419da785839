//! The items that a command family needs.

pub(super) use bytes::Bytes;

pub(super) use crate::kv::codec::fields::Reader;
pub(super) use crate::kv::codec::line::Line;
pub(super) use crate::kv::codec::{Field, Items, enum_field, struct_field};
pub(super) use crate::kv::flag::*;
pub(super) use crate::kv::keyspace::notify::EventClass;
pub(super) use crate::kv::keyspace::{Lifetime, Record, string_of, value_or_nil};
pub(super) use crate::kv::ops::declare::operations;
pub(super) use crate::kv::ops::flags::*;
pub(super) use crate::kv::ops::tally::Tally;
pub(super) use crate::kv::ops::{Caller, Cost, Operation, ReadOp, Source, WriteOp};
pub(super) use crate::kv::reply::{integer, wrong_type};
pub(super) use crate::kv::{
    Aggregation, Args, Argv, Budget, Code, CommandSpec, Db, DbIndex, DbMut, Error, Fanout, Key, Malformed,
    Mutation, Parsed, Read, Reply, Scope, SizeLimits, Text, User, err, spec, subcommand,
};

/// The result of a parser, for a read.
#[inline]
pub(super) fn read<A: Parsed>(op: impl Into<Read>) -> Result<A, Error> {
    Ok(A::from(op.into()))
}

/// The same for a write.
#[inline]
pub(super) fn write<A: Parsed>(op: impl Into<Mutation>) -> Result<A, Error> {
    Ok(A::from(op.into()))
}
