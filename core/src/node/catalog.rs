//! The capacity of the catalog of property sets, and the removal of many sets at once.

use super::{ChangeError, Cluster, Node, Operator, properties::change_to};
use crate::consensus::{
    AnyDelta, CATALOG_BYTES_MAX, Change, ChangeId, DecidedState, FORMAT_OF_CHANGES, ObservedSet,
    PROPERTY_SET_BYTES_MAX, PropertySet,
};

/// A cluster stays in the first format, which can only blank a set, until it has this many blank ones.
const PLACEHOLDERS_MAX: usize = 16;

/// How full the catalog is, in shares of its limits.
#[derive(Debug, Clone, Copy, PartialEq)]
#[non_exhaustive]
pub struct CatalogUse {
    /// All sets, as a share of [`CATALOG_BYTES_MAX`]. It exceeds 1 while the reserve is in use.
    pub total: f64,
    /// The largest set, as a share of [`PROPERTY_SET_BYTES_MAX`].
    pub largest_set: f64,
}

impl Operator<'_> {
    /// Returns how full the catalog of property sets is.
    #[must_use]
    pub fn catalog_use(self) -> CatalogUse {
        let catalog = self.0.catalog.borrow().clone();
        CatalogUse {
            total: live_bytes(&catalog) as f64 / CATALOG_BYTES_MAX as f64,
            largest_set: catalog.iter().map(PropertySet::bytes).max().unwrap_or(0) as f64
                / PROPERTY_SET_BYTES_MAX as f64,
        }
    }

    /// Atomically removes sets of any service, as [`Properties::current`](super::Properties::current) has returned them.
    ///
    /// # Errors
    /// [`ChangeError`]: `Refused` if one of them has changed since.
    pub async fn remove_property_sets(self, sets: &[PropertySet]) -> Result<(), ChangeError> {
        if sets.is_empty() {
            return Ok(());
        }
        let state = self.0.consensus.driver.state();

        let seen = sets
            .iter()
            .map(|set| AnyDelta::Seen(ObservedSet { name: set.name.clone(), hash: Some(set.hash()) }));
        let removals = sets.iter().map(|set| change_to(&state, &set.name, None));
        let deltas = seen.chain(removals).chain(self.0.placeholder_removal(&state, sets.len())).collect();
        self.0.propose(ChangeId(self.0.shared.env.random_u128()), deltas).await?;

        self.0.until_known(state.epoch).await;
        Ok(())
    }
}

impl Cluster {
    /// Returns the encoded size of the cluster state, without its bounded list of recent change ids.
    #[cfg(feature = "testing")]
    pub async fn state_bytes(&self) -> u64 {
        let state = self.0.consensus.driver.state();
        rondel_proto::Wire::encode(&DecidedState {
            recent_changes: Vec::new(),
            ..DecidedState::clone(&state)
        })
        .len() as u64
    }
}

impl Node {
    /// Returns the delta that removes all placeholders, if there are many with the `added` ones and all members support it.
    pub(super) fn placeholder_removal(&self, state: &DecidedState, added: usize) -> Option<AnyDelta> {
        let placeholders = added + state.catalog.iter().filter(|set| set.is_removed()).count();
        let is_supported = || {
            state.format >= FORMAT_OF_CHANGES || self.may_raise_format(state, &[], FORMAT_OF_CHANGES).is_ok()
        };

        (placeholders >= PLACEHOLDERS_MAX && is_supported())
            .then(|| Change::DropProperties(String::new()).into())
    }
}

/// Refuses a change that would take the catalog into its reserve. The voters enforce only the limit that includes it.
pub(super) fn check_room(
    state: &DecidedState,
    held: Option<&PropertySet>,
    wanted: &PropertySet,
) -> Result<(), ChangeError> {
    let before = live_bytes(&state.catalog);
    let bytes = before + wanted.bytes() - held.map_or(0, PropertySet::bytes);
    // The voters' refusal of an oversized set names the better cause.
    if bytes <= before.max(CATALOG_BYTES_MAX) || wanted.bytes() > PROPERTY_SET_BYTES_MAX {
        return Ok(());
    }
    Err(ChangeError::Refused(crate::consensus::catalog_is_full(bytes)))
}

fn live_bytes(catalog: &[PropertySet]) -> usize {
    catalog.iter().filter(|set| !set.is_removed()).map(PropertySet::bytes).sum()
}
