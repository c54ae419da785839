//! Builds a string within the script's budget, which the buffers of nested calls share.

use super::context::Context;
use super::fault::Fallible;
use super::stack::Call;

/// A buffer takes this much more of the budget than it needs, so that few appends have to check it.
const SPARE_BYTES: usize = 256;

pub(crate) struct Buffer<'a> {
    context: &'a Context,
    bytes: Vec<u8>,
    /// Its share of the budget.
    reserved: usize,
}

impl<'a> Buffer<'a> {
    pub(crate) fn new(context: &'a Context) -> Buffer<'a> {
        Buffer {
            context,
            bytes: Vec::new(),
            reserved: 0,
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.bytes.len()
    }

    /// Charges only by length, so the caller must charge for a loop that may append nothing.
    #[inline]
    pub(crate) fn push(&mut self, bytes: &[u8]) -> Fallible<()> {
        if self.bytes.len() + bytes.len() > self.reserved {
            self.reserve(bytes.len())?;
        }
        self.bytes.extend_from_slice(bytes);
        Ok(())
    }

    #[inline(never)]
    fn reserve(&mut self, bytes: usize) -> Fallible<()> {
        let (context, needed) = (self.context, self.bytes.len() + bytes - self.reserved);
        context.ensure_fits(needed)?;
        let free = context.budget().buffer_bytes - context.buffered_bytes.get();
        let taken = free.min(needed + SPARE_BYTES);
        context.buffered_bytes.update(|total| total + taken);
        self.reserved += taken;
        self.bytes.reserve(self.reserved - self.bytes.len());
        context.charge_bytes(needed + self.bytes.len().min(SPARE_BYTES))
    }

    /// Pushes the string.
    pub(crate) fn finish(self, call: &mut Call<'_>) -> Fallible<()> {
        call.push_string(&self.bytes)
    }
}

impl Drop for Buffer<'_> {
    fn drop(&mut self) {
        self.context.buffered_bytes.update(|total| total - self.reserved);
    }
}
