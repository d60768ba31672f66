//! CRDTs under network partitions and node loss: all replicas converge, with each acknowledged update applied once.

use rondel_core::{
    env::Rng,
    request::{Need, Options},
    testing::{CrashMode, Link, Shape, Sim, TestCluster},
};
use rondel_dt::{
    Client, Config, Context, DtVnode, Field, Key, Kind, MapChange, UpdateError, UpdateOptions, Value,
};
use std::{collections::BTreeSet, time::Duration};

const KEYS: [&str; 3] = ["home", "about", "help"];

/// The possible contents of one map's counter and set, given the outcomes of the clients' updates.
#[derive(Debug, Clone, Default)]
struct ExpectedMap {
    count: i128,
    /// The sum of the increments with an unknown outcome.
    perhaps: i128,
    added: BTreeSet<String>,
    perhaps_added: BTreeSet<String>,
    removed: BTreeSet<String>,
}

impl ExpectedMap {
    fn note(&mut self, by: i64, element: String, outcome: Result<(), UpdateError>) {
        match outcome {
            Ok(()) => {
                self.count += i128::from(by);
                self.added.insert(element);
            }
            Err(error) if error.nothing_was_done() => {}
            Err(_) => {
                self.perhaps += i128::from(by);
                self.perhaps_added.insert(element);
            }
        }
    }

    fn check(&self, key: &str, count: i128, elements: &BTreeSet<String>) {
        let counts = self.count..=self.count + self.perhaps;
        assert!(counts.contains(&count), "{key} is {count}, expected {self:?}");
        let stays: BTreeSet<_> = self.added.difference(&self.removed).cloned().collect();
        assert!(stays.is_subset(elements), "{key} lacks an acknowledged element: {elements:?} {self:?}");
        let known: BTreeSet<_> = self.added.union(&self.perhaps_added).cloned().collect();
        assert!(
            elements.is_subset(&known),
            "{key} has an element that was never added: {elements:?} {self:?}"
        );
    }
}

fn key(name: &str) -> Key {
    Key::new("maps", "pages", name).unwrap()
}

fn short() -> Options {
    Options { deadline: Duration::from_secs(4), ..Options::default() }
}

async fn client(cluster: &TestCluster, node: u32) -> Client {
    Client::new(&cluster.node(node).await, Config::default())
}

/// Makes `steps` updates. Most increment the counter and add an element; about one in five removes an
/// element that it has just read.
async fn work(client: &Client, name: &str, steps: usize, rng: &mut Rng, known: &mut [ExpectedMap]) {
    for step in 0..steps {
        let at = rng.index(KEYS.len());
        let (map, known) = (client.map(key(KEYS[at])).with_options(short()), &mut known[at]);
        if rng.below(5) == 0
            && let Ok((fields, seen)) = map.fields().await
            && let Some(element) = elements(&fields).pop_first()
        {
            // The removal may be applied even if its response is lost, so the element is no longer required.
            known.removed.insert(element.clone());
            let _unknown = map.update(MapChange::new().take("tags", [element]), Some(&seen)).await;
            continue;
        }
        let (by, element) = (i64::try_from(rng.below(9) + 1).unwrap(), format!("{name}-{step}"));
        let change = MapChange::new().count("visits", by).add("tags", [element.clone()]);
        known.note(by, element, map.update(change, None).await.map(drop));
    }
}

fn elements(fields: &std::collections::BTreeMap<Field, Value>) -> BTreeSet<String> {
    match fields.get(&Field::new("tags", Kind::Set)) {
        Some(Value::Set(set)) => set.iter().map(|it| String::from_utf8(it.to_vec()).unwrap()).collect(),
        _ => BTreeSet::new(),
    }
}

/// Checks that a read of all replicas through each node matches the expected values.
async fn check(cluster: &TestCluster, known: &[ExpectedMap]) {
    let all = Options { need: Need::All, ..Options::default() };
    for node in cluster.nodes() {
        for (name, known) in KEYS.iter().zip(known) {
            let map = client(cluster, node).await.map(key(name)).with_options(all.clone());
            let mut read = map.fields().await;
            for _ in 0..10 {
                if read.is_ok() {
                    break;
                }
                cluster.control().sleep(Duration::from_secs(1)).await;
                read = map.fields().await;
            }
            let (fields, _): (_, Context) = read.expect("reads succeed on a settled cluster");
            let count = match fields.get(&Field::new("visits", Kind::Counter)) {
                Some(Value::Counter(count)) => *count,
                _ => 0,
            };
            known.check(name, count, &elements(&fields));
        }
    }
}

#[test]
fn what_was_acknowledged_on_both_sides_of_a_split_and_over_a_crash_is_there_once() {
    let mut perhaps = 0;
    for seed in 0..6 {
        let sim = Sim::new(seed);
        let cluster = TestCluster::new(&sim, Shape::of(5), |node| node.service::<DtVnode>(()));
        let known = sim.run_until(async {
            cluster.form().await;
            cluster.settle().await.unwrap();
            let mut known = vec![ExpectedMap::default(); KEYS.len()];
            let (mut rng, mut other_rng) = (sim.rng("one side"), sim.rng("other side"));
            let (one, other) = (client(&cluster, 0).await, client(&cluster, 4).await);
            work(&one, "before", 10, &mut rng, &mut known).await;

            cluster.partition(&[&[0, 1], &[2, 3, 4]]);
            let mut there = vec![ExpectedMap::default(); KEYS.len()];
            let both = async {
                let here = work(&one, "here", 12, &mut rng, &mut known);
                let there = work(&other, "there", 12, &mut other_rng, &mut there);
                tokio::join!(biased; here, there);
            };
            let crash = async {
                sim.sleep(Duration::from_millis(300)).await;
                cluster.crash(3, CrashMode::LoseAll);
                sim.sleep(Duration::from_secs(2)).await;
                cluster.start(3);
            };
            tokio::join!(biased; both, crash);
            cluster.heal();
            cluster.node(3).await.serving().await.unwrap();
            for (known, there) in known.iter_mut().zip(there) {
                known.count += there.count;
                known.perhaps += there.perhaps;
                known.added.extend(there.added);
                known.perhaps_added.extend(there.perhaps_added);
                known.removed.extend(there.removed);
            }
            work(&one, "after", 10, &mut rng, &mut known).await;
            cluster.settle().await.unwrap();
            check(&cluster, &known).await;
            known
        });
        assert!(known.iter().any(|known| !known.removed.is_empty() && known.count > 0), "{known:?}");
        perhaps += known.iter().filter(|known| known.perhaps > 0).count();
        assert_eq!(sim.panicked_work(), 0);
    }
    assert!(perhaps > 0, "no update had an unknown outcome");
}

/// After a timeout, a restore is retried on another node. The first node may already have applied it,
/// without reaching any replica that the second node contacts.
#[test]
fn what_is_brought_back_on_both_sides_of_a_split_counts_once() {
    // The cut comes before the first attempt's read, before its replication, or after both.
    let outcomes = [0, 12, 40].map(|cut_ms| restore_across_a_cut(Duration::from_millis(cut_ms)));
    assert_eq!(outcomes, [(false, false), (true, false), (true, true)]);
}

/// Returns whether the first attempt has reached its own node, and whether it has reached the others.
fn restore_across_a_cut(cut_after: Duration) -> (bool, bool) {
    let sim = Sim::new(7);
    let cluster = TestCluster::new(&sim, Shape::of(3), |node| node.service::<DtVnode>(()));
    sim.run_until(async {
        cluster.form().await;
        let (one, other, home) = (client(&cluster, 0).await, client(&cluster, 1).await, key("home"));
        let attempt = async |client: &Client, copy: &bytes::Bytes| {
            client.restore(&home, copy.clone(), (false, false), (short(), short())).await
        };
        let restore = async |client: &Client, copy: &bytes::Bytes| {
            while attempt(client, copy).await.is_err() {
                sim.sleep(Duration::from_secs(1)).await;
            }
        };
        one.counter(home.clone()).add(5).await.unwrap();
        let (mut values, mut copy) = (one.whole_values(3).unwrap(), None);
        while let Some(page) = values.next().await {
            copy = copy.or(page.unwrap().pop());
        }
        let (_, copy) = copy.unwrap();
        one.delete(&home, UpdateOptions::default()).await.unwrap();
        cluster.settle().await.unwrap();

        let latency = Duration::from_millis(5);
        sim.net().set_links(Link { latency_min: latency, latency_max: latency, ..Link::perfect() });
        let cut = async {
            sim.sleep(cut_after).await;
            cluster.isolate(0);
        };
        let _ = tokio::join!(attempt(&one, &copy), cut);
        sim.sleep(Duration::from_secs(20)).await;

        let of_one = Options { need: Need::Count(1), ..short() };
        let has_it = async |client: &Client| {
            client.counter(home.clone()).with_options(of_one.clone()).value().await == Ok(5)
        };
        let reached = (has_it(&one).await, has_it(&other).await);
        restore(&other, &copy).await;
        cluster.heal();
        cluster.settle().await.unwrap();
        let all = Options { need: Need::All, ..Options::default() };
        let counter = one.counter(home.clone()).with_options(all);
        assert_eq!(counter.value().await, Ok(5));

        one.delete(&home, UpdateOptions::default()).await.unwrap();
        assert_eq!(counter.value().await, Ok(0));
        restore(&other, &copy).await;
        assert_eq!(counter.value().await, Ok(5), "a restore works again after a second delete");
        reached
    })
}
