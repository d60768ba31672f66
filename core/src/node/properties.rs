//! Property sets: small named settings of an application, replicated to all members by consensus.
//!
//! They form the catalog of the cluster state. Reads are local. A change is committed by a majority of the voters, and
//! then waits until the reachable members have learnt it.

use super::{ChangeError, Cluster, Node, NodeConfig};
use crate::{
    cause::Cause,
    consensus::{
        AnyDelta, Change, ChangeId, DecidedState, Delta, FORMAT_OF_CHANGES, ObservedSet, PropertySet,
    },
    env::wake_in_order,
    membership::planning,
    vnode::Vnode,
};
use std::{fmt, sync::Arc};
use tokio::sync::watch;

/// Separates the service from the set's name. No service name contains it.
const SEPARATOR: char = '/';
/// The prefix of core's own services. A full catalog must not stop garbage collection or a recovery.
const CORE_PREFIX: &str = "rondel-";
/// The most attempts at a change that conflicts with concurrent ones.
const TRIES_MAX: usize = 16;

/// A handle to the property sets of one service: see [`Cluster::properties`]. Cheap to clone.
#[doc(alias = "catalog")]
#[derive(Clone)]
pub struct Properties {
    node: Arc<Node>,
    service: &'static str,
    catalog: watch::Receiver<Arc<Vec<PropertySet>>>,
    may_use_reserve: bool,
    is_draft: fn(&str, &PropertySet) -> bool,
}

/// A snapshot of the property sets of one service. Cheap to clone.
#[derive(Debug, Clone)]
pub struct PropertySets {
    service: &'static str,
    catalog: Arc<Vec<PropertySet>>,
}

impl Cluster {
    /// Returns a handle to the property sets of a service. Each service has its own namespace.
    ///
    /// ```no_run
    /// # use rondel_core::{Cluster, node::ChangeError, sequence::PropertySet, vnode::Vnode};
    /// # async fn run<V: Vnode>(cluster: Cluster) -> Result<(), ChangeError> {
    /// let properties = cluster.properties::<V>();
    /// // An atomic increment, even if other nodes change the set concurrently.
    /// properties
    ///     .change("limits", |held| {
    ///         let most = held.and_then(|set| set.properties.first()).copied().unwrap_or(0);
    ///         Ok::<_, ChangeError>(Some(PropertySet::new(3, vec![most + 1])))
    ///     })
    ///     .await?;
    /// let limits = properties.current();
    /// assert!(limits.get("limits").is_some());
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn properties<V: Vnode>(&self) -> Properties {
        self.properties_of(V::NAME)
    }

    /// Like [`Cluster::properties`], with the service given by its [`Vnode::NAME`].
    #[must_use]
    pub fn properties_of(&self, service: &'static str) -> Properties {
        Properties {
            node: self.0.clone(),
            service,
            catalog: self.0.catalog.subscribe(),
            may_use_reserve: service.starts_with(CORE_PREFIX),
            is_draft: |_, _| false,
        }
    }
}

impl NodeConfig {
    /// Adds a property set to the initial state of the cluster that this node bootstraps. It has no effect on a node
    /// that joins a cluster.
    #[doc(alias = "bootstrap")]
    pub fn found_with<V: Vnode>(&mut self, name: &str, set: PropertySet) {
        self.found_with_of(V::NAME, name, set);
    }

    /// Like [`NodeConfig::found_with`], with the service given by its [`Vnode::NAME`].
    pub fn found_with_of(&mut self, service: &str, name: &str, set: PropertySet) {
        self.founding_properties.push(PropertySet { name: full_name(service, name), ..set });
    }
}

impl fmt::Debug for Properties {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Properties").field("service", &self.service).finish_non_exhaustive()
    }
}

impl Properties {
    /// Returns a snapshot of the sets as this node knows them. It costs about as much as cloning an `Arc`.
    #[must_use]
    pub fn current(&self) -> PropertySets {
        PropertySets { service: self.service, catalog: self.catalog.borrow().clone() }
    }

    /// Returns a handle whose changes also succeed in a full catalog, within a small reserve. It is meant for
    /// revocations, and for the markers of removals.
    #[must_use]
    pub fn with_reserve(&self) -> Self {
        Self { may_use_reserve: true, ..self.clone() }
    }

    /// Returns a handle whose changes raise no replicas for the sets that `is_draft` selects by name and content.
    #[must_use]
    pub fn with_drafts(self, is_draft: fn(&str, &PropertySet) -> bool) -> Self {
        Self { is_draft, ..self }
    }

    /// Raises the cluster's slots per partition as storing a set with this `n_val` would, which can't be undone.
    ///
    /// # Errors
    /// [`ChangeError`].
    pub async fn raise_replicas(&self, n_val: u8) -> Result<(), ChangeError> {
        let state = self.node.consensus.driver.state();
        if !has_too_few_slots(&state, n_val) {
            return Ok(());
        }

        let id = ChangeId(self.node.shared.env.random_u128());
        let deltas = planning::with_replicas(&state, n_val, id).map_err(ChangeError::Refused)?;
        self.node.propose(id, deltas).await
    }

    /// Returns a handle on one of core's services for additions that users ask for.
    pub(crate) fn without_reserve(self) -> Self {
        Self { may_use_reserve: false, ..self }
    }

    /// Waits until a set of any service has changed since the last call, or since this handle was created.
    ///
    /// Returns `false` if the node has stopped.
    pub async fn changed(&mut self) -> bool {
        wake_in_order(self.catalog.changed()).await.is_ok()
    }

    /// Creates, replaces or removes a set by compare-and-swap. `to` maps the current set to the new one, with `None`
    /// for no set. It is called again after a concurrent change, so that no update is lost.
    ///
    /// If the set's `n_val` exceeds the cluster's slots per partition, and there are at least three, their number is
    /// raised as by [`Wish::SetReplicas`](crate::consensus::Wish).
    ///
    /// A change that seems to alter nothing needs a majority too, since this node's state may be outdated. To go on without
    /// one, check [`Properties::current`] first.
    ///
    /// On return, every member that is up and has answered within three seconds knows the change.
    ///
    /// # Errors
    /// The error of `to`, or a [`ChangeError`]: `Refused` if the set exceeds
    /// [`PROPERTY_SET_BYTES_MAX`](crate::consensus::PROPERTY_SET_BYTES_MAX) bytes, or all sets together exceed
    /// [`CATALOG_BYTES_MAX`](crate::consensus::CATALOG_BYTES_MAX).
    pub async fn change<E: From<ChangeError>>(
        &self,
        name: &str,
        to: impl Fn(Option<&PropertySet>) -> Result<Option<PropertySet>, E>,
    ) -> Result<(), E> {
        let is_in_use = |set: &&PropertySet| !(self.is_draft)(name, set);
        let name = full_name(self.service, name);
        for _ in 0..TRIES_MAX {
            let state = self.node.consensus.driver.state();
            let held = state.properties(&name).filter(|set| !set.is_removed());
            let wanted = to(held)?.map(|set| PropertySet { name: name.clone(), ..set });
            if wanted.as_ref() == held {
                // On an outdated state, the change could pass for one that is already made.
                self.node.confirm_state().await?;
                let confirmed = self.node.consensus.driver.state();
                if confirmed.properties(&name) == state.properties(&name) {
                    return Ok(());
                }
                continue;
            }
            if let Some(wanted) = wanted.as_ref().filter(|_| !self.may_use_reserve) {
                super::catalog::check_room(&state, held, wanted)?;
            }
            let seen = ObservedSet { name: name.clone(), hash: held.map(PropertySet::hash) };
            let id = ChangeId(self.node.shared.env.random_u128());
            let mut deltas = vec![AnyDelta::Seen(seen)];
            if let Some(n_val) = wanted
                .as_ref()
                .filter(is_in_use)
                .map(|set| set.n_val)
                .filter(|n_val| has_too_few_slots(&state, *n_val))
            {
                deltas.extend(planning::with_replicas(&state, n_val, id).map_err(ChangeError::Refused)?);
            }
            deltas.push(change_to(&state, &name, wanted));
            deltas.extend(self.node.placeholder_removal(&state, 0));
            match self.node.propose(id, deltas).await {
                Ok(()) => {
                    self.node.until_known(state.epoch).await;
                    return Ok(());
                }
                Err(error)
                    if matches!(
                        Cause::of_change(&error),
                        Some(Cause::PropertiesChanged | Cause::PlanOutdated)
                    ) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Err(ChangeError::Undecided(Cause::PropertiesChanged.to_string()).into())
    }
}

impl PropertySets {
    /// Returns the set with this name.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&PropertySet> {
        let name = full_name(self.service, name);
        let at = self.catalog.binary_search_by(|set| set.name.as_str().cmp(&name)).ok()?;
        self.catalog.get(at).filter(|set| !set.is_removed())
    }

    /// Iterates over all sets and their names, sorted by name.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &PropertySet)> {
        let sets = self.catalog.iter().filter(|set| !set.is_removed());
        sets.filter_map(|set| {
            let name = set.name.strip_prefix(self.service)?.strip_prefix(SEPARATOR)?;
            Some((name, set))
        })
    }

    /// Whether no set has changed between the two snapshots. If so, values derived from one are valid for the other.
    #[must_use]
    pub fn is_same(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.catalog, &other.catalog)
    }
}

fn full_name(service: &str, name: &str) -> String {
    format!("{service}{SEPARATOR}{name}")
}

/// Whether `n_val` requires more slots per partition. A cluster that was bootstrapped with one or two keeps that
/// number: see [`Wish::SetReplicas`](crate::consensus::Wish).
fn has_too_few_slots(state: &DecidedState, n_val: u8) -> bool {
    let replicas = state.topology.replicas;
    state.is_formed() && replicas >= 3 && n_val > replicas
}

/// Returns the delta that stores or removes a set. The first format can't remove one, and stores an empty set instead.
pub(super) fn change_to(state: &DecidedState, name: &str, wanted: Option<PropertySet>) -> AnyDelta {
    match wanted {
        Some(set) => Delta::PutProperties(set).into(),
        None if state.format >= FORMAT_OF_CHANGES => Change::DropProperties(name.to_owned()).into(),
        None => Delta::PutProperties(PropertySet::removed(name.to_owned())).into(),
    }
}
