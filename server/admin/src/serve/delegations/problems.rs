//! Counts the delegated work that is paused or has no owner, for the status and the metrics.

use crate::{
    api::delegations::DelegationProblems,
    serve::{cached_query::CachedQuery, node::NodeAdmin},
};
use metrics::{describe_gauge, gauge};
use rondel_access::Security;
use rondel_core::env::Env;
use rondel_server::delegation::{Delegation, Delegations, WorkKind};

/// The problems of the rules of S3 buckets, which take a query.
#[derive(Debug, Default)]
pub(in crate::serve) struct ProblemCache(CachedQuery<DelegationProblems>);

impl ProblemCache {
    /// Returns the problems of all delegated work.
    pub(in crate::serve) async fn latest(&self, env: &Env, node: &NodeAdmin) -> DelegationProblems {
        let Some(delegations) = node.delegations() else { return DelegationProblems::default() };
        let mut problems = count(delegations, &delegations.hooks_and_feeds());

        // Only S3 has users while security is off.
        if node
            .guard()
            .and_then(|guard| guard.access())
            .is_none_or(|access| access.security() == Security::Off)
        {
            problems.unowned.clear();
        }

        let delegations = delegations.clone();
        let query = |previous| async move {
            delegations.s3_rules().await.map_or(previous, |rules| count(&delegations, &rules))
        };
        let of_s3 = self.0.latest(env, |duration| duration * PAUSE_FACTOR, query).await;
        problems.paused.extend(of_s3.paused);
        problems.unowned.extend(of_s3.unowned);
        problems
    }
}

pub(in crate::serve) fn describe_metrics() {
    describe_gauge!(PAUSED, "Hooks and feeds that are paused because their owner may not run them");
}

/// Publishes the gauge. A scrape reads no S3 buckets, whose paused rules show as failed deliveries.
pub(in crate::serve) fn publish_metrics(node: &NodeAdmin) {
    let Some(delegations) = node.delegations() else { return };
    let paused = count(delegations, &delegations.hooks_and_feeds()).paused;

    for kind in WorkKind::ALL.into_iter().filter(|kind| !kind.is_of_s3()).map(WorkKind::word) {
        gauge!(PAUSED, "kind" => kind).set(paused.get(kind).copied().unwrap_or(0) as f64);
    }
}

fn count(delegations: &Delegations, all: &[Delegation]) -> DelegationProblems {
    let mut problems = DelegationProblems::default();
    for work in all {
        let counts = match (delegations.check(work), &work.owner) {
            (Err(_), _) => &mut problems.paused,
            (Ok(()), None) => &mut problems.unowned,
            (Ok(()), Some(_)) => continue,
        };
        *counts.entry(work.kind.word().to_owned()).or_default() += 1;
    }
    problems
}

const PAUSED: &str = "rondel_delegations_paused";
/// The pause after a query is this multiple of its duration.
const PAUSE_FACTOR: u32 = 10;
