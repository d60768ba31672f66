//! Encodes a chunk in the buffer that receives its data, so that the data is not copied again.
//!
//! The archive of a [`Chunk`] is its key, unless that is inline, then its data, and then a root of four 32-bit words: the key's
//! length and offset, and the data's offset and length. Offsets point backwards from the root. The format is permanent.

use super::Chunk;
use rondel_core::proto::{Msg, Wire as _};

const ROOT_BYTES: usize = 16;

/// The archive of a chunk whose data is still arriving.
pub(crate) struct ChunkBuffer {
    archive: Vec<u8>,
    data_start: usize,
    /// The root of the same chunk without data.
    root: [u8; ROOT_BYTES],
}

impl ChunkBuffer {
    /// Returns a buffer with room for `len` bytes of the object `key`.
    pub(crate) fn new(key: &str, len: usize) -> Self {
        let empty = Chunk { key: key.to_owned(), bytes: Vec::new() }.encode();
        let (key, root) = empty.split_last_chunk().expect("an archive ends with its root");

        let mut archive = Vec::with_capacity(empty.len() + len);
        archive.extend_from_slice(key);
        Self { archive, data_start: key.len(), root: *root }
    }

    pub(crate) fn size(&self) -> usize {
        self.archive.len() - self.data_start
    }

    pub(crate) fn data_mut(&mut self) -> &mut [u8] {
        &mut self.archive[self.data_start..]
    }

    pub(crate) fn append(&mut self, data: &[u8]) {
        self.archive.extend_from_slice(data);
    }

    pub(crate) fn finish(mut self) -> Msg<Chunk> {
        let size = i32::try_from(self.size()).expect("an archive is smaller than 2 GiB");
        let is_key_inline = self.data_start == 0;
        let changes = [0, if is_key_inline { 0 } else { -size }, -size, size];

        for (word, change) in self.root.as_chunks().0.iter().zip(changes) {
            self.archive.extend((i32::from_le_bytes(*word) + change).to_le_bytes());
        }
        Msg::from_bytes(self.archive.into()).expect("the root points to the key and the data")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::chunk::WriteChunk;

    #[test]
    fn the_buffer_becomes_the_archive_of_the_row_and_the_message_without_a_copy() {
        for key_len in (0..=10).chain([63, 64, 1_024]) {
            for len in [0, 1, 7, 70_001] {
                let chunk = Chunk { key: "k".repeat(key_len), bytes: (0..=250).cycle().take(len).collect() };
                let mut buffer = ChunkBuffer::new(&chunk.key, len);
                let address = buffer.archive.as_ptr();
                chunk.bytes.chunks(1_000).for_each(|frame| buffer.append(frame));

                let archive = buffer.finish().bytes().clone();
                assert_eq!(archive.as_ptr(), address);
                assert_eq!(archive, chunk.encode());
                assert_eq!(archive, WriteChunk { chunk }.encode());
            }
        }
    }
}
