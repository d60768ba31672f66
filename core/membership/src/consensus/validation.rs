//! Validation of membership changes before they are staged.
//!
//! The cluster state accepts any change that it can decode ([`DecidedState::make`](super::DecidedState)). That must
//! stay so, or members of different releases would derive different states. Invalid changes are therefore refused here.

use super::{ChangeId, DecidedState, change::Wish};
use crate::membership::forming::check_name;

/// The action to take for a requested change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WishVerdict {
    Stage,
    /// The request restores the current value, and so unstages this earlier change.
    Unstage(ChangeId),
}

/// An operator's change that the cluster state does not allow, or that would have no effect. It displays as the reason.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidChangeError(pub(super) String);

impl DecidedState {
    /// Validates a change. Fails with the reason if it is invalid or would have no effect.
    #[doc(hidden)]
    pub fn judge(&self, wish: &Wish) -> Result<WishVerdict, InvalidChangeError> {
        let so_already = match wish {
            Wish::SetCapacity { node, capacity } => {
                let member = self.member(*node).filter(|member| member.capacity == *capacity);
                member.map(|member| format!("`{}` has a share of {capacity} already", member.name))
            }
            Wish::SetZone { node, zone } => {
                check_name(zone)
                    .map_err(|why| InvalidChangeError(format!("`{zone}` can't be a zone: {why}")))?;
                let member = self.member(*node).filter(|member| member.zone == *zone);
                member.map(|member| format!("`{}` is in the zone {zone} already", member.name))
            }
            Wish::SetReplicas { replicas } => (self.topology.replicas == *replicas)
                .then(|| format!("the cluster keeps {replicas} replicas of each partition already")),
            Wish::Leave { .. } | Wish::Replace { .. } => None,
        };
        let Some(so_already) = so_already else { return Ok(WishVerdict::Stage) };
        let is_earlier = |other: &Wish| {
            std::mem::discriminant(other) == std::mem::discriminant(wish) && other.nodes() == wish.nodes()
        };
        let earlier = self.wishes().into_iter().find(|stage| is_earlier(&stage.wish));
        earlier.map(|stage| WishVerdict::Unstage(stage.id)).ok_or(InvalidChangeError(so_already))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::consensus::{
        change::Stage,
        fixtures::{genesis, member},
    };

    #[test]
    fn a_wish_that_can_not_be_or_changes_nothing_is_refused() {
        let (state, node) = (genesis(1), member(1).node);
        let refused = |wish: Wish, why: &str| {
            let told = state.judge(&wish).unwrap_err().to_string();
            assert!(told.contains(why), "{wish:?}: {told}");
        };
        for zone in ["", "two words", "line\n", &"z".repeat(65)] {
            refused(Wish::SetZone { node, zone: zone.to_owned() }, "can't be a zone");
        }
        let held = state.member(node).unwrap().clone();
        refused(Wish::SetCapacity { node, capacity: held.capacity }, "already");
        refused(Wish::SetZone { node, zone: held.zone }, "already");
        refused(Wish::SetReplicas { replicas: state.topology.replicas }, "already");
        for wish in [
            Wish::SetCapacity { node, capacity: held.capacity + 1 },
            Wish::SetZone { node, zone: "elsewhere".into() },
            Wish::Leave { node, forced: false },
        ] {
            assert_eq!(state.judge(&wish), Ok(WishVerdict::Stage), "{wish:?}");
        }
    }

    #[test]
    fn who_wishes_for_what_is_so_already_takes_back_what_was_staged() {
        let (mut state, held) = (genesis(1), member(1));
        let wish = |capacity| Wish::SetCapacity { node: held.node, capacity };
        state.stage(&Stage { id: ChangeId(7), wish: wish(held.capacity + 1) }).unwrap();
        assert_eq!(state.judge(&wish(held.capacity)), Ok(WishVerdict::Unstage(ChangeId(7))));
        let zone = Wish::SetZone { node: held.node, zone: held.zone };
        assert!(state.judge(&zone).is_err(), "nothing was staged about that");
    }
}
