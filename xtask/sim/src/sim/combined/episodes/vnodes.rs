//! The two examples whose vnodes own their state, under [faults](super::faults) and membership changes.
//!
//! `--vnodes` plays two rounds on nodes that have only these services. Some runs of the whole product add them to their episodes.
//!
//! A statistic must never count more samples than were sent, and between two deaths of a process its count is
//! linearizable. A coverage query counts each sample once, and the store keeps every acknowledged write.

#[path = "../../../../../../core/app/examples/stats/stats.rs"]
mod stats;
#[path = "../../../../../../core/app/examples/store/store.rs"]
mod store;

use super::faults::rounds::{self, Round};
use crate::sim::{
    combined::{
        Focus, Scenario,
        driver::Driver,
        node::spawn_request,
        site::{CheckResult, Site, failed, within},
    },
    operator::{self, Change, Kind},
    plan::{Plan, small},
    run::STILL_IN_A_MILLION,
};
use futures_util::{
    FutureExt as _,
    future::{join, try_join_all},
};
use rondel_core::{
    Cluster,
    env::Rng,
    node::Builder,
    request::RequestError,
    ring::Bits,
    testing::{Shape, nemesis::FaultKind},
};
use stats::{Stats, StatsCalls as _};
use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};
use store::{Store, StoreCalls as _};

const STATS: u32 = 16;
/// Exceeds the number of every node of the cluster.
const NODES_MAX: u32 = 64;
const DEADLINE: Duration = Duration::from_secs(5);
/// Exceeds the deadline plus the longest pause of a node.
const RESPONSE_MAX: Duration = Duration::from_secs(120);

pub(in crate::sim::combined) fn add_services(builder: Builder) -> Builder {
    builder.service::<Stats>(()).service::<Store>(())
}

/// Returns the run of a seed. In every second one no process dies, so that the state in memory must stay exact.
pub(crate) fn draw(seed: u64) -> Plan {
    let mut rng = Rng::from_seed(seed ^ 0x766E_6F64);
    let nodes = [3, 3, 4, 4, 5][rng.index(5)];
    let (mut schedule, mut rounds) = rounds::draw(nodes, 3, &mut rng);
    if seed.is_multiple_of(2) {
        use FaultKind::*;
        let spares_processes = |kind: &FaultKind| {
            matches!(
                kind,
                Isolate { .. } | Halves { .. } | OneWay { .. } | Bridge { .. } | Flap { .. } | Weather { .. }
            ) || matches!(kind, Pause { .. } | Clock { .. } | Slow { .. })
        };
        schedule.0.retain(|fault| spares_processes(&fault.kind));
    }

    // Most rounds of registers change no members, and handoff is what this run is for.
    if rounds.iter().all(|round| round.changes.is_empty()) {
        let at = rng.between(rounds[1].lead_in, rounds[1].duration() / 2);
        rounds[1].changes.push(Change { at, kind: Kind::Join { node: nodes } });
    }
    if rng.chance(0.4) {
        let round = &mut rounds[rng.index(2)];
        let first = round.changes.first().map_or(round.duration(), |change| change.at);
        round.changes.insert(
            0,
            Change { at: rng.between(round.lead_in, first), kind: Kind::Split { partitions: 16 } },
        );
    }

    let shape = Shape { nodes, bits: Bits::of_count(8).unwrap_or(Bits::DEFAULT), replicas: 3 };
    Scenario::new(Focus::Vnodes(rounds), shape).into_plan(seed, schedule)
}

/// What clients know of both services during one episode.
pub(in crate::sim::combined) struct VnodeLedger<'a> {
    site: &'a Site,
    /// Makes the keys differ from those of other episodes.
    prefix: u32,
    counts: RefCell<BTreeMap<u32, CountRecord>>,
    /// The keys of the store whose writes were acknowledged.
    stored: RefCell<Vec<String>>,
    /// The number of graceful restarts, which must lose nothing.
    restarts: Cell<u64>,
}

#[derive(Default)]
struct CountRecord {
    /// The samples that may have been recorded.
    possible: u64,
    /// The counts that writes have returned, and the greatest count of any reply, since the last death of a process.
    returned: BTreeSet<u64>,
    floor: u64,
    era: Option<u64>,
}

impl Driver {
    pub(in crate::sim::combined) async fn move_vnodes(&self, rounds: &[Round]) -> CheckResult {
        let site = &*self.site;
        let link = &self.run.plan.link;
        self.control.net().set_links(link.clone());
        self.control.let_threads_stand_still(STILL_IN_A_MILLION);

        let ledger = VnodeLedger::new(site);
        for (index, round) in rounds.iter().enumerate() {
            let faults = round.faults(&self.run.plan.schedule);
            let caretaker = site.spawn_caretaker(&round.changes, &faults);
            let is_over = Cell::new(false);
            let played = async {
                let finished = async {
                    site.play_round(round, &faults, link).await?;
                    operator::finish(&site.cluster, &round.changes).await
                };
                finished.inspect(|_| is_over.set(true)).await
            };
            let clients = ledger.keep_busy(Duration::from_millis(150), &is_over);
            let (played, checked) = join(played, clients).await;

            let after = |violation| format!("in round {index}, {violation}");
            checked.and(played).map_err(after)?;

            // A leave that was committed in the round's last moment may have been unknown to the member that was asked.
            let nodes = site.cluster.nodes();
            let settled = site.settle().await;
            operator::finish(&site.cluster, &round.changes).await.map_err(after)?;
            match settled {
                // The node that has left meanwhile no longer serves.
                Err(_) if site.cluster.nodes() != nodes => site.settle().await.map_err(after)?,
                settled => settled.map_err(after)?,
            }
            ledger.audit().await.map_err(after)?;
            caretaker.abort();
        }

        for node in site.cluster.nodes() {
            site.cluster.stop(node).await;
            site.cluster.start(node);
            ledger.restarts.set(ledger.restarts.get() + 1);
            site.settle().await?;
        }
        ledger.audit().await.map_err(|violation| format!("after a rolling restart, {violation}"))
    }
}

impl<'a> VnodeLedger<'a> {
    pub(in crate::sim::combined) fn new(site: &'a Site) -> Self {
        let prefix = site.run.next_version();
        Self { site, prefix, counts: RefCell::default(), stored: RefCell::default(), restarts: Cell::new(0) }
    }

    /// Sends requests through random nodes, each client with pauses of up to `pause`.
    pub(in crate::sim::combined) async fn keep_busy(
        &self,
        pause: Duration,
        is_over: &Cell<bool>,
    ) -> CheckResult {
        let control = &self.site.run.control;
        let client = async |number: u32| {
            let mut rng = control.rng(&format!("vnode client {} {number}", self.site.run.next_version()));
            while !is_over.get() {
                let nodes = self.site.cluster.nodes();
                if let Some(process) = self.site.cluster.running(nodes[rng.index(nodes.len())]) {
                    match number {
                        0 => self.put(process).await?,
                        _ => _ = self.count(process, small(&mut rng, STATS), rng.chance(0.7)).await?,
                    }
                }
                control.sleep(rng.between(Duration::ZERO, if number == 0 { 4 * pause } else { pause })).await;
            }
            Ok(())
        };
        try_join_all((0..6).map(client)).await.map(drop)
    }

    /// Checks all keys and a coverage query of the settled cluster. No other client may run.
    pub(in crate::sim::combined) async fn audit(&self) -> CheckResult {
        self.site.settle().await?;
        let process = self.site.cluster.node(self.site.cluster.nodes()[0]).await;
        let covered =
            async || process.service::<Stats>().samples().cover().await.map_err(failed("a coverage query"));
        let before: u64 = covered().await?.iter().sum();
        for stat in 0..STATS {
            let recorded = self.count(process.clone(), stat, true).await?;
            recorded.map_err(failed("a write to a settled cluster"))?;
        }
        let after: u64 = covered().await?.iter().sum();
        if after != before + u64::from(STATS) {
            return Err(format!("a coverage query counts {before} samples, and {after} after {STATS} more"));
        }

        let stored = self.stored.borrow().clone();
        for key in stored {
            let value = process.service::<Store>().get(&key).await.map_err(failed("a read of the store"))?;
            if value.as_ref() != Some(&key) {
                return Err(format!("the store has acknowledged `{key}`, and has {value:?}"));
            }
        }
        Ok(())
    }

    /// Records a sample or reads a statistic, and checks that its count is linearizable.
    async fn count(
        &self,
        process: Cluster,
        stat: u32,
        is_write: bool,
    ) -> CheckResult<Result<(), RequestError>> {
        let era = self.era();
        let floor = self.record(stat, |record| {
            record.possible += u64::from(is_write);
            if record.era == era && era.is_some() { record.floor } else { 0 }
        });

        let stats = process.service::<Stats>();
        let key = format!("{}-{stat}", self.prefix);
        let request = if is_write { stats.record(&key, 1) } else { stats.stat(&key) };
        let name = process.name().to_owned();
        let response = self.send(process, request.deadline(DEADLINE).into_future()).await?;
        let verb = if is_write { "write" } else { "read" };
        let counted = response.as_ref().map(|stat| stat.count);
        self.site.run.control.note(&format!("a {verb} of `{key}` through {name}: {counted:?}"));

        let count = match response {
            Ok(stat) => stat.count,
            Err(error) => {
                self.record(stat, |record| {
                    record.possible -= u64::from(is_write && error.nothing_was_done())
                });
                return Ok(Err(error));
            }
        };

        let is_one_era = era.is_some() && era == self.era();
        self.record(stat, |record| {
            if count > record.possible {
                return Err(format!("`{key}` counts {count} samples of at most {}", record.possible));
            }
            if !is_one_era {
                return Ok(Ok(()));
            }
            if record.era != era {
                *record = CountRecord { possible: record.possible, era, ..CountRecord::default() };
            }
            if count < floor + u64::from(is_write) || is_write && !record.returned.insert(count) {
                return Err(format!(
                    "`{key}` has lost a sample though no process has died: it counts {count} after {floor}"
                ));
            }
            record.floor = record.floor.max(count);
            Ok(Ok(()))
        })
    }

    async fn put(&self, process: Cluster) -> CheckResult {
        let key = format!("key-{}", self.site.run.next_version());
        let put = process.service::<Store>().put(&key, Some(key.clone())).nodes(2).deadline(DEADLINE);
        if self.send(process, put.into_future()).await?.is_ok() {
            self.stored.borrow_mut().push(key);
        }
        Ok(())
    }

    /// Sends a request as a task of the node, so that it dies with the node.
    async fn send<T: Send + 'static>(
        &self,
        process: Cluster,
        request: impl Future<Output = Result<T, RequestError>> + Send + 'static,
    ) -> CheckResult<Result<T, RequestError>> {
        let response = spawn_request(&process, request);
        drop(process);
        let response = within(&self.site.run.control, RESPONSE_MAX, response).await;
        let response =
            response.ok_or("a command to a vnode never returns")?.unwrap_or(Err(RequestError::Unknown));

        self.site.run.count_request(response.is_ok());
        Ok(response)
    }

    /// Returns a number that changes whenever a process dies or starts again. `None` while a member does not serve.
    fn era(&self) -> Option<u64> {
        let Site { cluster, run, .. } = self.site;
        let nodes = cluster.nodes();
        let is_up = |node: &u32| run.control.is_running(*node) && cluster.refusal(*node).is_none();

        // A node that joins or leaves has started once, and one that was removed by force has died. Former members
        // count too, or the leave of one that has restarted would cancel another's death.
        let restarts = (0..NODES_MAX).map(|node| run.control.starts(node).saturating_sub(1));
        let deaths = restarts.sum::<u64>() - self.restarts.get();
        nodes.iter().all(is_up).then_some(deaths + (self.removed_by_force() << 32))
    }

    fn removed_by_force(&self) -> u64 {
        let Site { cluster, run, .. } = self.site;
        let nodes = cluster.nodes();
        let has_gone = |node: &u32| run.control.starts(*node) > 0 && !nodes.contains(node);
        let leavers = run.scenario.graceful_leavers();
        (0..NODES_MAX).filter(|node| has_gone(node) && !leavers.contains(node)).count() as u64
    }

    fn record<T>(&self, stat: u32, access: impl FnOnce(&mut CountRecord) -> T) -> T {
        access(self.counts.borrow_mut().entry(stat).or_default())
    }
}

impl Scenario {
    /// Returns the nodes that are known to hand off their slots before they go.
    fn graceful_leavers(&self) -> Vec<u32> {
        let Focus::Vnodes(rounds) = &self.focus else { return Vec::new() };
        let leaver = |change: &Change| if let Kind::Leave { node } = change.kind { Some(node) } else { None };
        rounds.iter().flat_map(|round| &round.changes).filter_map(leaver).collect()
    }
}
