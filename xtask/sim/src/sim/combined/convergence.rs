//! The check that the owners of each object and CRDT come to store the same state, without the help of a request.

use super::site::{CheckResult, Site, eventually, failed};
use bytes::Bytes;
use rondel_core::{
    proto::Msg,
    store::row::Body,
    testing::{RowKind, StoredRow},
    vnode::{Digest, State, Vnode as _},
};
use rondel_dt::DtVnode;
use rondel_kv::KvVnode;
use std::collections::BTreeMap;

/// The start of the violation for a corrupt row.
pub(super) const UNREADABLE: &str = "a replica stays unreadable";

/// The digests of objects and CRDTs, by service and row key.
pub(super) type RowDigests = BTreeMap<(&'static str, Bytes), Digest>;

impl Site {
    /// Waits until hinted handoff and anti-entropy have made all replicas equal.
    pub(super) async fn until_replicas_agree(&self) -> CheckResult {
        eventually(&self.run.control, async || self.compare_replicas(&BTreeMap::new()).await).await
    }

    /// Checks that each row is equal on its owners: as many as `wanted` says for its key, or else as the row itself says.
    pub(super) async fn compare_replicas(&self, wanted: &BTreeMap<Bytes, u8>) -> CheckResult {
        // For each row, the digest on each of its owners.
        let mut digests: BTreeMap<_, BTreeMap<u32, Option<Digest>>> = BTreeMap::new();
        for node in self.cluster.nodes() {
            for row in self.cluster.rows(node).await.map_err(failed("listing rows"))? {
                let Some((n_val, digest)) = digest_of(&row)? else { continue };
                let n_val = wanted.get(&row.key).copied().unwrap_or(n_val);
                let owners = self.cluster.owners_of_first(n_val.into(), row.position);
                let absent = || owners.iter().map(|owner| (*owner, None)).collect();
                digests.entry((row.service, row.key)).or_insert_with(absent).insert(node, Some(digest));
            }
        }

        for ((service, key), owners) in digests {
            if !owners.values().is_sorted_by(|digest, next| digest == next) {
                return Err(format!("the replicas of {key:?} in `{service}` stay different: {owners:?}"));
            }
        }
        Ok(())
    }

    /// Returns the digests of the rows that a node owns.
    pub(super) async fn row_digests(&self, node: u32) -> CheckResult<RowDigests> {
        let mut digests = RowDigests::new();
        for row in self.cluster.rows(node).await.map_err(failed("listing rows"))? {
            digests.extend(digest_of(&row)?.map(|(_, digest)| ((row.service, row.key), digest)));
        }
        Ok(digests)
    }

    /// Returns the `n_val` of each key of the workloads, by its row key. A row has the `n_val` with which it was written.
    pub(super) async fn wanted_replicas(&self) -> CheckResult<BTreeMap<Bytes, u8>> {
        let node = self.first_node().await?;
        let located = self.run.keys().filter_map(|(workload, key)| {
            let bucket = workload.profile().bucket()?;
            node.kv.buckets().locate(&bucket, key.to_string().as_bytes()).ok()
        });
        Ok(located.map(|located| (located.row, located.props.n_val)).collect())
    }
}

/// Returns the `n_val` and digest of an object or CRDT that its node owns.
fn digest_of(stored: &StoredRow) -> CheckResult<Option<(u8, Digest)>> {
    let RowKind::Item { owned: true, row } = &stored.kind else { return Ok(None) };
    let digest = match stored.service {
        KvVnode::NAME => item_digest::<KvVnode>,
        DtVnode::NAME => item_digest::<DtVnode>,
        _ => return Ok(None),
    };

    let unreadable = || format!("{UNREADABLE}: {stored:?}");
    let row = row.as_ref().map_err(|_| unreadable())?;
    let Body::Item(item) = &row.body else { return Err(unreadable()) };
    Ok(Some((row.n_val, digest(&stored.key, item).ok_or_else(unreadable)?)))
}

fn item_digest<V: State>(key: &[u8], item: &Bytes) -> Option<Digest> {
    Msg::from_bytes(item.clone()).ok().map(|item| V::digest(key, &item))
}
