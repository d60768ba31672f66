//! The encoded records of one group commit. Large values are written from the memtable's buffers, without a copy.

use super::{parity::Parity, segment::PAGE_BYTES};
use rondel_env::File;
use std::io;

/// A value of at least this size is worth its own part in a vectored write.
pub(super) const BORROWED_BYTES_MIN: usize = 16 << 10;

/// A buffer of records, and the borrowed values that belong between them.
pub(super) struct EncodedGroup<'a> {
    /// All bytes except the borrowed values. Callers only append to it.
    pub(super) buffer: &'a mut Vec<u8>,
    /// Each borrowed value, after the offset in `buffer` at which it belongs.
    borrowed: Vec<(usize, &'a [u8])>,
    borrowed_bytes: usize,
}

impl<'a> EncodedGroup<'a> {
    /// Starts an empty group that reuses the memory of `buffer`.
    pub(super) fn new(buffer: &'a mut Vec<u8>) -> Self {
        buffer.clear();
        Self { buffer, borrowed: Vec::new(), borrowed_bytes: 0 }
    }

    pub(super) fn push_borrowed(&mut self, value: &'a [u8]) {
        self.borrowed.push((self.buffer.len(), value));
        self.borrowed_bytes += value.len();
    }

    pub(super) fn bytes(&self) -> u64 {
        (self.buffer.len() + self.borrowed_bytes) as u64
    }

    /// Adds the group to its segment's `parity`, and writes it at `offset`. Returns its size with padding and parity.
    pub(super) fn write(mut self, file: &dyn File, offset: u64, parity: &mut Parity) -> io::Result<u64> {
        self.for_each_part(|part| parity.push(part));
        self.finish_last_page(offset, parity);
        if self.borrowed.is_empty() {
            return file.write_at(offset, self.buffer).map(|()| self.bytes());
        }

        let mut parts = Vec::with_capacity(2 * self.borrowed.len() + 1);
        self.for_each_part(|part| parts.push(part));
        file.write_vectored_at(offset, &parts).map(|()| self.bytes())
    }

    fn for_each_part<'b>(&'b self, mut visit: impl FnMut(&'b [u8])) {
        let mut start = 0;
        for &(end, value) in &self.borrowed {
            visit(&self.buffer[start..end]);
            visit(value);
            start = end;
        }
        visit(&self.buffer[start..]);
    }

    /// Pads the group to the end of a page that it is the first to write, and appends the parity if it has changed. A
    /// partial write to an uncached page would make the page cache read the rest.
    fn finish_last_page(&mut self, offset: u64, parity: &Parity) {
        let start = usize::try_from(offset % PAGE_BYTES as u64).unwrap_or(0);
        let end = start + self.buffer.len() + self.borrowed_bytes;
        let fills_page = end >= PAGE_BYTES;

        if start == 0 || fills_page {
            self.buffer.resize(self.buffer.len() + PAGE_BYTES - end % PAGE_BYTES, 0);
        }
        if fills_page {
            self.buffer.extend_from_slice(parity.page());
        }
    }
}
