//! Backup and restore of consistent buckets.
//!
//! A backup reads each key as a register, since one replica's row may never have been committed. An item in a backup is the
//! key's fencing token, as 8 little-endian bytes, followed by its encoded [`Content`].

use super::ConsistentObject;
use crate::{
    client::Client, content::Content, error::PutError, index, restore::Restored, rewind::KeyRewind,
    waves::read_in_waves,
};
use bytes::Bytes;
use futures_util::stream::{self, Stream, StreamExt as _, TryStreamExt as _};
use rondel_buckets::{Bucket, BucketType, Located, NameError, RewindVerdict, keys_field, parts};
use rondel_core::{
    message,
    proto::{Msg, Wire, id::RequestId},
    register::{Alter, Draft, RegisterError, Registers},
    request::{IndexQuery, RequestError, ScanPlan},
    transaction::Snapshot,
    vnode::Refusal,
};
use std::{collections::BTreeMap, sync::Arc};

/// The number of keys in a page of the key index.
const PAGE_KEYS: usize = 1_000;
/// The most keys that a backup reads concurrently.
const READS_AT_ONCE: usize = 16;
const TOKEN_BYTES: usize = size_of::<u64>();
/// The upper half of the request id of a restored or rewound value. It tells that value from an equal one of a client.
const RESTORER: u128 = 0xFFFF_FFFF_7265_7764 << 64;

/// Writes a value of a backup if the key has none or `replace` is set, and replies whether the key was restored.
#[message(id = 2, reply = bool, released = none)]
pub(super) struct ConsistentRestore {
    content: Content,
    ttl_ms: Option<u64>,
    /// The value's token in the backup.
    token: u64,
    request: RequestId,
    replace: bool,
}

impl Alter<ConsistentObject> for ConsistentRestore {
    fn alter(restore: &Msg<Self>, draft: &mut Draft<'_, ConsistentObject>) -> Result<bool, Refusal> {
        let Self { content, ttl_ms, token, request, replace } = restore.to_owned();
        if let Some(held) = draft.value() {
            // A repeated restore must not invalidate the contexts that clients have read since the first.
            let is_restored =
                draft.token() >= Some(token) && Content::decode(&held.sibling.content) == content;
            if is_restored || !replace {
                return Ok(false);
            }
        }
        let object = ConsistentObject::written(draft, request, content, ttl_ms);
        draft.set(&object);
        Ok(true)
    }
}

/// Writes or deletes a value if the key still has `token`, and replies whether it has.
#[message(id = 6, reply = bool, released = none)]
pub(super) struct ConsistentRewind {
    token: Option<u64>,
    content: Option<Content>,
    request: RequestId,
}

impl Alter<ConsistentObject> for ConsistentRewind {
    fn alter(rewind: &Msg<Self>, draft: &mut Draft<'_, ConsistentObject>) -> Result<bool, Refusal> {
        let Self { token, content, request } = rewind.to_owned();
        if draft.token() != token {
            return Ok(false);
        }
        match content {
            Some(content) => {
                let object = ConsistentObject::written(draft, request, content, None);
                draft.set(&object);
            }
            None => draft.delete(),
        }
        Ok(true)
    }
}

impl ConsistentObject {
    /// Returns the value in an item of [`Client::back_up_consistent`], or `None` if the item is malformed.
    #[must_use]
    pub fn content_in_backup(item: &Bytes) -> Option<Content> {
        decode_item(item).map(|(_, content)| content)
    }

    /// Returns the fencing token in an item of [`Client::back_up_consistent`], or `None` if the item is truncated.
    #[must_use]
    pub fn token_in_backup(item: &[u8]) -> Option<u64> {
        item.first_chunk().copied().map(u64::from_le_bytes)
    }
}

impl Client {
    /// Streams the row keys and items of all consistent bucket types whose `n_val` is `n`, in batches. The stream has every
    /// write that was acknowledged before the call, but may have part of a transaction. After an error it is incomplete.
    /// It continues after an error that names a [corrupt key](RequestError::corrupt_key).
    pub fn back_up_consistent(
        &self,
        n: u8,
    ) -> impl Stream<Item = Result<Vec<(Bytes, Bytes)>, RequestError>> + Send + use<> {
        self.scan_types(Some(n), None)
    }

    /// As [`Client::back_up_consistent`], for all consistent bucket types. If [`Snapshot::finish`] succeeds afterwards, the
    /// stream had each transaction wholly or not at all.
    pub fn back_up_snapshot(
        &self,
        snapshot: &Arc<Snapshot>,
    ) -> impl Stream<Item = Result<Vec<(Bytes, Bytes)>, RequestError>> + Send + use<> {
        self.scan_types(None, Some(snapshot))
    }

    /// As [`Client::back_up_snapshot`], for the keys that may have changed. A deleted key has an empty item. `since` restricts
    /// a plan by [`ScanPlan::changed_since`].
    ///
    /// # Errors
    /// As [`Registers::list_changed`](rondel_core::register::Registers::list_changed).
    pub fn back_up_changes(
        &self,
        snapshot: &Arc<Snapshot>,
        since: impl FnOnce(ScanPlan) -> ScanPlan,
    ) -> Result<rondel_core::request::EncodedRows, RequestError> {
        let types = self.buckets.types().into_iter().filter(|kind| kind.active && kind.props.is_consistent());
        let n_vals: BTreeMap<Bytes, u8> = types.map(|kind| (kind.name.clone(), kind.props.n_val)).collect();
        if n_vals.is_empty() {
            return Ok(Box::pin(stream::empty()));
        }
        let registers = self.registers()?.clone();
        let all = n_vals.values().copied().collect();
        let n_of = move |row: &[u8]| n_vals.get(parts(row)?[0]).copied();
        let pages = registers.list_changed(since(ScanPlan::new(all, n_of.clone())))?;

        let snapshot = Arc::clone(snapshot);
        let rows = pages.map_ok(|page| stream::iter(page).map(|(row, _)| Ok(row))).try_flatten();
        let reads = rows.map(move |row: Result<Bytes, RequestError>| {
            let n = row.as_ref().ok().and_then(|row| n_of(row)).unwrap_or_default();
            let source = Source { registers: registers.clone().n(n), snapshot: Some(Arc::clone(&snapshot)) };
            async move {
                let row = row?;
                let found = read_item(source, Ok(row.clone())).await?;
                Ok(if found.is_empty() { vec![(row, Bytes::new())] } else { found })
            }
        });
        Ok(Box::pin(run_reads(reads)))
    }

    /// Rewinds a consistent key, and returns whether this attempt or an earlier one did. If not, a client has written it since.
    ///
    /// # Errors
    /// [`PutError`], also if either value expires: it may be a lock, whose holder a rewind can't inform. Trying again is
    /// harmless.
    pub async fn rewind_consistent(&self, row: &[u8], rewind: &KeyRewind) -> Result<bool, PutError> {
        let step = self.read_consistent_step(row, rewind).await?;
        if step.verdict != RewindVerdict::Due {
            return Ok(step.verdict == RewindVerdict::Reached && !rewind.is_first);
        }

        let rewound = step.registers.alter(&step.row, &step.write).await;
        Ok(rewound.map_err(RegisterError::into_request_error)?)
    }

    /// Returns what [`Client::rewind_consistent`] would find, and changes nothing.
    ///
    /// # Errors
    /// As [`Client::rewind_consistent`].
    pub async fn check_consistent_rewind(
        &self,
        row: &[u8],
        rewind: &KeyRewind,
    ) -> Result<RewindVerdict, PutError> {
        Ok(self.read_consistent_step(row, rewind).await?.verdict)
    }

    async fn read_consistent_step(&self, row: &[u8], rewind: &KeyRewind) -> Result<RegisterStep, PutError> {
        let (bucket, key) = crate::restore::bucket_of(row)?;
        let Located { row, props, .. } = self.buckets.locate(&bucket, key)?;
        if !props.is_consistent() {
            return Err(refused("its bucket type is strongly consistent only in the backup").into());
        }
        let decode = |item: &Bytes| match decode_item(item) {
            None if !item.is_empty() => Err(refused("its value in the backup is malformed")),
            Some((_, content)) if content.expires_at_ms.is_some() => {
                Err(refused("it expires, and may be a lock; `backup restore --replace` overwrites it"))
            }
            decoded => Ok(decoded.unzip()),
        };
        let (from_token, from) = decode(&rewind.from)?;
        let (_, to) = decode(&rewind.to)?;

        let registers = self.registers_for(&props, None)?;
        let held = registers.get(&row).await.map_err(RegisterError::into_request_error)?;
        let token = held.as_ref().map(|held| held.token);
        let is_restored =
            held.as_ref().is_some_and(|held| held.value.sibling.request.0 >> 64 == RESTORER >> 64);
        let content = held.map(|held| held.value.sibling.content);

        let verdict = if content == to {
            RewindVerdict::Reached
        } else if content == from && (token == from_token || is_restored) {
            RewindVerdict::Due
        } else {
            RewindVerdict::Changed
        };
        let write = ConsistentRewind { token, content: to, request: self.new_restorer_id() };
        Ok(RegisterStep { verdict, registers, row, write })
    }

    fn new_restorer_id(&self) -> RequestId {
        RequestId(RESTORER | self.service.new_request_id().0 & u128::from(u64::MAX))
    }

    /// Scans the active consistent types, or only those whose `n_val` is `n`.
    fn scan_types(
        &self,
        n: Option<u8>,
        snapshot: Option<&Arc<Snapshot>>,
    ) -> impl Stream<Item = Result<Vec<(Bytes, Bytes)>, RequestError>> + Send + use<> {
        let is_meant = |kind: &BucketType| {
            kind.active && kind.props.is_consistent() && n.is_none_or(|n| kind.props.n_val == n)
        };
        let scan = |kind: BucketType| {
            let source =
                Source { registers: self.registers_for(&kind.props, None)?, snapshot: snapshot.cloned() };
            Ok(scan_type(source, &kind.name))
        };
        let scans: Vec<Result<_, RequestError>> =
            self.buckets.types().into_iter().filter(is_meant).map(scan).collect();
        stream::iter(scans).try_flatten()
    }

    /// Restores an item of [`Client::back_up_consistent`] under a new token, if the key has no value, or has another and `replace` is set. The
    /// value keeps its expiry time, and commit hooks do not run. A dry run only reports the outcome.
    ///
    /// Call [`Operator::raise_register_tokens`](rondel_core::node::Operator::raise_register_tokens) first, or tokens may go back.
    ///
    /// # Errors
    /// [`PutError`]. Trying again is harmless.
    pub async fn restore_consistent(
        &self,
        row: &[u8],
        item: Bytes,
        replace: bool,
        dry_run: bool,
    ) -> Result<Restored, PutError> {
        let [kind, name, key] = parts(row).ok_or(NameError::EmptyKey)?;
        let bucket = Bucket::typed(Bytes::copy_from_slice(kind), Bytes::copy_from_slice(name))?;
        let (token, content) =
            decode_item(&item).ok_or_else(|| refused("its value in the backup is malformed"))?;
        index::check(row, &content)?;
        let ttl_ms = content.expires_at_ms.map(|at_ms| at_ms.saturating_sub(self.now_ms()));
        if ttl_ms == Some(0) {
            return Ok(Restored::Nothing);
        }
        let Located { row, props, .. } = match self.buckets.locate(&bucket, key) {
            // The real restore creates the bucket type first.
            Err(NameError::UnknownType(_)) if dry_run => return Ok(Restored::Done),
            located => located?,
        };
        if !props.is_consistent() {
            return Err(refused("its bucket type is strongly consistent only in the backup").into());
        }
        let registers = self.registers_for(&props, None)?;
        let is_restored = if dry_run {
            let differs = |held: ConsistentObject| replace && held.sibling.content != content;
            registers.get(&row).await.map(|held| held.is_none_or(|held| differs(held.value)))
        } else {
            let request = self.new_restorer_id();
            registers.alter(&row, &ConsistentRestore { content, ttl_ms, token, request, replace }).await
        };
        Ok(if is_restored.map_err(RegisterError::into_request_error)? {
            Restored::Done
        } else {
            Restored::Stays
        })
    }
}

/// A consistent key compared with a step of a rewind, and the write that applies the step.
struct RegisterStep {
    verdict: RewindVerdict,
    registers: Registers<ConsistentObject>,
    row: Bytes,
    write: ConsistentRewind,
}

/// The registers of a bucket type, and the snapshot through which a scan reads them, if any.
#[derive(Clone)]
struct Source {
    registers: Registers<ConsistentObject>,
    snapshot: Option<Arc<Snapshot>>,
}

/// Pages through the key index of a bucket type, and reads each key.
fn scan_type(
    source: Source,
    kind: &[u8],
) -> impl Stream<Item = Result<Vec<(Bytes, Bytes)>, RequestError>> + Send + use<> {
    let first = IndexQuery { field: keys_field(kind).into(), limit: PAGE_KEYS, ..IndexQuery::default() };
    let pages = stream::try_unfold(Some((source.clone(), first)), |next| async move {
        let Some((source, query)) = next else { return Ok::<_, RequestError>(None) };
        let page = match &source.snapshot {
            Some(snapshot) => snapshot.query(&source.registers, &query).await?,
            None => source.registers.query(&query).await?,
        };

        let after = page.entries.last().filter(|_| page.more).cloned();
        let next = after.map(|after| (source, IndexQuery { after: Some(after), ..query }));
        let rows: Vec<Result<Bytes, RequestError>> =
            page.entries.into_iter().map(|entry| Ok(entry.key)).collect();
        Ok(Some((stream::iter(rows), next)))
    });
    let reads = pages.try_flatten().map(move |row| read_item(source.clone(), row));
    run_reads(reads)
}

fn run_reads<F>(reads: impl Stream<Item = F>) -> impl Stream<Item = F::Output>
where
    F: Future<Output = Result<Vec<(Bytes, Bytes)>, RequestError>>,
{
    let bytes_of = |read: &F::Output| read.iter().flatten().map(|(_, item)| item.len()).sum();
    read_in_waves(reads, READS_AT_ONCE, bytes_of).flat_map(stream::iter)
}

/// Returns a row with its item, or nothing if the key was deleted after it was listed.
async fn read_item(
    source: Source,
    row: Result<Bytes, RequestError>,
) -> Result<Vec<(Bytes, Bytes)>, RequestError> {
    let row = row?;
    let found = match &source.snapshot {
        Some(snapshot) => snapshot.get(&source.registers, &row).await,
        None => source.registers.get(&row).await,
    };

    let found = found.map_err(|error| match error {
        RegisterError::LostMajority { partition } => RequestError::corrupt_row(partition, &row),
        error => error.into_request_error(),
    })?;
    Ok(found.map(|found| (row, encode_item(found.token, &found.value.sibling.content))).into_iter().collect())
}

fn encode_item(token: u64, content: &Content) -> Bytes {
    [&token.to_le_bytes()[..], &content.encode()].concat().into()
}

fn decode_item(item: &Bytes) -> Option<(u64, Content)> {
    let token = ConsistentObject::token_in_backup(item)?;
    let content = Msg::<Content>::from_bytes(item.slice(TOKEN_BYTES..)).ok()?.to_owned();
    (!content.tombstone).then_some((token, content))
}

fn refused(why: &str) -> RequestError {
    RequestError::Refused(why.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn an_item_begins_with_its_token_and_is_never_a_tombstone() {
        let content = Content { expires_at_ms: Some(5), ..Content::text("ann") };
        let item = encode_item(0x0102, &content);
        assert_eq!(item[..TOKEN_BYTES], [2, 1, 0, 0, 0, 0, 0, 0]);
        assert_eq!(decode_item(&item), Some((0x0102, content)));
        assert_eq!(decode_item(&encode_item(1, &Content::tombstone())), None);
    }

    proptest! {
        #[test]
        fn a_short_item_is_malformed(item in prop::collection::vec(any::<u8>(), 0..2 * TOKEN_BYTES)) {
            prop_assert_eq!(decode_item(&item.into()), None);
        }
    }
}
