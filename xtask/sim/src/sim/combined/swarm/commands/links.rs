//! Commands for the link to a second cluster, which has no clients of its own. They are given there, where the data arrives.

use crate::sim::combined::{
    admin::AdminReply,
    client::{Client, Contract},
    convergence::RowDigests,
    ledger::Semantics,
    site::{CheckResult, Site, eventually, poll_until_ok},
    swarm::{
        DataKind, Knob,
        actions::Cost,
        operator::{Operator, elements},
        oracles::Oracle,
        plan::Step,
    },
    workloads::{KEYS, Quorum},
};
use crate::sim::plan::small;
use rondel_core::testing::Shape;
use serde_json::{Value, json};
use std::{cell::Cell, sync::Arc, time::Duration};

const LINK: &str = "peer";
/// The number of the second cluster's only node.
const PEER_NODE: u32 = 100;
/// A link compares the clusters every few seconds, and retries a failed round within a minute.
const CATCH_UP_MAX: Duration = Duration::from_secs(90);
/// The rate limits at which the few rows of a run take as long as a large disk's.
const SLOW_BYTES_PER_S: [u64; 2] = [100, 1_000];

/// The second cluster.
pub(crate) struct Peer {
    site: Arc<Site>,
    /// Rises with each command that may end a pause, when it begins and when it ends.
    resumptions: Cell<u64>,
    /// Held while the operator links the clusters.
    linking: tokio::sync::Mutex<()>,
}

/// Pauses the link, and checks that nothing arrives until it is resumed.
pub(crate) async fn pause(operator: &Operator<'_>, step: &Step) -> CheckResult<bool> {
    let peer = operator.peer()?;
    let resumptions = peer.resumptions.get();
    if operator.post_to_peer("/v1/links/pause", json!({ "name": LINK })).await?.done().is_none() {
        return Ok(false);
    }

    let before = peer.site.row_digests(PEER_NODE).await?;
    operator.control.sleep(step.lasts).await;
    let after = peer.site.row_digests(PEER_NODE).await?;
    if resumptions == peer.resumptions.get() && resumptions.is_multiple_of(2) {
        operator.check_pause(&before, &after)?;
    }

    peer.resuming(operator.post_to_peer("/v1/links/resume", json!({ "name": LINK }))).await?;
    Ok(true)
}

pub(crate) async fn limit(operator: &Operator<'_>, step: &Step) -> CheckResult<bool> {
    let slow = SLOW_BYTES_PER_S[step.rng().index(SLOW_BYTES_PER_S.len())];
    let is_limited = operator.limit_link(Some(slow)).await?;
    operator.control.sleep(step.lasts).await;
    operator.limit_link(None).await?;
    Ok(is_limited)
}

/// Removes the link, and later links the clusters again.
pub(crate) async fn link_again(operator: &Operator<'_>, step: &Step) -> CheckResult<bool> {
    let peer = operator.peer()?;
    let _linking = peer.linking.lock().await;
    let relinked = async {
        operator.unlink().await?;
        operator.control.sleep(step.lasts).await;
        operator.link().await
    };
    peer.resuming(relinked).await.map(|()| true)
}

impl Peer {
    pub(crate) async fn form(first: &Site) -> Self {
        let site = Site::form(&first.run, Shape { nodes: 1, ..first.cluster.shape() }, PEER_NODE).await;
        Self { site, resumptions: Cell::new(0), linking: tokio::sync::Mutex::default() }
    }

    async fn status(&self) -> Option<Value> {
        let links = self.site.admin_request(PEER_NODE, "/v1/links", None).await.done()?;
        elements(&links["links"]).first().cloned()
    }

    async fn resuming<T>(&self, command: impl Future<Output = T>) -> T {
        self.resumptions.update(|count| count + 1);
        let outcome = command.await;
        self.resumptions.update(|count| count + 1);
        outcome
    }
}

impl Operator<'_> {
    pub(crate) async fn link(&self) -> CheckResult {
        let peer = self.peer()?;
        eventually(self.control, async || {
            let offer = self.post("/v1/links/offer", json!({ "name": LINK })).await?;
            let accepted = match offer {
                AdminReply::Done(offer) => {
                    let body = json!({ "name": LINK, "token": offer["token"], "again": true });
                    peer.site.admin_request(PEER_NODE, "/v1/links/accept", Some(&body)).await
                }
                refused => refused,
            };
            if let AdminReply::Refused(why) | AdminReply::Unknown(why) = accepted {
                self.unlink().await?;
                return Err(format!("the clusters can't be linked: {why}"));
            }
            Ok(())
        })
        .await?;

        let rate = Some(self.plan.knobs.get(Knob::LinkRate)).filter(|rate| *rate > 0);
        self.limit_link(rate.map(u64::from)).await.map(drop)
    }

    /// Reads a random key in the second cluster, which must have every write that is older than the lag that it reports.
    pub(crate) async fn check_link_lag(&self) -> CheckResult {
        let Some(horizon) = self.link_horizon().await else { return Ok(()) };
        let key = small(&mut self.rng(), KEYS);
        self.check_linked_keys(key..key + 1, horizon).await
    }

    /// Waits until the lag covers all writes, and checks all keys in the second cluster. No client may run.
    pub(crate) async fn until_link_catches_up(&self) -> CheckResult {
        let Some(peer) = &self.peer else { return Ok(()) };
        if !self.carries_all_writes() {
            // It may never become idle.
            return self.unlink().await;
        }

        let now = self.now();
        let look = async || match self.link_horizon().await {
            Some(horizon) if horizon >= now => Ok(()),
            _ => Err(format!("the link does not catch up: {:?}", peer.status().await)),
        };

        self.limit_link(None).await?;
        poll_until_ok(self.control, Duration::from_secs(1), CATCH_UP_MAX, look).await?;
        self.check_linked_keys(0..KEYS, now).await
    }

    /// Returns the time up to which all writes have arrived, by the status of the link.
    async fn link_horizon(&self) -> Option<Duration> {
        let asked = self.now();
        let status = self.peer.as_ref().filter(|_| self.carries_all_writes())?.status().await?;
        asked.checked_sub(Duration::from_millis(status["lag_ms"].as_u64()?))
    }

    /// A link carries no change of properties, so after one the clusters may disagree on what a key holds or whether it travels.
    fn carries_all_writes(&self) -> bool {
        !self.plan.has_action("repl") && !self.plan.spends(Cost::Siblings) && !self.plan.changes_n_val()
    }

    async fn check_linked_keys(&self, keys: std::ops::Range<u32>, horizon: Duration) -> CheckResult {
        let node = self.peer()?.site.node(PEER_NODE).await?;
        let contract = Contract { quorum: Quorum::Default, ..self.plan.contract() };
        let is_carried = |client: &Client<'_>| {
            let profile = client.workload.profile();
            profile.semantics != Semantics::Linearizable && profile.data != DataKind::Groups
        };

        for client in self.site.clients(&node, contract).filter(is_carried) {
            for key in keys.clone() {
                // A bucket type arrives some time after the link is made.
                let Ok(reading) = client.workload.read(&node, key, contract.quorum).await else { continue };
                let what =
                    format!("a read of key {key}, to which the link has brought all up to {horizon:.3?},");
                client.check_reading(&what, key, &reading, horizon)?;
                self.judged(Oracle::LinkLag);
            }
        }
        Ok(())
    }

    fn check_pause(&self, before: &RowDigests, after: &RowDigests) -> CheckResult {
        self.judged(Oracle::LinkPause);
        let Some((row, _)) = after.iter().find(|(row, digest)| before.get(row) != Some(digest)) else {
            return Ok(());
        };
        Err(format!("{row:?} arrives over a paused link"))
    }

    async fn limit_link(&self, bytes_per_s: Option<u64>) -> CheckResult<bool> {
        let body = json!({ "name": LINK, "bytes_per_s": bytes_per_s });
        Ok(self.post_to_peer("/v1/links/limit", body).await?.done().is_some())
    }

    async fn unlink(&self) -> CheckResult {
        self.post_to_peer("/v1/links/remove", json!({ "name": LINK })).await?;
        self.post("/v1/links/remove", json!({ "name": LINK })).await.map(drop)
    }

    async fn post_to_peer(&self, path: &str, body: Value) -> CheckResult<AdminReply> {
        self.peer()?.site.command(&mut self.rng(), path, body).await
    }

    fn peer(&self) -> CheckResult<&Peer> {
        self.peer.as_ref().ok_or_else(|| "the run has no link".into())
    }
}
