//! The first phase of a scrubber pass: verifies the value log segment by segment, in storage order.
//!
//! The result is the length of each segment's intact start. The second phase, which visits the keys, then reads only the
//! values beyond it.

use super::{SLICE_BYTES, checkpoint::Checkpoint, pace};
use crate::{StoreError, log::verification::SegmentCheck, serving::Serving, stored::Place};
use std::collections::BTreeMap;

/// The file offset up to which each segment is intact.
#[derive(Debug, Default)]
pub(crate) struct VerifiedSegments(pub(super) BTreeMap<u64, u32>);

impl VerifiedSegments {
    /// Returns whether a value needs no read of its own. A segment that is newer than the pass is left to the next one.
    pub(super) fn covers(&self, place: Place) -> bool {
        self.0.get(&place.segment).is_none_or(|end| place.offset.saturating_add(place.bytes) <= *end)
    }

    /// Trusts every segment that exists, so that the rows of the missing ones are found without delay.
    pub(super) fn all_but_missing(serving: &Serving) -> Self {
        let missing = serving.view.value_segments().into_iter().filter(|(_, extent)| extent.is_none());
        Self(missing.map(|(number, _)| (number, 0)).collect())
    }

    /// Verifies the segments with live values that an interrupted pass has not verified.
    pub(super) async fn complete(
        &mut self,
        serving: &Serving,
        bytes_per_s: u64,
        checkpoint: &mut Checkpoint,
    ) -> Result<(), StoreError> {
        for (number, extent) in serving.view.value_segments() {
            if self.0.contains_key(&number) {
                continue;
            }

            let end = match extent {
                Some(extent) => verify(serving, SegmentCheck::new(number, extent), bytes_per_s).await?,
                None => 0,
            };
            self.0.insert(number, end);
            checkpoint.add_segment(number, end).await;
        }
        Ok(())
    }
}

async fn verify(serving: &Serving, mut check: SegmentCheck, bytes_per_s: u64) -> Result<u32, StoreError> {
    loop {
        let disk = serving.env.disk();
        let bytes;
        (bytes, check) = serving.in_reader(move |_| Ok((check.read(&*disk, SLICE_BYTES), check))).await?;
        if bytes == 0 {
            return serving.in_reader(move |_| Ok(check.intact_end())).await;
        }
        pace(serving, bytes, bytes_per_s).await;
    }
}
