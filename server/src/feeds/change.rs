//! A feed's changes as objects and CRDT values, and their JSON.

use super::BucketFeed;
use crate::{
    data_types,
    operations::Error,
    riak_json::{self, base64, batch},
    services::kind_of,
};
use bytes::Bytes;
use rondel_buckets::{Buckets, bucket_bytes};
use rondel_core::{
    Cluster,
    feed::{FeedError, RawChange, Receipt},
};
use rondel_kv::{Bucket, ConsistentObject, DataType, Fetched, Props};
use serde_json::{Value, json};

/// The state of a key that has changed.
#[derive(Debug, Clone)]
pub(crate) struct Change {
    /// The key within its bucket.
    pub(crate) key: Bytes,
    pub(crate) version: String,
    pub(crate) receipt: Receipt,
    /// The number of failed attempts at this state.
    pub(crate) attempts: u32,
    /// See [`RawChange::sequence`].
    pub(crate) sequence: Option<u64>,
    pub(crate) value: ChangedValue,
}

/// What a read of a changed key would return.
#[derive(Debug, Clone)]
pub(crate) enum ChangedValue {
    /// A deleted or expired object is `None`, or [has only tombstones](Fetched::is_deleted).
    Object(Option<Fetched>),
    /// A deleted CRDT is `None`.
    DataType(DataType, Option<rondel_dt::Fetched>),
}

impl BucketFeed {
    /// Returns changes as a read at `now_ms` would show them.
    pub(crate) fn decode(
        &self,
        cluster: &Cluster,
        buckets: &Buckets,
        changes: &[RawChange],
        now_ms: u64,
    ) -> Result<Vec<Change>, Error> {
        let props = buckets.props(&self.spec.bucket)?;
        let decode = |raw: &RawChange| {
            Ok(Change {
                key: raw.key.slice(bucket_bytes(&raw.key)..),
                version: format!("{:016x}", raw.version),
                receipt: raw.receipt.clone(),
                attempts: raw.attempts,
                sequence: raw.sequence,
                value: ChangedValue::of(cluster, raw, &props, now_ms)?,
            })
        };
        changes.iter().map(decode).collect()
    }
}

impl Change {
    /// Returns the fields of a result of `batch/get`, and those that identify the change.
    pub(crate) fn into_json(self, bucket: &Bucket) -> Value {
        let mut json = json!({
            "type": batch::text(bucket.kind()),
            "bucket": batch::text(bucket.name()),
            "key": batch::text(&self.key),
            "version": self.version,
            "receipt": self.receipt.to_string(),
            "status": 404,
        });
        if self.attempts > 0 {
            json["attempts"] = self.attempts.into();
        }
        if let Some(sequence) = self.sequence {
            json["sequence"] = sequence.into();
        }

        match self.value {
            ChangedValue::Object(None) => {}
            ChangedValue::Object(Some(object)) => {
                json["vclock"] = base64(&object.context.to_bytes());
                if let Some(token) = object.context.token() {
                    json["token"] = token.into();
                }
                if !object.is_deleted() {
                    json["status"] = json!(if object.siblings.len() == 1 { 200 } else { 300 });
                    json["values"] =
                        object.siblings.iter().map(|sibling| batch::content(&sibling.content)).collect();
                }
            }
            ChangedValue::DataType(datatype, fetched) => {
                let fetched = data_types::fetched(kind_of(datatype), fetched, true);
                json["datatype"] = datatype.word().into();
                if let Some(context) = fetched.context {
                    json["context"] = base64(&context);
                }
                if let Some(value) = fetched.value {
                    json["status"] = 200.into();
                    json["value"] = riak_json::value(datatype, &value);
                }
            }
        }
        json
    }
}

impl ChangedValue {
    fn of(cluster: &Cluster, raw: &RawChange, props: &Props, now_ms: u64) -> Result<Self, FeedError> {
        if let Some(datatype) = props.datatype {
            let value = raw
                .item()?
                .and_then(|facts| rondel_dt::Fetched::from_facts_in(cluster, &facts, kind_of(datatype)));
            return Ok(Self::DataType(datatype, value));
        }

        Ok(Self::Object(match props.is_consistent() {
            true => raw.register::<ConsistentObject>()?.map(|found| found.value.into()),
            false => {
                raw.item()?.and_then(|object| Fetched::from_object(&object, now_ms, props.keeps_siblings()))
            }
        }))
    }
}
