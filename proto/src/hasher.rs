//! BLAKE3 over many short fields.

/// Positions and digests of ordinary keys fit.
const PENDING_BYTES_MAX: usize = 256;

/// Gives the same hash as [`blake3::Hasher`], whose every update costs as much as a quarter of a block. This one gathers
/// short inputs first.
pub struct BufferedHasher {
    pending: [u8; PENDING_BYTES_MAX],
    pending_bytes: usize,
    /// Has the input before `pending`, if there is any.
    earlier: Option<blake3::Hasher>,
}

impl Default for BufferedHasher {
    #[inline]
    fn default() -> Self {
        Self { pending: [0; PENDING_BYTES_MAX], pending_bytes: 0, earlier: None }
    }
}

impl BufferedHasher {
    /// Appends input.
    #[inline]
    pub fn update(&mut self, bytes: &[u8]) {
        match self.pending.get_mut(self.pending_bytes..self.pending_bytes + bytes.len()) {
            Some(room) => {
                room.copy_from_slice(bytes);
                self.pending_bytes += bytes.len();
            }
            None => self.pass_on(bytes),
        }
    }

    /// Returns the first `N` bytes of the hash.
    ///
    /// # Panics
    /// If `N` exceeds 32.
    #[inline]
    pub fn finish<const N: usize>(&mut self) -> [u8; N] {
        *self.hash().as_bytes().first_chunk().expect("a BLAKE3 hash has 32 bytes")
    }

    fn hash(&mut self) -> blake3::Hash {
        let Some(earlier) = &mut self.earlier else {
            return blake3::hash(&self.pending[..self.pending_bytes]);
        };
        earlier.update(&self.pending[..self.pending_bytes]);
        self.pending_bytes = 0;
        earlier.finalize()
    }

    fn pass_on(&mut self, bytes: &[u8]) {
        let earlier = self.earlier.get_or_insert_default();
        earlier.update(&self.pending[..self.pending_bytes]);
        earlier.update(bytes);
        self.pending_bytes = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hash_does_not_depend_on_how_the_input_is_cut() {
        let input: Vec<u8> = (0..=250).cycle().take(3_000).collect();
        for total_bytes in [0, 1, 255, 256, 257, 1_024, 3_000] {
            for part_bytes in [1, 8, 100, 256, 257, 3_000] {
                let mut hasher = BufferedHasher::default();
                input[..total_bytes].chunks(part_bytes).for_each(|part| hasher.update(part));
                assert_eq!(&hasher.finish::<32>(), blake3::hash(&input[..total_bytes]).as_bytes());
            }
        }
    }
}
