//! Drives a pair run: writes keys, overlaps two faults during thousands of writes, and reads everything through every
//! node until the cluster is idle, and once more then.

use super::{
    Pair, Spell, Trouble,
    registers::Registers,
    work::{Answers, Phase, Work, bucket, key_of, name_of},
};
use crate::sim::{
    combined::{AttemptCounts, JudgedCounts, LatencyCounts, SeedReach, TimeCounts},
    history,
    operator::{self, Change},
    plan::Plan,
    run::Violation,
    tally::Tally,
};
use parking_lot::Mutex;
use rondel_core::{
    Cluster,
    env::{Rng, TaskHandle},
    proto::Msg,
    ring::position_of,
    store::row::Body,
    testing::{Control, RowKind, Sim, TestCluster},
    vnode::Vnode,
};
use rondel_kv::{KvVnode, Object, view};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio::sync::oneshot;
use xtask_history::{Counts, Operation};

/// The interval at which active faults are sampled.
const WATCH_EVERY: Duration = Duration::from_millis(100);
/// The number of concurrent requests.
const LANES: usize = 16;
/// The quiet period before the faults. After it, no node counts as recently started and possibly stale.
const CALM: Duration = Duration::from_secs(65);
/// How long nodes may take to return and become idle.
const RETURN_MAX: Duration = Duration::from_secs(240);
/// How many times the operator restarts a node that is out of service.
const RESTARTS_MAX: u32 = 4;
/// When keys are read, in seconds after the faults end.
const LOOKS_S: [u64; 9] = [0, 1, 3, 6, 12, 25, 45, 62, 90];
/// How many keys a node is asked for then.
const LOOK_KEYS: usize = 60;

/// When a node is asked after a fault of its own, from its end, in milliseconds.
const LOOKS_MS: [u64; 4] = [1, 300, 1_500, 8_000];
/// The delay from the second fault to the bulk writes, and the number of portions for the rest of them.
const BULK_AFTER: Duration = Duration::from_secs(2);
const PORTIONS: u32 = 24;
/// How many clients a node has of its own.
const CLIENTS: u32 = 3;
/// The CRDT client's longest pause between updates.
const TALLY_PAUSE_MAX: Duration = Duration::from_secs(3);
/// How long a node that was removed may take to hand over what only it has.
const HANDS_OVER_MAX: Duration = Duration::from_secs(60);

/// The results of a run, apart from violations.
#[derive(Debug, Clone, Default)]
pub(crate) struct Course {
    /// The faults that overlapped.
    pub(crate) met: BTreeSet<[Trouble; 2]>,
    pub(crate) answers: Answers,
    /// The operations of a run on objects.
    pub(crate) operations: Vec<history::Operation>,
    /// The requests of a combined run that had to succeed.
    pub(crate) judged: JudgedCounts,
    pub(crate) latency_counts: LatencyCounts,
    pub(crate) time_counts: TimeCounts,
    pub(crate) attempts: AttemptCounts,
    pub(crate) reach: SeedReach,
    /// The outcomes of a run on registers, and each key's operations.
    pub(crate) register_outcomes: Counts,
    pub(crate) register_histories: BTreeMap<u32, Vec<Operation>>,
}

/// The cluster of a pair run.
pub(crate) struct Run {
    control: Control,
    plan: Arc<Plan>,
    cluster: TestCluster,
    tally: Tally,
}

impl Run {
    pub(crate) fn new(sim: &Sim, plan: &Plan) -> Self {
        let plan = Arc::new(plan.clone());
        let [services, settings] = [(); 2].map(|()| Arc::clone(&plan));
        let cluster = TestCluster::with_config(
            sim,
            plan.shape,
            move |builder| services.add_object_services(builder),
            move |_, config| settings.configure_objects(config),
        );
        Self { control: sim.control(), plan, cluster, tally: Tally::default() }
    }
}

struct Play<'a> {
    run: &'a Run,
    pair: Pair,
    work: Work,
    rng: Rng,
    course: Arc<Mutex<Course>>,
    /// When the changes of members were committed, in their order.
    committed: Arc<Mutex<BTreeMap<usize, Duration>>>,
}

/// Plays the pair of a plan.
pub(crate) async fn play(run: &Run, pair: &Pair, course: &Arc<Mutex<Course>>) -> Vec<Violation> {
    let work = Work::new(&run.cluster, run.plan.n_val, run.plan.changes.is_empty());
    let rng = run.control.rng("pair");
    let committed = Arc::default();
    let play = Play { run, pair: pair.clone(), work: work.clone(), rng, course: course.clone(), committed };
    let violations = play.play().await;
    course.lock().answers = work.answers();
    violations
}

impl Play<'_> {
    async fn play(mut self) -> Vec<Violation> {
        let (run, work) = (self.run, self.work.clone());
        let Pair { keys_before, keys_missed, .. } = self.pair;
        run.control.net().set_links(run.plan.link.clone());
        run.cluster.form().await;
        self.write((0..keys_before).collect(), 2).await;
        self.change((0..keys_before).collect(), 0.3, 2).await;
        run.control.sleep(CALM).await;
        let registers = match run.cluster.operator() {
            Some(node) if self.pair.registers => Some(Registers::make(&work, &node).await),
            _ => None,
        };

        let began = run.control.elapsed();
        self.note_losses(began);
        let watching = self.spawn_watch(began);
        let changes = self.spawn_operators(began);
        let (over, clients) = self.spawn_clients();
        let bulk = self.spawn_bulk(began, (keys_before..keys_before + keys_missed).collect());
        self.spawn_looks(began);
        if let Some(registers) = &registers {
            let over = over.clone();
            registers.spawn_writers(move || over.load(Ordering::Relaxed));
        }
        let faults = self.spawn_faults();
        let over_at =
            began + self.pair.spells.iter().map(|spell| spell.at + spell.lasts).max().unwrap_or_default();
        if run.plan.data_types {
            let work = run.tally.clone().work(run.cluster.clone(), 0, over_at, TALLY_PAUSE_MAX);
            run.control.spawn("client of data types", work);
        }
        run.control.sleep(over_at.saturating_sub(run.control.elapsed())).await;
        run.control.note("the troubles are over");
        for ended in [bulk].into_iter().chain(changes) {
            let _ = ended.await;
        }
        over.store(true, Ordering::Relaxed);
        work.is_now(Phase::Returning);
        let rested = self.look_until_rest().await;
        watching.abort();
        for ended in clients.into_iter().chain([faults]) {
            let _ = ended.await;
        }
        let mut violations = work.violations();
        if let Err(violation) = rested {
            violations.push(violation);
            return violations;
        }
        work.is_now(Phase::AtRest);
        let leavers = run.plan.changes.iter().filter_map(|change| change.kind.leaver());
        leavers.filter(|node| !run.cluster.nodes().contains(node)).for_each(|node| work.is_gone(node));
        let keys: Vec<u32> = work.book().keys().collect();
        for node in run.cluster.nodes() {
            work.each(keys.clone(), LANES, move |work, key| async move {
                if work.read(node, key).await.is_none() {
                    work.note(node, "keys can't be read", format!("key {key} can't be read"));
                }
            })
            .await;
            work.list(node, &mut self.rng).await;
            if let Some(registers) = &registers {
                registers.look(node).await;
            }
        }
        self.compare_rows().await;
        let mut violations = work.violations();
        if run.plan.data_types {
            violations.extend(run.tally.check(&run.cluster).await);
        }
        violations
    }

    /// Which disks lose what they have, and when.
    fn note_losses(&self, began: Duration) {
        for Spell { trouble, node, at, .. } in self.pair.spells {
            if matches!(trouble, Trouble::LostFile | Trouble::OldCopy | Trouble::Wiped) {
                self.work.book().lose(node, began + at + Duration::from_millis(100));
            }
        }
    }

    async fn write(&mut self, keys: Vec<u32>, copies: u8) {
        let seed = self.rng.u64();
        let write = move |work: Work, key| async move {
            let mut rng = Rng::from_seed(seed ^ u64::from(key));
            if let Some(node) = work.pick(&mut rng, &[]) {
                work.create(node, key, copies).await;
            }
        };
        self.work.each(keys, LANES, write).await;
    }

    /// Writes some of these keys again, or deletes them.
    async fn change(&mut self, keys: Vec<u32>, chance: f64, copies: u8) {
        let seed = self.rng.u64();
        let change = move |work: Work, key| async move {
            let mut rng = Rng::from_seed(seed ^ u64::from(key));
            if rng.chance(chance)
                && let Some(node) = work.pick(&mut rng, &[])
            {
                work.change(node, key, rng.chance(0.4), copies).await;
            }
        };
        self.work.each(keys, LANES, change).await;
    }

    fn spawn_faults(&self) -> oneshot::Receiver<()> {
        let (plan, cluster) = (self.run.plan.clone(), self.run.cluster.clone());
        let (done, ended) = oneshot::channel();
        self.run.control.spawn("faults", async move {
            plan.schedule.play(&cluster, &plan.link).await;
            let _ = done.send(());
        });
        ended
    }

    /// Starts thousands of writes, mostly through healthy nodes: half at once, and the rest while the faults last.
    fn spawn_bulk(&mut self, began: Duration, keys: Vec<u32>) -> oneshot::Receiver<()> {
        let (work, control, seed) = (self.work.clone(), self.run.control.clone(), self.rng.u64());
        let at = began + self.pair.spells[1].at + BULK_AFTER;
        let nodes = self.run.cluster.nodes();
        let troubled = self.pair.spells.map(|spell| spell.node);
        let safe: Vec<u32> = nodes.into_iter().filter(|node| !troubled.contains(node)).collect();
        let lasts = self.pair.spells.iter().map(|spell| spell.at + spell.lasts).min().unwrap_or_default();
        let step = (began + lasts).saturating_sub(at) / PORTIONS;
        let (done, ended) = oneshot::channel();
        self.run.control.spawn("bulk", async move {
            let write = move |work: Work, key| {
                let safe = safe.clone();
                async move {
                    let mut rng = Rng::from_seed(seed ^ u64::from(key));
                    let rather = if rng.chance(0.8) { safe.as_slice() } else { &[] };
                    let Some(node) = work.pick(&mut rng, rather) else { return };
                    let copies = work.copies_at(node, &mut rng);
                    work.create(node, key, copies).await;
                    if rng.chance(0.15) {
                        work.change(node, key, rng.chance(0.5), copies).await;
                    }
                }
            };
            let (first, rest) = keys.split_at(keys.len() / 2);
            let rest = rest.chunks(rest.len() / PORTIONS as usize + 1);
            for (portion, keys) in (0..).zip([first].into_iter().chain(rest)) {
                control.sleep((at + step * portion).saturating_sub(control.elapsed())).await;
                work.each(keys.to_vec(), LANES, write.clone()).await;
            }
            let _ = done.send(());
        });
        ended
    }

    /// Starts clients for each node that use only that node, even during its faults, and wait for its responses.
    fn spawn_clients(&mut self) -> (Arc<AtomicBool>, Vec<oneshot::Receiver<()>>) {
        let over = Arc::new(AtomicBool::new(false));
        let mut clients = Vec::new();
        let nodes = self.run.cluster.nodes();
        let count = u32::try_from(nodes.len()).unwrap_or(1) * CLIENTS;
        for (number, node) in (0..).zip(nodes.iter().cycle().copied().take(count as usize)) {
            let (work, control, over) = (self.work.clone(), self.run.control.clone(), over.clone());
            let mine: Vec<u32> = (0..self.pair.keys_before).filter(|key| key % count == number).collect();
            let mut rng = control.rng(&format!("client {number}"));
            let (done, ended) = oneshot::channel();
            control.clone().spawn("client", async move {
                while !over.load(Ordering::Relaxed) {
                    if let Some(key) = rng.choose(&mine).copied() {
                        match rng.below(60) {
                            0 => work.list(node, &mut rng).await,
                            1..20 => {
                                let copies = work.copies_at(node, &mut rng);
                                work.change(node, key, rng.chance(0.3), copies).await;
                            }
                            20..30 => work.look(node, 4, &mut rng).await,
                            _ => drop(work.read(node, key).await),
                        }
                    }
                    control.sleep(rng.between(Duration::from_millis(100), Duration::from_secs(2))).await;
                }
                let _ = done.send(());
            });
            clients.push(ended);
        }
        (over, clients)
    }

    /// Reads through a node as soon as its fault ends.
    fn spawn_looks(&mut self, began: Duration) {
        for fault in &self.run.plan.schedule.0 {
            let Some(node) = fault.kind.node().filter(|_| fault.lasts > Duration::from_secs(1)) else {
                continue;
            };
            let (work, control, mut rng) =
                (self.work.clone(), self.run.control.clone(), Rng::from_seed(self.rng.u64()));
            let ended = began + fault.at + fault.lasts;
            self.run.control.spawn("looks", async move {
                for later in LOOKS_MS {
                    control
                        .sleep((ended + Duration::from_millis(later)).saturating_sub(control.elapsed()))
                        .await;
                    work.look(node, LOOK_KEYS / 2, &mut rng).await;
                }
            });
        }
    }

    fn spawn_operators(&self, began: Duration) -> Vec<oneshot::Receiver<()>> {
        let operate = |(index, change): (usize, &operator::Change)| {
            let (cluster, change, committed) = (self.run.cluster.clone(), *change, self.committed.clone());
            let work = self.work.clone();
            let until = began + change.at + RETURN_MAX;
            let (done, ended) = oneshot::channel();
            self.run.control.spawn("operator", async move {
                operator::operate(&cluster, &[change], until).await;
                let now = cluster.control().elapsed();
                // A node that is removed while dead loses the writes that only it had.
                if let Some(node) = change.kind.leaver().filter(|node| !cluster.control().is_running(*node)) {
                    work.book().lose(node, now);
                }
                committed.lock().insert(index, now);
                let _ = done.send(());
            });
            ended
        };
        self.run.plan.changes.iter().enumerate().map(operate).collect()
    }

    /// Records which faults actually overlap. A membership change lasts from its commit until handoff ends, and a disk
    /// fault until the rebuild ends.
    fn spawn_watch(&self, began: Duration) -> TaskHandle {
        let (cluster, spells, course) = (self.run.cluster.clone(), self.pair.spells, self.course.clone());
        let (committed, changes) = (self.committed.clone(), self.run.plan.changes.clone());
        self.run.control.spawn("watch", async move {
            let mut over = [false; 2];
            loop {
                let now = cluster.control().elapsed();
                let committed = committed.lock().clone();
                let mut is_there = [false; 2];
                for (number, spell) in spells.iter().enumerate() {
                    let change = changes.iter().position(|change| change.kind.is_about(spell.node));
                    let since = match change {
                        Some(change) => committed.get(&change).copied(),
                        None => Some(began + spell.at),
                    };
                    let Some(since) = since.filter(|since| *since <= now && !over[number]) else { continue };
                    is_there[number] = match spell.trouble {
                        Trouble::ShortPause => cluster.control().is_paused(spell.node),
                        trouble if trouble.lasts() => now < since + spell.lasts,
                        _ => {
                            over[number] =
                                now > since + Duration::from_secs(1) && is_whole(&cluster, spell.node);
                            !over[number]
                        }
                    };
                }
                if is_there == [true, true] {
                    let mut pair = spells.map(|spell| spell.trouble);
                    pair.sort_unstable();
                    course.lock().met.insert(pair);
                }
                cluster.control().sleep(WATCH_EVERY).await;
            }
        })
    }

    /// Reads through every node until the cluster is idle.
    async fn look_until_rest(&mut self) -> Result<(), Violation> {
        let (control, cluster, work) = (&self.run.control, &self.run.cluster, self.work.clone());
        let ended = control.elapsed();
        let (rested, mut rest) = oneshot::channel();
        let (resting, changes) = (cluster.clone(), self.run.plan.changes.clone());
        control.spawn("operator", async move {
            let _ = rested.send(come_to_rest(&resting, &changes).await);
        });
        for at in LOOKS_S {
            control.sleep((ended + Duration::from_secs(at)).saturating_sub(control.elapsed())).await;
            if let Ok(rested) = rest.try_recv() {
                return rested.map_err(Violation);
            }
            for node in cluster.nodes().into_iter().filter(|node| cluster.is_serving(*node)) {
                work.look(node, LOOK_KEYS, &mut self.rng).await;
                work.list(node, &mut self.rng).await;
                if self.run.plan.data_types && work.hears_all(node) {
                    for what in self.run.tally.look(cluster, node).await {
                        work.note(node, "counters and sets are wrong", what);
                    }
                }
            }
        }
        let rested = rest.await.unwrap_or_else(|_| Err("nobody waited for the cluster".into()));
        rested.map_err(Violation)
    }

    /// Checks that every owner has all acknowledged writes, without read repair.
    async fn compare_rows(&self) {
        let (cluster, work) = (&self.run.cluster, &self.work);
        let nodes = cluster.nodes();
        let keys: Vec<u32> = work.book().keys().collect();
        for node in nodes {
            let rows = match cluster.rows(node).await {
                Ok(rows) => rows,
                Err(error) => {
                    work.note(node, "rows can't be read", error.to_string());
                    continue;
                }
            };
            let mut held = BTreeMap::new();
            for row in rows.iter().filter(|row| row.service == KvVnode::NAME) {
                let RowKind::Item { owned: true, row: Ok(item) } = &row.kind else { continue };
                let (Some(key), Body::Item(bytes)) = (key_of(&row.key), &item.body) else { continue };
                if let Ok(object) = Msg::<Object>::from_bytes(bytes.clone()) {
                    held.insert(key, view(&object, 0));
                }
            }
            for key in &keys {
                let bucket = bucket();
                let position = position_of(&[bucket.kind(), bucket.name(), &name_of(*key)]);
                let owners = cluster.owners_of_first(usize::from(self.run.plan.n_val), position);
                let siblings = held.get(key).map_or(&[][..], Vec::as_slice);
                if owners.contains(&node)
                    && let Some(fault) = work.fault_of_row(*key, siblings)
                {
                    work.note(node, "an owner's rows are wrong", format!("the row of key {key} {fault}"));
                }
            }
        }
    }
}

/// Whether a node has no lost range and no handoff in progress.
fn is_whole(cluster: &TestCluster, node: u32) -> bool {
    let lacks = |cluster: &Cluster| cluster.status().store.stats.gap_ppm > 0;
    let moves = |cluster: &Cluster| {
        let ring = cluster.ring();
        ring.is_some_and(|ring| ring.partitions.iter().flatten().any(|slot| slot.next.is_some()))
    };
    let is_there = cluster.is_serving(node) || !cluster.nodes().contains(&node);
    is_there
        && !cluster.running(node).is_some_and(|node| lacks(&node))
        && !cluster.operator().is_some_and(|any| moves(&any))
}

/// Whether the members still wait for data from a removed node.
async fn is_waited_for(cluster: &TestCluster, node: u32) -> bool {
    let (Some(removed), Some(operator)) = (cluster.running(node), cluster.operator()) else { return false };
    operator.operator().removed().await.iter().any(|member| member.node == removed.node())
}

/// Performs the operator's recovery steps, and waits until the cluster is idle.
async fn come_to_rest(cluster: &TestCluster, changes: &[Change]) -> Result<(), String> {
    let control = cluster.control();
    // A partitioned node learns of committed changes only now.
    control.sleep(Duration::from_secs(5)).await;
    let until = control.elapsed() + RETURN_MAX;
    let (mut restarts, mut gone): (BTreeMap<u32, u32>, BTreeMap<u32, Duration>) = Default::default();
    loop {
        for node in operator::removed(cluster, changes) {
            // A removed node may still hold the only replica of a write.
            let since = *gone.entry(node).or_insert_with(|| control.elapsed());
            if !is_waited_for(cluster, node).await || control.elapsed() > since + HANDS_OVER_MAX {
                cluster.give_up(node);
            }
        }
        let missing: Vec<u32> =
            cluster.nodes().into_iter().filter(|node| !cluster.is_serving(*node)).collect();
        if missing.is_empty() {
            break;
        }
        for node in missing.iter().copied().filter(|node| !gone.contains_key(node)) {
            let Some(why) = cluster.refusal(node) else { continue };
            let times = restarts.entry(node).or_default();
            *times += 1;
            if *times > RESTARTS_MAX {
                return Err(format!("node {node} does not come back: {why}"));
            }
            control.note(&format!("an operator starts node {node} again: {why}"));
            // A join token issued for another node has invalidated this one's.
            if !why.contains("token") || cluster.admit(node).await.is_err() {
                cluster.restart(node);
            }
        }
        if control.elapsed() > until {
            return Err(format!("nodes {missing:?} do not come back, and do not say why"));
        }
        control.sleep(Duration::from_secs(2)).await;
    }
    operator::finish(cluster, changes).await?;
    cluster.settle().await.map_err(|unsettled| unsettled.to_string())
}
