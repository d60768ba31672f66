//! Cross-cluster replication: two linked clusters continuously compare their data, and each pulls what it lacks
//! (docs/internals/membership.md).
//!
//! Positions, hash tree leaves and digests depend on neither the partition count nor the replication factor, so a
//! replication link is anti-entropy with another cluster's owners. The first owner of each partition ([`sink`]) asks
//! its remote counterpart ([`source`]) for partition hashes, then for leaf hashes, then for rows. New writes are also
//! replicated in real time ([`live`]). Rows are merged and never get a new dot, or a counter that came back over the
//! link would count twice.
//!
//! Applications depend on `rondel-core`. Hidden items serve only that crate, and may change in any release.
//!
//! No progress is persisted: a missed write shows up as a difference in a later round, whereas a queue of unsent writes
//! would be lost with its node. Tombstones and expired items are collected in all clusters together (`gc::agreeing` in
//! `rondel-core`).

#[doc(hidden)]
pub mod client;
mod differences;
#[doc(hidden)]
pub mod live;
#[doc(hidden)]
pub mod message;
#[doc(hidden)]
pub mod record;
#[doc(hidden)]
pub mod scope;
#[doc(hidden)]
pub mod sink;
#[doc(hidden)]
pub mod source;

pub use scope::Travels;

use rondel_env as env;
use rondel_membership::{consensus, membership, topology};
use rondel_replica::{anti_entropy, dispatch, handoff, request, table_pages, vnode};
use rondel_ring::ring;
use rondel_store as store;
use rondel_transport::{reply, transport};

use crate::{consensus::PropertySet, vnode::BoxError};
use futures_util::future::BoxFuture;
use std::{
    future::ready,
    sync::{Arc, OnceLock, Weak},
};

/// An application's policy for cross-cluster replication: which data is replicated, and how settings are reconciled.
pub trait Carries: Send + Sync + 'static {
    /// Returns the services whose property sets are copied from the other cluster if they are missing here.
    fn settings(&self) -> &[&'static str];

    /// Whether a missing property set is copied. Return false if its absence is meaningful in this cluster.
    fn makes(&self, service: &str, name: &str) -> bool {
        let _ = (service, name);
        true
    }

    /// Whether a property set may cross a link. If not, this cluster neither sends it nor creates it for the other cluster.
    fn carries_set(&self, service: &str, name: &str, set: &PropertySet) -> bool {
        let _ = (service, name, set);
        true
    }

    /// Returns a property set as the other cluster is to store it, without the parts that have a meaning only here.
    fn export_set(&self, service: &str, set: &PropertySet) -> PropertySet {
        let _ = service;
        set.clone()
    }

    /// Whether a key belongs to `part`, for a link that is restricted to parts of the data (`LinkOffer`). The
    /// application defines the parts and their names.
    fn has(&self, part: &str, service: &str, key: &[u8]) -> bool {
        let _ = (part, service, key);
        false
    }

    /// Whether a property set belongs to `part`. The default is false.
    fn has_set(&self, part: &str, service: &str, name: &str) -> bool {
        let _ = (part, service, name);
        false
    }

    /// Returns how this cluster replicates a key. The default is both in real time and by comparison.
    fn travels(&self, service: &str, key: &[u8]) -> Travels {
        let _ = (service, key);
        Travels::default()
    }

    /// Whether a service is replicated at all. If not, its items stay local to each cluster.
    fn carries(&self, service: &str) -> bool {
        let _ = service;
        true
    }

    /// Returns a message for operators if data written under the other cluster's property set is incompatible with this
    /// cluster's. `sets` is `[ours, theirs]`.
    fn differs(&self, service: &str, name: &str, sets: [&PropertySet; 2]) -> Option<String> {
        let _ = (service, name, sets);
        None
    }

    /// Whether the other cluster's property set replaces this cluster's, for example a draft. `sets` is `[ours,
    /// theirs]`.
    fn replaces(&self, service: &str, name: &str, sets: [&PropertySet; 2]) -> bool {
        let _ = (service, name, sets);
        false
    }

    /// Prepares this cluster for a property set that the other cluster has too, before the set is created here. An error is a
    /// message for operators; the set is then not created, and the call is repeated in the next round.
    #[expect(deprecated, reason = "released programs implement the older method")]
    fn prepare_for_set<'a>(
        &'a self,
        service: &'a str,
        name: &'a str,
        set: &'a PropertySet,
    ) -> BoxFuture<'a, Result<(), BoxError>> {
        Box::pin(async move { Ok(self.prepare_set(service, name, set).await?) })
    }

    /// Describes where this cluster's data has come from, in at most 60 KiB, for the other cluster's
    /// [`Self::verify_provenance`]. An error is a sentence for the operator, and prevents the link.
    #[expect(deprecated, reason = "released programs implement the older method")]
    fn describe_provenance(&self) -> BoxFuture<'_, Result<Vec<u8>, BoxError>> {
        Box::pin(async move { Ok(self.provenance().await?) })
    }

    /// Checks, before a link is made, that merging the other cluster's data into this one corrupts nothing. Both clusters
    /// call it. `theirs` is `None` if the other cluster runs an earlier release, which checks nothing. An error is a sentence
    /// for the operator, and prevents the link.
    #[expect(deprecated, reason = "released programs implement the older method")]
    fn verify_provenance<'a>(
        &'a self,
        ours: &'a [u8],
        theirs: Option<&'a [u8]>,
    ) -> BoxFuture<'a, Result<(), BoxError>> {
        Box::pin(async move { Ok(self.check_provenance(ours, theirs).await?) })
    }

    /// Returns a key's number of replicas in this cluster. `None` means that it is not known yet or that the key is
    /// invalid, and the row is fetched again later.
    fn slots(&self, service: &str, key: &[u8]) -> Option<u8>;

    /// As [`Self::prepare_for_set`], which calls this method by default.
    #[deprecated(since = "0.1.5", note = "use `prepare_for_set`")]
    fn prepare_set<'a>(
        &'a self,
        service: &'a str,
        name: &'a str,
        set: &'a PropertySet,
    ) -> BoxFuture<'a, Result<(), String>> {
        let _ = (service, name, set);
        Box::pin(ready(Ok(())))
    }

    /// As [`Self::describe_provenance`], which calls this method by default.
    #[deprecated(since = "0.1.5", note = "use `describe_provenance`")]
    fn provenance(&self) -> BoxFuture<'_, Result<Vec<u8>, String>> {
        Box::pin(ready(Ok(Vec::new())))
    }

    /// As [`Self::verify_provenance`], which calls this method by default.
    #[deprecated(since = "0.1.5", note = "use `verify_provenance`")]
    fn check_provenance<'a>(
        &'a self,
        ours: &'a [u8],
        theirs: Option<&'a [u8]>,
    ) -> BoxFuture<'a, Result<(), String>> {
        let _ = (ours, theirs);
        Box::pin(ready(Ok(())))
    }
}

/// A weak reference to the application's replication policy, valid while the links are running. The policy may own the
/// node, so a strong reference would form a cycle.
#[derive(Default)]
pub struct LinkPolicySlot(OnceLock<Weak<dyn Carries>>);

impl LinkPolicySlot {
    /// Sets the policy. Returns false if one was set before.
    pub fn set(&self, carries: &Arc<dyn Carries>) -> bool {
        self.0.set(Arc::downgrade(carries)).is_ok()
    }

    #[doc(hidden)]
    pub fn get(&self) -> Option<Arc<dyn Carries>> {
        self.0.get()?.upgrade()
    }
}
