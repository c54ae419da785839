//! The sparse encoding: runs of registers that have the same value. Lengths and values are stored minus one.
//!
//! | Bits | Run |
//! | --- | --- |
//! | `00llllll` | Up to 64 zeros |
//! | `01llllll llllllll` | Up to 16,384 zeros |
//! | `1vvvvvll` | Up to 4 registers with a value up to 32 |

use super::REGISTERS;
use super::estimate::Histogram;

const LONG_ZEROS: u8 = 0x40;
const VALUES: u8 = 0x80;
const SHORT_ZEROS_MAX: usize = 64;
const VALUES_MAX: usize = 4;
const VALUE_MAX: u8 = 32;

pub(super) const EMPTY: &[u8] = &[0x7f, 0xff];

/// A value, and the number of consecutive registers that have it.
type Run = (u8, usize);

/// Consecutive opcodes of one byte each. Most opcodes are in such blocks, on which the compiler can use vectors.
type Block = [u8; 16];

/// Removes the first opcode. Returns `None` at the end, or if it is incomplete.
#[inline]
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

/// The run of an opcode that has one byte.
#[inline]
fn short_run(byte: u8) -> (u8, u8) {
    match byte < VALUES {
        true => (0, byte + 1),
        false => (((byte - VALUES) >> 2) + 1, (byte & 3) + 1),
    }
}

/// The block that starts the body, and its number of registers.
#[inline(always)]
fn first_block(body: &[u8]) -> Option<(&Block, usize)> {
    let block: &Block = body.first_chunk()?;
    let has_long = (block.iter()).fold(false, |found, byte| found | (byte & 0xc0 == LONG_ZEROS));
    let len: u16 = block.iter().map(|byte| u16::from(short_run(*byte).1)).sum();
    (!has_long).then_some((block, len.into()))
}

/// Whether no two neighbours have the same value, so that encoding their runs gives the same opcodes.
#[inline]
fn is_minimal(block: &Block) -> bool {
    let values = block.map(|byte| short_run(byte).0);
    let [_, later @ ..] = values;
    !(values.iter().zip(later)).fold(false, |found, (value, next)| found | (*value == next))
}

pub(super) fn is_valid(mut body: &[u8]) -> bool {
    let mut registers = 0;
    while registers < REGISTERS && !body.is_empty() {
        if let Some((block, len)) = first_block(body) {
            (registers, body) = (registers + len, body.get(block.len()..).unwrap_or_default());
            continue;
        }
        let before = registers;
        let runs = std::iter::from_fn(|| take(&mut body)).take(size_of::<Block>() / 2);
        registers += runs.map(|(_, len)| len).sum::<usize>();
        if registers == before {
            return false;
        }
    }
    registers == REGISTERS && body.is_empty()
}

pub(super) fn histogram(mut body: &[u8]) -> Histogram {
    // Counting the opcodes needs no branch on their kind, which is unpredictable.
    let mut opcodes = [0_u32; 256];
    let mut count = |byte: &u8| {
        if let Some(count) = opcodes.get_mut(usize::from(*byte)) {
            *count += 1;
        }
    };
    while !body.is_empty() {
        if let Some((block, _)) = first_block(body) {
            block.iter().for_each(&mut count);
            body = body.get(block.len()..).unwrap_or_default();
            continue;
        }
        // This ends after the next opcode that has two bytes.
        while let Some(byte) = body.split_off_first() {
            count(byte);
            if byte & 0xc0 == LONG_ZEROS {
                body.split_off_first();
                break;
            }
        }
    }
    let mut histogram = [0; 64];
    let [zeros, others @ ..] = &mut histogram;
    let by_value = opcodes.as_chunks::<VALUES_MAX>().0.iter();
    for (count, by_len) in others
        .iter_mut()
        .zip(by_value.skip(usize::from(VALUES) / VALUES_MAX))
    {
        *count = by_len.iter().zip(1..).map(|(opcodes, len)| opcodes * len).sum();
    }
    *zeros = REGISTERS as u32 - others.iter().sum::<u32>();
    histogram
}

pub(super) fn merge_into(body: &[u8], registers: &mut [u8]) {
    let mut start = 0;
    for (value, len) in runs(body) {
        if value > 0 {
            for register in registers.get_mut(start..start + len).unwrap_or_default() {
                *register = value.max(*register);
            }
        }
        start += len;
    }
}

/// Encodes the body after raising these registers, which are sorted and distinct. Returns whether any was lower.
pub(super) fn raise(mut body: &[u8], mut raised: &[(usize, u8)], out: &mut Encoder) -> bool {
    let (mut start, mut is_changed) = (0, false);
    while !body.is_empty() && (is_changed || !raised.is_empty()) {
        let next = raised.first().map_or(REGISTERS, |(index, _)| *index);
        if let Some((block, len)) = first_block(body)
            && start + len <= next
            && is_minimal(block)
        {
            out.push_minimal(block);
            (start, body) = (start + len, body.get(block.len()..).unwrap_or_default());
            continue;
        }
        for _ in 0..size_of::<Block>() / 2 {
            let Some((value, len)) = take(&mut body) else {
                return is_changed;
            };
            let end = start + len;
            while let [(index, new), rest @ ..] = raised
                && *index < end
            {
                out.push((value, index - start));
                out.push((value.max(*new), 1));
                (start, raised, is_changed) = (index + 1, rest, is_changed || *new > value);
            }
            out.push((value, end - start));
            start = end;
        }
    }
    is_changed
}

/// Appends the shortest opcodes for a series of runs.
pub(super) struct Encoder {
    out: Vec<u8>,
    /// The next run may continue it.
    last: Run,
    is_too_high: bool,
}

impl Encoder {
    pub(super) fn new(out: Vec<u8>) -> Encoder {
        let (last, is_too_high) = ((0, 0), false);
        Encoder {
            out,
            last,
            is_too_high,
        }
    }

    pub(super) fn push(&mut self, run @ (value, len): Run) {
        if value == self.last.0 {
            self.last.1 += len;
        } else if len > 0 {
            self.replace_last(run);
        }
    }

    fn push_minimal(&mut self, [first, middle @ .., last]: &Block) {
        let [first, last] = [first, last].map(|byte| short_run(*byte));
        self.push((first.0, first.1.into()));
        self.replace_last((last.0, last.1.into()));
        self.out.extend_from_slice(middle);
    }

    fn replace_last(&mut self, next: Run) {
        match std::mem::replace(&mut self.last, next) {
            (_, 0) => {}
            (0, len @ ..=SHORT_ZEROS_MAX) => self.out.push((len - 1) as u8),
            (0, len) => self
                .out
                .extend(((u16::from(LONG_ZEROS) << 8) | (len - 1) as u16).to_be_bytes()),
            (value @ 1..=VALUE_MAX, mut len) => {
                while len > 0 {
                    let part = len.min(VALUES_MAX);
                    self.out.push(VALUES | ((value - 1) << 2) | (part - 1) as u8);
                    len -= part;
                }
            }
            _ => self.is_too_high = true,
        }
    }

    /// Returns `None` if a value is too high for this encoding.
    pub(super) fn finish(mut self) -> Option<Vec<u8>> {
        self.replace_last((0, 0));
        (!self.is_too_high).then_some(self.out)
    }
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
