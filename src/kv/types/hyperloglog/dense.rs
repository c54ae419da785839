//! The dense encoding: six bits for each register, starting at the least significant bit of the first byte.

use multiversion::multiversion;

use super::REGISTERS;

const REGISTER_BITS: usize = 6;
const MASK: u32 = (1 << REGISTER_BITS) - 1;

/// Three bytes hold four registers.
type Group = [u8; 3];
const GROUP_LEN: usize = 4;

pub(super) const BYTES: usize = REGISTERS / GROUP_LEN * size_of::<Group>();

fn unpack([low, middle, high]: Group) -> [u8; GROUP_LEN] {
    spread(u32::from_le_bytes([low, middle, high, 0]))
}

/// Gives each register of a group a byte.
fn spread(bits: u32) -> [u8; GROUP_LEN] {
    let place = |at: u32| (bits << (2 * at)) & (MASK << (8 * at));
    (place(0) | place(1) | place(2) | place(3)).to_le_bytes()
}

/// The inverse of [`spread`].
fn gather(values: [u8; GROUP_LEN]) -> u32 {
    let bytes = u32::from_le_bytes(values);
    let place = |at: u32| (bytes & (MASK << (8 * at))) >> (2 * at);
    place(0) | place(1) | place(2) | place(3)
}

fn to_group(bits: u32) -> Group {
    let [low, middle, high, _] = bits.to_le_bytes();
    [low, middle, high]
}

pub(super) fn get(body: &[u8], index: usize) -> u8 {
    let group = body
        .as_chunks()
        .0
        .get(index / GROUP_LEN)
        .copied()
        .unwrap_or_default();
    unpack(group).get(index % GROUP_LEN).copied().unwrap_or(0)
}

pub(super) fn set(body: &mut [u8], index: usize, value: u8) {
    if let Some(group) = body.as_chunks_mut().0.get_mut(index / GROUP_LEN) {
        let mut values = unpack(*group);
        if let Some(register) = values.get_mut(index % GROUP_LEN) {
            *register = value;
        }
        *group = to_group(gather(values));
    }
}

/// The registers that are converted at once, in a loop that the compiler can vectorize.
const BLOCK_LEN: usize = 256;
const BLOCK_BYTES: usize = BLOCK_LEN / GROUP_LEN * size_of::<Group>();

#[multiversion(targets("x86_64+avx2"))]
pub(super) fn merge_into(body: &[u8], registers: &mut [u8]) {
    let blocks = body.as_chunks::<BLOCK_BYTES>().0.iter();
    for (block, registers) in blocks.zip(registers.as_chunks_mut::<BLOCK_LEN>().0) {
        let (mut groups, mut values) = (
            [0; BLOCK_LEN / GROUP_LEN],
            [[0; GROUP_LEN]; BLOCK_LEN / GROUP_LEN],
        );
        for (bits, [low, middle, high]) in groups.iter_mut().zip(block.as_chunks().0) {
            *bits = u32::from(u16::from_le_bytes([*low, *middle])) | (u32::from(*high) << 16);
        }
        for (values, bits) in values.iter_mut().zip(groups) {
            *values = spread(bits);
        }
        for (register, value) in registers.iter_mut().zip(values.as_flattened()) {
            *register = (*value).max(*register);
        }
    }
}

/// Appends the registers to `out`.
#[multiversion(targets("x86_64+avx2"))]
pub(super) fn encode(registers: &[u8], out: &mut Vec<u8>) {
    for registers in registers.as_chunks::<BLOCK_LEN>().0 {
        let (mut groups, mut block) = ([0; BLOCK_LEN / GROUP_LEN], [[0; 3]; BLOCK_LEN / GROUP_LEN]);
        for (bits, values) in groups.iter_mut().zip(registers.as_chunks().0) {
            *bits = gather(*values);
        }
        for (group, bits) in block.iter_mut().zip(groups) {
            *group = to_group(bits);
        }
        out.extend_from_slice(block.as_flattened());
    }
}
