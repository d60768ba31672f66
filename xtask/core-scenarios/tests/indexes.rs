//! Secondary indexes: pages are exact while entries change, nodes die and slots move.

#![expect(clippy::unwrap_used, reason = "a test that can't go on fails")]

use bytes::Bytes;
use rondel_core::{
    message,
    proto::{Msg, id::Hlc},
    request::{IndexEntry, IndexQuery, IndexRange, RequestError},
    table::{Entry, Keyed, Update},
    testing::{Shape, Sim, TestCluster},
    vnode::{Ctx, Index, Refusal, Registry, Storage},
    wire,
};
use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

/// A person's latest city.
macro_rules! person {
    ($entry:ident, $entries:literal) => {
        #[wire]
        #[derive(Default)]
        struct $entry {
            told: Hlc,
            city: String,
        }

        impl Entry for $entry {
            const NAME: &'static str = "person";
            const ENTRIES: u32 = $entries;

            fn merge(&mut self, other: Self) {
                if (other.told, &other.city) > (self.told, &self.city) {
                    *self = other;
                }
            }

            fn entries(&self, _: &[u8], out: &mut Index) {
                if !self.city.is_empty() {
                    out.add(b"city", self.city.as_bytes());
                }
            }

            fn messages(on: &mut Registry<Keyed<Self>>) {
                on.on::<Move>();
            }
        }

        impl Update<$entry> for Move {
            fn update(to: &Msg<Self>, person: &mut $entry, ctx: &mut Ctx<'_, $entry>) -> Result<(), Refusal> {
                person.told = ctx.hlc(person.told);
                person.city = to.city.as_str().to_owned();
                Ok(())
            }
        }
    };
}

#[message(id = 1, write)]
struct Move {
    city: String,
}

person!(Unindexed, 0);
person!(Person, 1);
person!(Later, 2);

fn cluster(sim: &Sim, nodes: u32) -> TestCluster {
    TestCluster::new(sim, Shape::of(nodes), |node| node.table::<Person>(Storage::Durable))
}

async fn tell(cluster: &TestCluster, node: u32, people: impl IntoIterator<Item = u32>, city: &str) {
    let people_of = cluster.node(node).await.table::<Person>();
    for person in people {
        people_of.update(format!("p{person:03}"), Move { city: city.to_owned() }).await.unwrap();
    }
}

/// All that is found from one city to before another, in pages, each from the next node.
async fn found(
    cluster: &TestCluster,
    (from, to): (&str, Option<&str>),
    limit: usize,
) -> Result<Vec<String>, RequestError> {
    let (mut found, mut after) = (Vec::new(), None);
    for turn in 0.. {
        let nodes: Vec<u32> = cluster.nodes().into_iter().filter(|node| cluster.is_serving(*node)).collect();
        let people = cluster.node(nodes[turn % nodes.len()]).await.table::<Person>();
        let query = IndexQuery {
            field: Bytes::from_static(b"city"),
            from: Bytes::copy_from_slice(from.as_bytes()),
            to: to.map(|to| Bytes::copy_from_slice(to.as_bytes())),
            after,
            limit,
            ..IndexQuery::default()
        };
        let page = people.query(&query).await?;
        assert!(page.entries.len() <= limit);
        assert!(!page.more || !page.entries.is_empty(), "only the last page may be empty");
        after = page.entries.last().cloned();
        let text = |bytes: &Bytes| String::from_utf8(bytes.to_vec()).unwrap();
        found.extend(
            page.entries.iter().map(|IndexEntry { term, key }| format!("{} {}", text(term), text(key))),
        );
        if !page.more {
            return Ok(found);
        }
    }
    unreachable!("pages end")
}

fn expected(city: &str, people: std::ops::Range<u32>) -> Vec<String> {
    people.map(|person| format!("{city} p{person:03}")).collect()
}

#[test]
fn a_range_yields_values_in_reverse_and_a_count() {
    let sim = Sim::new(40);
    let cluster = cluster(&sim, 1);
    sim.run_until(async {
        cluster.form().await;
        for (person, city) in (0..).zip(["Bern", "Bonn", "Brno", "Oslo"]) {
            tell(&cluster, 0, [person], city).await;
        }
        let people = cluster.node(0).await.table::<Person>();
        let mut range = IndexRange::new("city").prefix("B").reverse().limit(2);
        assert_eq!(people.range_count(&range).await.unwrap(), 3);

        for cities in [&["Brno", "Bonn"][..], &["Bern"]] {
            let page = people.range_values(&range).await.unwrap();
            assert_eq!(Vec::from_iter(page.values.into_iter().map(|(_, person)| person.city)), cities);
            range = range.after(page.cursor);
        }
        assert_eq!(range.query.after, None);
    });
}

#[test]
fn pages_are_in_order_and_exact_whatever_changes_meanwhile() {
    let sim = Sim::new(41);
    let cluster = cluster(&sim, 3);
    sim.run_until(async {
        cluster.form().await;
        tell(&cluster, 0, 0..60, "Oslo").await;
        tell(&cluster, 1, 20..40, "Rome").await;
        tell(&cluster, 2, 30..40, "Pisa").await;
        let all = [
            expected("Oslo", 0..20),
            expected("Oslo", 40..60),
            expected("Pisa", 30..40),
            expected("Rome", 20..30),
        ]
        .concat();
        assert_eq!(found(&cluster, ("", None), 7).await.unwrap(), all);
        assert_eq!(found(&cluster, ("Pisa", Some("Pisa\0")), 100).await.unwrap(), expected("Pisa", 30..40));
        assert_eq!(found(&cluster, ("Q", Some("R")), 7).await.unwrap(), Vec::<String>::new());

        // A node that is down misses some updates, so its stale entries must not decide a result.
        cluster.kill(2);
        sim.sleep(Duration::from_secs(5)).await;
        tell(&cluster, 0, 0..20, "Rome").await;
        let rome = [expected("Rome", 0..30)].concat();
        assert_eq!(found(&cluster, ("R", None), 11).await.unwrap(), rome);
        cluster.start(2);
        cluster.node(2).await.serving().await.unwrap();
        // It has the twenty that have left Oslo still there, before all others.
        assert_eq!(found(&cluster, ("O", Some("P")), 1).await.unwrap(), expected("Oslo", 40..60));
        assert_eq!(found(&cluster, ("R", None), 11).await.unwrap(), rome);
        assert_eq!(found(&cluster, ("O", Some("P")), 11).await.unwrap(), expected("Oslo", 40..60));

        // Slots move while it is asked again and again.
        cluster.join(3).await;
        cluster.commit().await.unwrap();
        for _ in 0..20 {
            assert_eq!(found(&cluster, ("R", None), 11).await.unwrap(), rome);
            sim.sleep(Duration::from_millis(50)).await;
        }
        cluster.settle().await.unwrap();
        assert_eq!(found(&cluster, ("R", None), 11).await.unwrap(), rome);
    });
    assert_eq!(sim.panicked_work(), 0);
}

#[test]
fn rows_of_a_program_without_an_index_are_found_once_they_have_been_gone_through() {
    let sim = Sim::new(42);
    let upgraded = Arc::new(AtomicBool::new(false));
    let is = upgraded.clone();
    let cluster = TestCluster::new(&sim, Shape::of(1), move |node| match is.load(Ordering::Relaxed) {
        true => node.table::<Person>(Storage::Durable),
        false => node.table::<Unindexed>(Storage::Durable),
    });
    sim.run_until(async {
        cluster.form().await;
        let people = cluster.node(0).await.table::<Unindexed>();
        for person in 0..50 {
            people.update(format!("p{person:03}"), Move { city: "Oslo".to_owned() }).await.unwrap();
        }
        drop(people);
        cluster.kill(0);
        upgraded.store(true, Ordering::Relaxed);
        cluster.start(0);
        cluster.node(0).await.serving().await.unwrap();
        sim.sleep(Duration::from_secs(10)).await;
        assert_eq!(found(&cluster, ("", None), 9).await.unwrap(), expected("Oslo", 0..50));
    });
    assert_eq!(sim.panicked_work(), 0);
}

/// A node with the earlier program has no such index entries, and would return an empty result.
#[test]
fn terms_of_a_later_program_are_found_once_all_nodes_run_it() {
    let sim = Sim::new(46);
    let is_later = Arc::new(AtomicBool::new(false));
    let is = is_later.clone();
    let cluster = TestCluster::new(&sim, Shape::of(3), move |node| match is.load(Ordering::Relaxed) {
        true => node.table::<Later>(Storage::Durable),
        false => node.table::<Person>(Storage::Durable),
    });
    sim.run_until(async {
        cluster.form().await;
        tell(&cluster, 0, 0..30, "Oslo").await;
        is_later.store(true, Ordering::Relaxed);
        let query = IndexQuery { field: Bytes::from_static(b"city"), ..IndexQuery::default() };
        let mut refusals = 0;
        for node in 0..3 {
            cluster.kill(node);
            cluster.start(node);
            cluster.node(node).await.serving().await.unwrap();
            sim.sleep(Duration::from_secs(20)).await;
            let people = cluster.node(0).await.table::<Later>();
            assert_eq!(people.query(&query).await.unwrap().entries.len(), 30);
            // An owner covers each partition, or the query fails.
            for asked in 0..=node {
                match cluster.node(asked).await.table::<Later>().query_since(&query, 2).await {
                    Err(RequestError::Uncovered { .. }) if node < 2 => refusals += 1,
                    found => assert_eq!(found.unwrap().entries.len(), 30),
                }
            }
        }
        assert!(refusals > 0, "one of these had to ask a node with the earlier program");
    });
    assert_eq!(sim.panicked_work(), 0);
}

/// Checks that no stale index entries remain.
async fn assert_no_strays(cluster: &TestCluster) {
    for node in cluster.nodes() {
        let strays = cluster.node(node).await.stray_entries().await.unwrap();
        assert!(strays.is_empty(), "node {node}: {strays:?}");
    }
}

#[test]
fn who_moves_on_while_slots_do_is_not_found_in_the_old_place() {
    let sim = Sim::new(43);
    let cluster = cluster(&sim, 3);
    sim.run_until(async {
        cluster.form().await;
        cluster.join(3).await;
        cluster.commit().await.unwrap();
        for city in ["Oslo", "Rome", "Pisa"] {
            tell(&cluster, 0, 0..100, city).await;
        }
        assert_no_strays(&cluster).await;
        cluster.settle().await.unwrap();
        assert_no_strays(&cluster).await;
        assert_eq!(found(&cluster, ("", None), 30).await.unwrap(), expected("Pisa", 0..100));
    });
    assert_eq!(sim.panicked_work(), 0);
}

#[test]
fn who_moves_on_while_a_store_is_filled_is_not_found_in_the_old_place() {
    let sim = Sim::new(44);
    let cluster = TestCluster::with_config(
        &sim,
        Shape::of(3),
        |node| node.table::<Person>(Storage::Durable),
        |_, config| config.store.refill_bytes_per_s = 1,
    );
    sim.run_until(async {
        cluster.form().await;
        let image = sim.disk(2).snapshot();
        tell(&cluster, 0, 0..100, "Oslo").await;
        sim.sleep(Duration::from_secs(12)).await;
        cluster.kill(2);
        sim.disk(2).restore(&image);
        cluster.start(2);
        cluster.node(2).await.serving().await.unwrap();
        for city in ["Rome", "Pisa"] {
            tell(&cluster, 0, 0..100, city).await;
        }
        let status = cluster.node(2).await.status();
        assert!(status.store.stats.gap_ppm > 0, "it is not filled yet");
        assert_no_strays(&cluster).await;
    });
    assert_eq!(sim.panicked_work(), 0);
}

/// The index terms of a corrupt row are unknown when the row is replaced.
#[test]
fn a_row_that_was_damaged_is_not_found_by_what_it_said_before() {
    let sim = Sim::new(45);
    let cluster = TestCluster::with_config(
        &sim,
        Shape::of(3),
        |node| node.table::<Person>(Storage::Durable),
        |_, config| {
            (config.store.cache_bytes, config.store.page_cache_bytes) = (0, 0);
            config.store.log.value_bytes_min = 64;
        },
    );
    sim.run_until(async {
        cluster.form().await;
        let old = "a city with a name that is long enough to stand nowhere else";
        tell(&cluster, 0, 0..10, old).await;
        cluster.settle().await.unwrap();
        cluster.node(2).await.shutdown().await;
        cluster.kill(2);
        let is_of_log = |path: &std::path::Path| path.components().any(|part| part.as_os_str() == "log");
        assert!(sim.disk(2).flip_bits_of(old.as_bytes(), is_of_log) > 0, "the store has them");
        cluster.start(2);
        cluster.node(2).await.serving().await.unwrap();
        tell(&cluster, 0, 0..10, "Rome").await;
        sim.sleep(Duration::from_secs(60)).await;
        assert_no_strays(&cluster).await;
    });
    assert_eq!(sim.panicked_work(), 0);
}

#[test]
fn pages_are_exact_while_the_ring_is_split_with_a_node_down() {
    let sim = Sim::new(52);
    let cluster = cluster(&sim, 4);
    sim.run_until(async {
        cluster.form().await;
        tell(&cluster, 0, 0..60, "Oslo").await;
        sim.sleep(Duration::from_secs(10)).await;
        cluster.kill(3);
        sim.sleep(Duration::from_secs(10)).await;
        let is_split = AtomicBool::new(false);
        let split = async {
            cluster.split(256).await.unwrap();
            sim.sleep(Duration::from_millis(300)).await;
            is_split.store(true, Ordering::Relaxed);
        };
        let list = async {
            while !is_split.load(Ordering::Relaxed) {
                assert_eq!(found(&cluster, ("", None), 13).await.unwrap(), expected("Oslo", 0..60));
            }
        };
        tokio::join!(biased; list, split);
    });
    assert_eq!(sim.panicked_work(), 0);
}
