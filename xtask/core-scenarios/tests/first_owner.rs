//! Updates coordinated by the first owner: a queue hands out each job once.

#![expect(clippy::unwrap_used, reason = "a test that can't go on fails")]

use futures_util::future::{join, join_all, ready};
use rondel_core::{
    node::NodeConfig,
    prelude::*,
    ring::position_of,
    testing::{Link, Shape, Sim, TestCluster},
};
use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex},
    time::Duration,
};

/// By then all nodes have marked a killed node as down.
const SEEN_DOWN: Duration = Duration::from_secs(12);
const QUEUES: u32 = 8;

#[wire]
#[derive(Default, Mergeable)]
struct Jobs {
    waiting: Items<Latest<u32>>,
}

#[table("jobs")]
impl Jobs {
    #[update(1)]
    fn add(&mut self, job: u32, ctx: &mut Ctx<Self>) -> Result<Id, Refusal> {
        let mut item = Latest::default();
        item.set(job, ctx)?;
        self.waiting.add(item, ctx)
    }

    #[update(2)]
    fn take(&mut self, ctx: &mut Ctx<Self>) -> Result<Option<u32>, Refusal> {
        let Some((id, job)) = self.waiting.iter().next() else { return Ok(None) };
        self.waiting.remove(id, ctx)?;
        Ok(job.get().copied())
    }

    #[update(3)]
    fn finish(&mut self, id: Id, ctx: &mut Ctx<Self>) -> Result<bool, Refusal> {
        self.waiting.remove(id, ctx)
    }

    #[read]
    fn waiting(&self) -> u32 {
        self.waiting.iter().map(|_| 1).sum()
    }
}

/// By whom a key was changed.
#[wire]
#[derive(Default, Mergeable)]
struct Steps {
    by: Items<Latest<u128>>,
}

#[table("steps", by_first_owner)]
impl Steps {
    #[update(1)]
    fn step(&mut self, ctx: &mut Ctx<Self>) -> Result<(), Refusal> {
        let mut by = Latest::default();
        by.set(ctx.node().0, ctx)?;
        self.by.add(by, ctx).map(drop)
    }

    #[read]
    fn by(&self) -> BTreeSet<u128> {
        self.by.iter().filter_map(|(_, by)| by.get().copied()).collect()
    }
}

fn cluster(sim: &Sim, nodes: u32) -> TestCluster {
    let application = |node: rondel_core::node::Builder| node.table::<Jobs>(Durable).table::<Steps>(Durable);
    TestCluster::new(sim, Shape::of(nodes), application)
}

/// What workers on the first four nodes get of some queues, each of 20 jobs: how many jobs, and how many of them twice.
/// Each pauses after a job, so that something can happen meanwhile.
async fn given_out(
    cluster: &TestCluster,
    by_first_owner: bool,
    pause: Duration,
    meanwhile: impl Future<Output = ()>,
) -> (usize, usize) {
    let jobs = cluster.node(0).await.table::<Jobs>();
    for queue in 0..QUEUES {
        for job in 0..20 {
            jobs.add(format!("queue {queue}"), job).await.unwrap();
        }
    }
    let given = Arc::new(Mutex::new(Vec::new()));
    let mut workers = Vec::new();
    for node in 0..4 {
        let (jobs, given) = (cluster.node(node).await.table::<Jobs>(), given.clone());
        workers.push(async move {
            let mut empty_queues = 0;
            for at in 0.. {
                let take = jobs.take(format!("queue {}", at % QUEUES));
                let take = if by_first_owner { take.by_first_owner() } else { take };
                let job = take.await.unwrap();
                given.lock().unwrap().extend(job.map(|job| (at % QUEUES, job)));
                empty_queues = if job.is_none() { empty_queues + 1 } else { 0 };
                if empty_queues == QUEUES {
                    break;
                }
                cluster.control().sleep(pause).await;
            }
        });
    }
    join(join_all(workers), meanwhile).await;
    let given = given.lock().unwrap();
    let different: BTreeSet<_> = given.iter().copied().collect();
    (different.len(), given.len() - different.len())
}

#[test]
fn a_queue_gives_out_each_job_once() {
    let run = |seed, by_first_owner| {
        let sim = Sim::new(seed);
        let cluster = cluster(&sim, 4);
        sim.run_until(async {
            cluster.form().await;
            given_out(&cluster, by_first_owner, Duration::ZERO, ready(())).await
        })
    };
    assert_eq!(run(501, true), (160, 0));
    let has_duplicates = |seed| {
        let (jobs, twice) = run(seed, false);
        assert_eq!(jobs, 160);
        twice > 0
    };
    assert!((501..505).any(has_duplicates), "any owner gives out what it has");
}

#[test]
fn a_queue_that_moves_to_another_node_gives_out_each_job_once_but_for_a_moment() {
    let sim = Sim::new(504);
    let cluster = cluster(&sim, 4);
    sim.run_until(async {
        cluster.form().await;
        let moves = async {
            cluster.join(4).await;
            cluster.commit().await.unwrap();
        };
        let (jobs, twice) = given_out(&cluster, true, Duration::from_millis(150), moves).await;
        assert!(jobs == 160 && twice <= 2, "{jobs} jobs, {twice} of them twice");
        let comes_first =
            |queue: &u32| cluster.owners_of(position_of(&[format!("queue {queue}").as_bytes()]))[0] == 4;
        assert!((0..QUEUES).any(|queue| comes_first(&queue)), "a queue has moved");
    });
}

#[test]
fn one_node_runs_all_updates_of_a_key_and_the_next_one_while_it_is_down() {
    let sim = Sim::new(502);
    let cluster = cluster(&sim, 4);
    sim.run_until(async {
        cluster.form().await;
        let steps = async |key: &str, nodes: &[u32]| {
            for node in nodes {
                cluster.node(*node).await.table::<Steps>().step(key).await.unwrap();
            }
            cluster.node(nodes[0]).await.table::<Steps>().by(key).await.unwrap()
        };
        let owners = cluster.owners_of(position_of(&[b"first"]));
        let mut ids = Vec::new();
        for owner in &owners {
            ids.push(cluster.node(*owner).await.node().0);
        }
        assert_eq!(steps("first", &[0, 1, 2, 3]).await, BTreeSet::from([ids[0]]));
        cluster.kill(owners[0]);
        cluster.control().sleep(SEEN_DOWN).await;
        let others: Vec<u32> = (0..4).filter(|node| *node != owners[0]).collect();
        assert_eq!(steps("first", &others).await, BTreeSet::from([ids[0], ids[1]]));
    });
}

/// The jobs that a first owner hands out after it was down while others handed out the first ones. The holder of its
/// hints cannot reach it.
fn given_out_after_an_absence() -> Vec<u32> {
    let sim = Sim::new(503);
    let cluster = cluster(&sim, 4);
    sim.run_until(async {
        cluster.form().await;
        let position = |queue: &String| position_of(&[queue.as_bytes()]);
        let of = |queue: &String| {
            (cluster.owners_of(position(queue))[0], cluster.outsiders_of(position(queue))[0])
        };
        let queues: Vec<String> = (0..40).map(|queue| format!("queue {queue}")).collect();
        let (first, keeper) = of(&queues[0]);
        let queues: Vec<String> = queues.into_iter().filter(|queue| of(queue) == (first, keeper)).collect();
        let jobs = cluster.node(keeper).await.table::<Jobs>();
        for queue in &queues {
            jobs.add(queue, 0).await.unwrap();
            jobs.add(queue, 1).await.unwrap();
        }
        cluster.settle().await.unwrap();
        cluster.kill(first);
        cluster.control().sleep(SEEN_DOWN).await;
        for queue in &queues {
            assert!(jobs.take(queue).by_first_owner().await.unwrap().is_some());
        }
        cluster.control().net().block_ephemeral_ports();
        cluster.control().net().cut(first, keeper);
        cluster.control().net().cut(keeper, first);
        cluster.start(first);
        cluster.node(first).await.serving().await.unwrap();
        let returned = cluster.node(first).await.table::<Jobs>();
        let mut left = Vec::new();
        for queue in &queues {
            left.push(returned.waiting(queue).await.unwrap());
            returned.take(queue).by_first_owner().await.unwrap().unwrap();
            left.push(returned.waiting(queue).await.unwrap());
        }
        left
    })
}

#[test]
fn an_owner_that_was_away_does_not_give_out_what_others_gave_out_meanwhile() {
    let left = given_out_after_an_absence();
    assert!(left.chunks(2).all(|queue| *queue == [1, 0]), "{left:?}");
}

/// How many jobs are given out twice by the first two owners of a queue, which can't reach each other; and at once when
/// they can again.
fn given_out_twice_by_two_owners() -> usize {
    let sim = Sim::new(505);
    let cluster = cluster(&sim, 4);
    sim.run_until(async {
        cluster.form().await;
        let owners = cluster.owners_of(position_of(&[b"jobs"]));
        let [first, second] = [owners[0], owners[1]];
        let jobs = cluster.node(owners[2]).await.table::<Jobs>();
        for job in 0..40 {
            jobs.add("jobs", job).await.unwrap();
        }
        cluster.settle().await.unwrap();
        let mut given = Vec::new();
        let mut take = async |through: u32| {
            let jobs = cluster.node(through).await.table::<Jobs>();
            given.extend(jobs.take("jobs").by_first_owner().await.unwrap());
        };
        take(first).await;
        cluster.control().net().block_ephemeral_ports();
        cluster.control().net().cut(first, second);
        cluster.control().net().cut(second, first);
        sim.sleep(SEEN_DOWN).await;
        for _ in 0..10 {
            // What is taken at the same moment on both sides may still be the same.
            for owner in [first, second] {
                take(owner).await;
                sim.sleep(Duration::from_millis(100)).await;
            }
        }
        cluster.heal();
        sim.sleep(SEEN_DOWN).await;
        take(first).await;
        given.len() - given.iter().collect::<BTreeSet<_>>().len()
    })
}

#[test]
fn two_owners_that_cannot_reach_each_other_do_not_give_out_the_same_jobs() {
    assert_eq!(given_out_twice_by_two_owners(), 0);
}

/// The first owner's disk is full. The next owner coordinates the updates, and hands them off afterwards.
#[test]
fn the_next_owner_runs_updates_while_the_first_has_no_room() {
    let sim = Sim::new(506);
    let cluster = cluster(&sim, 4);
    sim.run_until(async {
        cluster.form().await;
        let owners = cluster.owners_of(position_of(&[b"jobs"]));
        let jobs = cluster.node(owners[2]).await.table::<Jobs>();
        for job in 0..12 {
            jobs.add("jobs", job).await.unwrap();
        }
        let mut given = BTreeSet::new();
        for full in [0, 1, 2, 0] {
            for (number, owner) in owners.iter().enumerate() {
                cluster.control().disk(*owner).set_capacity(if number < full { 0 } else { 1 << 40 });
            }
            sim.sleep(SEEN_DOWN).await;
            for _ in 0..3 {
                given.extend(jobs.take("jobs").by_first_owner().await.unwrap());
            }
        }
        assert_eq!(given.len(), 12);
    });
}

/// A node that cannot reach the first owner asks the second, which forwards the update. The second owner's response is
/// then lost.
#[test]
fn what_came_of_an_update_is_asked_where_it_was_passed_on_to() {
    let sim = Sim::new(508);
    let cluster = cluster(&sim, 4);
    sim.run_until(async {
        cluster.form().await;
        let position = position_of(&[b"jobs"]);
        let (owners, outsider) = (cluster.owners_of(position), cluster.outsiders_of(position)[0]);
        let jobs = cluster.node(outsider).await.table::<Jobs>();
        for job in 0..3 {
            jobs.add("jobs", job).await.unwrap();
        }
        cluster.settle().await.unwrap();
        let net = cluster.control().net();
        let cut = |one: u32, other: u32| {
            net.cut(one, other);
            net.cut(other, one);
        };
        net.block_ephemeral_ports();
        cut(outsider, owners[0]);
        let late = Duration::from_millis(400);
        let slow = Link { latency_min: late, latency_max: late, ..Link::perfect() };
        net.set_link(owners[1], owners[0], slow.clone());
        net.set_link(owners[0], owners[1], slow);
        sim.sleep(SEEN_DOWN).await;
        let third = cluster.node(owners[2]).await.table::<Jobs>();
        let lost = async {
            while third.waiting("jobs").await.unwrap() == 3 {
                sim.sleep(late / 20).await;
            }
            // The answer has got to the second owner at most.
            cut(outsider, owners[1]);
            // As long as a connection outlives silence, and a little more.
            sim.sleep(Duration::from_secs(6)).await;
            net.mend(outsider, owners[1]);
            net.mend(owners[1], outsider);
        };
        let take = jobs.take("jobs").by_first_owner().deadline(Duration::from_secs(40));
        let (taken, ()) = join(take.into_future(), lost).await;
        let left = jobs.waiting("jobs").await.unwrap();
        assert!(matches!(taken, Ok(Some(_))) && left == 2, "{taken:?}, and {left} are left");
    });
}

/// The first owner has no room, and the second can't tell a key that it has lost from a new one.
#[test]
fn an_update_that_nobody_before_it_can_run_stays_with_the_third_owner() {
    let sim = Sim::new(509);
    let application = |node: rondel_core::node::Builder| node.table::<Jobs>(Durable).table::<Steps>(Durable);
    let slowly = |_, config: &mut NodeConfig| config.store.refill_bytes_per_s = 1;
    let cluster = TestCluster::with_config(&sim, Shape::of(4), application, slowly);
    sim.run_until(async {
        cluster.form().await;
        let owners = cluster.owners_of(position_of(&[b"queue 0"]));
        let jobs = cluster.node(owners[2]).await.table::<Jobs>();
        let image = sim.disk(owners[1]).snapshot();
        for job in 0..200 {
            jobs.add(format!("before {job}"), job).await.unwrap();
        }
        sim.sleep(SEEN_DOWN).await;
        cluster.kill(owners[1]);
        sim.disk(owners[1]).restore(&image);
        cluster.start(owners[1]);
        cluster.node(owners[1]).await.serving().await.unwrap();
        cluster.control().disk(owners[0]).set_capacity(0);
        sim.sleep(SEEN_DOWN).await;
        let queues = (0..100).map(|queue| format!("queue {queue}"));
        for queue in queues.filter(|queue| cluster.owners_of(position_of(&[queue.as_bytes()])) == owners) {
            jobs.add(&queue, 1).by_first_owner().await.unwrap();
            assert_eq!(jobs.take(&queue).by_first_owner().await.unwrap(), Some(1));
        }
    });
}

/// Each read before an update costs a round trip.
#[test]
fn while_nothing_happens_a_key_is_read_once() {
    use rondel_core::testing::Link;

    // A round trip must take far longer than a sync, whose duration is random.
    let latency = Duration::from_millis(10);
    let sim = Sim::new(507);
    sim.net().set_links(Link { latency_min: latency, latency_max: latency, ..Link::perfect() });
    let cluster = cluster(&sim, 4);
    sim.run_until(async {
        cluster.form().await;
        cluster.settle().await.unwrap();
        let first = cluster.owners_of(position_of(&[b"steady"]))[0];
        let steps = cluster.node(first).await.table::<Steps>();
        let mut took = Vec::new();
        for _ in 0..6 {
            let began = sim.elapsed();
            steps.step("steady").await.unwrap();
            took.push(sim.elapsed() - began);
        }
        assert!(took[1..].iter().all(|later| *later + latency < took[0]), "{took:?}");
    });
}

#[test]
fn a_removal_through_another_node_always_finds_an_acknowledged_item_only_by_the_first_owner() {
    let left_over = |by_first_owner: bool| {
        let sim = Sim::new(1);
        let cluster = cluster(&sim, 3);
        sim.run_until(async {
            cluster.form().await;
            for job in 0..300 {
                let add = cluster.node(job % 3).await.table::<Jobs>().add("mail", job);
                let id = if by_first_owner { add.by_first_owner() } else { add }.await.unwrap();
                let finish = cluster.node((job + 1) % 3).await.table::<Jobs>().finish("mail", id);
                if by_first_owner { finish.by_first_owner() } else { finish }.await.unwrap();
            }
            cluster.settle().await.unwrap();
            cluster.node(0).await.table::<Jobs>().waiting("mail").await.unwrap()
        })
    };
    assert_ne!(left_over(false), 0, "no removal has overtaken its item");
    assert_eq!(left_over(true), 0);
}
