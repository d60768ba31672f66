//! Finds where the next window of a [descending scan](crate::descending) starts in the runs.

use super::{
    block::Block,
    set::{Run, RunSet},
};
use crate::{StoreError, descending::RewindBudget, stamp::Stamp};
use bytes::Bytes;
use std::ops::Range;

impl RunSet {
    /// Returns the lowest key in `keys` from which on no run exceeds `budget`. Rows before `since` are free. Blocks.
    pub(crate) fn rewind(
        &self,
        mut keys: Range<Bytes>,
        budget: RewindBudget,
        since: Stamp,
    ) -> Result<Bytes, StoreError> {
        // The newest runs usually have the highest keys, which spares reading the others.
        for run in self.0.iter().rev() {
            if let Some(start) = run.rewind(&keys, budget, since)? {
                keys.start = start;
            }
        }
        Ok(keys.start)
    }
}

impl Run {
    fn rewind(
        &self,
        keys: &Range<Bytes>,
        mut budget: RewindBudget,
        since: Stamp,
    ) -> Result<Option<Bytes>, StoreError> {
        let floor = &(&keys.start).max(&self.floor)[..];
        let files = self.files.iter().take(self.seek(&keys.end) + 1).rev();
        let sections = files.flat_map(|file| {
            let count = file.sections.partition_point(|section| *section.first < *keys.end);
            file.sections[..count].iter().rev().map(move |section| (file, section))
        });
        let sections = sections.take_while(|(_, section)| *section.last >= *floor);

        let mut key = Vec::new();
        for (file, section) in sections.filter(|(_, section)| section.stamp >= since) {
            let index = file.index::<StoreError>(section)?;
            let numbers = (index.block_of(floor)..=index.block_of(&keys.end)).rev();

            for number in numbers.filter(|number| index.stamp(*number) >= since) {
                let extent = index.extent(section, number);
                let block =
                    file.block::<StoreError>(section, extent.start, || file.read(extent, Block::decode))?;

                for row in (block.seek(floor, &mut key)..block.seek(&keys.end, &mut key)).rev() {
                    let bytes = usize::try_from(block.row_bytes(row)).unwrap_or(usize::MAX);
                    if block.stamp(row, &mut key) >= since && budget.spend(1, bytes) {
                        block.key(row, &mut key);
                        return Ok(Some(key.into()));
                    }
                }
            }
        }
        Ok(None)
    }
}
