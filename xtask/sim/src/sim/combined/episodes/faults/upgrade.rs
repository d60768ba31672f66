//! The episode in which the [application] is upgraded node by node, under faults.
//!
//! One node is rolled back on the way. Clients of both releases deposit and mail slips throughout, and query the index.

use super::caretaker::Caretaker;
use crate::sim::combined::{
    application::{self, Release, Slip},
    client::Contract,
    driver::Driver,
    node::Node,
    site::{CheckResult, Site, eventually, failed, within},
    workloads::Failure,
};
use futures_util::future::{join3, try_join_all};
use rondel_core::{
    env::Rng,
    testing::{
        Link,
        nemesis::{Draw, Fault, FaultKind},
    },
};
use std::{cell::RefCell, sync::Arc, time::Duration};

const WINDOW: Duration = Duration::from_secs(50);
/// The nodes restart within this time, which leaves the rest of the window for the commit.
const ROLLOUT: Duration = Duration::from_secs(25);
const PAUSE_MAX: Duration = Duration::from_secs(1);
const ACCOUNTS: u8 = 12;
const CLIENTS: usize = 3;
/// Some mails wait until the migration has rewritten them.
const MAIL_DELAY_MS_MAX: u64 = 120_000;

/// The restart of a node with another release.
struct RolloutStep {
    at: Duration,
    node: u32,
    release: Release,
}

/// A client's request. The id of its slip is its index in the history.
#[derive(Debug)]
struct Submission {
    slip: Slip,
    /// Empty for a mail.
    accounts: Vec<u8>,
    outcome: Result<(), Failure>,
}

struct UpgradeLoad<'a> {
    site: &'a Site,
    history: RefCell<Vec<Submission>>,
}

impl Driver {
    pub(in crate::sim::combined) async fn upgrade_application(&mut self, contract: Contract) -> CheckResult {
        let site = self.site.clone();
        let nodes = site.cluster.nodes();
        let steps = draw_rollout(nodes.clone(), &mut self.rng);

        let mut faults =
            Draw { nodes: self.next_node, window: WINDOW, destroyed_max: 0 }.schedule(&mut self.rng);
        faults.0.retain(|fault| fault.kind.node().is_none_or(|node| nodes.contains(&node)));
        faults.0.extend(steps.iter().map(|step| Fault {
            at: step.at,
            lasts: Duration::from_millis(500),
            kind: FaultKind::Kill { node: step.node },
        }));
        faults.0.sort_by_key(|fault| fault.at);
        self.expect_faults(&faults);

        let load = UpgradeLoad { site: &site, history: RefCell::default() };
        let caretaker = Caretaker::new(&site.cluster, &faults, &[]);
        let _caretaker = self.control.spawn("caretaker", caretaker.run()).abort_on_drop();
        let play = async |driver: &mut Self| {
            let clients = try_join_all((0..CLIENTS).map(|_| load.keep_busy(driver.rng.fork())));
            let rollout = within(&site.run.control, WINDOW, site.roll_out(&steps));
            join3(clients, rollout, faults.play(&site.cluster, &Link::default())).await.0.map(drop)
        };

        let outcome = async {
            self.with_clients(contract, play).await?;
            site.settle().await?;

            // The run's final checks may add a member.
            site.install(self.next_node, Release::Third);
            load.finish().await
        };
        outcome.await.map_err(|violation| format!("{violation}\n{contract:?}\n{faults}"))
    }
}

fn draw_rollout(mut nodes: Vec<u32>, rng: &mut Rng) -> Vec<RolloutStep> {
    rng.shuffle(&mut nodes);
    let mut restarts = vec![(nodes[0], Release::Second), (nodes[0], Release::First)];
    rng.shuffle(&mut nodes);
    restarts.extend(nodes.into_iter().map(|node| (node, Release::Second)));

    let interval = ROLLOUT / u32::try_from(restarts.len()).unwrap_or(u32::MAX);
    (1..)
        .zip(restarts)
        .map(|(step, (node, release))| RolloutStep { at: interval * step, node, release })
        .collect()
}

impl Site {
    fn install(&self, node: u32, release: Release) {
        let run = self.run.clone();
        let recorder = Arc::new(run.attempts.resends.clone());
        self.cluster.install(node, move |builder| {
            let builder = builder.recorder(recorder.clone());
            release.add_to(Node::add_vnodes(builder, &run), &run.outbox)
        });
    }

    async fn roll_out(&self, steps: &[RolloutStep]) -> CheckResult {
        let control = &self.run.control;
        let began = control.elapsed();
        for step in steps {
            control.sleep((began + step.at).saturating_sub(control.elapsed())).await;
            self.install(step.node, step.release);
        }

        // The last node must have restarted, or a node of the first release would find nothing to commit.
        control.sleep(PAUSE_MAX).await;
        self.commit_layouts().await
    }

    async fn commit_layouts(&self) -> CheckResult {
        eventually(&self.run.control, async || {
            let node = self.first_node().await?;
            let cluster = node.cluster.clone();
            let committed = node
                .call(async move { cluster.operator().use_new_layouts().await.map_err(Failure::refused) });
            committed.await.map_err(|failure| format!("the new layouts are not committed: {failure:?}"))
        })
        .await
    }
}

impl UpgradeLoad<'_> {
    async fn keep_busy(&self, mut rng: Rng) -> CheckResult {
        let control = &self.site.run.control;
        let until = control.elapsed() + WINDOW;

        while control.elapsed() < until {
            control.sleep(rng.between(Duration::ZERO, PAUSE_MAX)).await;
            let Some(node) = self.site.any_serving(&mut rng) else { continue };
            if rng.chance(0.15) {
                self.check_index(&node).await?;
                continue;
            }

            let mut accounts: Vec<u8> = (0..ACCOUNTS).collect();
            rng.shuffle(&mut accounts);
            accounts.truncate(rng.index(3));
            let has_teller = *node.cluster.context::<Release>() != Release::First && rng.chance(0.3);
            let delay_ms = if rng.chance(0.3) { rng.below(MAIL_DELAY_MS_MAX) } else { 0 };
            self.submit(&node, accounts, has_teller, delay_ms).await?;
        }
        Ok(())
    }

    /// Sends a request, and returns whether it was acknowledged.
    async fn submit(
        &self,
        node: &Node,
        accounts: Vec<u8>,
        has_teller: bool,
        delay_ms: u64,
    ) -> CheckResult<bool> {
        let index = self.history.borrow().len();
        let slip = Slip { id: index as u64, teller: if has_teller { 9000 } else { 0 } };
        let in_flight = Err(Failure::Unknown("it is in flight".into()));
        self.history.borrow_mut().push(Submission { slip, accounts: accounts.clone(), outcome: in_flight });

        let now_ms = u64::try_from(self.site.run.control.true_time().as_millis()).unwrap_or(0);
        let outcome =
            node.call(application::submit(node.cluster.clone(), slip, accounts, now_ms + delay_ms)).await;
        if let Err(Failure::Wrong(why)) = outcome {
            return Err(format!("{slip:?} is refused through node {}: {why}", node.number));
        }

        let is_acknowledged = outcome.is_ok();
        self.site.run.count_request(is_acknowledged);
        self.history.borrow_mut()[index].outcome = outcome;
        Ok(is_acknowledged)
    }

    /// Checks that a query lists every deposit that was acknowledged before it. Returns whether the query has succeeded.
    async fn check_index(&self, node: &Node) -> CheckResult<bool> {
        let mut expected = Vec::new();
        for submission in self.history.borrow().iter().filter(|submission| submission.outcome.is_ok()) {
            expected.extend(submission.accounts.iter().map(|account| (submission.slip.id, *account)));
        }

        match node.call(application::query(node.cluster.clone())).await {
            Ok(listed) => match expected.into_iter().find(|deposit| !listed.contains(deposit)) {
                Some(missed) => Err(format!("the index misses {missed:?} through node {}", node.number)),
                None => Ok(true),
            },
            Err(Failure::Wrong(why)) => Err(why),
            Err(_) => Ok(false),
        }
    }

    /// Completes the upgrade on a settled cluster, starts the third release, and checks all requests.
    async fn finish(&self) -> CheckResult {
        let site = self.site;
        let control = &site.run.control;
        site.commit_layouts().await?;

        for number in site.cluster.nodes() {
            eventually(control, async || match &site.node(number).await?.cluster.operator().upgrades()[..] {
                [] => Ok(()),
                left => Err(format!("node {number} does not finish its upgrade: {left:?}")),
            })
            .await?;
            site.install(number, Release::Third);
        }
        site.cluster.restart(site.cluster.nodes()[0]);
        site.settle().await?;

        let node = site.first_node().await?;
        for accounts in [vec![], vec![0], vec![1, 2]] {
            if !self.submit(&node, accounts, true, 0).await? {
                return Err(format!(
                    "the new field is refused after the upgrade: {:?}",
                    self.history.borrow().last()
                ));
            }
        }
        if !self.check_index(&node).await? {
            return Err("a query fails after the upgrade".into());
        }

        self.check_accounts(&node).await?;
        eventually(control, async || self.check_mails()).await
    }

    async fn check_accounts(&self, node: &Node) -> CheckResult {
        let mut stored = Vec::new();
        for account in 0..ACCOUNTS {
            let slips = application::read_migrated(&node.cluster, account)
                .await
                .map_err(failed("reading an account"))?;
            stored.extend(slips.into_iter().map(|slip| (slip, account)));
        }

        for submission in self.history.borrow().iter().filter(|submission| !submission.accounts.is_empty()) {
            let found: Vec<_> = stored.extract_if(.., |(slip, _)| *slip == submission.slip).collect();
            let is_whole = found.len() == submission.accounts.len()
                && submission.accounts.iter().all(|account| found.contains(&(submission.slip, *account)));
            if !submission.allows(is_whole) || !is_whole && !found.is_empty() {
                return Err(format!("{submission:?} is stored as {found:?}"));
            }
        }
        stored.first().map_or(Ok(()), |deposit| Err(format!("no client has deposited {deposit:?}")))
    }

    fn check_mails(&self) -> CheckResult {
        let mut sent = self.site.run.outbox.lock().clone();
        for submission in self.history.borrow().iter().filter(|submission| submission.accounts.is_empty()) {
            let count = sent.extract_if(.., |slip| *slip == submission.slip).count();
            if !submission.allows(count > 0) {
                return Err(format!("{submission:?} was mailed {count} times"));
            }
        }
        sent.first().map_or(Ok(()), |slip| Err(format!("no client has mailed {slip:?}")))
    }
}

impl Submission {
    fn allows(&self, has_taken_effect: bool) -> bool {
        matches!(self.outcome, Err(Failure::Unknown(_))) || self.outcome.is_ok() == has_taken_effect
    }
}
