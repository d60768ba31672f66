//! Bounds the length of chains.
//!
//! Periods of five minutes, an hour and a day count from the full backup. The first backup of a period absorbs the rows of the
//! past period, and builds on that period's first backup. With a backup every ten seconds, a chain has at most 70 links.

use crate::directory::{
    ChainRows, Directory, DirectoryError, HOUR_MS, Manifest, RowWriter, S3Files, S3Writer, catalog_chain,
};
use rondel_server::backup::Holds;

/// Each is a multiple of the next.
const PERIODS_MS: [u64; 3] = [24 * HOUR_MS, HOUR_MS, HOUR_MS / 12];

/// Makes `new`, which builds on the first of `chain`, absorb the backups that it should.
pub(super) fn absorb(
    directory: &Directory,
    new: Manifest,
    chain: &[Manifest],
) -> Result<Manifest, DirectoryError> {
    let began: Vec<u64> = chain.iter().map(|manifest| manifest.began_ms).collect();
    let absorbed = &chain[..absorbed_count(&began, new.began_ms)];
    let Some(oldest) = absorbed.last() else { return Ok(new) };
    let links: Vec<Manifest> = [new.clone()].into_iter().chain(absorbed.iter().cloned()).collect();

    let mut objects = RowWriter::new(directory);
    let mut values = RowWriter::new(directory);
    for row in ChainRows::new(directory, &links, |_| true).with_deletions() {
        let row = row?;
        if row.holds == Holds::Object { objects.put(row)? } else { values.put(row)? }
    }
    let files = [objects.finish()?, values.finish()?].concat();

    let s3 = new.s3.as_ref().map(|_| merged_s3(directory, &links)).transpose()?;
    Ok(Manifest { after: oldest.after.clone(), files, s3, ..new })
}

fn merged_s3(directory: &Directory, links: &[Manifest]) -> Result<S3Files, DirectoryError> {
    let is_delta = catalog_chain(links).iter().all(|link| link.s3.as_ref().is_some_and(|s3| s3.is_delta));
    let mut writer = S3Writer::new(directory, 0, is_delta)?;
    directory.merged_catalog(links).try_for_each(|row| writer.put_row(row?))?;

    // In this order, every extent keeps its offset.
    let packs = links.iter().rev().flat_map(Manifest::packs).cloned().collect();
    Ok(S3Files { packs, ..writer.finish()? })
}

/// Returns how many links a backup at `now_ms` absorbs, given the times of its chain, newest first.
fn absorbed_count(began: &[u64], now_ms: u64) -> usize {
    let (Some(&newest), Some(&full)) = (began.first(), began.last()) else { return 0 };
    let period = |at_ms: u64, period_ms: u64| at_ms.saturating_sub(full) / period_ms;

    let ended =
        PERIODS_MS.into_iter().find(|period_ms| period(now_ms, *period_ms) > period(newest, *period_ms));
    ended.map_or(0, |period_ms| {
        began.iter().take_while(|at_ms| period(**at_ms, period_ms) == period(newest, period_ms)).count() - 1
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_week_of_backups_every_ten_seconds_has_short_chains() {
        let mut began = vec![7];
        let mut links_max = 0;
        for now_ms in (10_007..7 * 24 * HOUR_MS).step_by(10_000) {
            began.splice(..absorbed_count(&began, now_ms), [now_ms]);
            links_max = links_max.max(began.len());
        }
        assert_eq!((links_max, began.last()), (70, Some(&7)));
    }
}
