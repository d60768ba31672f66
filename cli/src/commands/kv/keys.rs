//! Spills listed keys to an anonymous temporary file. A listing is faster than the reads that follow it, and may not
//! fit in memory.

use anyhow::Context;
use bytes::Bytes;
use std::{
    fs::File,
    io::{self, BufReader, BufWriter, Read, Seek, SeekFrom, Write},
};

/// Appends keys to the temporary file.
pub(super) struct KeyWriter {
    file: BufWriter<File>,
    count: u64,
}

impl KeyWriter {
    /// # Errors
    /// The temporary file cannot be created.
    pub(super) fn new() -> anyhow::Result<Self> {
        let file = tempfile::tempfile().context("cannot keep the keys in a temporary file")?;
        Ok(Self { file: BufWriter::new(file), count: 0 })
    }

    pub(super) fn put(&mut self, key: &[u8]) -> io::Result<()> {
        self.file.write_all(&(key.len() as u64).to_le_bytes())?;
        self.file.write_all(key)?;
        self.count += 1;
        Ok(())
    }

    /// Discards all keys, before the listing is retried.
    pub(super) fn clear(&mut self) -> io::Result<()> {
        self.file.seek(SeekFrom::Start(0))?;
        self.file.get_ref().set_len(0)?;
        self.count = 0;
        Ok(())
    }

    /// Returns the keys in the order in which they were written.
    pub(super) fn finish(mut self) -> io::Result<impl Iterator<Item = io::Result<Bytes>> + use<>> {
        self.file.seek(SeekFrom::Start(0))?;
        let file = self.file.into_inner().map_err(io::IntoInnerError::into_error)?;
        let mut file = BufReader::new(file);
        Ok((0..self.count).map(move |_| {
            let mut length = [0; 8];
            file.read_exact(&mut length)?;
            let length = usize::try_from(u64::from_le_bytes(length)).map_err(io::Error::other)?;
            let mut key = vec![0; length];
            file.read_exact(&mut key)?;
            Ok(key.into())
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_come_back_as_they_were_but_for_those_of_a_listing_that_broke_off() {
        let mut writer = KeyWriter::new().unwrap();
        for number in 0..10_000 {
            writer.put(format!("lost {number}").as_bytes()).unwrap();
        }
        writer.clear().unwrap();
        let keys = [&b"a"[..], b"", b"\xff\n", &[7; 100_000], b"z"];
        keys.iter().for_each(|key| writer.put(key).unwrap());
        let back: Vec<Bytes> = writer.finish().unwrap().collect::<Result<_, _>>().unwrap();
        assert_eq!(back, keys);
    }
}
