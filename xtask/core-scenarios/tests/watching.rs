//! Watches: despite node failures, each watcher sees the latest value.

#![expect(clippy::unwrap_used, reason = "a test that can't go on fails")]

use futures_util::future::join_all;
use rondel_core::{
    prelude::*,
    request::Watch,
    ring::position_of,
    testing::{Shape, Sim, TestCluster},
};
use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

const ROOMS: u32 = 4;

#[wire]
#[derive(Default, Mergeable)]
struct Room {
    newest: Latest<String>,
    texts: Counter,
}

#[table("room")]
impl Room {
    #[update(1)]
    fn say(&mut self, text: String, ctx: &mut Ctx<Self>) -> Result<u64, Refusal> {
        self.newest.set(text, ctx)?;
        self.texts.add(1, ctx)
    }

    #[read]
    fn newest(&self) -> Option<String> {
        self.newest.get().cloned()
    }

    #[read]
    fn texts(&self) -> u64 {
        self.texts.get()
    }

    #[read]
    fn more_than(&self, texts: u64) -> bool {
        self.texts.get() > texts
    }
}

/// A word that ends.
#[wire]
#[derive(Default, Mergeable)]
struct Brief {
    word: Latest<(String, u64)>,
}

#[table("brief")]
impl Brief {
    fn ends_ms(&self) -> Option<u64> {
        self.word.get().map(|(_, ends)| *ends)
    }

    #[update(1)]
    fn put(&mut self, word: String, for_ms: u64, ctx: &mut Ctx<Self>) -> Result<(), Refusal> {
        self.word.set((word, ctx.unix_ms() + for_ms), ctx)
    }

    #[read]
    fn word(&self) -> Option<String> {
        self.word.get().map(|(word, _)| word.clone())
    }
}

fn rooms(sim: &Sim, nodes: u32) -> TestCluster {
    TestCluster::new(sim, Shape::of(nodes), |node| node.table::<Room>(Durable).table::<Brief>(Memory))
}

/// What comes of a watch in a while.
async fn soon<R>(cluster: &TestCluster, watch: &mut Watch<R>) -> Option<R> {
    tokio::select! { biased;
        answer = watch.next() => Some(answer.expect("the node serves")),
        () = cluster.control().sleep(Duration::from_secs(5)) => None,
    }
}

#[test]
fn a_watcher_gets_the_answer_as_it_is_and_whenever_it_is_another_one() {
    let sim = Sim::new(321);
    let cluster = rooms(&sim, 4);
    sim.run_until(async {
        cluster.form().await;
        let (here, there) = (cluster.node(0).await.table::<Room>(), cluster.node(3).await.table::<Room>());
        let mut newest = here.newest("kitchen").watch();
        let mut many = here.more_than("kitchen", 2).watch();
        assert_eq!((newest.next().await, many.next().await), (Some(None), Some(false)));
        there.say("kitchen", "tea?".into()).await.unwrap();
        assert_eq!(newest.next().await, Some(Some("tea?".into())));
        for text in ["yes", "no", "no"] {
            there.say("kitchen", text.into()).await.unwrap();
        }
        // Another watcher of the same begins with what was acknowledged before.
        assert_eq!(here.newest("kitchen").watch().next().await, Some(Some("no".into())));
        let mut last = newest.next().await;
        while let Some(next) = soon(&cluster, &mut newest).await {
            last = Some(next);
        }
        assert_eq!(last, Some(Some("no".into())));
        assert_eq!(many.next().await, Some(true));
        there.say("kitchen", "no".into()).await.unwrap();
        assert_eq!(soon(&cluster, &mut newest).await, None, "the answer is the same");
        let refused = here.newest("kitchen").n(7).watch();
        assert!(refused.refusal().is_some());
        let began = sim.elapsed();
        cluster.node(0).await.shutdown().await;
        assert!(
            sim.elapsed() - began < Duration::from_secs(1),
            "simulated time: nobody waits for its watches"
        );
        assert_eq!(newest.next().await, None);
    });
}

#[test]
fn an_entry_that_ends_is_a_change_too() {
    let sim = Sim::new(322);
    let cluster = rooms(&sim, 3);
    sim.run_until(async {
        cluster.form().await;
        let words = cluster.node(1).await.table::<Brief>();
        words.put("k", "soon gone".into(), 20_000).await.unwrap();
        let mut word = words.word("k").watch();
        assert_eq!(word.next().await, Some(Some("soon gone".into())));
        let began = sim.elapsed();
        assert_eq!(word.next().await, Some(None));
        assert!(sim.elapsed() - began < Duration::from_secs(22), "simulated time");
    });
}

#[test]
fn owners_that_do_not_tell_are_asked() {
    let sim = Sim::new(323);
    let cluster = TestCluster::new(&sim, Shape::of(4), |node| {
        node.table::<Room>(Durable).without_watch_notifications()
    });
    sim.run_until(async {
        cluster.form().await;
        // An owner would learn of the write from its own replica.
        let watcher = cluster.outsiders_of(position_of(&[b"kitchen"]))[0];
        let rooms = cluster.node(watcher).await.table::<Room>();
        let mut texts = rooms.texts("kitchen").watch();
        assert_eq!(texts.next().await, Some(0));
        rooms.say("kitchen", "tea?".into()).await.unwrap();
        assert_eq!(soon(&cluster, &mut texts).await, Some(1));
    });
}

/// By node and room: the last answer that a program there got.
type Seen = Arc<Mutex<BTreeMap<(u32, u32), u64>>>;

/// A program on a node that watches a room, whenever the node serves.
fn watch(cluster: &TestCluster, node: u32, room: u32, seen: &Seen) {
    let (cluster, seen) = (cluster.clone(), seen.clone());
    cluster.control().clone().spawn("watcher", async move {
        while cluster.nodes().contains(&node) {
            if let Some(here) = cluster.running(node) {
                let mut texts = here.table::<Room>().texts(format!("room-{room}")).watch();
                drop(here);
                while let Some(now) = texts.next().await {
                    seen.lock().unwrap().insert((node, room), now);
                }
            }
            cluster.control().sleep(Duration::from_millis(100)).await;
        }
        seen.lock().unwrap().remove(&(node, room));
    });
}

/// Writes to each room in turn through all running nodes, while an action runs.
async fn while_all_talk(cluster: &TestCluster, happens: impl Future<Output = ()>) {
    let stops = Arc::new(AtomicBool::new(false));
    for node in cluster.nodes() {
        let (cluster, stops) = (cluster.clone(), stops.clone());
        cluster.control().clone().spawn("writer", async move {
            for text in node.. {
                if stops.load(Ordering::Relaxed) {
                    return;
                }
                if let Some(rooms) = cluster.running(node).map(|here| here.table::<Room>()) {
                    // Whatever comes of it, all are to see the same in the end.
                    let room = format!("room-{}", text % ROOMS);
                    let _ = rooms.say(room, text.to_string()).deadline(Duration::from_secs(5)).await;
                }
                cluster.control().sleep(Duration::from_millis(100)).await;
            }
        });
    }
    happens.await;
    stops.store(true, Ordering::Relaxed);
}

/// Lets programs watch and write on all nodes while some are killed, cut off, added and removed. Gives those that have not
/// seen the last value: node, room, what they saw, and what is so.
fn wrong_after_faults(seed: u64) -> Vec<(u32, u32, Option<u64>, u64)> {
    let sim = Sim::new(seed);
    let cluster = rooms(&sim, 4);
    sim.run_until(async {
        cluster.form().await;
        let (seen, pause) =
            (Seen::default(), |seconds| cluster.control().sleep(Duration::from_secs(seconds)));
        let watch_all = |node| (0..ROOMS).for_each(|room| watch(&cluster, node, room, &seen));
        cluster.nodes().into_iter().for_each(watch_all);
        while_all_talk(&cluster, async {
            cluster.kill(1);
            pause(3).await;
            cluster.start(1);
            cluster.isolate(3);
            pause(4).await;
            cluster.heal();
            cluster.restart(0);
            pause(2).await;
        })
        .await;
        cluster.settle().await.unwrap();
        cluster.join(4).await;
        watch_all(4);
        cluster.commit().await.unwrap();
        while_all_talk(&cluster, pause(1)).await;
        cluster.settle().await.unwrap();
        // At last all say something, one right after the other.
        join_all((0..ROOMS).map(async |room| {
            for node in cluster.nodes() {
                let rooms = cluster.node(node).await.table::<Room>();
                let says = rooms.say(format!("room-{room}"), "bye".into());
                says.durable(Need::Count(0)).await.unwrap();
            }
        }))
        .await;
        pause(2).await;
        let mut wrong = Vec::new();
        for room in 0..ROOMS {
            let rooms = cluster.node(0).await.table::<Room>();
            let is = rooms.texts(format!("room-{room}")).need(Need::All).await.unwrap();
            for node in cluster.nodes() {
                let saw = seen.lock().unwrap().get(&(node, room)).copied();
                if saw != Some(is) {
                    wrong.push((node, room, saw, is));
                }
            }
        }
        wrong
    })
}

#[test]
fn every_watcher_sees_the_last_value_whatever_befalls_the_owners() {
    assert_eq!(wrong_after_faults(331), []);
}

/// The rooms whose last value a watcher misses after most have changed owners. The previous owners still run, but see
/// no updates.
fn missed_after_a_move() -> usize {
    let sim = Sim::new(341);
    let shape = Shape { replicas: 1, ..Shape::of(1) };
    let cluster = TestCluster::new(&sim, shape, |node| node.table::<Room>(Durable));
    sim.run_until(async {
        cluster.form().await;
        let here = cluster.node(0).await.table::<Room>();
        let mut watches: Vec<_> = (0..ROOMS).map(|room| here.texts(format!("room-{room}")).watch()).collect();
        for texts in &mut watches {
            assert_eq!(texts.next().await, Some(0));
        }
        for node in 1..4 {
            cluster.join(node).await;
        }
        cluster.commit().await.unwrap();
        cluster.settle().await.unwrap();
        let there = cluster.node(1).await.table::<Room>();
        let mut missed = 0;
        for (room, texts) in watches.iter_mut().enumerate() {
            there.say(format!("room-{room}"), "moved".into()).await.unwrap();
            missed += usize::from(soon(&cluster, texts).await != Some(1));
        }
        missed
    })
}

#[test]
fn a_watcher_goes_along_with_a_key_that_moves() {
    assert_eq!(missed_after_a_move(), 0);
}
