//! The examples whose vnodes own their state, in a simulated cluster.

use crate::{
    starter,
    stats::{Stats, StatsCalls as _},
    store::{Store, StoreCalls as _},
};
use rondel_core::testing::{check_handoff, check_handoff_against};

#[test]
fn statistics_survive_their_handoff() {
    check_handoff::<Stats, _, _>(
        1,
        (),
        async |stats, key| stats.record(key, 5).await,
        async |stats, key| stats.stat(key).await,
    );
}

#[test]
fn the_store_survives_its_handoff() {
    check_handoff::<Store, _, _>(
        1,
        (),
        async |store, key| store.put(key, key.ends_with(['0', '2', '4']).then(|| key.to_uppercase())).await,
        async |store, key| store.get(key).await,
    );
}

#[test]
fn the_vnode_of_the_starter_project_is_that_of_the_guide_and_survives_its_handoff() {
    let source = include_str!("../../../../cli/src/commands/new/vnode/lib.rs.txt");
    assert!(include_str!("../../../../docs/building/vnodes.md").contains(source));

    check_handoff_against::<starter::Stats, _, _>(
        1,
        (),
        async |stats, key| starter::StatsCalls::record(stats, key, 5).await,
        async |stats, key| Ok(starter::StatsCalls::stat(stats, key).await?.sum.get()),
        |sum| sum + 5,
    );
}
