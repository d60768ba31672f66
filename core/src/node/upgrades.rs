//! Rolling upgrades of schema versions: tracks which members support a new version, and commits the cluster to it
//! ([`Layouts::until_all_upgraded`](crate::vnode::Layouts::until_all_upgraded)).
//!
//! The commit is irreversible. It therefore waits for members that are down, which may return with the previous build,
//! and for a period after the last restart of any member, in which an operator can still downgrade.

use super::{ChangeError, Node, Operator, lifecycle::schema_check};
use crate::{
    consensus::{AnyDelta, Change, ChangeId, FORMAT_OF_LAYOUTS, UseLayout},
    maintenance::{migrate, migrate_values},
    topology::Topology,
    worker_names,
};
use rondel_proto::id::NodeId;
use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::{Duration, Instant},
};

/// The default time for which all members must support a new schema version, so that operators can validate a build.
pub(super) const UPGRADE_AFTER: Duration = Duration::from_secs(600);
/// The interval between migration passes over rows that may have another schema version. Passes end when none has.
const RENEW_EVERY: Duration = Duration::from_secs(60);
/// How often the members' support for new schema versions is checked.
const LOOK_EVERY: Duration = Duration::from_secs(5);
/// How long a member that has just started may take to announce its schema versions.
const SAID_WITHIN: Duration = Duration::from_secs(5);

/// A service whose items do not all have this build's schema version yet.
#[doc(alias = "schema version")]
#[doc(alias = "rolling upgrade")]
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Upgrade {
    /// The name of the service.
    pub service: &'static str,
    /// Whether the cluster has committed to this build's schema version, or needs no commit. If false, and the version
    /// converts back to the previous one, a node can still be downgraded.
    pub is_decided: bool,
    /// The members that are down or do not support this build's schema version. Some time after this becomes empty, the
    /// cluster commits to the version.
    pub lacking: Vec<NodeId>,
}

#[derive(Debug, thiserror::Error)]
#[error(
    "these members have another type of `{service}`, and no conversion connects the two: {members}. Run the same release \
     on all nodes, or declare the earlier type in `fn layouts`"
)]
struct ShapeMismatchError {
    service: &'static str,
    members: String,
}

/// The boot number and nonce of each member, which reveal restarts.
type Runs = Vec<(u64, u64)>;

impl Operator<'_> {
    /// Returns the services with an unfinished schema upgrade: the cluster has not committed to this build's version,
    /// or this node is still migrating rows. Once this is empty on all nodes, the next build can drop the earlier
    /// versions.
    ///
    /// A version that does not convert back needs no commit in a cluster that has never committed one. Its service
    /// stays in the list until [`Operator::use_new_layouts`] is called, so that earlier releases of Rondel can still
    /// read the data directory.
    #[must_use]
    pub fn upgrades(self) -> Vec<Upgrade> {
        let node = self.0;
        let shared = &node.shared;
        let Some(topology) = shared.topology() else { return Vec::new() };
        let undecided = node.undecided(&topology);
        let services = shared.master.in_use(&topology).into_iter();
        let left =
            services.filter(|now| !shared.maintenance.migrated.has_forgotten(&shared.master.services, *now));
        let mut left: Vec<usize> = left.map(|now| shared.master.services[now].home).collect();
        left.extend(&undecided);
        left.extend(
            shared.master.register_services().filter(|service| node.has_earlier_values(&topology, *service)),
        );
        left.sort_unstable();
        left.dedup();
        let upgrade = |service| {
            let is_decided = !undecided.contains(&service)
                && shared.uses_current_shape(&topology, &shared.master.services[service]);
            let lacking = if is_decided { None } else { node.runs(&topology, service).err() };
            let (service, lacking) = (shared.master.services[service].name, lacking.unwrap_or_default());
            Upgrade { service, is_decided, lacking }
        };
        left.into_iter().map(upgrade).collect()
    }

    /// Commits the cluster to this build's schema versions now, instead of [after a
    /// delay](crate::node::Builder::upgrade_after). Afterwards no node can be downgraded to the previous build, or to a
    /// release of Rondel without committed schema versions.
    ///
    /// # Errors
    /// [`ChangeError::Refused`] names the members that are down or do not support the versions.
    #[doc(alias = "schema version")]
    pub async fn use_new_layouts(self) -> Result<(), ChangeError> {
        let node = self.0;
        let since = node.consensus.driver.state().epoch;
        let Some(topology) = node.shared.topology() else {
            return Err(ChangeError::Refused("the cluster has not been formed yet".to_owned()));
        };
        for service in node.undecided(&topology) {
            node.until_all_know(service).await?;
            node.use_layout(service).await?;
        }
        // Otherwise the data directories keep listing the earlier versions, for earlier releases.
        if !self.upgrades().is_empty() && node.consensus.driver.state().format < FORMAT_OF_LAYOUTS {
            self.exclude_earlier_releases().await?;
        }
        node.until_known(since).await;
        Ok(())
    }
}

impl Node {
    /// Returns the services whose schema version in use is not this build's.
    fn undecided(&self, topology: &Topology) -> Vec<usize> {
        let services = &self.shared.master.services;
        let homes = (0..services.len()).filter(|service| !services[*service].is_former());
        let is_undecided = |service: &usize| {
            let of = services[*service].versioned_type();
            // This includes versions that do not convert back, or later builds would have to support the old one
            // forever.
            topology.layout_of(of.commit_name).map_or(of.has_downgrade, |last| last != of.shape)
        };
        homes.filter(is_undecided).collect()
    }

    /// Whether a service's registers or tasks are still written in an earlier shape, or this node stores such values.
    fn has_earlier_values(&self, topology: &Topology, service: usize) -> bool {
        let of = &self.shared.master.services[service];
        of.values.as_ref().is_some_and(|values| {
            !values.is_migrated.load(Relaxed)
                || values.has_earlier_shapes() && !self.shared.uses_current_shape(topology, of)
        })
    }

    /// Returns the runs of all members if all are up and support this build's schema version, or else the other
    /// members.
    fn runs(&self, topology: &Topology, service: usize) -> Result<Runs, Vec<NodeId>> {
        let peers = self.shared.peers();
        let entry = self.shared.master.services[service].versioned_type().handshake_entry;
        let run = |node: &NodeId| match *node == self.shared.me {
            true => Some((self.hello.boot, self.hello.nonce)),
            false if !peers.get(node).is_some_and(|peer| peer.up) => None,
            false => self.shared.transport.run_that_knows(*node, entry),
        };
        // A member that is down counts as lacking the version, since it may return with the previous build.
        let runs = topology.members.keys().map(|node| run(node).ok_or(*node));
        let (runs, lacking): (Vec<_>, Vec<_>) = runs.partition(Result::is_ok);
        match lacking.is_empty() {
            true => Ok(runs.into_iter().flatten().collect()),
            false => Err(lacking.into_iter().filter_map(Result::err).collect()),
        }
    }

    /// Finds a member that shares no shape of a type with this node. The check at startup misses a node that has no values.
    fn check_shapes_of_members(&self, topology: &Topology) -> Result<(), ShapeMismatchError> {
        let shared = &self.shared;
        for service in shared.master.in_use(topology).into_iter().map(|index| &shared.master.services[index])
        {
            let mut members = match service.values.as_deref() {
                Some(values) if values.reads_any => continue,
                Some(values) => {
                    let mut lacking = shared.members_lacking(values, values.shape());
                    lacking.retain(|node| {
                        values
                            .readable
                            .iter()
                            .all(|shape| shared.members_lacking(values, *shape).contains(node))
                    });
                    lacking
                }
                None if service.index.is_checked => {
                    let entry = service.versioned_type().handshake_entry;
                    let lacks = |node: &NodeId| {
                        shared.transport.run_of(*node) != shared.transport.run_that_knows(*node, entry)
                    };
                    topology.members.keys().copied().filter(lacks).collect()
                }
                None => continue,
            };

            let reach = shared.reach(service.code);
            members.retain(|node| reach.up(*node));
            if !members.is_empty() {
                return Err(ShapeMismatchError {
                    service: service.name,
                    members: topology.names_of(&members),
                });
            }
        }
        Ok(())
    }

    async fn until_all_know(&self, service: usize) -> Result<(), ChangeError> {
        let until = self.shared.env.now() + SAID_WITHIN;
        loop {
            let Some(topology) = self.shared.topology() else { return Ok(()) };
            let Err(lacking) = self.runs(&topology, service) else { return Ok(()) };
            if self.shared.env.now() >= until {
                let names = lacking.iter().filter_map(|node| Some(topology.members.get(node)?.name.as_str()));
                return Err(ChangeError::Refused(format!(
                    "these members do not support the new schema version of `{}`, or are down: {}. Start \
                     them with the new program; force out those that are permanently lost",
                    self.shared.master.services[service].name,
                    names.collect::<Vec<_>>().join(", ")
                )));
            }
            self.shared.env.sleep(SAID_WITHIN / 20).await;
        }
    }

    /// Commits this build's schema version of a service, provided that the membership has not changed since the check.
    async fn use_layout(self: &Arc<Self>, service: usize) -> Result<(), ChangeError> {
        let state = self.consensus.driver.state();
        let of = &self.shared.master.services[service];
        let versioned = of.versioned_type();
        let change = UseLayout {
            service: versioned.commit_name.to_owned(),
            shape: versioned.shape,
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
        tracing::info!(service = of.name, "the cluster now uses this program's schema version");
        Ok(())
    }

    /// Migrates rows to the schema version in use, until none of another version remains.
    pub(super) async fn run_renewing(self: Arc<Self>) {
        let (shared, mut before) = (&self.shared, Vec::new());
        loop {
            shared.env.sleep(RENEW_EVERY).await;
            let Some(topology) = shared.topology() else { continue };
            let in_use = shared.master.in_use(&topology);
            let before = std::mem::replace(&mut before, in_use.clone());
            // Wait one more interval after a commit, so that requests admitted under the old version have finished.
            for service in in_use.into_iter().filter(|service| before.contains(service)) {
                let of = &shared.master.services[service];
                if shared.maintenance.migrated.has_forgotten(&shared.master.services, service) {
                    continue;
                }
                let is_whole = shared.maintenance.migrated.is_whole(&shared.master.services, service);
                let worker = shared.env.worker(worker_names::SCHEMA_MIGRATION);
                let migrated =
                    if is_whole { Ok(0) } else { worker.run_pass(migrate::pass(shared, service)).await };
                match migrated {
                    Ok(0) => shared.maintenance.migrated.note(&shared.master.services, service),
                    Ok(rows) => {
                        tracing::info!(
                            service = of.name,
                            rows,
                            "migrated the rows of an earlier schema version"
                        );
                        continue;
                    }
                    Err(_) => continue,
                }
                // An earlier release can't open a data directory whose list of schema versions was pruned.
                if of.is_durable() && self.consensus.driver.state().format < FORMAT_OF_LAYOUTS {
                    continue;
                }
                if of.is_durable()
                    && let Err(error) = schema_check::forget_others(&shared.env, &self.data, of).await
                {
                    tracing::warn!(%error, "cannot retire earlier schema versions; retrying");
                    continue;
                }
                shared.maintenance.migrated.note_forgotten(&shared.master.services, service);
            }
        }
    }

    /// Rewrites the values of registers and tasks in their current shape, once all members use it.
    pub(super) async fn run_value_migration(self: Arc<Self>) {
        let shared = &self.shared;
        let pending = || {
            let services = shared.master.services.iter().enumerate();
            let values = services.filter_map(|(service, of)| Some((service, of.values.as_deref()?)));
            values.filter(|(_, values)| !values.is_migrated.load(Relaxed)).collect::<Vec<_>>()
        };

        while !pending().is_empty() {
            let mut ready = pending();
            ready.retain(|(service, values)| {
                shared.topology().is_some_and(|topology| {
                    values.is_committed(&topology)
                        || !values.layouts.has_downgrade() && self.runs(&topology, *service).is_ok()
                })
            });
            // Writes that were encoded in the earlier shape must finish first.
            shared.env.sleep(if ready.is_empty() { LOOK_EVERY } else { RENEW_EVERY }).await;

            for (service, values) in ready {
                let worker = shared.env.worker(worker_names::SCHEMA_MIGRATION);
                let found = worker.run_pass(migrate_values::pass(shared, service, values)).await;
                values.is_migrated.store(found == Ok(0), Relaxed);
            }
        }
    }

    /// Commits each new schema version once all members have supported it for `after`.
    pub(super) async fn run_upgrades(self: Arc<Self>, after: Duration) {
        let mut known: BTreeMap<usize, (Instant, Runs)> = BTreeMap::new();
        loop {
            self.shared.env.sleep(LOOK_EVERY.min(after.max(Duration::from_millis(1)))).await;
            let Some(topology) = self.shared.topology().filter(|_| self.answers_members()) else { continue };
            let (undecided, now) = (self.undecided(&topology), self.shared.env.now());
            let matched = self.check_shapes_of_members(&topology);
            if matched.is_err() || undecided.is_empty() {
                self.shared.env.worker(worker_names::SCHEMA_UPGRADE).report(&matched);
            }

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
                let worker = self.shared.env.worker(worker_names::SCHEMA_UPGRADE);
                let _ = worker.run_pass(self.use_layout(service)).await;
            }
        }
    }
}
