//! The examples whose vnodes own their state, in a simulated cluster.

use crate::{
    stats::{Stats, StatsCalls as _},
    store::{Store, StoreCalls as _},
};
use rondel_core::testing::check_handoff;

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
fn the_guide_and_the_starter_project_show_the_statistics_as_they_are() {
    let example = include_str!("../../examples/stats/stats.rs").replace("pub(crate) ", "pub ");
    assert!(include_str!("../../../../docs/building/vnodes.md").contains(&example));
    assert_eq!(include_str!("../../../../cli/src/commands/new/vnode/lib.rs.txt"), example);
}
