//! The episode of `--strong`: clients race on a few registers during two rounds of [faults](super::faults).
//!
//! The cluster settles after each round, so the second round may destroy other stores than the first. Every register
//! must then answer a read and a write at the first attempt. At the end the ledger checks each register's history.

pub(super) mod cell;
mod load;
pub(super) mod plan;

use super::faults::rounds::Round;
use crate::sim::{
    combined::{
        driver::Driver,
        ledger::Key,
        site::{CheckResult, Site, eventually, failed, poll_until_ok},
    },
    operator,
    run::STILL_IN_A_MILLION,
};
use bytes::Bytes;
use cell::{Cell, key_name};
use futures_util::future::{join, join_all};
use load::{KEYS, RegisterSession};
use plan::RegisterPlan;
use rondel_core::register::Register as _;
use std::time::Duration;
use xtask_history::{Outcome, Request};

/// How long before the end of a lead-in the clients start.
const WARM_UP: Duration = Duration::from_secs(2);
/// The timeout of a request to a settled cluster, which must succeed at the first attempt.
const SETTLED_TIMEOUT: Duration = Duration::from_secs(10);
/// How long registers keep their tombstones.
const TOMBSTONE_GRACE: Duration = Duration::from_mins(10);
/// How long the collection of tombstones may take after their grace period.
const COLLECTION_MAX: Duration = Duration::from_mins(30);
const COLLECTION_POLL: Duration = Duration::from_secs(20);

struct RegisterRace<'a> {
    site: &'a Site,
    /// They outlive a round, so that some requests expect a token from before a collection of tombstones.
    racers: Vec<RegisterSession<'a>>,
    /// The session that checks the settled cluster.
    prober: RegisterSession<'a>,
}

impl Driver {
    pub(in crate::sim::combined) async fn race_on_registers(&self, plan: &RegisterPlan) -> CheckResult {
        let site = &*self.site;
        self.control.net().set_links(self.run.plan.link.clone());
        self.control.let_threads_stand_still(STILL_IN_A_MILLION);
        site.cluster.node(0).await.enable_registers(plan.n).await.map_err(failed("enabling registers"))?;

        let session = |number| RegisterSession::new(number, site, plan);
        let mut race = RegisterRace {
            site,
            racers: (0..plan.clients).map(session).collect(),
            prober: session(plan.clients),
        };
        let played = race.play(plan).await;

        // A wrong response matters more than a cluster that does not settle.
        let ledger = site.ledger();
        ledger.check_registers().and(played)?;

        let mut operations = ledger.registers.values().flatten();
        match operations.any(|it| it.client < plan.clients && it.written().is_some()) {
            true => Ok(()),
            false => Err("the clients made no progress: none of their writes succeeded".into()),
        }
    }
}

impl RegisterRace<'_> {
    async fn play(&mut self, plan: &RegisterPlan) -> CheckResult {
        for (index, round) in plan.rounds.iter().enumerate() {
            if index > 0 && plan.idles {
                self.collect_tombstones().await?;
            }
            self.site.run.control.note(&format!("round {index} begins"));
            self.play_round(round).await.map_err(|violation| format!("after round {index}, {violation}"))?;
        }
        Ok(())
    }

    async fn play_round(&mut self, round: &Round) -> CheckResult {
        let site = self.site;
        let faults = round.faults(&site.run.plan.schedule);
        let caretaker = site.spawn_caretaker(&round.changes, &faults);
        let (played, raced) =
            join(site.play_round(round, &faults, &site.run.plan.link), self.race(round)).await;
        played.and(raced)?;

        operator::finish(&site.cluster, &round.changes).await?;
        site.settle().await?;
        eventually(&site.run.control, async || check_health(site)).await?;
        caretaker.abort();

        let mut nodes = site.cluster.nodes().into_iter().cycle();
        for key in 0..KEYS {
            for request in [Request::Get, Request::Increment(site.run.next_version().into())] {
                self.expect_success(nodes.next().unwrap_or_default(), key, request).await?;
            }
        }
        Ok(())
    }

    /// Runs the clients for the duration of a round.
    async fn race(&mut self, round: &Round) -> CheckResult {
        let Site { cluster, run, .. } = self.site;
        let began = run.control.elapsed();
        if !round.lead_in.is_zero() {
            // Every owner writes after the snapshot of a rollback, so its peers learn that the snapshot is old.
            let node = cluster.nodes()[0];
            for key in 0..KEYS {
                self.prober.send(node, key, Request::Set(run.next_version().into()), SETTLED_TIMEOUT).await?;
            }
            run.control.sleep((began + round.lead_in - WARM_UP).saturating_sub(run.control.elapsed())).await;
        }

        let racers = self.racers.iter_mut().map(|racer| racer.keep_busy(began + round.duration()));
        join_all(racers).await.into_iter().collect()
    }

    /// Deletes half of the keys, and idles until no node has a row for them.
    async fn collect_tombstones(&mut self) -> CheckResult {
        let site = self.site;
        let mut deleted = Vec::new();
        for key in (0..KEYS).step_by(2) {
            self.expect_success(site.cluster.nodes()[0], key, Request::Delete).await?;
            deleted.push(Bytes::from(key_name(key)));
        }
        if site.count_rows(Cell::NAME, &deleted).await? == 0 {
            return Err("deletes have left no tombstones".into());
        }

        site.run.control.sleep(TOMBSTONE_GRACE).await;
        let are_collected = async || match site.count_rows(Cell::NAME, &deleted).await? {
            0 => Ok(()),
            left => Err(format!("an idle cluster has not collected {left} tombstones")),
        };
        poll_until_ok(&site.run.control, COLLECTION_POLL, COLLECTION_MAX, are_collected).await
    }

    async fn expect_success(&mut self, node: u32, key: Key, request: Request) -> CheckResult {
        match self.prober.send(node, key, request, SETTLED_TIMEOUT).await? {
            outcome @ (Outcome::Failed | Outcome::Unknown) => Err(format!(
                "{request:?} on key {key} through node {node} of a settled cluster is {outcome:?}"
            )),
            _ => Ok(()),
        }
    }
}

/// Checks that all nodes are ready, confirmed and rebuilt.
fn check_health(site: &Site) -> CheckResult {
    for node in site.cluster.nodes() {
        let process = site.cluster.running(node).filter(|_| site.cluster.is_serving(node));
        let process = process.ok_or_else(|| format!("node {node} is not ready"))?;
        if process.operator().is_unconfirmed() {
            return Err(format!("node {node} stays unconfirmed"));
        }

        let status = process.operator().register_status();
        if !(status.unavailable.is_empty() && status.rebuilding.is_empty() && status.lost.is_empty()) {
            return Err(format!("node {node} reports {status:?}"));
        }
    }
    Ok(())
}
