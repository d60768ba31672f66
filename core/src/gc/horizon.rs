//! Garbage collection horizon: a committed time such that no later tombstone has been collected.
//!
//! The horizon is advanced before anything is collected. A backup that is newer than the horizon can be merged with this
//! cluster without bringing deleted keys back.

use super::tombstones::millis;
use crate::{dispatch::Shared, env::wake_in_order, topology::Topology};
use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

/// Garbage collection tries again in its next pass if consensus takes longer.
const DECIDED_WITHIN: Duration = Duration::from_secs(5);
/// The horizon is advanced this fraction of the grace period further than needed, so that it seldom needs consensus.
const STEPS_PER_GRACE_PERIOD: u64 = 48;
const STEP_MIN_MS: u64 = 1_000;

/// Returns the latest write time of anything that may be collected now.
fn due_ms(shared: &Shared) -> u64 {
    shared.env.passed_ms().saturating_sub(millis(shared.gc.grace_period))
}

/// The horizon, in milliseconds since 1970; 0 if nothing was ever collected.
pub(crate) fn current_ms(shared: &Shared) -> u64 {
    // Earlier releases collected tombstones without recording a horizon.
    let latest_ms = shared.env.unix_ms().saturating_sub(millis(shared.gc.grace_period));
    let unrecorded = || if shared.gc.progress.counts().is_any() { latest_ms } else { 0 };
    shared.topology().and_then(|topology| topology.gc_horizon_ms()).unwrap_or_else(unrecorded)
}

/// Ensures that a horizon is recorded. Members count every garbage collection query, and without a record those counts
/// would be mistaken for collections by an earlier release.
pub(super) async fn record(shared: &Shared) -> bool {
    reach(shared, 0, current_ms(shared)).await
}

/// Advances the horizon past everything that may be collected now. Nothing may be collected if this returns false.
pub(super) async fn advance(shared: &Shared) -> bool {
    let (due_ms, step_ms) = (due_ms(shared), millis(shared.gc.grace_period) / STEPS_PER_GRACE_PERIOD);
    reach(shared, due_ms, due_ms + step_ms.max(STEP_MIN_MS)).await
}

async fn reach(shared: &Shared, needed_ms: u64, wanted_ms: u64) -> bool {
    let is_reached = |topology: &Option<Arc<Topology>>| {
        topology.as_ref().and_then(|topology| topology.gc_horizon_ms()).is_some_and(|ms| ms >= needed_ms)
    };
    let mut topologies = shared.topologies();
    if is_reached(&topologies.borrow()) {
        return true;
    }
    shared.gc.wanted_horizon_ms.fetch_max(wanted_ms, Ordering::Relaxed);
    shared.gc.horizon_wanted.notify_one();
    let reached = async { wake_in_order(topologies.wait_for(is_reached)).await.is_ok() };
    shared.env.timeout(DECIDED_WITHIN, reached).await.unwrap_or(false)
}
