//! The episode of `--links`: two linked clusters, or three in a chain or a ring.
//!
//! Clients of every cluster write and delete the same keys and update the same maps, while nodes die and links are cut or
//! paused. The first cluster's ledger records the writes of all clusters, and in the end every node must agree with it.
//! In a *long* run, a cut lasts longer than an unlinked cluster keeps its tombstones.

pub(super) mod plan;

use crate::sim::{
    combined::{
        client::{Checked, Client, Contract},
        driver::{Driver, plain},
        ledger::{Freshness, Key},
        node::Node,
        site::{CheckResult, Site, eventually, failed, poll_until_ok, within},
    },
    plan::small,
    tally::Tally,
};
use bytes::Bytes;
use futures_util::future::{join, join_all, try_join, try_join_all};
use plan::{CLUSTER_SPACING, Outage, OutageKind, ReplicationPlan};
use rondel_core::{
    env::Rng,
    node::LinkChange,
    testing::{Control, CrashMode},
    vnode::Vnode as _,
};
use rondel_kv::KvVnode;
use std::{sync::Arc, time::Duration};

const KEYS: u32 = 24;
/// The number of key groups that a long run uses in succession.
const KEY_GROUPS: u32 = 4;
const CLIENTS_PER_CLUSTER: u32 = 2;
/// Replication is asynchronous, so a read may miss any write of another cluster.
const LAGGING: Contract = Contract { freshness: Freshness::Sloppy, ..Contract::DEFAULT };
/// Adds to the deletes of [`Client::change`], so that about a third of the keys end as tombstones.
const DELETE_CHANCE: f64 = 0.2;
/// The longest pause between a client's requests in a short run.
const PAUSE_MAX: Duration = Duration::from_millis(700);
/// A client gives up on a paused node after this time. The outcome of its write stays unknown.
const REQUEST_MAX: Duration = Duration::from_secs(5);
/// How long clients write before the clusters are linked.
const UNLINKED: Duration = Duration::from_secs(5);
/// How long healed clusters may differ.
const CONVERGENCE_MAX: Duration = Duration::from_secs(180);
const CONVERGENCE_POLL: Duration = Duration::from_secs(10);
/// How long tombstones may remain in an idle cluster: their minimum age, three scans, and four minutes in between.
const COLLECTION_MAX: Duration = Duration::from_secs(900);
const COLLECTION_POLL: Duration = Duration::from_secs(30);

struct LinkedSites<'a> {
    plan: &'a ReplicationPlan,
    control: &'a Control,
    sites: Vec<Arc<Site>>,
    maps: Tally,
}

impl Driver {
    pub(in crate::sim::combined) async fn replicate_under_faults(
        &self,
        plan: &ReplicationPlan,
    ) -> CheckResult {
        let others = (1..).zip(&plan.clusters[1..]);
        let others = others.map(|(index, shape)| Site::form(&self.run, *shape, index * CLUSTER_SPACING));
        let mut sites = vec![self.site.clone()];
        sites.extend(join_all(others).await);
        let linked = LinkedSites { plan, control: &self.control, sites, maps: Tally::default() };

        let clients = (0..).zip(&linked.sites).map(|(index, site)| linked.run_clients(index, site));
        try_join(try_join_all(clients), linked.link_and_disturb()).await?;
        linked.heal().await?;

        let deleted =
            poll_until_ok(&self.control, CONVERGENCE_POLL, CONVERGENCE_MAX, async || linked.check().await)
                .await;
        let deleted =
            deleted.map_err(|violation| format!("the linked clusters do not converge: {violation}"))?;
        if plan.is_long() {
            linked.await_collection(&deleted).await?;
            linked
                .check()
                .await
                .map_err(|violation| format!("after the collection of tombstones: {violation}"))?;
        }
        Ok(())
    }
}

impl LinkedSites<'_> {
    fn client<'a>(&'a self, node: &'a Arc<Node>, contract: Contract) -> Client<'a> {
        let site = &*self.sites[0];
        Client { site, workload: &site.run.workloads[0], node, contract }
    }

    /// Runs the clients of the cluster with this `index` until the faults end.
    async fn run_clients(&self, index: u32, site: &Site) -> CheckResult {
        let began = self.control.elapsed();
        let until = began + UNLINKED + self.plan.lasts;
        let pause_max = if self.plan.is_long() { PAUSE_MAX * 4 } else { PAUSE_MAX };

        let writers = (0..CLIENTS_PER_CLUSTER).map(async |number| {
            let mut rng = self.control.rng(&format!("client {number} of cluster {index}"));
            while self.control.elapsed() < until {
                let key = self.next_key(index, self.control.elapsed() - began, &mut rng);
                if let Some(node) = site.any_serving(&mut rng) {
                    within(self.control, REQUEST_MAX, self.change(&node, key, &mut rng)).await.transpose()?;
                }
                self.control.sleep(rng.between(Duration::ZERO, pause_max)).await;
            }
            CheckResult::Ok(())
        });
        let maps = self.maps.clone().work(site.cluster.clone(), index, until, pause_max);
        let (written, ()) = join(try_join_all(writers), maps).await;
        written.map(drop)
    }

    /// Picks a key for a client of `cluster`. In a long run the keys rotate, and each belongs to one cluster: only a final
    /// delete is collected, and only a value that no other cluster has replaced could be resurrected.
    fn next_key(&self, cluster: u32, elapsed: Duration, rng: &mut Rng) -> Key {
        if !self.plan.is_long() {
            return small(rng, KEYS);
        }

        let clusters = u32::try_from(self.sites.len()).expect("a run has at most three clusters");
        let group_size = KEYS / KEY_GROUPS;
        let group_lasts = (UNLINKED + self.plan.lasts) / KEY_GROUPS;
        let group = (0..KEY_GROUPS).rfind(|group| elapsed >= group_lasts * *group).unwrap_or(0);
        group * group_size + small(rng, group_size / clusters) * clusters + cluster
    }

    async fn change(&self, node: &Arc<Node>, key: Key, rng: &mut Rng) -> Checked {
        let client = self.client(node, LAGGING);
        if !rng.chance(DELETE_CHANCE) {
            return client.change(key, rng).await;
        }
        match client.read(key).await? {
            Ok(read) if !read.versions.is_empty() => client.delete(key, read).await,
            response => Ok(response.map(drop)),
        }
    }

    async fn link_and_disturb(&self) -> CheckResult {
        self.control.sleep(UNLINKED).await;
        for (link, [from, to]) in self.plan.links.iter().enumerate() {
            let offers = self.sites[*from].first_node().await?;
            let accepts = self.sites[*to].first_node().await?;
            let token = offers
                .cluster
                .operator()
                .offer_link(&link_name(link))
                .await
                .map_err(failed("a link offer"))?;
            accepts
                .cluster
                .operator()
                .accept_link(&link_name(link), &token)
                .await
                .map_err(failed("accepting a link"))?;
        }

        let outages = join_all(self.plan.outages.iter().map(|outage| self.inject(*outage)));
        // Crashes would delay the collection of tombstones, which a long run must reach during its cut.
        let crashing = self.sites.iter().filter(|_| !self.plan.is_long());
        join(outages, join_all(crashing.map(|site| site.crash_workers(self.plan.lasts)))).await;
        Ok(())
    }

    /// Begins an outage at its time, and later ends it. A change of a link may fail because of another outage.
    async fn inject(&self, Outage { at, lasts, kind }: Outage) {
        let cluster_of = |node: u32| &self.sites[(node / CLUSTER_SPACING) as usize].cluster;
        let net = self.control.net();
        let ends_at = self.control.elapsed() + at + lasts;

        self.control.sleep(at).await;
        match kind {
            OutageKind::Kill(node) => cluster_of(node).kill(node),
            OutageKind::Crash(node) => cluster_of(node).crash(node, CrashMode::LoseAll),
            OutageKind::Pause(node) => cluster_of(node).pause(node),
            OutageKind::Cut { from, to } => self.for_each_route(from, to, |from, to| net.cut(from, to)),
            OutageKind::Hold(link) => _ = self.change_link(link, LinkChange::Pause).await,
        }

        self.control.sleep(ends_at.saturating_sub(self.control.elapsed())).await;
        match kind {
            OutageKind::Kill(node) | OutageKind::Crash(node) => cluster_of(node).restart(node),
            OutageKind::Pause(node) => cluster_of(node).resume(node),
            OutageKind::Cut { from, to } => self.for_each_route(from, to, |from, to| net.mend(from, to)),
            OutageKind::Hold(link) => _ = self.change_link(link, LinkChange::Resume).await,
        }
    }

    /// Calls `change` for each pair of a node of the cluster `from` and a node of the cluster `to`.
    fn for_each_route(&self, from: usize, to: usize, change: impl Fn(u32, u32)) {
        for sender in self.sites[from].cluster.nodes() {
            self.sites[to].cluster.nodes().into_iter().for_each(|receiver| change(sender, receiver));
        }
    }

    async fn change_link(&self, link: usize, change: LinkChange) -> CheckResult {
        let [offers, _] = self.plan.links[link];
        let operator = self.sites[offers].cluster.operator().ok_or("no node serves")?;
        operator
            .operator()
            .change_link(&link_name(link), change)
            .await
            .map_err(failed("a change of a link"))?;
        Ok(())
    }

    /// Waits for the restarted nodes, resumes all links, and lets each cluster settle.
    async fn heal(&self) -> CheckResult {
        self.nodes().await?;
        for link in 0..self.plan.links.len() {
            eventually(self.control, async || self.change_link(link, LinkChange::Resume).await).await?;
        }
        try_join_all(self.sites.iter().map(|site| site.settle())).await.map(drop)
    }

    /// Returns the nodes of all clusters, once they serve.
    async fn nodes(&self) -> CheckResult<Vec<Arc<Node>>> {
        let nodes = self
            .sites
            .iter()
            .flat_map(|site| site.cluster.nodes().into_iter().map(move |node| site.node(node)));
        try_join_all(nodes).await
    }

    /// Checks that all nodes agree with the ledger and with each other. Returns the row keys of the deleted keys.
    async fn check(&self) -> CheckResult<Vec<Bytes>> {
        let nodes = self.nodes().await?;
        let mut deleted = Vec::new();
        for key in 0..KEYS {
            let mut found = Vec::new();
            for node in &nodes {
                let read = self.client(node, Contract::ALL_OWNERS).read(key).await?;
                let read = read
                    .map_err(|failure| format!("node {} can't read key {key}: {failure:?}", node.number))?;
                found.push(read.versions);
            }

            // The ledger allows a write with an unknown outcome to be present or absent, but all nodes must agree.
            if found.iter().any(|versions| *versions != found[0]) {
                return Err(format!("the nodes read key {key} as {found:?}"));
            }
            if found[0].is_empty() {
                deleted.push(plain().row(key.to_string().as_bytes()).expect("the key is short"));
            }
        }

        for site in &self.sites {
            if let Some(violation) = self.maps.check(&site.cluster).await.first() {
                return Err(violation.to_string());
            }
        }
        Ok(deleted)
    }

    /// Waits until no node of any cluster has a row for the `deleted` keys.
    async fn await_collection(&self, deleted: &[Bytes]) -> CheckResult {
        poll_until_ok(self.control, COLLECTION_POLL, COLLECTION_MAX, async || {
            let counts =
                try_join_all(self.sites.iter().map(|site| site.count_rows(KvVnode::NAME, deleted))).await?;
            self.control.note(&format!("the clusters have {counts:?} tombstones"));
            match counts.iter().all(|count| *count == 0) {
                true => Ok(()),
                false => Err(format!("the idle clusters have not collected {counts:?} tombstones")),
            }
        })
        .await
    }
}

fn link_name(link: usize) -> String {
    format!("link-{link}")
}
