//! The examples whose vnodes own their state, in a simulated cluster.

use crate::{
    starter,
    stats::{Stats, StatsCalls as _},
    store::{Store, StoreCalls as _},
};
use rondel_core::testing::{Shape, Sim, TestCluster, check_handoff, check_handoff_against};
use std::time::Duration;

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
fn the_store_refills_a_corrupt_file() {
    let sim = Sim::new(1);
    let cluster = TestCluster::new(&sim, Shape::of(3), |node| node.service::<Store>(()));
    let files = |name: &str| sim.disk(1).read_files(|path| path.ends_with(name));
    let value = "a value that only a refill brings back";
    sim.run_until(Box::pin(async {
        cluster.form().await;
        cluster.settle().await.unwrap();
        cluster.node(0).await.service::<Store>().put("k", Some(value.into())).nodes(3).await.unwrap();

        cluster.stop(1).await;
        for (path, _) in files("store.redb") {
            // These bytes are in the two commit slots of redb's header.
            sim.disk(1).flip_bit_at(&path, 100);
            sim.disk(1).flip_bit_at(&path, 228);
        }
        cluster.start(1);
        cluster.node(1).await;
        sim.sleep(Duration::from_secs(10)).await;
    }));

    let has_value =
        |(_, bytes): &(_, Vec<u8>)| bytes.windows(value.len()).any(|part| part == value.as_bytes());
    assert!(files("store.redb").iter().any(has_value));
    assert_eq!(files("store.redb.corrupt").len(), 0);
    sim.run_until(Box::pin(async {
        cluster.node(1).await.service::<Store>().put("k", None).nodes(3).await.unwrap();
    }));
}

#[test]
fn the_vnode_of_the_starter_project_is_that_of_the_guide_and_survives_its_handoff() {
    let guide = include_str!("../../../../docs/building/vnodes.md");
    let source = include_str!("../../../../cli/src/commands/new/vnode/lib.rs.txt");
    let main = include_str!("../../../../cli/src/commands/new/vnode/main.rs.txt");
    let test = include_str!("../../../../cli/src/commands/new/vnode/handoff.rs.txt");
    assert!(guide.contains(source));

    let project = format!("{main}{test}").replace("NAME_OF_CRATE", "stats");
    for block in guide.split("```rust,ignore\n").skip(1) {
        let excerpt = block.split("```").next().unwrap();
        assert!(project.contains(excerpt), "the starter project lacks {excerpt}");
    }

    check_handoff_against::<starter::Stats, _, _>(
        1,
        (),
        async |stats, key| starter::StatsCalls::record(stats, key, 5).await,
        async |stats, key| Ok(starter::StatsCalls::stat(stats, key).await?.sum.get()),
        |sum| sum + 5,
    );
}
