//! Persistent store metadata: total uptime, the wall-clock times seen during it, and garbage collection counts. Every
//! data file has a copy, so the metadata survives the loss of some files.

use super::rollback;
use crate::{
    dispatch::{Counts, Shared},
    env::Env,
    gc::tombstones,
    membership::DataDir,
    mutant::HealMutant,
    node::peers::control::control_code,
    store::{Lsn, RowKey, Store, StoreError, Write},
    vnode::{Uptime, service::facts_table},
};
use rondel_proto::id::{Position, StoreId};
use std::{sync::Arc, time::Duration};

fn places(store: &dyn Store) -> Vec<RowKey> {
    DataDir::in_each_file(store, facts_table(control_code()), b"uptime")
}

/// Loads the store's uptime, and resumes counting.
pub(crate) async fn open(
    env: &Env,
    store: &Arc<dyn Store>,
    reap_after: Duration,
) -> Result<Uptime, StoreError> {
    let kept = store.read(places(&**store)).await?;
    Ok(Uptime::resume(env, reap_after, kept.iter().flatten().map(|kept| &**kept)))
}

/// Loads the collection counts. Every store has rows for them, so if they are all missing in a lost range, they were
/// lost and say nothing about the age of the other rows.
pub(crate) async fn take_up_reaping(shared: &Shared, me: StoreId) -> Result<(), StoreError> {
    let kept = shared.durable.read(tombstones::counts_places(shared)).await?;
    let is_everywhere = kept.iter().all(Option::is_some);
    let known = kept.iter().flatten().map(|kept| Counts::from_bytes(kept)).reduce(|mut all, more| {
        all.learn(&more, |_| true);
        all
    });
    match known {
        Some(mut known) => {
            if shared.mutants.breaks(HealMutant::ForgetCounts) {
                known.learn(&Counts::default(), |store| store == me);
            }
            shared.gc.progress.is_durable(known.of(me));
            let keep = |counts: &Counts| match is_everywhere {
                true => Ok(Lsn::default()),
                false => tombstones::keep_counts(shared, me, counts),
            };
            shared.gc.progress.count(|counts| *counts = known, keep)?;
        }
        // Earlier releases stored the counts only at position 0.
        None if shared.durable.lacks(Position(0)) => shared.gc.progress.note_lost(),
        None => drop(tombstones::count(shared, me, |counts| counts.raise(me, 0))?),
    }
    Ok(())
}

/// Persists the uptime, the clock history and the members' batch counts. It uses a single batch, because peers count
/// each batch and persist that count in turn.
pub(crate) fn keep(shared: &Shared) {
    let value = shared.gc.uptime.to_bytes();
    let uptime = places(&*shared.durable).into_iter().map(|at| Write { at, value: Some(value.clone()) });
    // A failed store is reported by `run_store_watch`.
    let _ = shared.durable.apply_lazily(uptime.chain(rollback::reached_to_keep(shared)).collect());
}
