//! What a write means for an earlier value of its key, which `raftline undo` may restore.

use bytes::Bytes;

use super::deletion::{Delete, DeleteIfEqual, GetDelete, GetExpire};
use super::expiry::{Expire, Persist};
use super::keys::{Move, Rename};
use super::serialization::RestoreKey;
use crate::kv::commands::collections::position::End;
use crate::kv::commands::hash_expiry::{HashExpire, HashGetDelete, HashGetExpire, HashPersist, NewExpiry};
use crate::kv::commands::hashes::{HashDelete, HashIncrement, HashIncrementFloat, HashSet, HashSetIfAbsent};
use crate::kv::commands::hyperloglogs::MergeDistinct;
use crate::kv::commands::lists::ListPush;
use crate::kv::commands::lists::elements::{ListRemove, ListTrim};
use crate::kv::commands::sets::{SetAdd, SetMove, SetRemove};
use crate::kv::commands::sorted_sets::ranges::SortedRemoveRange;
use crate::kv::commands::sorted_sets::{SortedAdd, SortedIncrement, SortedRemove};
use crate::kv::commands::streams::deletion::{StreamDelete, StreamDeleteEach};
use crate::kv::commands::streams::entries::StreamTrim;
use crate::kv::commands::strings::conditional::{DeleteIf, SetIf};
use crate::kv::commands::strings::counters::{Increment, IncrementFloat};
use crate::kv::ops::flags::{ADDS_NO_DATA, CREATES_FIRST_KEY, CREATES_SECOND_KEY, REPLACES_KEYS};
use crate::kv::{ExpireCondition, Moment, Mutation, Scope};

/// An element is a field, a member, or an element of a list. A string has one, with the empty name.
pub(in crate::kv) enum Intent<'a> {
    Delete,
    Replace,
    Expire(Option<Moment>, ExpireCondition),
    ExpireFields(&'a [Bytes], Option<Moment>, ExpireCondition),
    Remove(Vec<&'a [u8]>),
    /// `LREM` with a limit.
    RemoveSome(&'a [u8], u64),
    /// Removes elements that it does not name, or entries of a stream.
    Trim,
    Add(Vec<&'a [u8]>),
    Push {
        at_front: bool,
        elements: Vec<&'a [u8]>,
    },
    Increment {
        element: &'a [u8],
        is_float: bool,
    },
    /// Any other write, such as a pop.
    Edit,
}

impl<'a> Intent<'a> {
    /// For the key at this position in the write's scope.
    pub(in crate::kv) fn of(write: &'a Mutation, position: usize) -> Intent<'a> {
        let of_key = Intent::of_key(write, position);
        let intent = of_key.or_else(|| Intent::of_elements(write, position));
        intent.unwrap_or(Intent::Edit)
    }

    fn of_key(write: &Mutation, position: usize) -> Option<Intent<'a>> {
        let renames = write.is::<Rename>() || write.is::<Move>();
        let deletes = write.is::<Delete>()
            || write.is::<GetDelete>()
            || write.is::<DeleteIf>()
            || write.is::<DeleteIfEqual>();
        let sets = matches!(write, Mutation::Set(_))
            || matches!(write.scope(), Scope::Pairs(_))
            || write.is::<SetIf>();
        let creates = [CREATES_FIRST_KEY, CREATES_SECOND_KEY]
            .get(position)
            .is_some_and(|flag| write.has(*flag));
        let stores = creates && !write.has(ADDS_NO_DATA) && !write.is::<MergeDistinct>();
        if deletes || renames && position == 0 {
            Some(Intent::Delete)
        } else if sets || stores || renames || write.is::<RestoreKey>() || write.has(REPLACES_KEYS) {
            Some(Intent::Replace)
        } else if write.is::<Persist>() {
            Some(Intent::Expire(None, ExpireCondition::Always))
        } else if let Some(op) = write.as_op::<GetExpire>() {
            Some(Intent::Expire(op.at, ExpireCondition::Always))
        } else {
            write
                .as_op()
                .map(|op: &Expire| Intent::Expire(Some(op.at), op.condition))
        }
    }

    fn of_elements(write: &'a Mutation, position: usize) -> Option<Intent<'a>> {
        macro_rules! by_type {
            ($op:ident; $($type:ty => $intent:expr,)*) => {
                None$(.or_else(|| write.as_op::<$type>().map(|$op| $intent)))*
            };
        }
        let increment = |element: &'a [u8], is_float| Intent::Increment { element, is_float };
        let named = by_type! { op;
            HashDelete => Intent::Remove(op.fields.iter().collect()),
            HashGetDelete => Intent::Remove(op.fields.iter().map(Bytes::as_ref).collect()),
            HashExpire => Intent::ExpireFields(&op.fields, Some(op.at), op.condition),
            HashPersist => Intent::ExpireFields(&op.fields, None, ExpireCondition::Always),
            HashGetExpire => match op.expiry {
                NewExpiry::Keep => Intent::Edit,
                NewExpiry::Clear => Intent::ExpireFields(&op.fields, None, ExpireCondition::Always),
                NewExpiry::At(at) => Intent::ExpireFields(&op.fields, Some(at), ExpireCondition::Always),
            },
            SetRemove => Intent::Remove(op.members.iter().collect()),
            SortedRemove => Intent::Remove(op.members.iter().collect()),
            SetMove => if position == 0 { Intent::Remove(vec![&op.member]) } else { Intent::Edit },
            ListRemove => match op.count {
                0 => Intent::Remove(vec![&op.element]),
                count => Intent::RemoveSome(&op.element, count.unsigned_abs()),
            },
            HashSet => Intent::Add(op.pairs.iter().map(|(field, _)| field).collect()),
            HashSetIfAbsent => Intent::Add(vec![&op.field]),
            SetAdd => Intent::Add(op.members.iter().collect()),
            SortedAdd => Intent::Add(op.members.iter().map(|(member, _)| member).collect()),
            ListPush => Intent::Push { at_front: op.end == End::Front, elements: op.elements.iter().collect() },
            HashIncrement => increment(&op.field, false),
            HashIncrementFloat => increment(&op.field, true),
            SortedIncrement => increment(&op.member, true),
        };
        named.or(by_type! { _op;
            Increment => increment(b"", false),
            IncrementFloat => increment(b"", true),
            ListTrim => Intent::Trim,
            SortedRemoveRange => Intent::Trim,
            StreamTrim => Intent::Trim,
            StreamDelete => Intent::Trim,
            StreamDeleteEach => Intent::Trim,
        })
    }
}
