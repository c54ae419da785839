//! The dense encoding: six bits for each register, starting at the least significant bit of the first byte.

use super::REGISTERS;

const REGISTER_BITS: usize = 6;
const MASK: u32 = (1 << REGISTER_BITS) - 1;

/// Three bytes hold four registers.
type Group = [u8; 3];
const GROUP_LEN: usize = 4;

pub(super) const BYTES: usize = REGISTERS / GROUP_LEN * size_of::<Group>();

fn unpack([low, middle, high]: Group) -> [u8; GROUP_LEN] {
    let bits = u32::from_le_bytes([low, middle, high, 0]);
    std::array::from_fn(|at| ((bits >> (at * REGISTER_BITS)) & MASK) as u8)
}

fn pack(values: [u8; GROUP_LEN]) -> Group {
    let bits = (values.iter().rev()).fold(0, |bits, value| (bits << REGISTER_BITS) | u32::from(*value));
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
        *group = pack(values);
    }
}

pub(super) fn merge_into(body: &[u8], registers: &mut [u8]) {
    for (group, registers) in body
        .as_chunks()
        .0
        .iter()
        .zip(registers.as_chunks_mut::<GROUP_LEN>().0)
    {
        for (register, value) in registers.iter_mut().zip(unpack(*group)) {
            *register = value.max(*register);
        }
    }
}

pub(super) fn encode(registers: &[u8]) -> Vec<u8> {
    registers
        .as_chunks()
        .0
        .iter()
        .flat_map(|values| pack(*values))
        .collect()
}
