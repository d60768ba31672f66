//! Compares one key in both clusters, and gives it in Rondel what it has in Riak.

use super::{listing::ListedBy, state::BucketState};
use crate::commands::kv::{
    crdt,
    put::without_stamps,
    source::{BucketSource, is_fault_of_key, values_by_age},
};
use bytes::Bytes;
use rondel_client::{Client, Connection, ConnectionError, Error};
use rondel_import::CrdtValue;
use rondel_proto::riak::messages::{RpbContent, RpbDelReq, RpbGetReq, RpbPutReq};

/// What a migration has found or done.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum KeyOutcome {
    /// Neither cluster has the key. Riak lists tombstones.
    Absent,
    Equal,
    Copied,
    Deleted,
    /// It differs, for this reason.
    Failed(String),
}

/// The copy of one bucket.
pub(super) struct BucketCopy<'a> {
    pub(super) riak: (&'a Client, &'a BucketSource),
    pub(super) rondel: (&'a Client, BucketSource),
    pub(super) only_verifies: bool,
    pub(super) keeps_siblings: bool,
    pub(super) state: &'a BucketState,
}

impl BucketCopy<'_> {
    /// Fails only if a cluster does not answer.
    pub(super) async fn sync(&self, key: &Bytes, listed: ListedBy) -> Result<KeyOutcome, Error> {
        match self.try_sync(key, listed).await {
            Err(error) if is_fault_of_key(&error) => Ok(KeyOutcome::Failed(error.cause.to_string())),
            outcome => outcome,
        }
    }

    async fn try_sync(&self, key: &Bytes, listed: ListedBy) -> Result<KeyOutcome, Error> {
        let mut wanted = values_by_age(&self.riak.1.read(self.riak.0, key).await?);
        if wanted.len() <= 1 || self.keeps_siblings {
            return self.make_equal(key, listed, wanted).await;
        }

        let newest = wanted.split_off(wanted.len() - 1);
        self.make_equal(key, listed, newest).await?;
        let why = "it has siblings in a bucket that no longer allows them, so Rondel holds only the newest; write it again in Riak";
        Ok(KeyOutcome::Failed(why.into()))
    }

    async fn make_equal(
        &self,
        key: &Bytes,
        listed: ListedBy,
        wanted: Vec<RpbContent>,
    ) -> Result<KeyOutcome, Error> {
        let held =
            if listed.has(ListedBy::RONDEL) { self.read_copy(key, &wanted).await? } else { Vec::new() };
        if is_same(&wanted, &held) {
            return Ok(if wanted.is_empty() { KeyOutcome::Absent } else { KeyOutcome::Equal });
        }

        let written_ms =
            |it: &RpbContent| u64::from(it.last_mod()) * 1000 + u64::from(it.last_mod_usecs()) / 1000;
        let is_foreign =
            |it: &RpbContent| it.last_mod.is_some() && !self.state.was_writing_at(written_ms(it));
        let why = match (wanted.is_empty(), held.is_empty()) {
            (false, true) if self.only_verifies => "Rondel lacks it",
            (true, false) if self.only_verifies => "only Rondel has it",
            _ if self.only_verifies => "it has other values in Rondel",
            _ if held.iter().any(is_foreign) => {
                "it was written in Rondel outside the runs in the state file, so it stays; delete it there to copy it"
            }
            _ => return self.write(key, &wanted, &held).await,
        };
        Ok(KeyOutcome::Failed(why.into()))
    }

    async fn read_copy(&self, key: &Bytes, wanted: &[RpbContent]) -> Result<Vec<RpbContent>, Error> {
        let (client, bucket) = &self.rondel;
        let mut held = values_by_age(&bucket.read(client, key).await?);
        // Rondel keeps such a counter beside the object of its key.
        if bucket.has_legacy_counters() && (held.is_empty() || wanted.is_empty() || crdt_in(wanted).is_some())
        {
            held.extend(bucket.read_legacy_counter(client, key).await?);
        }
        Ok(held)
    }

    async fn write(
        &self,
        key: &Bytes,
        wanted: &[RpbContent],
        held: &[RpbContent],
    ) -> Result<KeyOutcome, Error> {
        let (client, bucket) = &self.rondel;
        let value = crdt_in(wanted);
        let must_delete = match (&value, crdt_in(held)) {
            _ if held.is_empty() => false,
            (Some(CrdtValue::Gset(elements)), Some(CrdtValue::Gset(held))) => !held.is_subset(elements),
            (value, held) => wanted.is_empty() || value.is_some() != held.is_some(),
        };

        // A delete takes the object of a key, or else its counter.
        let has_both =
            held.len() > 1 && held.last().is_some_and(|last| crdt_in(std::slice::from_ref(last)).is_some());
        for _ in 0..usize::from(must_delete) + usize::from(must_delete && has_both) {
            let RpbGetReq { bucket, key, r#type, timeout, .. } = bucket.get(key);
            let delete = RpbDelReq { bucket, key, r#type, timeout, ..RpbDelReq::default() };
            client.converse(async |connection, _| connection.delete(&delete).await).await?;
        }
        if wanted.is_empty() {
            return Ok(KeyOutcome::Deleted);
        }

        let write = async |connection: &mut Connection, attempt| match &value {
            Some(value) => {
                crdt::assign(connection, &bucket.fetch(key), (value, true), (attempt, None)).await.map(drop)
            }
            None => put_siblings(connection, bucket.get(key), wanted, attempt > 1 || !held.is_empty()).await,
        };
        client.converse(write).await?;
        Ok(KeyOutcome::Copied)
    }
}

/// Writes each value with the same causal context, so that together they replace what the key has.
async fn put_siblings(
    connection: &mut Connection,
    get: RpbGetReq,
    values: &[RpbContent],
    may_exist: bool,
) -> Result<(), ConnectionError> {
    let head = RpbGetReq { head: Some(true), deletedvclock: Some(true), ..get };
    let vclock = if may_exist { connection.get(&head).await?.vclock } else { None };

    let RpbGetReq { bucket, key, r#type, timeout, .. } = head;
    let put = RpbPutReq { bucket, key: Some(key), r#type, timeout, vclock, ..RpbPutReq::default() };
    for value in values {
        connection.put(&RpbPutReq { content: without_stamps(value), ..put.clone() }).await?;
    }
    Ok(())
}

fn crdt_in(values: &[RpbContent]) -> Option<CrdtValue> {
    let [only] = values else { return None };
    CrdtValue::of_content(only).ok()?
}

/// Whether both keys have the same values, and the same one is the newest.
fn is_same(riak: &[RpbContent], rondel: &[RpbContent]) -> bool {
    let [riak, rondel] = [riak, rondel].map(|values| Vec::from_iter(values.iter().map(without_stamps)));
    riak.last() == rondel.last()
        && riak.iter().all(|value| rondel.contains(value))
        && rondel.iter().all(|value| riak.contains(value))
}
