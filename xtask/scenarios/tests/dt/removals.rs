//! The removal of counters from large maps. `dt/src/facts/resets/model.rs` has its races.

use rondel_core::testing::{Shape, Sim, TestCluster};
use rondel_dt::{Client, Config, Context, DtVnode, Field, Key, Kind, MapChange, MapKey, Value};

/// Runs a test on a map whose counters have 100 each, with the context of a read. Counter 0 has gained 1 since that read.
fn with_counters(counters: usize, test: impl AsyncFnOnce(&MapKey, Context)) {
    let sim = Sim::new(1);
    let cluster = TestCluster::new(&sim, Shape::of(3), |node| node.service::<DtVnode>(()));
    sim.run_until(async {
        cluster.form().await;
        cluster.settle().await.unwrap();
        let client = Client::new(&cluster.node(0).await, Config::default());
        let map = client.map(Key::new("maps", "b", "k").unwrap());

        let fill = (0..counters).fold(MapChange::new(), |change, name| change.count(name.to_string(), 100));
        map.update(fill, None).await.unwrap();
        let (_, context) = map.fields().await.unwrap();
        map.update(MapChange::new().count("0", 1), None).await.unwrap();

        test(&map, context).await;
    });
}

fn encoded(context: &Context) -> Context {
    Context::from_bytes(&context.to_bytes()).unwrap()
}

fn removal(name: &'static str) -> MapChange {
    MapChange::new().remove(name, Kind::Counter)
}

async fn counter(map: &MapKey, name: &'static str) -> Option<Value> {
    let (mut fields, _) = map.fields().await.unwrap();
    fields.remove(&Field::new(name, Kind::Counter))
}

#[test]
fn a_removal_among_a_thousand_counters_leaves_only_the_later_increment() {
    with_counters(1_000, async |map, context| {
        map.update(removal("0"), Some(&encoded(&context))).await.unwrap();
        assert_eq!(counter(map, "0").await, Some(Value::Counter(1)));
    });
}

#[test]
fn a_context_without_amounts_is_refused_only_for_a_counter_that_has_changed() {
    with_counters(5_000, async |map, context| {
        let short = encoded(&context);
        assert!(short.to_bytes().len() < 100);

        let refusal = map.update(removal("0"), Some(&short)).await.unwrap_err();
        assert!(refusal.nothing_was_done() && refusal.to_string().contains("too many counters"), "{refusal}");
        assert_eq!(counter(map, "0").await, Some(Value::Counter(101)));

        map.update(removal("1"), Some(&short)).await.unwrap();
        assert_eq!(counter(map, "1").await, None);

        // A context that was never encoded, like that of a node's own read, has all amounts.
        map.update(removal("0"), Some(&context)).await.unwrap();
        assert_eq!(counter(map, "0").await, Some(Value::Counter(1)));
    });
}
