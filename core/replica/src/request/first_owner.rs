//! First-owner coordination: one node runs all updates of a key, as long as the members agree on which nodes are up
//! (docs/internals/consensus.md).
//!
//! A node that becomes the first owner, or was unreachable, may lack acknowledged writes. Before its next update of a
//! key, it therefore merges the result of a quorum read. It waits only briefly for that read, so a key accepts updates
//! as long as one node is up. No write is lost if two nodes both consider themselves first.
//!
//! An owner reads before *every* update while another may also run updates: while that one is up but unreachable from
//! here, or an earlier owner's disk is full. Otherwise two owners that can't reach each other would hand out the same
//! jobs for as long as the partition lasts.
//!
//! An owner that is not first forwards an update, but only to earlier owners, so that it can't circle until its
//! deadline.

use super::{
    RequestError,
    read::{self, ReadSpec},
    routing,
    write::WriteSpec,
};
use crate::{
    dispatch::{Mark, Shared},
    quorum::{Quorum, ReadRule},
    reply::{Outcome, ReplyTo},
    ring::Arcs,
    topology::Topology,
    vnode::{
        fence::Fence,
        lane::job::{Job, Op},
        row_memory::JobMemory,
    },
};
use std::{sync::Arc, time::Duration};

/// How long an update may wait for the catch-up read.
const READ_MAX: Duration = Duration::from_secs(1);

/// Returns the connections to the other owners, or `None` if one of them may also be coordinating: it is up but
/// unreachable from here, or it precedes this node and has forwarded the update.
fn ties(shared: &Shared, topology: &Topology, spec: &WriteSpec) -> Option<Vec<u64>> {
    let owners = routing::coordinators(shared, topology, spec);
    let (first, others) = owners.split_first()?;
    (*first == shared.me)
        .then(|| others.iter().map(|owner| shared.transport.connection_to(*owner)).collect())?
}

/// Brings the local row up to date before this node runs an update on it.
///
/// # Errors
/// [`RequestError::Overloaded`] if this node lacks the memory for the read.
pub(super) async fn catch_up(
    shared: &Arc<Shared>,
    topology: &Arc<Topology>,
    spec: &WriteSpec,
) -> Result<(), RequestError> {
    let (n, partition) = (spec.quorum.n, topology.partition(spec.at.position));
    // A fallback does not catch up: it has only its hints, and owners that are up precede it.
    let is_needless = n == 1 || spec.retry || !topology.is_mine(partition, n);
    if is_needless {
        return Ok(());
    }

    // An earlier read of the key counts only while no other node can have updated it. An update of a stale row would
    // repeat that node's decision, such as handing out a job.
    let mark = || {
        let times_away =
            shared.handoff.missed_writes.times_away(Arcs::at(spec.at.position), shared.env.now())?;
        let ties = ties(shared, topology, spec)?;
        Some(Mark::of(
            &spec.at,
            (topology.ver(partition), times_away, shared.requests.fresh_keys.times_full(), ties),
        ))
    };
    let before = mark();
    if before.is_some_and(|mark| shared.requests.fresh_keys.has(mark)) {
        return Ok(());
    }
    // Leave half of the remaining time for the update.
    let now = shared.env.now();
    let deadline = now + READ_MAX.min(spec.deadline.saturating_duration_since(now) / 2);
    let found = read::read(
        shared,
        topology,
        ReadSpec {
            service: spec.service,
            at: spec.at.clone(),
            quorum: Quorum::of(n / 2 + 1, n),
            rule: ReadRule { notfound_ok: true, basic_quorum: false },
            deadline,
        },
    );
    let found = match found.await {
        Ok(found) => found,
        // Only unavailable owners justify a decision on a row that may be stale.
        Err(RequestError::Overloaded) => return Err(RequestError::Overloaded),
        Err(error) => {
            tracing::debug!(%error, "an update runs on what this node has of its key");
            return Ok(());
        }
    };
    let mark = before.filter(|before| mark() == Some(*before));
    let note = move |shared: &Shared| mark.into_iter().for_each(|mark| shared.requests.fresh_keys.note(mark));
    let Some(item) = found.item else {
        note(shared);
        return Ok(());
    };
    let notes = shared.clone();
    // Jobs on one key keep their order, so the update runs after this merge.
    shared.master.submit(Job {
        service: found.service,
        partition,
        at: spec.at.clone(),
        op: Op::Absorb { item, stand_in: 0, lazy: true, is_repair: true },
        fence: Fence::default(),
        request_id: spec.request_id,
        n,
        deadline: spec.deadline,
        // If a full lane rejects the job, the next update reads again.
        reply: ReplyTo::new(move |outcome: Outcome| drop(outcome.map(|_| note(&notes)))),
        memory: JobMemory::default(),
    });
    Ok(())
}
