//! The permissions that a job has relied on.
//!
//! An object is read some time after its key was checked, and a reduce phase holds its data until the job ends. So all
//! permissions are checked again before any output, which makes a revocation end the job.

use crate::{JobError, Requester};
use parking_lot::Mutex;
use rondel_access::Permission;
use rondel_kv::Bucket;
use std::{collections::BTreeMap, sync::Arc};

pub(crate) struct UsedPermissions {
    requester: Arc<dyn Requester>,
    by_prefix: Mutex<BTreeMap<Vec<u8>, BucketPermissions>>,
}

type BucketPermissions = (Bucket, Vec<Permission>);

impl UsedPermissions {
    pub(crate) fn new(requester: Arc<dyn Requester>) -> Self {
        Self { requester, by_prefix: Mutex::default() }
    }

    /// Checks permissions on a bucket, and records them.
    pub(crate) fn require(&self, needs: &[Permission], bucket: &Bucket) -> Result<(), JobError> {
        self.requester.may(needs, bucket)?;

        let mut by_prefix = self.by_prefix.lock();
        let (_, used) = by_prefix.entry(bucket.prefix()).or_insert_with(|| (bucket.clone(), Vec::new()));
        used.retain(|permission| !needs.contains(permission));
        used.extend(needs);

        if by_prefix.len() > BUCKETS_MAX {
            return Err(JobError::Invalid(format!("it uses more than {BUCKETS_MAX} buckets")));
        }
        Ok(())
    }

    /// Checks that the client still has every recorded permission.
    pub(crate) fn recheck(&self) -> Result<(), JobError> {
        let by_prefix = self.by_prefix.lock();
        Ok(by_prefix.values().try_for_each(|(bucket, used)| self.requester.may(used, bucket))?)
    }
}

/// Bounds the memory of the record, and the time of a check.
const BUCKETS_MAX: usize = 10_000;
