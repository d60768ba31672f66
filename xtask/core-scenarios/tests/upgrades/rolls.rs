//! Seeded rolling upgrades: nodes are upgraded in any order, and some rolled back, during faults and writes.

use super::{Balance, Own, Owner, Roll, raise};
use futures_util::future::join_all;
use rondel_core::{
    Cluster,
    env::Rng,
    testing::{
        Control, Link, Shape, Sim,
        nemesis::{Draw, Schedule},
    },
};
use std::{cell::Cell, env, time::Duration};
use tokio::sync::oneshot;

/// How many seeds are run, unless the variable `ROLLS` asks for more.
const SEEDS: u64 = 1;
const NODES: u32 = 5;
const WRITERS: u32 = 4;
/// How long a writer waits for an answer: a node that is paused gives it late, and one that was killed never.
const PATIENCE: Duration = Duration::from_secs(20);
/// The anti-entropy interval.
const COMPARED_EVERY: Duration = Duration::from_secs(5);

/// What was acknowledged to the writer of a key.
#[derive(Debug, Default)]
struct Known {
    balance: u64,
    owner: String,
}

#[test]
fn a_roll_loses_nothing_whatever_befalls_its_nodes() {
    let seeds = env::var("ROLLS").map_or(SEEDS, |seeds| seeds.parse().expect("`ROLLS` is a number of seeds"));
    let first = env::var("ROLLS_FROM").map_or(0, |first| first.parse().expect("`ROLLS_FROM` is a seed"));
    for seed in first..first + seeds {
        run(seed);
    }
}

fn run(seed: u64) {
    let sim = Sim::new(seed);
    let roll = Roll::with_config(&sim, Shape::of(NODES), 1, |config| config.exchange_every = COMPARED_EVERY);
    sim.run_until(async {
        roll.cluster.form().await;
        let is_over = Cell::new(false);
        let writers = join_all((0..WRITERS).map(|writer| write(&roll, &sim, writer, &is_over)));
        let changes = async {
            upgrade_all(&roll, &mut sim.rng("roll")).await;
            change_over(&roll, &mut sim.rng("change")).await;
            is_over.set(true);
        };
        let (known, ()) = tokio::join!(biased; writers, changes);
        for (writer, known) in known.into_iter().enumerate() {
            let key = key(writer);
            for node in roll.cluster.nodes() {
                let accounts = roll.new_table(node).await;
                let read =
                    (accounts.get(&key, Balance).await.unwrap(), accounts.get(&key, Owner).await.unwrap());
                let is_there = read.0 >= known.balance && read.1 >= known.owner;
                assert!(is_there, "seed {seed}, {key}, node {node}: {read:?}, but {known:?}");
            }
            roll.settled(&key).await;
        }
        assert_eq!(sim.panicked_work(), 0, "seed {seed}");
    });
}

fn key(writer: usize) -> String {
    format!("key-{writer}")
}

/// Upgrades every node and rolls some back, under random faults. A node joins midway.
async fn upgrade_all(roll: &Roll, rng: &mut Rng) {
    let mut order: Vec<u32> = (0..NODES).collect();
    rng.shuffle(&mut order);
    let (early, late) = order.split_at(rng.index(order.len()));
    for part in [early, late] {
        let faults = Draw::new(NODES).schedule(rng);
        let steps = async {
            for node in part {
                let back = if rng.chance(0.3) { vec![2, 1, 2] } else { vec![2] };
                for release in back {
                    roll.cluster.control().sleep(rng.between(Duration::ZERO, Duration::from_secs(15))).await;
                    roll.restart(*node, release);
                }
            }
        };
        tokio::join!(biased; steps, befall(roll, faults));
        roll.cluster.settle().await.unwrap();
        if part == early {
            let joins = if early.is_empty() { 1 } else { 2 };
            roll.programs.lock().unwrap().insert(NODES, joins);
            roll.cluster.join(NODES).await;
            roll.cluster.commit().await.unwrap();
        }
    }
    roll.start(NODES, 2).await;
}

async fn befall(roll: &Roll, faults: Schedule) {
    faults.play(&roll.cluster, &Link::default()).await;
}

/// Switches the cluster to the new schema version under faults.
async fn change_over(roll: &Roll, rng: &mut Rng) {
    let control = roll.cluster.control();
    let faults = Draw::new(NODES).schedule(rng);
    let decide = async {
        loop {
            control.sleep(rng.between(Duration::ZERO, Duration::from_secs(5))).await;
            let Some(node) = roll.cluster.operator() else { continue };
            let decided =
                at(control, &node.clone(), async move { node.operator().use_new_layouts().await }).await;
            if decided.is_some_and(|decided| decided.is_ok()) {
                return;
            }
        }
    };
    tokio::join!(biased; decide, befall(roll, faults));
    roll.cluster.settle().await.unwrap();
}

/// Writes one key through any node until all is over. Nodes may refuse, but what one has acknowledged stays.
async fn write(roll: &Roll, sim: &Sim, writer: u32, is_over: &Cell<bool>) -> Known {
    let key = key(writer as usize);
    let mut rng = sim.rng(&key);
    let mut known = Known::default();
    for to in 1.. {
        if is_over.get() {
            break;
        }
        sim.sleep(rng.between(Duration::from_millis(1), Duration::from_secs(1))).await;
        let through = *rng.choose(&roll.cluster.nodes()).expect("there are nodes");
        let Some(node) = roll.cluster.running(through) else { continue };
        let release = roll.release_of(through);
        let (asks, of) = (node.clone(), key.clone());
        let raised = at(sim, &node, async move { raise(&asks, release, &of, to).await }).await;
        if matches!(raised, Some(Ok(_))) {
            known.balance = to;
        }
        if release == 2 {
            let (owner, accounts, of) = (format!("{to:09}"), node.table::<super::New>(), key.clone());
            let own = Own { owner: owner.clone() };
            if at(sim, &node, async move { accounts.update(of, own).await }).await == Some(Ok(())) {
                known.owner = owner;
            }
        }
    }
    known
}

/// Has a node do something, which ends with the node.
async fn at<T: Send + 'static>(
    control: &Control,
    node: &Cluster,
    work: impl Future<Output = T> + Send + 'static,
) -> Option<T> {
    let (sender, answer) = oneshot::channel();
    node.env().spawn("client", async move { drop(sender.send(work.await)) });
    tokio::select! {
        biased;
        answer = answer => answer.ok(),
        () = control.sleep(PATIENCE) => None,
    }
}
