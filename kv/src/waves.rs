//! Runs many reads of unknown size for a consumer that may pause.
//!
//! A sliding window would leave reads unfinished during a pause, and those keep the memory for their rows from all others.

use futures_util::{
    future::join_all,
    stream::{self, Stream, StreamExt as _},
};

/// A wave has as many reads as results of the previous wave's largest size fit into this.
const WAVE_BYTES: usize = 4 << 20;

/// Runs `reads` in waves of at most `reads_max`, and yields the results of each wave in order. The first has one read.
pub fn read_in_waves<F: Future>(
    reads: impl Stream<Item = F>,
    reads_max: usize,
    bytes_of: fn(&F::Output) -> usize,
) -> impl Stream<Item = Vec<F::Output>> {
    stream::unfold((Box::pin(reads.fuse()), 1), move |(mut reads, count)| async move {
        let mut wave = Vec::with_capacity(count);
        while wave.len() < count
            && let Some(read) = reads.next().await
        {
            wave.push(read);
        }

        let results = join_all(wave).await;
        let largest = results.iter().map(bytes_of).max()?;
        let next_count = (WAVE_BYTES / largest.max(1)).clamp(1, reads_max);
        Some((results, (reads, next_count)))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::{FutureExt as _, future::ready};

    #[test]
    fn waves_shrink_after_a_large_result_and_grow_after_small_ones() {
        let sizes = [1, 2, WAVE_BYTES, 3, 4, 5, 6];
        let waves = read_in_waves(stream::iter(sizes.map(ready)), 3, |bytes| *bytes);
        let waves: Vec<_> = waves.collect().now_or_never().unwrap();
        assert_eq!(waves, [vec![1], vec![2, WAVE_BYTES, 3], vec![4], vec![5, 6]]);
    }
}
