//! Reads a bucket's keys as its clients do, from Rondel or from Riak, and returns them as the contents of records.

use super::{LISTING_MS, gave_up, get::distinct, keys::KeyWriter};
use crate::failure::Advise;
use anyhow::Context;
use bytes::Bytes;
use rondel_client::{Client, ConnectionError, Error, RetryPolicy};
use rondel_import::CrdtValue;
use rondel_proto::riak::{
    QuorumArg,
    messages::{
        DtFetchReq, RpbContent, RpbCounterGetReq, RpbCounterGetResp, RpbGetReq, RpbGetResp, RpbListKeysReq,
    },
};
use std::{cell::Cell, io};

/// Riak stores a counter of the default type as an object of this content type.
const RIAK_COUNTER: &[u8] = b"application/riak_counter";

/// A bucket, and how it is read.
#[derive(Debug, Clone)]
pub(super) struct BucketSource {
    /// `None` for the default type.
    pub(super) bucket_type: Option<Bytes>,
    pub(super) bucket: Bytes,
    /// Whether its type holds CRDTs.
    pub(super) has_crdts: bool,
    pub(super) is_riak: bool,
    pub(super) r: Option<QuorumArg>,
    pub(super) timeout_ms: Option<u32>,
    /// Set once a read from all of Riak's replicas has failed.
    pub(super) lacks_replica: Cell<bool>,
}

/// Whether the servers are Riak's, which do not report their time.
pub(super) async fn is_riak(client: &Client) -> bool {
    matches!(client.converse(async |connection, _| connection.passed_ms().await).await, Ok(None))
}

/// Whether every server would fail for this key, while other keys can be read. Riak sends a counter beyond 64 bits malformed.
pub(super) fn is_fault_of_key(error: &Error) -> bool {
    error.is_refusal() && error.cause.is_final() || matches!(error.cause, ConnectionError::Decode(_))
}

/// Returns the distinct values among siblings, oldest first. Rondel sends the newest first, and Riak any order.
pub(super) fn values_by_age(siblings: &[RpbContent]) -> Vec<RpbContent> {
    let mut newest_first = Vec::from_iter(siblings.iter().filter(|it| it.deleted != Some(true)).cloned());
    newest_first.sort_by_key(|content| std::cmp::Reverse((content.last_mod, content.last_mod_usecs)));

    let mut values = distinct(&newest_first);
    values.reverse();
    values
}

impl BucketSource {
    /// Returns a key's siblings, or its CRDT. A counter of the default type is among them only in Riak.
    pub(super) async fn read(&self, client: &Client, key: &Bytes) -> Result<Vec<RpbContent>, Error> {
        // A node of Riak that has just returned may hold two replicas of a key, and so a stale quorum.
        if self.is_riak && self.r.is_none() && !self.lacks_replica.get() {
            let once = client.clone().persisting(RetryPolicy { attempts: 1, despite_refusals: false });
            match (Self { r: Some(QuorumArg::All), ..self.clone() }).read_by_quorum(&once, key).await {
                Err(error) if !is_fault_of_key(&error) => self.lacks_replica.set(true),
                read => return read,
            }
        }
        self.read_by_quorum(client, key).await
    }

    async fn read_by_quorum(&self, client: &Client, key: &Bytes) -> Result<Vec<RpbContent>, Error> {
        if self.has_crdts {
            let value = CrdtValue::fetched(client.call(&self.fetch(key)).await?);
            return Ok(value.iter().map(CrdtValue::to_content).collect());
        }

        let siblings = client.call::<RpbGetResp>(&self.get(key)).await?.content;
        let is_counter = |content: &RpbContent| content.content_type.as_deref() == Some(RIAK_COUNTER);
        match self.is_riak && self.has_legacy_counters() && siblings.iter().any(is_counter) {
            true => Ok(Vec::from_iter(self.read_legacy_counter(client, key).await?)),
            false => Ok(siblings),
        }
    }

    pub(super) fn has_legacy_counters(&self) -> bool {
        self.bucket_type.as_ref().is_none_or(|name| name == rondel_kv::DEFAULT_TYPE)
    }

    pub(super) async fn read_legacy_counter(
        &self,
        client: &Client,
        key: &Bytes,
    ) -> Result<Option<RpbContent>, Error> {
        let RpbGetReq { bucket, key, r, notfound_ok, .. } = self.get(key);
        match client
            .call(&RpbCounterGetReq { bucket, key, r, notfound_ok, ..RpbCounterGetReq::default() })
            .await
        {
            Ok(RpbCounterGetResp { value }) => Ok(value.map(|count| CrdtValue::Counter(count).to_content())),
            // The server or the bucket has no counters. Riak has shown this one.
            Err(error) if error.cause.is_final() && !self.is_riak => Ok(None),
            Err(error) => Err(error),
        }
    }

    pub(super) fn get(&self, key: &Bytes) -> RpbGetReq {
        RpbGetReq {
            bucket: self.bucket.clone(),
            key: key.clone(),
            r#type: self.bucket_type.clone(),
            // Riak would count a replica that has missed the key, and a bucket may ask for only one.
            r: self.r.or(self.is_riak.then_some(QuorumArg::Quorum)).map(QuorumArg::to_wire),
            notfound_ok: self.is_riak.then_some(self.r == Some(QuorumArg::All)),
            timeout: self.timeout_ms,
            ..RpbGetReq::default()
        }
    }

    pub(super) fn fetch(&self, key: &Bytes) -> DtFetchReq {
        let RpbGetReq { bucket, key, r#type, r, notfound_ok, timeout, .. } = self.get(key);
        let r#type = r#type.unwrap_or(Bytes::from_static(rondel_kv::DEFAULT_TYPE));
        DtFetchReq { bucket, key, r#type, r, notfound_ok, timeout, ..DtFetchReq::default() }
    }

    /// Lists the keys into a temporary file, and calls `on_answer` for each part of the listing.
    pub(super) async fn keys<F: Fn()>(
        &self,
        client: &Client,
        on_answer: F,
    ) -> anyhow::Result<impl Iterator<Item = io::Result<Bytes>> + use<F>> {
        let request = RpbListKeysReq {
            bucket: self.bucket.clone(),
            timeout: LISTING_MS,
            r#type: self.bucket_type.clone(),
        };
        let mut keys = KeyWriter::new()?;
        let listed = client.converse(async |connection, _| {
            // A full local disk is not the server's fault, so do not retry.
            if let Err(error) = keys.clear() {
                return Ok(Err(error));
            }
            let mut listing = connection.list_keys(&request).await?;
            while let Some(names) = listing.next().await? {
                on_answer();
                if let Err(error) = names.iter().try_for_each(|name| keys.put(name)) {
                    return Ok(Err(error));
                }
            }
            Ok(Ok(()))
        });

        let kept = listed.await.map_err(gave_up).context("cannot list the keys")?;
        kept.and_then(|()| keys.finish())
            .context("cannot keep the keys in a temporary file")
            .advise(|| "set TMPDIR to a directory with more free space".into())
    }
}
