//! Moves records from the items' outboxes to a shard of a stream, each exactly once and in its item's order.
//!
//! A publisher reads the head, settles its batch, only then reads the outboxes, and replaces the head by compare-and-set.
//! So a record that it finds in an outbox is in no earlier batch.
//!
//! To *settle* a batch is to store it as a segment, and to trim its records from their outboxes. So an item of the
//! newest batch that has no majority stalls its shard. A stream has every write that began after it was enabled, and
//! was acknowledged before it was disabled.

use crate::{
    REQUESTS_AT_ONCE, TableError, TableStore, images,
    item_row::{ItemRow, TrimOutbox},
    keys::{self, BY_KEY, ID_BYTES},
    streams::StoredChange,
};
use bytes::Bytes;
use futures_util::future::{join_all, try_join_all};
use rondel_core::{
    Cluster, message,
    proto::{Msg, boxed, id::Position},
    register::{Alter, Draft, LostWrite, Operations, Register, RegisterError, SalvageOutcome},
    ring::position_of,
    vnode::{Index, Refusal},
    wire,
};

/// The index field of segments. The term is the ids of table and stream, and the time of publication.
pub(crate) const AGING: &[u8] = b"aging";
const HEAD_KEY_BYTES: usize = 2 * ID_BYTES + 1;
/// A batch ends with the item that reaches either bound. With that item's records it stays below 1,000.
const BATCH_BYTES: usize = 1 << 20;
const BATCH_RECORDS: usize = 870;
const CONFLICTS_MAX: usize = 16;
const CONTENDED: TableError = TableError::Throttled("other nodes keep changing the stream's shard");

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ShardAddress {
    pub(crate) table: u64,
    pub(crate) stream: u64,
    pub(crate) shard: u8,
}

/// The head of a shard, or a segment, which is a copy of an earlier head.
#[wire(released = none)]
#[derive(Default)]
pub(crate) struct ShardRow {
    /// The number of the newest batch.
    pub(crate) number: u64,
    /// Never lower than that of the batch before.
    published_ms: u64,
    /// That batch. A head drops it once it is settled.
    pub(crate) changes: Vec<StoredChange>,
    /// The items that the batch came from, with the tokens of their last records.
    sources: Vec<(Vec<u8>, u64)>,
    /// The number and the length of the last batch that was removed for its age.
    pub(crate) trimmed: u64,
    pub(crate) trimmed_len: u16,
    pub(crate) is_closed: bool,
}

/// A compare-and-set that can run on a full disk, since deletes and trims need it. It replies with the new token.
#[message(id = 1, reply = Option<u64>, released = none)]
pub(crate) struct SwapShardRow {
    token: Option<u64>,
    row: ShardRow,
}

impl ShardAddress {
    /// Returns the shard of a head or a segment.
    pub(crate) fn shard_in(key: &[u8]) -> u8 {
        key.get(HEAD_KEY_BYTES - 1).copied().unwrap_or_default()
    }

    pub(crate) fn head(self) -> Vec<u8> {
        [keys::prefix(self.table, self.stream), vec![self.shard]].concat()
    }

    pub(crate) fn segment(self, number: u64) -> Vec<u8> {
        [&self.head()[..], &number.to_be_bytes()].concat()
    }
}

impl Register for ShardRow {
    const NAME: &'static str = "ddb-shards";
    const INDEX_VERSION: u32 = 1;
    const IS_BUILT_IN: bool = true;
    const IS_OPTIONAL: bool = true;

    fn operations(on: &mut Operations<Self>) {
        on.add::<SwapShardRow>();
    }

    /// The rows lie among the shard's items, so that an unavailable partition stalls one shard only.
    fn position(key: &[u8]) -> Position {
        Position(
            keys::shard_position(ShardAddress::shard_in(key)).0
                | position_of(&[key]).0 >> crate::STREAM_SHARDS.ilog2(),
        )
    }

    fn prefix_len(_: &[u8]) -> usize {
        ID_BYTES
    }

    fn index(key: &[u8], row: &Msg<Self>, out: &mut Index) {
        out.add(BY_KEY, key);
        if key.len() > HEAD_KEY_BYTES {
            out.add(AGING, &[&key[..2 * ID_BYTES], &row.published_ms.to_native().to_be_bytes()].concat());
        }
    }

    /// A loss ends the stream.
    async fn salvage(_: &Cluster, _: LostWrite<Self>) -> Result<SalvageOutcome, RegisterError> {
        Ok(SalvageOutcome::Superseded)
    }
}

impl Alter<ShardRow> for SwapShardRow {
    fn alter(message: &Msg<Self>, draft: &mut Draft<'_, ShardRow>) -> Result<Option<u64>, Refusal> {
        let Self { token, row } = message.to_owned();
        if token != draft.token() {
            return Ok(None);
        }
        draft.set(&row);
        Ok(Some(draft.next_token()))
    }
}

impl TableStore {
    /// Publishes the records that these distinct items have for a shard.
    #[boxed]
    pub(crate) async fn publish(&self, address: ShardAddress, keys: Vec<Bytes>) -> Result<(), TableError> {
        let mut outcome = Ok(());
        let mut rest = &keys[..];
        for _ in 0..CONFLICTS_MAX {
            let (mut token, mut head) = self.read_head(address).await?;
            loop {
                let had_batch = self.settle(address, &mut head).await?;
                let taken = self.collect(address, rest, &mut head, &mut outcome).await?;
                if head.is_closed {
                    // These writes were still running when the stream was disabled.
                    self.trim_sources(address, &std::mem::take(&mut head.sources)).await?;
                    head.changes.clear();
                }

                let count = head.changes.len() as u64;
                if count > 0 {
                    head.number += 1;
                    head.published_ms = head.published_ms.max(self.env().unix_ms());
                }
                if count > 0 || had_batch {
                    let Some(swapped) = self.swap_shard_row(address.head(), token, &head).await? else {
                        break;
                    };
                    token = Some(swapped);
                }

                self.0.metrics.stream_records.increment(count);
                rest = &rest[taken..];
                if count == 0 && rest.is_empty() {
                    return outcome;
                }
            }
        }
        Err(CONTENDED)
    }

    /// Changes a shard's head, apart from its batch.
    pub(crate) async fn change_head(
        &self,
        address: ShardAddress,
        change: &(dyn Fn(&mut ShardRow) + Sync),
    ) -> Result<(), TableError> {
        for _ in 0..CONFLICTS_MAX {
            let (token, mut head) = self.read_head(address).await?;
            change(&mut head);
            if self.swap_shard_row(address.head(), token, &head).await?.is_some() {
                return Ok(());
            }
        }
        Err(CONTENDED)
    }

    #[boxed]
    pub(crate) async fn read_head(
        &self,
        address: ShardAddress,
    ) -> Result<(Option<u64>, ShardRow), TableError> {
        let found = self.rows::<ShardRow>()?.get(address.head()).await?;
        Ok(found.map(|found| (Some(found.token), found.value)).unwrap_or_default())
    }

    /// Stores the head's batch as a segment, and removes it from the outboxes and from `head`. Returns whether it had one.
    async fn settle(&self, address: ShardAddress, head: &mut ShardRow) -> Result<bool, TableError> {
        if head.changes.is_empty() {
            return Ok(false);
        }

        let sources = std::mem::take(&mut head.sources);
        // After a conflict, another publisher has stored the same segment.
        self.swap_shard_row(address.segment(head.number), None, head).await?;
        self.trim_sources(address, &sources).await?;
        head.changes.clear();
        Ok(true)
    }

    /// Fills the empty batch of `head`, and returns how many keys it covers. The error of a skipped item goes to `outcome`.
    async fn collect(
        &self,
        address: ShardAddress,
        keys: &[Bytes],
        head: &mut ShardRow,
        outcome: &mut Result<(), TableError>,
    ) -> Result<usize, TableError> {
        let rows = self.rows::<ItemRow>()?;
        let mut taken = 0;
        let mut bytes = 0;
        for keys in keys.chunks(REQUESTS_AT_ONCE) {
            let reads: Vec<_> = keys.iter().map(|key| rows.get(key.clone())).collect();
            for (row, key) in join_all(reads).await.into_iter().zip(keys) {
                if bytes >= BATCH_BYTES || head.changes.len() >= BATCH_RECORDS {
                    return Ok(taken);
                }
                taken += 1;
                let records = row
                    .map_err(TableError::from)
                    .and_then(|row| row.map(|row| row.value.into_records(address.stream)).transpose());
                let Ok(Some(mut records)) = records.map_err(|error| *outcome = Err(error)) else { continue };

                if self.cluster().is_finalized() {
                    images::pack(records.iter_mut().map(|record| &mut record.change), None);
                }
                head.sources.extend(records.last().map(|last| (key.to_vec(), last.token)));
                bytes += records.iter().map(|record| record.change.bytes()).sum::<usize>();
                head.changes.extend(records.into_iter().map(|record| record.change));
            }
        }

        Ok(taken)
    }

    async fn trim_sources(
        &self,
        address: ShardAddress,
        sources: &[(Vec<u8>, u64)],
    ) -> Result<(), TableError> {
        let rows = &self.rows::<ItemRow>()?.frees_room();
        for sources in sources.chunks(4 * REQUESTS_AT_ONCE) {
            let trims = sources.iter().map(|(key, token)| async move {
                rows.alter(key, &TrimOutbox { stream: Some(address.stream), token: *token }).await
            });
            let trims: Vec<_> = trims.collect();
            try_join_all(trims).await?;
        }
        Ok(())
    }

    async fn swap_shard_row(
        &self,
        key: Vec<u8>,
        token: Option<u64>,
        row: &ShardRow,
    ) -> Result<Option<u64>, TableError> {
        Ok(self
            .rows::<ShardRow>()?
            .frees_room()
            .alter(key, &SwapShardRow { token, row: row.clone() })
            .await?)
    }
}
