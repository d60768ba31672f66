//! Property sets: named, per-service values that all members agree on.

use crate::counter::Count;
use rondel_core::{
    consensus::{PROPERTY_SET_BYTES_MAX, PropertySet},
    node::{ChangeError, NodeState, StateSpread},
    table::{Entry, Keyed},
    testing::{Shape, Sim, TestCluster},
    vnode::{Registry, Storage},
    wire,
};
use std::time::Duration;

/// Its name begins as the other's.
#[wire]
#[derive(Default, PartialEq)]
struct Other {}

impl Entry for Other {
    const NAME: &'static str = "count-too";

    fn merge(&mut self, _: Self) {}

    fn messages(_: &mut Registry<Keyed<Self>>) {}
}

fn one_more(held: Option<&PropertySet>) -> Result<Option<PropertySet>, ChangeError> {
    let count = held.and_then(|set| set.properties.first()).copied().unwrap_or(0);
    Ok(Some(PropertySet::new(3, vec![count + 1])))
}

#[test]
fn changes_that_meet_are_all_made_and_known_by_all_members_that_answer() {
    let sim = Sim::new(81);
    let cluster = TestCluster::new(&sim, Shape::of(5), |node| {
        node.table::<Count>(Storage::Durable).table::<Other>(Storage::Memory)
    });
    sim.run_until(async {
        cluster.form().await;
        let mut sets = Vec::new();
        for node in cluster.nodes() {
            sets.push(cluster.node(node).await.properties::<Keyed<Count>>());
        }
        // Until then the first node is the only voter.
        sim.sleep(Duration::from_secs(10)).await;
        cluster.kill(4);
        let changes = sets[..4].iter().flat_map(|set| [set.change("n", one_more), set.change("n", one_more)]);
        for made in futures_util::future::join_all(changes).await {
            made.unwrap();
        }
        for set in &sets[..4] {
            assert_eq!(set.current().get("n").unwrap().properties, [8]);
        }
        let others = cluster.node(0).await.properties::<Keyed<Other>>();
        assert_eq!(others.current().iter().count(), 0, "it belongs to another service");
        others.change("n", one_more).await.unwrap();
        assert_eq!(sets[1].current().iter().map(|(name, _)| name).collect::<Vec<_>>(), ["n"]);

        let before = sets[2].current();
        let too_large = |_: Option<&PropertySet>| {
            Ok::<_, ChangeError>(Some(PropertySet::new(3, vec![0; PROPERTY_SET_BYTES_MAX])))
        };
        let refused = sets[3].change("large", too_large).await.unwrap_err();
        assert!(refused.to_string().contains("at most 65536 are allowed"), "{refused}");
        assert!(before.is_same(&sets[2].current()), "nothing has changed");
        sets[3].change("n", |_| Ok::<_, ChangeError>(None)).await.unwrap();
        assert!(sets[0].current().get("n").is_none());
        assert!(others.current().get("n").is_some());
    });
    assert_eq!(sim.panicked_work(), 0);
}

#[test]
fn a_node_that_is_cut_off_does_not_take_a_change_for_one_that_is_already_made() {
    let sim = Sim::new(82);
    let cluster = TestCluster::new(&sim, Shape::of(3), |node| node.table::<Count>(Storage::Durable));
    let set_to = |value: u8| move |_: Option<&PropertySet>| Ok(Some(PropertySet::new(3, vec![value])));
    sim.run_until(async {
        cluster.form().await;
        sim.sleep(Duration::from_secs(10)).await;
        let majority = cluster.node(0).await.properties::<Keyed<Count>>();
        let isolated = cluster.node(2).await.properties::<Keyed<Count>>();
        majority.change::<ChangeError>("n", set_to(1)).await.unwrap();

        sim.net().isolate(2, [0, 1]);
        majority.change::<ChangeError>("n", set_to(2)).await.unwrap();
        let refused = isolated.change::<ChangeError>("n", set_to(1)).await;
        assert!(matches!(refused, Err(ChangeError::Undecided(_))), "{refused:?}");

        sim.net().heal();
        isolated.change::<ChangeError>("n", set_to(1)).await.unwrap();
        sim.sleep(Duration::from_secs(10)).await;
        assert_eq!(majority.current().get("n").unwrap().properties, [1]);
    });
}

#[test]
fn spreading_the_state_waits_for_a_slow_member_and_tells_a_lagging_one_from_a_dead_one() {
    let sim = Sim::new(83);
    let cluster = TestCluster::new(&sim, Shape::of(3), |node| node.table::<Count>(Storage::Durable));
    sim.run_until(async {
        cluster.form().await;
        sim.sleep(Duration::from_secs(10)).await;
        let node = cluster.node(0).await;
        let third = cluster.node(2).await.properties::<Keyed<Count>>();
        let count_on_third = || third.current().get("n").map(|set| set.properties[0]);
        let change = async || node.properties::<Keyed<Count>>().change("n", one_more).await.unwrap();
        let named = vec![TestCluster::name_of(2)];

        cluster.control().disk(2).set_sync_delay(Duration::from_secs(3));
        change().await;
        assert_eq!(count_on_third(), None, "a change alone does not wait that long");
        assert_eq!(node.operator().spread_state().await, StateSpread::default());
        assert_eq!(count_on_third(), Some(1));

        cluster.control().disk(2).set_sync_delay(Duration::from_mins(5));
        change().await;
        let spread = node.operator().spread_state().await;
        assert_eq!((spread.lagging, spread.down), (named.clone(), Vec::new()));
        assert_eq!(count_on_third(), Some(1));

        // The failure detector has yet to notice this.
        cluster.kill(2);
        let spread = node.operator().spread_state().await;
        assert_eq!((spread.lagging, spread.down), (Vec::new(), named));
    });
}

#[test]
fn a_restarted_member_applies_the_changes_that_it_has_missed_before_it_serves() {
    // It hears of the change either during the checks of its start, or only while it warms up.
    for hears_late in [false, true] {
        let sim = Sim::new(84);
        let cluster = TestCluster::new(&sim, Shape::of(5), |node| node.table::<Count>(Storage::Durable));
        sim.run_until(async {
            cluster.form().await;
            sim.sleep(Duration::from_secs(10)).await;
            cluster.stop(4).await;
            cluster.node(0).await.properties::<Keyed<Count>>().change("n", one_more).await.unwrap();
            sim.sleep(Duration::from_secs(5)).await;

            // Persisting the entry takes longer than those checks.
            cluster.control().disk(4).set_sync_delay(Duration::from_millis(400));
            if hears_late {
                sim.net().isolate(4, 0..4);
            }
            cluster.start(4);
            let restarted = cluster.node(4).await;
            while matches!(*restarted.state().borrow(), NodeState::Starting) {
                sim.sleep(Duration::from_millis(10)).await;
            }
            sim.net().heal();

            restarted.serving().await.unwrap();
            assert!(restarted.properties::<Keyed<Count>>().current().get("n").is_some(), "{hears_late}");
        });
    }
}
