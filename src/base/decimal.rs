//! Writes integers without the formatting machinery, for the paths that write one for each element.

/// Writes a number in decimal at the end of a buffer that can hold it. Returns the index of the first digit.
#[inline]
pub(crate) fn put_digits(buffer: &mut [u8], mut number: u64) -> usize {
    for (index, digit) in buffer.iter_mut().enumerate().rev() {
        (*digit, number) = (b'0' + (number % 10) as u8, number / 10);
        if number == 0 {
            return index;
        }
    }
    0
}
