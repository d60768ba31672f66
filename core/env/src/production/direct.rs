//! Reads and writes that bypass Linux's page cache, for the retry after `EIO`.
//!
//! The cache fails a whole page or folio, of up to 2 MiB, for one bad sector. Direct I/O fails only if it touches that
//! sector. The kernel writes back and invalidates the cached range first, so both kinds of access see the same bytes.

use std::{
    fs::{File, OpenOptions},
    io,
    os::{
        fd::AsRawFd as _,
        unix::fs::{FileExt as _, OpenOptionsExt as _},
    },
};

/// The alignment of offsets, lengths and buffers. It suits sectors of 512 bytes and of 4 KiB.
const BLOCK_BYTES: usize = 4096;
/// Bounds the memory of a large read.
const STEP_BYTES: usize = 256 << 10;

/// Fills `out` from `offset`.
pub(super) fn read_at(file: &File, mut offset: u64, mut out: &mut [u8]) -> io::Result<()> {
    let direct = reopen(file)?;
    let mut memory = vec![0; STEP_BYTES + BLOCK_BYTES];
    let buffer = aligned(&mut memory, STEP_BYTES);

    while !out.is_empty() {
        let skipped = usize::try_from(offset % BLOCK_BYTES as u64).map_err(io::Error::other)?;
        let wanted = out.len().min(STEP_BYTES - skipped);
        let blocks = &mut buffer[..(skipped + wanted).next_multiple_of(BLOCK_BYTES)];
        // Only the end of the file makes a direct read short.
        if direct.read_at(blocks, offset - skipped as u64)? < skipped + wanted {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }

        let (filled, rest) = out.split_at_mut(wanted);
        filled.copy_from_slice(&blocks[skipped..skipped + wanted]);
        out = rest;
        offset += wanted as u64;
    }
    Ok(())
}

/// Writes whole blocks. Through the cache, the write of a part of a large page must read the rest of it.
pub(super) fn write_at(file: &File, offset: u64, bytes: &[u8]) -> io::Result<()> {
    if !offset.is_multiple_of(BLOCK_BYTES as u64) || !bytes.len().is_multiple_of(BLOCK_BYTES) {
        return Err(io::ErrorKind::InvalidInput.into());
    }

    let mut memory = vec![0; bytes.len() + BLOCK_BYTES];
    let buffer = aligned(&mut memory, bytes.len());
    buffer.copy_from_slice(bytes);
    reopen(file)?.write_all_at(buffer, offset)
}

/// Opens the same inode, even if it was renamed. Setting the flag on the shared descriptor would affect other threads.
fn reopen(file: &File) -> io::Result<File> {
    let path = format!("/proc/self/fd/{}", file.as_raw_fd());
    OpenOptions::new().read(true).write(true).custom_flags(libc::O_DIRECT).open(path)
}

fn aligned(memory: &mut [u8], len: usize) -> &mut [u8] {
    let start = memory.as_ptr().addr().next_multiple_of(BLOCK_BYTES) - memory.as_ptr().addr();
    &mut memory[start..start + len]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn direct_and_cached_access_see_the_same_bytes() {
        // The system's temporary directory may be a tmpfs, which lacks direct I/O before Linux 6.6.
        let file = tempfile::tempfile_in(env!("CARGO_MANIFEST_DIR")).unwrap();
        let mut bytes: Vec<u8> = (0..=250).cycle().take(2 * STEP_BYTES + 77).collect();
        file.write_all_at(&bytes, 0).unwrap();

        write_at(&file, 8192, &[7; BLOCK_BYTES]).unwrap();
        bytes[8192..][..BLOCK_BYTES].fill(7);
        write_at(&file, 1, &[7; BLOCK_BYTES]).unwrap_err();

        for range in [0..1, 4095..4097, 5..bytes.len(), bytes.len() - 1..bytes.len()] {
            let mut direct = vec![0; range.len()];
            read_at(&file, range.start as u64, &mut direct).unwrap();
            let mut cached = vec![0; range.len()];
            file.read_exact_at(&mut cached, range.start as u64).unwrap();
            assert!(direct == bytes[range.clone()] && cached == direct, "{range:?}");
        }

        let past_the_end = read_at(&file, bytes.len() as u64 - 1, &mut [0; 2]).unwrap_err();
        assert_eq!(past_the_end.kind(), io::ErrorKind::UnexpectedEof);
    }
}
