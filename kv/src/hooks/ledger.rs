//! The requests whose post-commit hooks this node has started.
//!
//! A stored value shows that an earlier attempt was applied, but not that it ran its hooks: it may have timed out. So only
//! the node that ran them suppresses a second call.

use parking_lot::Mutex;
use rondel_buckets::Bucket;
use rondel_core::{proto::id::RequestId, vnode::Digest};
use std::collections::{BTreeSet, VecDeque};

/// The latest requests that ran post-commit hooks on this node.
#[derive(Default)]
pub(crate) struct PostCommitLedger(Mutex<Entries>);

#[derive(Default)]
struct Entries {
    known: BTreeSet<Entry>,
    oldest_first: VecDeque<Entry>,
}

/// A request's id, and a hash of its bucket and key.
type Entry = (u128, u64);

impl PostCommitLedger {
    /// Records a request, and returns whether it is new.
    pub(crate) fn record(&self, bucket: &Bucket, key: &[u8], request: RequestId) -> bool {
        let entry = (request.0, Digest::of(&[&bucket.prefix(), key]).0);
        let mut entries = self.0.lock();
        if !entries.known.insert(entry) {
            return false;
        }

        entries.oldest_first.push_back(entry);
        if entries.oldest_first.len() > REQUESTS_MAX
            && let Some(oldest) = entries.oldest_first.pop_front()
        {
            entries.known.remove(&oldest);
        }
        true
    }
}

/// Covers a minute of retries at 1,000 calls a second, in about 6 MiB.
const REQUESTS_MAX: usize = 60_000;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_is_new_once_for_each_key_until_it_is_evicted() {
        let ledger = PostCommitLedger::default();
        let bucket = Bucket::new("b").unwrap();

        assert!(ledger.record(&bucket, b"k", RequestId(0)));
        assert!(!ledger.record(&bucket, b"k", RequestId(0)));
        assert!(ledger.record(&bucket, b"other", RequestId(0)));

        (1..REQUESTS_MAX as u128).for_each(|id| assert!(ledger.record(&bucket, b"k", RequestId(id))));
        assert!(!ledger.record(&bucket, b"other", RequestId(0)));
        assert!(ledger.record(&bucket, b"k", RequestId(0)));
    }
}
