//! Per-key timers fire exactly once without faults, and at least once with them.

#![expect(clippy::unwrap_used, reason = "a test that can't go on fails")]

use rondel_core::{
    env::Rng,
    prelude::*,
    testing::{Control, Link, Shape, Sim, TestCluster, nemesis::Draw},
};
use std::time::Duration;

/// A rental that must be paid when it ends.
#[wire]
#[derive(Default, Mergeable)]
struct Rent {
    ends_ms: Latest<Option<u64>>,
    paid: Counter,
}

#[table("rent")]
impl Rent {
    fn wakes_ms(&self) -> Option<u64> {
        self.ends_ms.get().copied().flatten()
    }

    #[update(1)]
    fn take(&mut self, for_ms: u64, ctx: &mut Ctx<Self>) -> Result<(), Refusal> {
        self.ends_ms.set(Some(ctx.unix_ms() + for_ms), ctx)
    }

    #[wake(9)]
    fn end(&mut self, ctx: &mut Ctx<Self>) -> Result<(), Refusal> {
        self.paid.add(1, ctx)?;
        self.ends_ms.set(None, ctx)
    }

    #[read]
    fn paid(&self) -> u64 {
        self.paid.get()
    }
}

/// A lease with a warning before it ends.
#[wire]
#[derive(Default, Mergeable)]
struct Lease {
    until_ms: Greatest<u64>,
    warned: Counter,
}

const WARNED_MS: u64 = 10_000;

#[table("lease", by_first_owner)]
impl Lease {
    fn ends_ms(&self) -> Option<u64> {
        Some(*self.until_ms.get())
    }

    fn wakes_ms(&self) -> Option<u64> {
        (self.warned.get() == 0).then(|| self.until_ms.get().saturating_sub(WARNED_MS))
    }

    #[update(1)]
    fn hold(&mut self, for_ms: u64, ctx: &mut Ctx<Self>) -> Result<(), Refusal> {
        self.until_ms.put(ctx.unix_ms() + for_ms);
        Ok(())
    }

    #[wake(2)]
    fn warn(&mut self, ctx: &mut Ctx<Self>) -> Result<(), Refusal> {
        self.warned.add(1, ctx).map(drop)
    }

    #[read]
    fn warned(&self) -> u64 {
        self.warned.get()
    }
}

/// A key that is to be woken again at once.
#[wire]
#[derive(Default, Mergeable)]
struct Restless {
    next_ms: Latest<Option<u64>>,
    woken: Counter,
}

#[table("restless")]
impl Restless {
    /// As if an earlier program had named other times.
    const ENTRIES: u32 = 3;

    fn wakes_ms(&self) -> Option<u64> {
        self.next_ms.get().copied().flatten()
    }

    #[update(1)]
    fn begin(&mut self, ctx: &mut Ctx<Self>) -> Result<(), Refusal> {
        self.turn(ctx)
    }

    #[wake(2)]
    fn turn(&mut self, ctx: &mut Ctx<Self>) -> Result<(), Refusal> {
        self.woken.add(1, ctx)?;
        self.next_ms.set(Some(ctx.unix_ms()), ctx)
    }

    #[read]
    fn woken(&self) -> u64 {
        self.woken.get()
    }
}

const KEYS: u32 = 60;

fn cluster(control: &Control, nodes: u32) -> TestCluster {
    let application = |node: rondel_core::node::Builder| node.table::<Rent>(Durable).table::<Lease>(Memory);
    TestCluster::new(control, Shape::of(nodes), application)
}

async fn rent(cluster: &TestCluster, keys: std::ops::Range<u32>, for_ms: u64) {
    let rents = cluster.node(0).await.table::<Rent>();
    for key in keys {
        rents.take(format!("flat {key}"), for_ms).await.unwrap();
    }
}

/// How often each key was woken.
async fn paid(cluster: &TestCluster, node: u32) -> Vec<u64> {
    let (rents, mut paid) = (cluster.node(node).await.table::<Rent>(), Vec::new());
    for key in 0..KEYS {
        paid.push(rents.paid(format!("flat {key}")).await.unwrap());
    }
    paid
}

#[test]
fn each_key_is_woken_once_at_its_time_and_again_at_the_next_one() {
    let sim = Sim::new(511);
    let cluster = cluster(&sim, 4);
    sim.run_until(async {
        cluster.form().await;
        rent(&cluster, 0..KEYS, 60_000).await;
        sim.sleep(Duration::from_secs(55)).await;
        assert_eq!(paid(&cluster, 1).await, [0; KEYS as usize], "not before");
        sim.sleep(Duration::from_secs(7)).await;
        assert_eq!(paid(&cluster, 1).await, [1; KEYS as usize]);
        rent(&cluster, 0..KEYS, 0).await;
        sim.sleep(Duration::from_secs(2)).await;
        assert_eq!(paid(&cluster, 2).await, [2; KEYS as usize]);
        sim.sleep(Duration::from_secs(40)).await;
        assert_eq!(paid(&cluster, 3).await, [2; KEYS as usize]);
    });
    assert_eq!(sim.panicked_work(), 0);
}

#[test]
fn an_entry_that_ends_is_woken_before_and_not_after() {
    let sim = Sim::new(513);
    let cluster = cluster(&sim, 3);
    sim.run_until(async {
        cluster.form().await;
        let leases = cluster.node(1).await.table::<Lease>();
        // More than are woken at once.
        let keys: Vec<String> = (0..300).map(|key| format!("thing {key}")).collect();
        for key in &keys {
            leases.hold(key, 30_000).await.unwrap();
        }
        let warned = async || {
            let mut warned = 0;
            for key in &keys {
                warned += leases.warned(key).await.unwrap();
            }
            warned
        };
        assert_eq!(warned().await, 0);
        sim.sleep(Duration::from_secs(25)).await;
        assert_eq!(warned().await, 300);
        sim.sleep(Duration::from_secs(10)).await;
        assert_eq!(warned().await, 0, "they have ended");
    });
    assert_eq!(sim.panicked_work(), 0);
}

/// The nodes whose clocks agree go on without the one whose clock does not.
#[test]
fn a_clock_that_is_behind_holds_no_key_up() {
    let sim = Sim::new(515);
    let cluster = cluster(&sim, 4);
    sim.run_until(async {
        cluster.form().await;
        let now = Duration::from_millis(sim.control().node_env(2).unix_ms());
        sim.control().set_unix_time(2, now - Duration::from_secs(24 * 3600));
        // Until each has seen the clocks of the others.
        sim.sleep(Duration::from_secs(30)).await;
        rent(&cluster, 0..KEYS, 10_000).await;
        sim.sleep(Duration::from_secs(60)).await;
        assert_eq!(paid(&cluster, 1).await, [1; KEYS as usize]);
    });
}

#[test]
fn a_clock_that_is_ahead_wakes_no_key_before_its_time() {
    let sim = Sim::new(517);
    let cluster = cluster(&sim, 4);
    sim.run_until(async {
        cluster.form().await;
        let now = Duration::from_millis(sim.control().node_env(2).unix_ms());
        sim.control().set_unix_time(2, now + Duration::from_secs(24 * 3600));
        // Until each has seen the clocks of the others.
        sim.sleep(Duration::from_secs(30)).await;
        rent(&cluster, 0..KEYS, 3_600_000).await;
        sim.sleep(Duration::from_secs(120)).await;
        assert_eq!(paid(&cluster, 1).await, [0; KEYS as usize]);
    });
}

#[test]
fn what_had_ended_by_a_clock_that_was_ahead_is_woken_when_the_clock_is_right() {
    let sim = Sim::new(516);
    let cluster = cluster(&sim, 3);
    sim.run_until(async {
        cluster.form().await;
        let leases = cluster.node(1).await.table::<Lease>();
        for key in 0..KEYS {
            leases.hold(format!("thing {key}"), 60_000).await.unwrap();
        }
        let set_all = |change: fn(Duration) -> Duration| {
            for node in 0..3 {
                let now = Duration::from_millis(sim.control().node_env(node).unix_ms());
                sim.control().set_unix_time(node, change(now));
            }
        };
        let hour = |now: Duration| now + Duration::from_secs(3600);
        set_all(hour);
        sim.sleep(Duration::from_secs(5)).await;
        set_all(|now| now - Duration::from_secs(3600));
        sim.sleep(Duration::from_secs(48)).await;
        let mut warned = 0;
        for key in 0..KEYS {
            warned += leases.warned(format!("thing {key}")).await.unwrap();
        }
        assert_eq!(warned, u64::from(KEYS));
    });
}

/// How often keys are woken whose times come one after the other while nodes are killed, slots move, and all are restarted.
fn woken_through_everything() -> Vec<u64> {
    let sim = Sim::new(512);
    let cluster = cluster(&sim, 4);
    let paid = sim.run_until(async {
        cluster.form().await;
        for key in 0..KEYS {
            rent(&cluster, key..key + 1, u64::from(key) * 1_000).await;
        }
        cluster.kill(1);
        sim.sleep(Duration::from_secs(15)).await;
        cluster.start(1);
        cluster.kill(2);
        sim.sleep(Duration::from_secs(15)).await;
        cluster.start(2);
        cluster.join(4).await;
        cluster.commit().await.unwrap();
        sim.sleep(Duration::from_secs(10)).await;
        for node in 0..5 {
            cluster.kill(node);
        }
        sim.sleep(Duration::from_secs(20)).await;
        for node in 0..5 {
            cluster.start(node);
        }
        cluster.settle().await.unwrap();
        sim.sleep(Duration::from_secs(5)).await;
        paid(&cluster, 3).await
    });
    assert_eq!(sim.panicked_work(), 0);
    paid
}

#[test]
fn every_key_is_woken_whoever_is_killed_moved_or_restarted() {
    let woken = woken_through_everything();
    assert!(woken.iter().all(|times| *times >= 1), "{woken:?}");
    let once = woken.iter().filter(|times| **times == 1).count();
    assert!(once >= woken.len() - 3, "more than once is rare: {woken:?}");
}

/// How often timers fire under random faults drawn from a seed.
fn woken_through_faults(seed: u64) -> Vec<u64> {
    let sim = Sim::new(seed);
    let cluster = cluster(&sim, 5);
    sim.run_until(async {
        cluster.form().await;
        for key in 0..KEYS {
            rent(&cluster, key..key + 1, u64::from(key) * 1_000).await;
        }
        let faults = Draw::new(5).schedule(&mut Rng::from_seed(seed));
        faults.play(&cluster, &Link::default()).await;
        cluster.settle().await.unwrap();
        // Some schedules end before the last key is due.
        sim.sleep(Duration::from_secs(u64::from(KEYS))).await;
        paid(&cluster, 3).await
    })
}

#[test]
fn every_key_is_woken_whatever_faults_there_are() {
    let woken = woken_through_faults(816);
    assert!(woken.iter().all(|times| *times >= 1), "{woken:?}");
}

/// More keys are due all the time than can be woken.
#[test]
fn no_key_waits_for_ever_while_others_are_due_again_and_again() {
    let sim = Sim::new(514);
    let application = |node: rondel_core::node::Builder| node.table::<Restless>(Durable);
    let cluster = TestCluster::new(&sim, Shape::of(3), application);
    sim.run_until(async {
        cluster.form().await;
        let table = cluster.node(0).await.table::<Restless>();
        cluster.nodes().iter().for_each(|node| cluster.control().disk(*node).set_slowness(300.0));
        let keys: Vec<String> = (0..600).map(|key| format!("key {key}")).collect();
        futures_util::future::join_all(keys.iter().map(async |key| table.begin(key).await.unwrap())).await;
        // The slow disks stall for seconds at random, so the test counts rounds instead of time.
        for waited in 0.. {
            if table.woken(&keys[0]).await.unwrap() >= 4 {
                break;
            }
            assert!(waited < 600, "the first key starves");
            sim.sleep(Duration::from_millis(200)).await;
        }
        let mut woken = Vec::new();
        for key in &keys {
            woken.push(table.woken(key).await.unwrap());
        }
        assert!(woken.iter().all(|times| *times > 1), "{woken:?}");
    });
}

#[test]
fn a_table_says_when_its_times_are_others_than_before() {
    assert_eq!(<Restless as rondel_core::table::Entry>::ENTRIES, 3);
}
