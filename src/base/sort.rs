//! Sorts items by a number and a string.
//!
//! Comparing two strings follows two pointers and calls `memcmp`. This sorts pairs of a number and a reference instead,
//! and replaces the numbers that are tied with the next eight bytes in which their strings differ.

use std::ptr;

/// So few tied items are sorted by comparing their strings.
const COMPARED_MAX: usize = 4;

/// The strings of items that are still tied after this many replacements are compared too. It bounds the recursion.
const ROUNDS: u8 = 4;

/// The first eight bytes, padded with zeros. Strings with different heads are ordered like their heads.
#[inline]
pub(super) fn head(text: &[u8]) -> u64 {
    match text.first_chunk() {
        Some(bytes) => u64::from_be_bytes(*bytes),
        None => {
            let number = text
                .iter()
                .fold(0, |number, byte| (number << 8) | u64::from(*byte));
            number.unbounded_shl(u64::BITS - 8 * text.len() as u32)
        }
    }
}

/// Returns the items by `number`, then by `text`, and then in their given order. It takes 16 bytes for each.
pub(crate) fn sorted<T>(items: &[T], number: impl Fn(&T) -> u64, text: impl Fn(&T) -> &[u8]) -> Vec<&T> {
    let mut keys = Vec::from_iter(items.iter().map(|item| (number(item), item)));
    sort(&mut keys, &text, ROUNDS);
    keys.into_iter().map(|(_, item)| item).collect()
}

fn sort<T>(keys: &mut [(u64, &T)], text: &impl Fn(&T) -> &[u8], rounds: u8) {
    keys.sort_unstable_by_key(|(number, _)| *number);
    for tied in keys.chunk_by_mut(|(left, _), (right, _)| left == right) {
        if tied.len() > COMPARED_MAX && rounds > 0 {
            let texts = tied.iter().map(|&(_, item)| text(item));
            let skip = texts.reduce(common_prefix).map_or(0, <[u8]>::len);
            for (number, item) in tied.iter_mut() {
                *number = head(text(item).get(skip..).unwrap_or_default());
            }
            sort(tied, text, rounds - 1);
        } else if tied.len() > 1 {
            tied.sort_unstable_by_key(|&(_, item)| (text(item), ptr::from_ref(item)));
        }
    }
}

fn common_prefix<'a>(left: &'a [u8], right: &'a [u8]) -> &'a [u8] {
    if right.starts_with(left) {
        return left;
    }
    let len = left.iter().zip(right).take_while(|(a, b)| a == b).count();
    left.split_at(len).0
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::rng::Rng;

    #[test]
    fn the_order_is_that_of_a_stable_sort() {
        let mut rng = Rng::new(1);
        // Zeros look like padding, and long parts leave ties after the last round.
        for (len, part_bytes, parts) in [(0, 1, 1), (3, 1, 2), (900, 1, 12), (900, 3, 5), (2000, 9, 9)] {
            let mut item = |index: usize| {
                let parts =
                    (0..rng.below(parts + 1)).flat_map(|_| vec![rng.below(2) as u8 * 200; part_bytes]);
                (Vec::from_iter(parts), rng.below(2), index)
            };
            let items = Vec::from_iter((0..len).map(&mut item));
            let mut expected = Vec::from_iter(&items);
            expected.sort_by_key(|(text, number, _)| (*number, text.clone()));
            assert_eq!(sorted(&items, |item| item.1, |item| &item.0), expected);
        }
    }
}
