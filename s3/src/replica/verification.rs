//! Verifies the data of a replica before the destination acknowledges it again.
//!
//! Rows have checksums, so data is intact if it can be read. A large version takes longer than the source waits for one
//! response. The node therefore remembers how far it has read, and continues when the source retries.

use crate::{Bucket, Error, Store, UploadId, Version, VersionRecord};
use futures_util::TryStreamExt as _;
use parking_lot::{Mutex, MutexGuard};
use rondel_core::proto::boxed;
use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

/// How long one request reads. The source gives up after a minute without a response.
const READ_TIME_MAX: Duration = Duration::from_secs(30);
/// A verification that the source has not continued for this long starts again.
const PAUSE_MAX: Duration = Duration::from_mins(10);
/// Far more than the large versions that all nodes of a source send at once.
const UNFINISHED_MAX: usize = 4_096;

/// The unfinished verifications of a node: for each upload, the number of intact bytes, and when they were read.
#[derive(Default)]
pub(crate) struct VerifiedPrefixes(Mutex<BTreeMap<UploadId, (u64, Instant)>>);

impl VerifiedPrefixes {
    fn take(&self, upload: UploadId, now: Instant) -> u64 {
        self.recent(now).remove(&upload).map_or(0, |(bytes, _)| bytes)
    }

    fn record(&self, upload: UploadId, bytes: u64, now: Instant) {
        let mut prefixes = self.recent(now);
        if prefixes.len() < UNFINISHED_MAX {
            prefixes.insert(upload, (bytes, now));
        }
    }

    fn recent(&self, now: Instant) -> MutexGuard<'_, BTreeMap<UploadId, (u64, Instant)>> {
        let mut prefixes = self.0.lock();
        prefixes.retain(|_, (_, read_at)| now < *read_at + PAUSE_MAX);
        prefixes
    }
}

impl Store {
    /// Whether `held` is the object of `record`, and some of its data is lost. Only then may a source replace the data.
    #[boxed]
    pub(super) async fn is_damaged(
        &self,
        bucket: &Bucket,
        key: &str,
        held: &Version,
        record: &VersionRecord,
    ) -> Result<bool, Error> {
        let size = record.size;
        let is_same =
            held.object.as_ref().is_some_and(|it| Some(&it.etag) == record.etag.as_ref() && it.size == size);
        if !is_same {
            return Ok(false);
        }

        let env = self.env();
        let mut verified = held.upload().map_or(0, |upload| self.0.verified.take(upload, env.now()));
        let read = async {
            let mut data = self.read_unmetered(bucket, key, held, verified..size).await?;
            while let Some(bytes) = data.try_next().await? {
                verified += bytes.len() as u64;
            }
            Ok(())
        };
        let outcome = env.timeout(READ_TIME_MAX, read).await;

        let verdict = match outcome {
            Ok(Ok(())) => return Ok(false),
            Ok(Err(Error::MissingData(_))) => Ok(true),
            Ok(Err(error)) => Err(error),
            Err(_) => Err(Error::Unavailable(format!(
                "{verified} of the replica's {size} bytes are verified so far"
            ))),
        };
        if let Some(upload) = held.upload().filter(|_| verified > 0) {
            self.0.verified.record(upload, verified, env.now());
        }
        verdict
    }
}
