//! Performs the episodes of a run in order, runs clients during them, and checks the cluster after each.
//!
//! At the end, each search index must match its node's rows and answer as a rebuilt one does, and no S3 chunk may
//! outlive its object.

use super::{
    Episode, Focus, JudgedCounts, LatencyCounts, Scenario,
    archive::{Archive, form_remote},
    backup::Backup,
    bank::Bank,
    chains::Chains,
    client::{Client, Contract},
    episodes::vnodes::VnodeLedger,
    feeds::Mirror,
    load::keep_busy,
    node::Node,
    site::{CheckResult, Run, Site, eventually, failed},
    swarm::{DataKind, Finale},
    tasks::Probes,
    time::TimeCounts,
    workloads::{KEYS, PLAIN},
};
use crate::sim::{
    history::Operation,
    pairs::Course,
    plan::{Plan, small},
    run::Violation,
};
use futures_util::future::{try_join, try_join_all, try_join3, try_join4};
use parking_lot::Mutex;
use rondel_core::{
    env::Rng,
    testing::{Control, Sim},
};
use rondel_kv::{Bucket, PropsChange};
use std::{cell::Cell, sync::Arc, time::Duration};
use xtask_history::Counts;

/// Separates the timestamps of consecutive writes, by which last-write-wins orders them.
const WRITE_PAUSE: Duration = Duration::from_millis(5);
/// The virtual time after which a run counts as hung.
const RUN_MAX: Duration = Duration::from_hours(3);
/// Longer than any run, so that no value expires.
const LONG_TTL: Duration = Duration::from_hours(24);

/// The state of a run.
pub(super) struct Driver {
    pub(super) run: Arc<Run>,
    pub(super) control: Control,
    pub(super) rng: Rng,
    /// The cluster on which episodes act.
    pub(super) site: Arc<Site>,
    /// The last complete backup.
    pub(super) backup: Option<Backup>,
    /// The number of the next node that joins.
    pub(super) next_node: u32,
    pub(super) probes: Probes,
    pub(super) judged: JudgedCounts,
    pub(super) latency_counts: LatencyCounts,
    pub(super) time_counts: TimeCounts,
    /// The history of a run on objects.
    pub(super) operations: Vec<Operation>,
}

/// Performs a run, and returns its first violation, if any.
pub(in crate::sim) async fn play(sim: &Sim, plan: &Plan, course: &Mutex<Course>) -> Vec<Violation> {
    let scenario = &plan.combined.clone().unwrap_or_else(|| Scenario::new(Focus::Objects, plan.shape));
    sim.set_time_max(RUN_MAX);
    let run = Arc::new(Run::new(sim.control(), plan, scenario));
    run.place_nodes();
    let _remote = if scenario.has(DataKind::Archive) { Some(form_remote(&run).await) } else { None };
    let mut driver = Driver {
        run: run.clone(),
        control: sim.control(),
        rng: sim.rng("combined"),
        site: match scenario.focus {
            // Its cluster forms on the network that the seed has drawn.
            Focus::Objects => Site::assemble(&run, scenario.shape, 0),
            _ => Site::form(&run, scenario.shape, 0).await,
        },
        backup: None,
        next_node: scenario.shape.nodes,
        probes: Probes::new(sim.control()),
        judged: JudgedCounts::default(),
        latency_counts: LatencyCounts::default(),
        time_counts: TimeCounts::default(),
        operations: Vec::new(),
    };
    let outcome = match &scenario.focus {
        Focus::Product => Box::pin(driver.play(scenario)).await,
        Focus::Objects => Box::pin(driver.race_on_objects()).await,
        Focus::Replication(plan) => Box::pin(driver.replicate_under_faults(plan)).await,
        Focus::Registers(plan) => Box::pin(driver.race_on_registers(plan)).await,
        Focus::Automation(plan) => Box::pin(driver.leave_to_automation(plan)).await,
        Focus::Vnodes(rounds) => Box::pin(driver.move_vnodes(rounds)).await,
    };

    let mut course = course.lock();
    course.answers = *run.answers.lock();
    course.attempts = *run.attempts.counts.lock();
    course.operations = std::mem::take(&mut driver.operations);
    course.judged = driver.judged.clone();
    course.reach = run.reach.lock().clone();
    course.latency_counts = driver.latency_counts.clone();
    course.time_counts = driver.time_counts.clone();
    course.register_histories = driver.site.ledger().registers.clone();
    course.register_outcomes = Counts::of(course.register_histories.values().flatten());
    outcome.err().map(Violation).into_iter().collect()
}

impl Driver {
    async fn play(&mut self, scenario: &Scenario) -> CheckResult {
        self.prepare().await.map_err(|violation| format!("at the start: {violation}"))?;
        let mut mirrors = Mirror::create_some(&self.site, self.control.rng("feeds")).await?;
        self.site.check_hook(None).await.map_err(|violation| format!("at the start: {violation}"))?;
        let mut chains = scenario.has(DataKind::Backups).then(|| Chains::new(&self.control)).transpose()?;
        if let Some(chains) = &mut chains {
            let checked = Box::pin(chains.check(&self.site, true)).await;
            checked.map_err(|violation| format!("at the start: {violation}"))?;
        }
        // The rotation of the S3 master key spans this episode.
        let rotation = self.control.rng("rotation").index(scenario.episodes.len());

        for (index, episode) in scenario.episodes.iter().enumerate() {
            self.control.note(&format!("episode {index}: {episode:?}"));
            let context = |when| move |violation| format!("{when} episode {index}, {episode:?}: {violation}");
            if *episode != Episode::Swarm {
                // A script restores a backup that lacks the latest writes.
                self.back_up().await.map_err(context("before"))?;
                self.use_healthy_cluster().await.map_err(context("before"))?;
            }
            if index == rotation {
                self.site.with_archive(Archive::begin_rotation).await.map_err(context("before"))?;
            }
            self.site
                .with_archive(async |it| it.prepare_for(*episode).await)
                .await
                .map_err(context("before"))?;

            let earlier_site = self.site.clone();
            self.probes.schedule(&self.site, *episode).await.map_err(context("before"))?;
            let performed = Box::pin(self.perform_with_consumers(*episode, &mut mirrors, chains.as_mut()));
            let performed = Box::pin(earlier_site.with_table(Some(*episode), performed));
            earlier_site.with_entities(Some(*episode), performed).await.map_err(context("in"))?;
            Box::pin(self.restore_table(*episode)).await.map_err(context("in"))?;
            Box::pin(self.site.check_recovery()).await.map_err(context("after"))?;
            self.checkpoint().await.map_err(context("after"))?;

            self.check_idle_counters().await.map_err(context("after"))?;
            let is_new_cluster = !Arc::ptr_eq(&earlier_site, &self.site);
            for mirror in &mut mirrors {
                mirror.check(&self.site, *episode, is_new_cluster).await.map_err(context("after"))?;
            }
            self.site.check_hook(Some(*episode)).await.map_err(context("after"))?;
            self.probes.check(&self.site, *episode).await.map_err(context("after"))?;
            self.site.ledger().loss = None;
            if let Some(chains) = &mut chains {
                Box::pin(chains.check(&self.site, is_new_cluster)).await.map_err(context("after"))?;
            }

            self.site.with_archive(Archive::checkpoint).await.map_err(context("after"))?;
            if index == rotation {
                self.site.with_archive(Archive::rotate).await.map_err(context("after"))?;
            }
        }

        // The audit destroys the workloads' data, which the first scripts need. The others leave data that no ledger knows.
        let (early, late): (Vec<Finale>, _) = scenario.swarm.finales().partition(|it| it.precedes_audit());
        for finale in early {
            Box::pin(self.perform_finale(finale, chains.as_mut())).await?;
        }
        let site = self.site.clone();
        let events = Box::pin(self.check_latency());
        site.with_resting_entities(Box::pin(site.with_table(None, events))).await?;
        let audited = site.with_deleted_entities(Box::pin(self.audit())).await;
        audited.map_err(|violation| format!("at the end: {violation}"))?;
        for finale in late {
            Box::pin(self.perform_finale(finale, chains.as_mut())).await?;
        }
        Ok(())
    }

    async fn perform_finale(&mut self, finale: Finale, chains: Option<&mut Chains>) -> CheckResult {
        match finale {
            Finale::Starve => Box::pin(self.starve()).await,
            Finale::Cuts => {
                let site = self.site.clone();
                let cuts = Box::pin(self.with_wrong_clock(Self::check_availability));
                site.with_entities(None, Box::pin(site.with_table(None, cuts))).await?;
                let recovered = Box::pin(site.check_recovery()).await;
                recovered.map_err(|violation| format!("after the cuts: {violation}"))
            }
            Finale::Failover => {
                let checked = Box::pin(self.check_failover()).await;
                checked.map_err(|violation| format!("in the failover, {violation}"))
            }
            Finale::WrongClocks => Box::pin(self.check_wrong_clocks()).await,
            Finale::Folding => Box::pin(self.check_folding()).await,
            Finale::RewindAll => Box::pin(self.check_rewinds(chains.ok_or("the run has no backups")?)).await,
            Finale::Flood => Box::pin(self.flood()).await,
            Finale::LoseSoleReplicas => Box::pin(self.lose_sole_replicas()).await,
        }
    }

    async fn perform_with_consumers(
        &mut self,
        episode: Episode,
        mirrors: &mut [Mirror],
        chains: Option<&mut Chains>,
    ) -> CheckResult {
        let site = self.site.clone();
        let is_over = Cell::new(false);
        let consumers = try_join_all(mirrors.iter_mut().map(|mirror| mirror.consume(&site, &is_over)));

        let performed = async {
            let outcome = Box::pin(self.perform(episode)).await;
            is_over.set(true);
            outcome
        };
        let backups = async {
            if let Some(chains) = chains {
                chains.keep_backing_up(&site, &is_over).await;
            }
            Ok(())
        };
        let vnodes = (site.run.scenario.has(DataKind::Vnodes) && episode.keeps_vnodes())
            .then(|| VnodeLedger::new(&site));
        let vnode_pause = Duration::from_millis(if episode == Episode::Swarm { 250 } else { 1_000 });
        let vnode_clients = try_join_all(vnodes.iter().map(|ledger| ledger.keep_busy(vnode_pause, &is_over)));

        try_join4(performed, consumers, Box::pin(backups), vnode_clients).await?;
        try_join_all(vnodes.iter().map(VnodeLedger::audit)).await.map(drop)
    }

    async fn prepare(&mut self) -> CheckResult {
        let node = self.any_node().await?;
        for workload in &self.run.workloads {
            workload.create(&node).await?;
        }
        // The bank shares its bucket type with the consistent keys.
        if let Some(bank) = self.site.bank().filter(|_| !self.run.scenario.has(DataKind::Consistent)) {
            bank.workload().create(&node).await?;
        }
        self.create_old_counters("idle").await?;
        self.site.with_bank(Bank::reset).await?;
        self.site.with_archive(Archive::create).await?;
        Box::pin(self.site.create_table()).await?;
        self.use_healthy_cluster().await
    }

    async fn audit(&mut self) -> CheckResult {
        // Writes show the fencing tokens that the last episode has left.
        self.write(&self.site.cluster.nodes(), 1).await?;
        for number in self.site.cluster.nodes() {
            check(&self.site, &self.site.node(number).await?).await?;
        }
        self.site.with_bank(Bank::audit).await?;
        for workload in &self.run.workloads {
            workload.audit(&self.site).await?;
        }
        Ok(())
    }

    /// Changes properties and keys of the settled cluster, and sets a checkpoint.
    pub(super) async fn use_healthy_cluster(&mut self) -> CheckResult {
        if self.rng.chance(0.5) {
            self.change_ttl().await?;
        }
        self.write(&self.site.cluster.nodes(), 1).await?;
        self.checkpoint().await
    }

    /// Waits until the cluster has settled, checks it, and makes the ledger exact.
    pub(super) async fn checkpoint(&mut self) -> CheckResult {
        self.site.settle().await?;
        let node = self.any_node().await?;
        check(&self.site, &node).await
    }

    /// Performs `procedure` while clients send random requests through all nodes.
    pub(super) async fn with_clients(
        &mut self,
        contract: Contract,
        procedure: impl AsyncFnOnce(&mut Self) -> CheckResult,
    ) -> CheckResult {
        let site = self.site.clone();
        let is_over = Cell::new(false);
        for (workload, key) in site.run.keys() {
            site.record(workload, key, |record| {
                _ = record.contended_since.get_or_insert(self.control.elapsed())
            });
        }
        let clients = Vec::from_iter(site.run.workloads.iter().map(|workload| {
            let contract = contract.for_replicas(workload.profile().n_val);
            keep_busy(&site, workload, contract, self.rng.fork(), &is_over)
        }));

        let procedure = async {
            let outcome = procedure(self).await;
            is_over.set(true);
            outcome
        };
        let bank = site.with_bank(async |bank| bank.keep_busy(&is_over).await);
        let archive = site.with_archive(async |archive| archive.keep_busy(&is_over).await);
        try_join4(procedure, try_join_all(clients), bank, archive).await?;
        site.run.until_attempts_end().await
    }

    /// Writes and deletes keys with at least `n_val_min` replicas through `nodes`. If these are all nodes, every request
    /// must succeed. Otherwise a workload stops at its first failure.
    pub(super) async fn write(&mut self, nodes: &[u32], n_val_min: u8) -> CheckResult {
        let site = &*self.site;
        let burst = async |workload, mut rng: Rng| {
            for _ in 0..KEYS {
                let node = site.node(nodes[rng.index(nodes.len())]).await?;
                let client = Client { site, workload, node: &node, contract: Contract::DEFAULT };
                match client.change(small(&mut rng, KEYS), &mut rng).await? {
                    Err(_) if nodes != site.cluster.nodes() => break,
                    response => client.require("a write", response)?,
                }
                site.run.control.sleep(WRITE_PAUSE).await;
            }
            CheckResult::Ok(())
        };
        let workloads = site.run.workloads.iter().filter(|workload| workload.profile().n_val >= n_val_min);
        let bursts = try_join_all(workloads.map(|workload| burst(workload, self.rng.fork())));
        let bank = site.with_bank(async |bank| {
            bank.through(nodes).race().await?;
            if nodes == site.cluster.nodes() { bank.expect_progress().await } else { Ok(()) }
        });
        let archive = site.with_archive(async |archive| archive.through(nodes).races(2).await);
        try_join3(bursts, bank, archive).await.map(drop)
    }

    /// Checks that all keys with three replicas can be read, written and listed through one of `nodes`, without a retry.
    pub(super) async fn expect_availability(&mut self, nodes: &[u32]) -> CheckResult {
        let node = self.node_among(nodes).await?;
        let clients =
            self.site.clients(&node, Contract::DEFAULT).filter(|it| it.workload.profile().n_val == 3);
        let probes = clients.map(async |client| {
            for group in client.groups() {
                client.require("a listing", client.list(*group).await?)?;
            }
            // Half of the keys keep their values, so that the writes do not mask a loss.
            for key in 0..KEYS / 2 {
                client.require("a write", client.overwrite(key).await?)?;
                client.require("a read", client.read(KEYS / 2 + key).await?.map(drop))?;
            }
            CheckResult::Ok(())
        });
        let bank = self.site.with_bank(async |bank| bank.through(nodes).expect_progress().await);
        let archive = self.site.with_archive(async |archive| archive.through(nodes).expect_progress().await);
        try_join3(try_join_all(probes), bank, archive).await.map(drop)
    }

    /// Reads and lists all keys at once through one of `nodes`. The requests may fail.
    pub(super) async fn read_everything(&mut self, nodes: &[u32], contract: Contract) -> CheckResult {
        let node = self.node_among(nodes).await?;
        let requests = self.site.clients(&node, contract).map(async |client| {
            let reads = try_join_all((0..KEYS).map(|key| client.read(key)));
            let listings = try_join_all(client.groups().iter().map(|group| client.list(*group)));
            try_join(reads, listings).await
        });
        let bank = self.site.with_bank(async |bank| bank.through(nodes).read_all().await.map(drop));
        try_join(try_join_all(requests), bank).await.map(drop)
    }

    /// Sets or resets the TTL of the plain bucket.
    pub(super) async fn change_ttl(&mut self) -> CheckResult {
        let node = self.any_node().await?;
        let ttl = self.rng.chance(0.6).then(|| LONG_TTL * (1 + small(&mut self.rng, 5)));
        eventually(&self.control, async || {
            let buckets = node.kv.buckets();
            let Some(ttl) = ttl else {
                return buckets.reset_bucket_props(&plain()).await.map_err(failed("a reset"));
            };
            let mut change = PropsChange::default();
            change.set_text("ttl", &ttl.as_secs().to_string()).map_err(failed("parsing a TTL"))?;
            buckets.set_bucket_props(&plain(), &change).await.map_err(failed("setting a TTL"))
        })
        .await?;
        self.site.ledger().ttl = ttl;
        Ok(())
    }

    pub(super) async fn any_node(&mut self) -> CheckResult<Arc<Node>> {
        self.node_among(&self.site.cluster.nodes()).await
    }

    pub(super) async fn node_among(&mut self, nodes: &[u32]) -> CheckResult<Arc<Node>> {
        let number = self.pick(nodes);
        self.site.node(number).await
    }

    pub(super) fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.rng.index(choices.len())]
    }

    /// Returns the members in a random order.
    pub(super) fn shuffled_nodes(&mut self) -> Vec<u32> {
        let mut nodes = self.site.cluster.nodes();
        self.rng.shuffle(&mut nodes);
        nodes
    }

    /// Returns the number of a node that has never been a member.
    pub(super) fn new_node(&mut self) -> u32 {
        self.next_node += 1;
        self.next_node - 1
    }

    /// Returns a text that is used nowhere else in the run.
    pub(super) fn unique(&self, prefix: &str) -> String {
        format!("{prefix}-{}", self.run.next_version())
    }

    /// Sleeps for a random time of at most `max`.
    pub(super) async fn pause(&mut self, max: Duration) {
        self.control.sleep(self.rng.between(Duration::ZERO, max)).await;
    }
}

/// Compares a settled cluster with its ledger, and sets a checkpoint.
pub(super) async fn check(site: &Site, node: &Arc<Node>) -> CheckResult {
    // A read would repair the replicas, and hide that they had stayed different.
    site.until_replicas_agree().await?;

    try_join_all(site.clients(node, Contract::DEFAULT).map(async |client| client.checkpoint().await)).await?;
    site.with_bank(Bank::checkpoint).await?;
    match (ttl_at(node)?, site.ledger().ttl) {
        (found, expected) if found == expected => Ok(()),
        (found, expected) => Err(format!("the plain bucket has the TTL {found:?}, not {expected:?}")),
    }
}

/// Returns the TTL of the plain bucket.
pub(super) fn ttl_at(node: &Node) -> CheckResult<Option<Duration>> {
    Ok(node.kv.buckets().props(&plain()).map_err(failed("a read of properties"))?.ttl)
}

pub(super) fn plain() -> Bucket {
    Bucket::new(PLAIN).expect("the name is not empty")
}
