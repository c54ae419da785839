//! The sparse encoding: runs of registers that have the same value. Lengths and values are stored minus one.
//!
//! | Bits | Run |
//! | --- | --- |
//! | `00llllll` | Up to 64 zeros |
//! | `01llllll llllllll` | Up to 16,384 zeros |
//! | `1vvvvvll` | Up to 4 registers with a value up to 32 |

use std::collections::BTreeMap;

use super::REGISTERS;

const LONG_ZEROS: u8 = 0x40;
const VALUES: u8 = 0x80;
const SHORT_ZEROS_MAX: usize = 64;
const VALUES_MAX: usize = 4;
const VALUE_MAX: u8 = 32;

pub(super) const EMPTY: &[u8] = &[0x7f, 0xff];

/// A value, and the number of consecutive registers that have it.
pub(super) type Run = (u8, usize);

/// Removes the first opcode. Returns `None` at the end, or if it is incomplete.
fn take(body: &mut &[u8]) -> Option<Run> {
    let (run, rest) = match **body {
        [byte @ 0..LONG_ZEROS, ref rest @ ..] => ((0, usize::from(byte) + 1), rest),
        [byte @ VALUES..=u8::MAX, ref rest @ ..] => {
            ((((byte - VALUES) >> 2) + 1, usize::from(byte & 3) + 1), rest)
        }
        [high, low, ref rest @ ..] => (
            (0, usize::from(u16::from_be_bytes([high - LONG_ZEROS, low])) + 1),
            rest,
        ),
        _ => return None,
    };
    *body = rest;
    Some(run)
}

fn runs(mut body: &[u8]) -> impl Iterator<Item = Run> {
    std::iter::from_fn(move || take(&mut body))
}

pub(super) fn is_valid(mut body: &[u8]) -> bool {
    let mut registers = 0;
    while registers < REGISTERS
        && let Some((_, len)) = take(&mut body)
    {
        registers += len;
    }
    registers == REGISTERS && body.is_empty()
}

pub(super) fn merge_into(body: &[u8], registers: &mut [u8]) {
    let mut start = 0;
    for (value, len) in runs(body) {
        if value > 0 {
            let run = registers.iter_mut().skip(start).take(len);
            run.for_each(|register| *register = value.max(*register));
        }
        start += len;
    }
}

/// Returns the runs after raising the registers at these indexes, or `None` if all are already that high.
pub(super) fn raise(body: &[u8], raised: BTreeMap<usize, u8>) -> Option<Vec<Run>> {
    let mut out: Vec<Run> = Vec::with_capacity(body.len() + 2 * raised.len());
    let mut push = |value: u8, len: usize| match out.last_mut() {
        Some(last) if last.0 == value => last.1 += len,
        _ if len == 0 => {}
        _ => out.push((value, len)),
    };
    let (mut raised, mut start, mut is_changed) = (raised.into_iter().peekable(), 0, false);
    for (value, len) in runs(body) {
        let end = start + len;
        while let Some((index, new)) = raised.next_if(|(index, _)| *index < end) {
            push(value, index - start);
            push(value.max(new), 1);
            (start, is_changed) = (index + 1, is_changed || new > value);
        }
        push(value, end - start);
        start = end;
    }
    is_changed.then_some(out)
}

/// Returns `None` if a value is too high for this encoding.
pub(super) fn encode(runs: &[Run]) -> Option<Vec<u8>> {
    let mut body = Vec::with_capacity(2 * runs.len());
    for &(value, len) in runs {
        match value {
            0 if len <= SHORT_ZEROS_MAX => body.push((len - 1) as u8),
            0 => body.extend(((u16::from(LONG_ZEROS) << 8) | (len - 1) as u16).to_be_bytes()),
            1..=VALUE_MAX => {
                let lens = (0..len)
                    .step_by(VALUES_MAX)
                    .map(|done| VALUES_MAX.min(len - done));
                body.extend(lens.map(|len| VALUES | ((value - 1) << 2) | (len - 1) as u8));
            }
            _ => return None,
        }
    }
    Some(body)
}

pub(super) fn describe(mut body: &[u8]) -> String {
    let opcodes = std::iter::from_fn(|| {
        let is_long = (LONG_ZEROS..VALUES).contains(body.first()?);
        Some(match take(&mut body)? {
            (0, len) if is_long => format!("Z:{len}"),
            (0, len) => format!("z:{len}"),
            (value, len) => format!("v:{value},{len}"),
        })
    });
    opcodes.collect::<Vec<_>>().join(" ")
}
