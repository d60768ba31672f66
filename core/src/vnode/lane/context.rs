//! The shared context of a node's lanes.

use crate::{
    env::Env,
    reply::Outcome,
    ring::Arcs,
    store::{RowKey, Store},
    topology::Topology,
    vnode::{
        acceptors::Acceptors,
        ctx::DotSource,
        fetch::{self, FetchOptions},
        garbage::{expiry::ExpiryTallies, histories::Histories},
        handle::Storage,
        ledger::HintLedger,
        marks::Marks,
        missed::MissedWrites,
        notify::{audience::Audience, followers::Followers},
        service::ErasedService,
        time::uptime::Uptime,
    },
};
use rondel_proto::id::NodeId;
use std::sync::Arc;
use tokio::sync::watch;

/// The node, as its lanes see it.
pub(crate) struct LaneContext {
    pub(crate) env: Env,
    pub(crate) node: NodeId,
    pub(crate) services: Arc<Vec<ErasedService>>,
    pub(crate) dots: Arc<DotSource>,
    pub(crate) durable: Arc<dyn Store>,
    pub(crate) memory: Arc<dyn Store>,
    pub(crate) metrics: crate::metrics::LaneMetrics,
    pub(crate) hints: Arc<HintLedger>,
    pub(crate) missed: Arc<MissedWrites>,
    /// Whether each delta is checked against the whole item. Only tests enable this.
    pub(crate) audits_deltas: bool,
    pub(crate) topology: watch::Receiver<Option<Arc<Topology>>>,
    pub(crate) uptime: Arc<Uptime>,
    pub(crate) histories: Arc<Histories>,
    pub(crate) expiry: Arc<ExpiryTallies>,
    pub(crate) audience: Arc<Audience>,
    pub(crate) followers: Arc<Followers>,
    pub(crate) marks: Arc<Marks>,
    pub(crate) acceptors: Acceptors,
}

impl LaneContext {
    /// Returns whether `at` is in a lost range. All writes to a row go through its lane, so the lane can check after
    /// the lookup.
    pub(crate) fn is_gap(&self, service: &ErasedService, at: &RowKey) -> bool {
        self.store(service.storage).lacks(at.position)
    }

    /// Attaches an owner's staleness report to its response to a fetch.
    pub(crate) fn with_lack(&self, wanted: FetchOptions, at: &RowKey, answer: Outcome) -> Outcome {
        // Without the report, owners that were down could form a quorum that misses an acknowledged write.
        let is_told = wanted.heedful && wanted.as_owner;
        let lack = is_told.then(|| self.missed.lacks(Arcs::at(at.position), self.env.now())).flatten();
        match lack {
            Some(lack) => answer.map(|answer| fetch::with_lack(&lack, &answer)),
            None => answer,
        }
    }

    pub(crate) fn store(&self, storage: Storage) -> &Arc<dyn Store> {
        match storage {
            Storage::Durable => &self.durable,
            Storage::Memory => &self.memory,
        }
    }
}
