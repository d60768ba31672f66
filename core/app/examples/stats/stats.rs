//! Real-time statistics, which each partition's vnode keeps in memory.

use rondel_core::prelude::*;
use std::collections::BTreeMap;

#[wire]
#[derive(Copy, Default, PartialEq)]
pub(crate) struct Stat {
    pub(crate) count: u64,
    pub(crate) sum: u64,
}

#[derive(Default)]
pub(crate) struct Stats(BTreeMap<Vec<u8>, Stat>);

#[vnode("stats", state = Memory)]
impl Stats {
    /// Adds a sample to a statistic, and returns the result.
    #[ask(1)]
    pub(crate) fn record(&mut self, sample: u32, ctx: &Ctx) -> Stat {
        let stat = self.0.entry(ctx.key().to_vec()).or_default();
        stat.count += 1;
        stat.sum += u64::from(sample);
        *stat
    }

    #[ask(2)]
    pub(crate) fn stat(&self, ctx: &Ctx) -> Stat {
        self.0.get(&ctx.key()[..]).copied().unwrap_or_default()
    }

    /// Returns the number of samples in one partition.
    #[partition(3)]
    pub(crate) fn samples(&self) -> u64 {
        self.0.values().map(|stat| stat.count).sum()
    }
}

impl Handoff for Stats {
    type Value = Stat;

    fn export(&self, from: &[u8], page: &mut ExportPage<Stat>) -> Result<(), BoxError> {
        page.fill(self.0.range(from.to_vec()..));
        Ok(())
    }

    fn import(&mut self, key: &[u8], stat: Option<Stat>) -> Result<(), BoxError> {
        match stat {
            Some(stat) => self.0.insert(key.to_vec(), stat),
            None => self.0.remove(key),
        };
        Ok(())
    }
}
