//! The scrubber's checkpoint, from which an interrupted pass resumes after a restart.
//!
//! ```text
//! CRC32 of the rest u32 | data file u32 | last verified key
//! ```
//!
//! A second file has a record for each verified segment: `CRC32 of the rest u32 | segment u64 | intact end u32`.
//!
//! Integers are little-endian. The files exist only during a pass, and are never synced: a lost or torn checkpoint only
//! repeats work.

use super::{ScrubPlace, VerifiedSegments};
use bytes::{Buf, Bytes};
use rondel_env::{Disk, Env};
use std::{
    io,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

/// Minimum pause between two checkpoints. A shorter pass writes none.
const SAVE_EVERY: Duration = Duration::from_secs(2);
/// Fits the records of a million segments.
const FILE_BYTES_MAX: u64 = 16 << 20;
/// The extension of the file of verified segments.
const SEGMENTS: &str = "segments";
const RECORD_BYTES: usize = 16;

/// The checkpoint file of one store.
pub(super) struct Checkpoint {
    env: Env,
    path: PathBuf,
    /// When to save next, or `None` between passes.
    due_at: Option<Instant>,
    may_exist: bool,
    /// The records that are not yet in the file of segments.
    unsaved_segments: Vec<u8>,
}

impl Checkpoint {
    pub(super) fn new(env: &Env, directory: &Path) -> Self {
        Self {
            env: env.clone(),
            path: directory.join("scrub.checkpoint"),
            due_at: None,
            may_exist: false,
            unsaved_segments: Vec::new(),
        }
    }

    /// Returns the place at which the last pass was interrupted.
    pub(super) async fn load(&mut self) -> Option<ScrubPlace> {
        let bytes = self.on_disk(read).await?;
        self.may_exist = true;
        decode(bytes)
    }

    /// Returns the segments that an interrupted pass has verified.
    pub(super) async fn load_segments(&mut self) -> VerifiedSegments {
        let records = self.on_disk(|disk, path| read(disk, &path.with_extension(SEGMENTS))).await;
        self.may_exist |= records.is_some();

        let decode = |mut record: &[u8]| {
            (record.get_u32_le() == crc32fast::hash(record))
                .then(|| (record.get_u64_le(), record.get_u32_le()))
        };
        VerifiedSegments(
            records
                .unwrap_or_default()
                .as_chunks::<RECORD_BYTES>()
                .0
                .iter()
                .filter_map(|record| decode(record))
                .collect(),
        )
    }

    /// Records that a segment is intact up to `end`.
    pub(super) async fn add_segment(&mut self, number: u64, end: u32) {
        let fields = [&number.to_le_bytes()[..], &end.to_le_bytes()].concat();
        self.unsaved_segments.extend(crc32fast::hash(&fields).to_le_bytes());
        self.unsaved_segments.extend(fields);
        self.save_segments_if_due().await;
    }

    /// Returns whether a checkpoint was due.
    async fn save_segments_if_due(&mut self) -> bool {
        let now = self.env.now();
        if now < *self.due_at.get_or_insert(now + SAVE_EVERY) {
            return false;
        }
        self.due_at = Some(now + SAVE_EVERY);
        self.may_exist = true;

        let records = std::mem::take(&mut self.unsaved_segments);
        if !records.is_empty() {
            self.on_disk(move |disk, path| {
                let file = disk.open(&path.with_extension(SEGMENTS), true)?;
                file.write_at(file.len()?.next_multiple_of(RECORD_BYTES as u64), &records)
            })
            .await;
        }
        true
    }

    /// Records the scrubber's next place if a checkpoint is due.
    pub(super) async fn advance(&mut self, place: &ScrubPlace) {
        if !self.save_segments_if_due().await {
            return;
        }

        let bytes = encode(place);
        self.on_disk(move |disk, path| {
            let file = disk.open(path, true)?;
            file.write_at(0, &bytes)?;
            file.set_len(bytes.len() as u64)
        })
        .await;
    }

    /// Records that the pass is complete.
    pub(super) async fn clear(&mut self) {
        self.due_at = None;
        self.unsaved_segments.clear();
        if std::mem::take(&mut self.may_exist) {
            self.on_disk(|disk, path| disk.remove(&path.with_extension(SEGMENTS))).await;
            self.on_disk(|disk, path| disk.remove(path)).await;
        }
    }

    /// Runs an operation on the file. The scrubber continues after an error, and the log reports a failing disk.
    async fn on_disk<T: Send + 'static>(
        &self,
        operation: impl FnOnce(&dyn Disk, &Path) -> io::Result<T> + Send + 'static,
    ) -> Option<T> {
        let disk = self.env.disk();
        let path = self.path.clone();
        self.env.block(move || operation(&*disk, &path)).await.ok()?.ok()
    }
}

fn read(disk: &dyn Disk, path: &Path) -> io::Result<Bytes> {
    let file = disk.open(path, false)?;
    let mut bytes = vec![0; usize::try_from(file.len()?.min(FILE_BYTES_MAX)).map_err(io::Error::other)?];
    file.read_at(0, &mut bytes)?;
    Ok(bytes.into())
}

fn encode(place: &ScrubPlace) -> Vec<u8> {
    let file = u32::try_from(place.file).unwrap_or(u32::MAX);
    let body = [&file.to_le_bytes()[..], place.after.as_deref().unwrap_or_default()].concat();
    [&crc32fast::hash(&body).to_le_bytes()[..], &body].concat()
}

fn decode(mut bytes: Bytes) -> Option<ScrubPlace> {
    if bytes.try_get_u32_le().ok()? != crc32fast::hash(&bytes) {
        return None;
    }
    let file = usize::try_from(bytes.try_get_u32_le().ok()?).ok()?;
    Some(ScrubPlace { file, after: Some(bytes).filter(|key| !key.is_empty()) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_torn_or_corrupt_checkpoint_is_ignored() {
        let place = ScrubPlace { file: 3, after: Some(Bytes::from_static(b"key")) };
        let bytes = encode(&place);
        assert_eq!(decode(bytes.clone().into()), Some(place));

        for at in 0..bytes.len() {
            let mut flipped = bytes.clone();
            flipped[at] ^= 1;
            assert_eq!(decode(flipped.into()), None);
            assert_eq!(decode(Bytes::copy_from_slice(&bytes[..at])), None);
        }
    }
}
