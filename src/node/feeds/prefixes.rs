//! Finds the entries of a map whose names are prefixes of a key.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;

/// The entries whose prefix this key begins with, the longest first. Each step looks at the last prefix up to a bound
/// and lowers the bound to what it shares with the key, so that there are not many more steps than results.
pub(super) fn matching<'a, T>(
    by_prefix: &'a BTreeMap<Bytes, T>,
    key: &[u8],
) -> impl Iterator<Item = (&'a Bytes, &'a T)> {
    let mut bound = Some(key);
    std::iter::from_fn(move || {
        loop {
            let upto = Bound::Included(bound?);
            let (prefix, found) = by_prefix.range::<[u8], _>((Bound::Unbounded, upto)).next_back()?;
            let common = prefix.iter().zip(key).take_while(|(a, b)| a == b).count();
            if common == prefix.len() {
                bound = common.checked_sub(1).and_then(|shorter| key.get(..shorter));
                return Some((prefix, found));
            }
            bound = key.get(..common);
        }
    })
}
