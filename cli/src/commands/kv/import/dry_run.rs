//! `rondel kv import --dry-run`: finds the records that the servers would refuse, and the keys that repeat.

use crate::{
    commands::{kv::gave_up, standard_types::STRONG},
    output::{Output, counted},
};
use rondel_client::{Client, ErrorCode};
use rondel_import::CrdtValue;
use rondel_kv::{DEFAULT_TYPE, NAME_BYTES_MAX, OBJECT_BYTES_MAX};
use rondel_proto::riak::messages::{RpbGetBucketResp, RpbGetBucketTypeReq, RpbPutReq};
use std::{
    collections::BTreeSet,
    hash::{BuildHasher as _, RandomState},
};

/// Repetitions are found among this many keys, whose hashes take about 100 MB.
const KEYS_MAX: usize = 5_000_000;

#[derive(Default)]
pub(super) struct DryRun {
    /// The data type of the target, or `None` for objects.
    datatype: Option<String>,
    has_legacy_counters: bool,
    hasher: RandomState,
    keys: BTreeSet<u64>,
    repeats: u64,
}

impl DryRun {
    /// Fails if the bucket type does not exist, and the import would not create it.
    pub(super) async fn new(
        client: &Client,
        bucket_type: Option<&str>,
        is_local_cluster: bool,
    ) -> anyhow::Result<Self> {
        let Some(name) = bucket_type.filter(|name| *name != "default") else {
            return Ok(Self { has_legacy_counters: true, ..Self::default() });
        };

        let datatype = match client
            .call::<RpbGetBucketResp>(&RpbGetBucketTypeReq { r#type: name.to_owned().into() })
            .await
        {
            Ok(found) => found.props.datatype.map(|name| String::from_utf8_lossy(&name).into_owned()),
            Err(error)
                if error.code() == Some(ErrorCode::UnknownBucketType)
                    && name == STRONG
                    && is_local_cluster =>
            {
                None
            }
            // A user needs no permission to read properties.
            Err(error) if error.code() == Some(ErrorCode::PermissionDenied) => None,
            Err(error) => return Err(gave_up(error)),
        };
        Ok(Self { datatype, ..Self::default() })
    }

    /// Returns why a server would refuse the record.
    pub(super) fn check(&mut self, put: &RpbPutReq, crdt: Option<&CrdtValue>) -> Result<(), String> {
        let key = put.key.as_deref().unwrap_or_default();
        let type_bytes = put.r#type.as_deref().unwrap_or(DEFAULT_TYPE).len();
        if type_bytes + put.bucket.len() + key.len() > NAME_BYTES_MAX {
            return Err(format!("its type, bucket and key have more than {NAME_BYTES_MAX} bytes"));
        }
        if put.content.value.len() as u64 > OBJECT_BYTES_MAX {
            return Err(format!("its value has more than {OBJECT_BYTES_MAX} bytes"));
        }

        let kind = crdt.map(CrdtValue::kind);
        if kind != self.datatype.as_deref() && !(self.has_legacy_counters && kind == Some("counter")) {
            let [held, given] = [self.datatype.as_deref(), kind].map(|kind| kind.unwrap_or("object"));
            return Err(format!("the bucket type holds {held}s, not {given}s"));
        }

        let hash = self.hasher.hash_one((&put.bucket, key));
        self.repeats += u64::from(self.keys.contains(&hash));
        if self.keys.len() < KEYS_MAX {
            self.keys.insert(hash);
        }
        Ok(())
    }

    pub(super) fn warn_of_repeats(&self, output: Output) {
        if self.repeats > 0 {
            let records = counted(self.repeats, "record");
            output.warn(format!("the file repeats a key in {records}; different values become siblings, and with --replace the last wins"));
        }
    }
}
