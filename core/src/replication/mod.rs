//! Cross-cluster replication ("links"): two clusters continuously compare their data, and each pulls what it lacks
//! (docs/protocols.md §12).
//!
//! A copy means the same in every cluster: positions, cells and digests depend neither on the number of partitions nor
//! on that of copies. So a link is anti-entropy with another cluster's owners. The first owner of each partition that is
//! up asks the one of the other cluster ([`taking`], [`giving`]), first for the sums of whole partitions, then for
//! those of cells, then for rows. What is just being written takes a short cut ([`live`]). Nothing of its progress is
//! stored: what was missed for whatever reason differs, and is found again. What is over goes in all clusters together
//! ([`agreeing`]).

pub(crate) mod agreeing;
mod differences;
pub(crate) mod live;
pub(crate) mod message;
pub(crate) mod record;
pub(crate) mod scope;
pub(crate) mod sink;
pub(crate) mod source;
mod window;

pub use scope::Travels;

use crate::sequence::PropertySet;
use futures_util::future::BoxFuture;
use std::{
    future::ready,
    sync::{Arc, OnceLock, Weak},
};

/// What a program says of its data, so that core can carry it from one cluster to another.
pub trait Carries: Send + Sync + 'static {
    /// The services whose property sets are made here where they are missing, as the other cluster has them.
    fn settings(&self) -> &[&'static str];

    /// Whether this set of such a service is made; not if its absence says something here.
    fn makes(&self, service: &str, name: &str) -> bool {
        let _ = (service, name);
        true
    }

    /// Whether a key of a service is in a part of the data, where a link carries only that ([`LinkOffer`]). What a part is
    /// and how it is called, the program says.
    ///
    /// [`LinkOffer`]: crate::node::LinkOffer
    fn has(&self, part: &str, service: &str, key: &[u8]) -> bool {
        let _ = (part, service, key);
        false
    }

    /// Whether a property set belongs to such a part.
    fn has_set(&self, part: &str, service: &str, name: &str) -> bool {
        let _ = (part, service, name);
        false
    }

    /// How the items of a key travel, as far as this cluster is concerned.
    fn travels(&self, service: &str, key: &[u8]) -> Travels {
        let _ = (service, key);
        Travels::default()
    }

    /// Whether the items of a service travel. Those of others stay each cluster's own.
    fn carries(&self, service: &str) -> bool {
        let _ = service;
        true
    }

    /// What is wrong with a set of such a service, if data does not fit that was written under the other cluster's: a
    /// sentence for operators. `ours` stands before `theirs`.
    fn differs(&self, service: &str, name: &str, sets: [&PropertySet; 2]) -> Option<String> {
        let _ = (service, name, sets);
        None
    }

    /// Whether the other cluster's set takes the place of this one's, as where this one is only a draft. `ours` stands
    /// before `theirs`.
    fn replaces(&self, service: &str, name: &str, sets: [&PropertySet; 2]) -> bool {
        let _ = (service, name, sets);
        false
    }

    /// Describes where this cluster's data has come from, in at most 60 KiB, for the other cluster's
    /// [`check_provenance`](Self::check_provenance). An error is a sentence for the operator, and prevents the link.
    fn provenance(&self) -> BoxFuture<'_, Result<Vec<u8>, String>> {
        Box::pin(ready(Ok(Vec::new())))
    }

    /// Checks, before a link is made, that merging the other cluster's data into this one corrupts nothing. Both clusters
    /// call it. `theirs` is `None` if the other cluster runs an earlier release, which checks nothing. An error is a sentence
    /// for the operator, and prevents the link.
    fn check_provenance<'a>(
        &'a self,
        ours: &'a [u8],
        theirs: Option<&'a [u8]>,
    ) -> BoxFuture<'a, Result<(), String>> {
        let _ = (ours, theirs);
        Box::pin(ready(Ok(())))
    }

    /// How many slots hold a key of a service here; none if that can't be said yet, or it is no key. Such a row is fetched
    /// again later.
    fn slots(&self, service: &str, key: &[u8]) -> Option<u8>;
}

/// What the program says of its data, while somebody keeps the links. It may hold the node itself, which must not hold it
/// in turn: neither would ever go.
#[derive(Default)]
pub(crate) struct Carried(OnceLock<Weak<dyn Carries>>);

impl Carried {
    /// Whether nobody has said it before.
    pub(crate) fn set(&self, carries: &Arc<dyn Carries>) -> bool {
        self.0.set(Arc::downgrade(carries)).is_ok()
    }

    pub(crate) fn get(&self) -> Option<Arc<dyn Carries>> {
        self.0.get()?.upgrade()
    }
}
