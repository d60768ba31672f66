//! New layouts of items while nodes are upgraded one by one: who knows them, and when the cluster decides for them
//! ([`Layouts::until_all_upgraded`](crate::vnode::Layouts::until_all_upgraded)).
//!
//! There is no way back from the decision. So it waits for members that are down, which may return with the earlier
//! program, and for a while after the last start of any, in which an operator may still want to go back.

use super::{ChangeError, Cluster, Node, layouts};
use crate::{
    maintenance::migrate,
    mutant::UpgradeMutant,
    sequence::{AnyDelta, Change, ChangeId, FORMAT_OF_LAYOUTS, UseLayout},
    topology::Topology,
    vnode::master::core_message,
};
use rondel_proto::id::NodeId;
use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

/// For how long all members must have known a layout, if nobody says otherwise: time to see that a new program is good.
pub(super) const UPGRADE_AFTER: Duration = Duration::from_secs(600);
/// How often rows are gone through that may have another layout than the one in use. It is over once none has.
const RENEW_EVERY: Duration = Duration::from_secs(60);
/// How often it is looked.
const LOOK_EVERY: Duration = Duration::from_secs(5);
/// How long a member that has just been started may take to say what it knows.
const SAID_WITHIN: Duration = Duration::from_secs(5);

/// A service of which not all items have today's layout yet.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Upgrade {
    /// The name of the service.
    pub service: &'static str,
    /// Whether the cluster has decided for today's layout, or need not. If not, and if the layout has a way back, a node
    /// can still go back to the program before.
    pub is_decided: bool,
    /// The members that do not know today's layout, or are down. Once there are none, the cluster decides for it after a
    /// while.
    pub lacking: Vec<NodeId>,
}

/// The run of each member, by which it is known whether one was started anew.
type Runs = Vec<(u64, u64)>;

impl Cluster {
    /// The services of which not all items have today's layout: the cluster has not decided for it yet, or this node still
    /// writes its rows anew. Once this is empty on all nodes, the next program need not know the earlier layouts any more.
    ///
    /// A layout without a way back needs no decision in a cluster that has never made one. Then the service stays here
    /// until [`Cluster::use_new_layouts`] is called, so that earlier releases of Rondel can still read the data directory.
    #[must_use]
    pub fn upgrades(&self) -> Vec<Upgrade> {
        let (node, shared) = (&self.0, &self.0.shared);
        let Some(topology) = shared.topology() else { return Vec::new() };
        let undecided = node.undecided(&topology);
        let services = shared.master.in_use(&topology).into_iter();
        let left =
            services.filter(|now| !shared.maintenance.migrated.has_forgotten(&shared.master.services, *now));
        let mut left: Vec<usize> = left.map(|now| shared.master.services[now].home).collect();
        left.extend(&undecided);
        left.sort_unstable();
        left.dedup();
        let upgrade = |service| {
            let is_decided = !undecided.contains(&service);
            let lacking = if is_decided { None } else { node.runs(&topology, service).err() };
            let (service, lacking) = (shared.master.services[service].name, lacking.unwrap_or_default());
            Upgrade { service, is_decided, lacking }
        };
        left.into_iter().map(upgrade).collect()
    }

    /// Has the cluster decide now for the layouts of this program, and not only
    /// [after a while](crate::node::Builder::upgrade_after). From then on no node can go back to the program before, or to a
    /// release of Rondel that knows no such decisions.
    ///
    /// # Errors
    /// [`ChangeError::Refused`] names the members that do not know them, or are down.
    pub async fn use_new_layouts(&self) -> Result<(), ChangeError> {
        let node = &self.0;
        let since = node.sequence.state().await.epoch;
        let Some(topology) = node.shared.topology() else {
            return Err(ChangeError::Refused("the cluster has not been formed yet".to_owned()));
        };
        for service in node.undecided(&topology) {
            node.until_all_know(service).await?;
            node.use_layout(service).await?;
        }
        // Else the directories go on remembering earlier layouts, for the sake of earlier releases.
        if !self.upgrades().is_empty() && node.sequence.state().await.format < FORMAT_OF_LAYOUTS {
            self.exclude_earlier_releases().await?;
        }
        node.until_known(since).await;
        Ok(())
    }
}

impl Node {
    /// The services of which another layout than today's is in use.
    fn undecided(&self, topology: &Topology) -> Vec<usize> {
        let services = &self.shared.master.services;
        let homes = (0..services.len()).filter(|service| !services[*service].is_former());
        let is_undecided = |service: &usize| {
            let of = &services[*service];
            // Also one that came without a way back: else later programs would have to know the one before for ever.
            topology.layout_of(of.name).map_or(of.former.is_some(), |last| last != of.layouts.shape())
        };
        homes.filter(is_undecided).collect()
    }

    /// The runs of all members, if all of them are there and know today's layout of a service; or those that don't.
    fn runs(&self, topology: &Topology, service: usize) -> Result<Runs, Vec<NodeId>> {
        let (peers, wire) = (self.shared.peers(), self.shared.master.services[service].wire);
        let run = |node: &NodeId| match *node == self.shared.me {
            true => Some((self.hello.boot, self.hello.nonce)),
            false if !peers.get(node).is_some_and(|peer| peer.up) => None,
            false => self.shared.transport.run_that_knows(*node, (wire, core_message::ABSORB)),
        };
        let is_asked = |node: &&NodeId| match self.shared.mutants.has_upgrade(UpgradeMutant::DecideWhileAway)
        {
            true => **node == self.shared.me || peers.get(node).is_some_and(|peer| peer.up),
            false => true,
        };
        let runs = topology.members.keys().filter(is_asked).map(|node| run(node).ok_or(*node));
        let (runs, lacking): (Vec<_>, Vec<_>) = runs.partition(Result::is_ok);
        match lacking.is_empty() {
            true => Ok(runs.into_iter().flatten().collect()),
            false => Err(lacking.into_iter().filter_map(Result::err).collect()),
        }
    }

    async fn until_all_know(&self, service: usize) -> Result<(), ChangeError> {
        let until = self.shared.env.now() + SAID_WITHIN;
        loop {
            let Some(topology) = self.shared.topology() else { return Ok(()) };
            let Err(lacking) = self.runs(&topology, service) else { return Ok(()) };
            if self.shared.env.now() >= until {
                let names = lacking.iter().filter_map(|node| Some(topology.members.get(node)?.name.as_str()));
                return Err(ChangeError::Refused(format!(
                    "these members do not know the new layout of `{}`, or are down: {}. Start them with the new program; \
                     force out those that are gone for good",
                    self.shared.master.services[service].name,
                    names.collect::<Vec<_>>().join(", ")
                )));
            }
            self.shared.env.sleep(SAID_WITHIN / 20).await;
        }
    }

    /// Has today's layout of a service decided for, as long as the members are those that know it.
    async fn use_layout(self: &Arc<Self>, service: usize) -> Result<(), ChangeError> {
        let state = self.sequence.state().await;
        let of = &self.shared.master.services[service];
        let change = UseLayout {
            service: of.name.to_owned(),
            shape: of.layouts.shape(),
            members: state.topology.members.iter().map(|member| member.occupant()).collect(),
        };
        let known = self
            .shared
            .topology()
            .is_some_and(|topology| topology.epoch == state.epoch && self.runs(&topology, service).is_ok());
        if !known {
            return Err(ChangeError::Refused("the members are changing: try again".to_owned()));
        }
        let id = ChangeId(self.shared.env.random_u128());
        self.propose(id, vec![AnyDelta::Change(Change::UseLayout(change))]).await?;
        tracing::info!(
            service = of.name,
            "the cluster keeps its items in the layout of this program from now on"
        );
        Ok(())
    }

    /// Writes rows of other layouts than the one in use anew, until there are none.
    pub(super) async fn run_renewing(self: Arc<Self>) {
        let (shared, mut before) = (&self.shared, Vec::new());
        loop {
            shared.env.sleep(RENEW_EVERY).await;
            let Some(topology) = shared.topology() else { continue };
            let in_use = shared.master.in_use(&topology);
            let before = std::mem::replace(&mut before, in_use.clone());
            // What was let in before a layout was decided for is done by the next time.
            for service in in_use.into_iter().filter(|service| before.contains(service)) {
                let of = &shared.master.services[service];
                if shared.maintenance.migrated.has_forgotten(&shared.master.services, service) {
                    continue;
                }
                let is_whole = shared.maintenance.migrated.is_whole(&shared.master.services, service);
                match if is_whole { Ok(0) } else { migrate::pass(shared, service).await } {
                    Ok(0) => shared.maintenance.migrated.note(&shared.master.services, service),
                    Ok(rows) => {
                        tracing::info!(
                            service = of.name,
                            rows,
                            "rows of an earlier layout have been written anew"
                        );
                        continue;
                    }
                    Err(failure) => {
                        tracing::debug!(service = of.name, %failure, "not all rows can be gone through now");
                        continue;
                    }
                }
                // An earlier release can't start on a directory that has forgotten something.
                if of.is_durable() && self.sequence.state().await.format < FORMAT_OF_LAYOUTS {
                    continue;
                }
                if of.is_durable()
                    && let Err(error) = layouts::forget_others(&shared.env, &self.data, of).await
                {
                    tracing::warn!(%error, "the earlier layouts can't be forgotten now; trying again");
                    continue;
                }
                shared.maintenance.migrated.note_forgotten(&shared.master.services, service);
            }
        }
    }

    /// Has new layouts decided for once all members have known them for so long.
    pub(super) async fn run_upgrades(self: Arc<Self>, after: Duration) {
        let mut known: BTreeMap<usize, (Instant, Runs)> = BTreeMap::new();
        loop {
            self.shared.env.sleep(LOOK_EVERY.min(after.max(Duration::from_millis(1)))).await;
            let Some(topology) = self.shared.topology().filter(|_| self.answers_members()) else { continue };
            let (undecided, now) = (self.undecided(&topology), self.shared.env.now());
            known.retain(|service, _| undecided.contains(service));
            for service in undecided {
                let Ok(runs) = self.runs(&topology, service) else {
                    known.remove(&service);
                    continue;
                };
                let (since, same) = known.entry(service).or_insert_with(|| (now, runs.clone()));
                if *same != runs {
                    (*since, *same) = (now, runs);
                }
                if now.saturating_duration_since(*since) < after || !self.decides_for_others().await {
                    continue;
                }
                if let Err(error) = self.use_layout(service).await {
                    tracing::debug!(%error, "a new layout has not been decided for; trying again");
                }
            }
        }
    }
}
