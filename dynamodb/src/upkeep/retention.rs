//! Removes what is no longer needed: old stream records, and the rows of removed tables, indexes and streams.
//!
//! Each function does one step, and returns the pause until its next.

use super::{RETENTION_PAUSE, STEP_ROWS, SWEEP_PAUSE};
use crate::{
    REQUESTS_AT_ONCE, STREAM_SHARDS, Table, TableError, TableStore,
    item_row::{ItemRow, PENDING},
    keys::{self, BY_KEY},
    outbox::{AGING, PointerRow, ShardAddress, ShardRow},
};
use bytes::Bytes;
use futures_util::future::try_join_all;
use rondel_core::{
    proto::boxed,
    register::Register,
    request::{IndexEntry, IndexRange},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// How long stream records are kept, and how long a sweep is repeated to catch late writes.
const RETENTION_MS: u64 = 24 * 3_600_000;

impl TableStore {
    /// Trims the enabled stream, closes disabled ones, and retires them after a day.
    #[boxed]
    pub(super) async fn retain_streams(&self, table: &Table) -> Result<Duration, TableError> {
        let mut pause = SWEEP_PAUSE;
        for stream in &table.streams {
            match stream.disabled_ms {
                None => pause = pause.min(self.trim_stream(table, stream.id).await?),
                Some(_) if !stream.is_closed => self.close_stream(table, stream.id).await?,
                Some(disabled_ms) if self.is_past_retention(disabled_ms) => {
                    let now_ms = self.env().unix_ms();
                    let retire = |held: &mut Table| {
                        held.retired.extend(
                            held.streams
                                .extract_if(.., |own| own.id == stream.id)
                                .map(|own| (own.id, now_ms)),
                        );
                    };
                    self.record_progress(table, &retire).await?;
                    self.outlast_caches().await;
                    pause = Duration::ZERO;
                }
                Some(_) => {}
            }
        }
        Ok(pause)
    }

    #[boxed]
    pub(super) async fn sweep_retired(&self, table: &Table) -> Result<Duration, TableError> {
        if !table.retired.is_empty() {
            self.outlast_caches().await;
        }
        for &(id, retired_ms) in &table.retired {
            let prefix = keys::prefix(table.id, id);
            if self.sweep::<PointerRow>(&prefix).await? || self.sweep::<ShardRow>(&prefix).await? {
                return Ok(Duration::ZERO);
            }
            if self.is_past_retention(retired_ms) {
                self.record_progress(table, &|held| held.retired.retain(|(own, _)| *own != id)).await?;
            }
        }
        Ok(SWEEP_PAUSE)
    }

    /// The table's streams must be closed, or its items could still have records for them.
    #[boxed]
    pub(super) async fn sweep_deleted(&self, table: &Table) -> Result<Duration, TableError> {
        let prefix = table.id.to_be_bytes();
        self.outlast_caches().await;
        if self.sweep::<ItemRow>(&prefix).await? || self.sweep::<PointerRow>(&prefix).await? {
            return Ok(Duration::ZERO);
        }

        if table.streams.is_empty()
            && table.deleted_ms.is_some_and(|deleted_ms| self.is_past_retention(deleted_ms))
        {
            if self.sweep::<ShardRow>(&prefix).await? {
                return Ok(Duration::ZERO);
            }
            self.rows::<Table>()?.delete(table.row_key()).await?;
        }
        Ok(SWEEP_PAUSE)
    }

    /// Publishes the writes that were acknowledged while the stream was enabled, and then ends its shards.
    async fn close_stream(&self, table: &Table, stream: u64) -> Result<(), TableError> {
        self.outlast_caches().await;

        // A term changes as its outbox is trimmed, so only unverified entries are sure to include every item.
        let mut range = IndexRange::new(PENDING).prefix(table.id.to_be_bytes());
        loop {
            let mut page = self.rows::<ItemRow>()?.range_candidates(&range).await?;
            let keys: BTreeSet<Bytes> =
                page.candidates.iter().map(|candidate| candidate.entry.key.clone()).collect();
            self.deliver(&Vec::from_iter(keys)).await?;

            let Some(last) = page.candidates.pop().filter(|_| page.more) else { break };
            range = range.after(last.entry);
        }

        for shard in 0..STREAM_SHARDS {
            self.change_head(ShardAddress { table: table.id, stream, shard }, &|head| head.is_closed = true)
                .await?;
        }
        let close =
            |held: &mut Table| held.streams.iter_mut().for_each(|own| own.is_closed |= own.id == stream);
        self.record_progress(table, &close).await
    }

    async fn trim_stream(&self, table: &Table, stream: u64) -> Result<Duration, TableError> {
        let rows = self.rows::<ShardRow>()?;
        let prefix = keys::prefix(table.id, stream);
        let before_ms = self.env().passed_ms().saturating_sub(RETENTION_MS);
        let range = IndexRange::new(AGING).gte(&prefix).lt([&prefix[..], &before_ms.to_be_bytes()].concat());
        let page = rows.range(&range.limit(STEP_ROWS)).await?;

        // The horizon moves first, so that a reader gets an error instead of a gap.
        let newest: BTreeMap<u8, Bytes> = page
            .entries
            .iter()
            .map(|entry| (ShardAddress::shard_in(&entry.key), entry.key.clone()))
            .collect();
        for (shard, key) in newest {
            let Some(segment) = rows.get(key).await?.map(|found| found.value) else { continue };
            let advance = |head: &mut ShardRow| {
                if head.trimmed < segment.number {
                    head.trimmed = segment.number;
                    head.trimmed_len = segment.changes.len().try_into().unwrap_or(u16::MAX);
                }
            };
            self.change_head(ShardAddress { table: table.id, stream, shard }, &advance).await?;
        }

        self.delete_rows::<ShardRow>(&page.entries).await?;
        Ok(if page.more { Duration::ZERO } else { RETENTION_PAUSE })
    }

    /// Deletes some of the rows that begin with `prefix`, and returns whether there may be more.
    async fn sweep<R: Register>(&self, prefix: &[u8]) -> Result<bool, TableError> {
        let page = self.rows::<R>()?.range(&IndexRange::new(BY_KEY).prefix(prefix).limit(STEP_ROWS)).await?;
        self.delete_rows::<R>(&page.entries).await?;
        Ok(page.more)
    }

    async fn delete_rows<R: Register>(&self, entries: &[IndexEntry]) -> Result<(), TableError> {
        let rows = self.rows::<R>()?;
        for entries in entries.chunks(REQUESTS_AT_ONCE) {
            let deletes: Vec<_> = entries.iter().map(|entry| rows.delete(entry.key.clone())).collect();
            try_join_all(deletes).await?;
        }
        Ok(())
    }

    fn is_past_retention(&self, since_ms: u64) -> bool {
        self.env().passed_ms() > since_ms.saturating_add(RETENTION_MS)
    }
}
