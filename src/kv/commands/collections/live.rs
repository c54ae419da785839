//! Finds the entries of a table that are not due, at a cost that does not grow with a backlog of due fields.
//!
//! Each live entry has a rank: first come those without an expiry, in the table's order, and then the others by expiry.
//! Removing due fields changes no rank.

use crate::kv::types::{Entry, Table};
use crate::kv::{Budget, Error};

/// The price of passing a field in order: twice that of an iteration, because it is also looked up.
pub(super) const PASS_BYTES: usize = 128;

const LOOKUP_BYTES: usize = crate::kv::ops::budget::LOOKUP_BYTES as usize;

pub(in crate::kv::commands) type Entries<'a> = Box<dyn Iterator<Item = Entry<'a>> + 'a>;

pub(super) fn len(table: &Table, time_ms: u64) -> usize {
    table.len() - table.due_len(time_ms)
}

/// All live entries, in the table's order. Pays for skipping the others.
pub(in crate::kv::commands) fn entries<'a>(
    table: &'a Table,
    time_ms: u64,
    budget: &mut Budget,
) -> Result<Entries<'a>, Error> {
    let due = table.due_len(time_ms);
    if due == 0 {
        return Ok(Box::new(table.iter()));
    }
    let (live, lasting) = (table.len() - due, table.len() - table.expiring_len());
    if due * PASS_BYTES <= live * LOOKUP_BYTES + lasting * search_bytes(table) {
        (0..due).try_for_each(|nth| budget.spend(PASS_BYTES + table.name_by_expiry(nth).len()))?;
        let is_live = move |(name, _): &Entry<'_>| !table.is_due(name, time_ms);
        return Ok(Box::new(table.iter().filter(is_live)));
    }
    budget.lookups(live)?;
    let mut indexes = indexes(table, time_ms, (0..live).collect(), budget)?;
    indexes.sort_unstable();
    Ok(Box::new(indexes.into_iter().map(|index| table.nth(index))))
}

/// Converts the ranks of live entries to their indexes in the table. The caller pays one lookup for each.
pub(super) fn indexes(
    table: &Table,
    time_ms: u64,
    mut ranks: Vec<usize>,
    budget: &mut Budget,
) -> Result<Vec<usize>, Error> {
    let (expiring, due) = (table.expiring_len(), table.due_len(time_ms));
    if expiring == 0 {
        return Ok(ranks);
    }
    let lasting = table.len() - expiring;
    let searches = ranks.iter().filter(|&&rank| rank < lasting).count();
    let (search, pass) = (
        searches.saturating_mul(search_bytes(table)),
        expiring * PASS_BYTES,
    );
    let mut listed = Vec::new();
    if searches > 0 && (pass <= search || !table.has_ordered_expiries()) {
        budget.spend(pass)?;
        for nth in 0..expiring {
            listed.push(index(table, &table.expiring_name(nth), budget)?);
        }
        listed.sort_unstable();
    } else {
        budget.spend(search)?;
    }
    for rank in &mut ranks {
        *rank = match rank.checked_sub(lasting) {
            Some(nth) => index(table, table.name_by_expiry(due + nth), budget)?,
            None => {
                // An expiring field precedes this one if at most `rank` lasting fields precede it.
                let precedes = |nth: usize| match listed.get(nth) {
                    Some(index) => Ok(index - nth <= *rank),
                    None => Ok(index(table, &table.expiring_name(nth), budget)? - nth <= *rank),
                };
                *rank + partition_point(expiring, precedes)?
            }
        };
    }
    Ok(ranks)
}

/// Finds a field that has an expiry, and pays for hashing its name.
fn index(table: &Table, name: &[u8], budget: &mut Budget) -> Result<usize, Error> {
    budget.spend(name.len())?;
    Ok(table.expiring_index(name))
}

/// The price of a binary search among the fields that expire.
fn search_bytes(table: &Table) -> usize {
    LOOKUP_BYTES * (usize::BITS - table.expiring_len().leading_zeros()) as usize
}

/// The first number below `end` for which a condition stops holding, or `end`.
fn partition_point(
    mut end: usize,
    mut holds: impl FnMut(usize) -> Result<bool, Error>,
) -> Result<usize, Error> {
    let mut start = 0;
    while start < end {
        let middle = start.midpoint(end);
        if holds(middle)? {
            start = middle + 1;
        } else {
            end = middle;
        }
    }
    Ok(start)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// At time 5, one in `period` fields has no expiry, another expires later, and the rest are due.
    fn hash(fields: u64, period: u64) -> Table {
        let mut table = Table::default();
        for n in 0..fields {
            let name = n.to_string();
            table.insert(name.as_bytes(), b"v");
            let expiry = match n % period {
                0 => None,
                1 => Some(10_000 - n),
                _ => Some(5),
            };
            table.set_expiry(name.as_bytes(), expiry);
        }
        table
    }

    #[test]
    fn every_live_field_has_one_rank() {
        for (fields, period) in [(9, 3), (150, 3), (600, 2), (600, 5), (600, 300)] {
            let (table, budget) = (hash(fields, period), &mut Budget::unlimited());
            let expected: Vec<_> = table.iter().filter(|(name, _)| !table.is_due(name, 5)).collect();
            assert_eq!(entries(&table, 5, budget).unwrap().collect::<Vec<_>>(), expected);
            let ranks = 0..len(&table, 5);
            let mut together = indexes(&table, 5, ranks.clone().collect(), budget).unwrap();
            let singly = ranks.flat_map(|rank| indexes(&table, 5, vec![rank], budget).unwrap());
            assert_eq!(singly.collect::<Vec<_>>(), together);
            together.sort_unstable();
            assert!(together.into_iter().map(|index| table.nth(index)).eq(expected));
        }
    }

    #[test]
    fn each_pick_of_a_long_name_is_paid_for() {
        let (mut table, name) = (hash(2, 2), [7; 10_000]);
        table.insert(&name, b"v");
        table.set_expiry(&name, Some(20_000));
        let pick = |count| indexes(&table, 5, vec![2; count], &mut Budget::new(50_000, 0, 0));
        assert_eq!(pick(4).unwrap(), [2; 4]);
        assert!(pick(6).is_err());
    }

    #[test]
    fn a_few_live_fields_are_found_without_passing_the_due_ones() {
        let table = hash(4000, 2000);
        let budget = &mut Budget::new(4000 * PASS_BYTES / 8, 0, 0);
        assert_eq!(entries(&table, 5, budget).unwrap().count(), 4);
        assert_eq!(indexes(&table, 5, vec![1, 3], budget).unwrap().len(), 2);
    }
}
