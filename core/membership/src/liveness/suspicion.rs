//! Suspicion timeouts [Lifeguard §IV-B]: a suspect's accusers, and when it is declared dead.
//!
//! The timeout starts at its maximum, and each independent confirmation lowers it logarithmically towards the minimum.
//! If no other member is alive to confirm, the minimum applies. A suspicion expires only while this node itself can't
//! reach the member, so a node that receives nothing can't get healthy members declared dead.

use super::config::Config;
use rondel_proto::id::NodeId;
use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

#[derive(Debug)]
pub(super) struct Suspicion {
    began: Instant,
    by: BTreeSet<NodeId>,
    /// This node's own last probe of the member failed.
    seen: bool,
    /// Another member has already declared the suspect dead.
    condemned: bool,
    /// This node is one of the few that probe the suspect at once, to confirm the suspicion for the others.
    is_witness: bool,
}

impl Suspicion {
    pub(super) fn new(by: NodeId, is_witness: bool, now: Instant) -> Self {
        Self { began: now, by: BTreeSet::from([by]), seen: false, condemned: false, is_witness }
    }

    /// Whether this node's own probe has failed.
    pub(super) fn is_seen(&self) -> bool {
        self.seen
    }

    /// Returns when this node begins to probe the suspect. Most suspicions are refuted before then.
    pub(super) fn probing_begins(&self, members: usize, alive: usize, config: &Config) -> Instant {
        if self.seen || self.condemned || self.is_witness {
            return self.began;
        }
        self.began + timeout(self.by.len() - 1, members, alive, config).saturating_sub(config.suspicion_min)
    }

    /// Adds an accuser, and returns whether it was counted. Only as many are counted as can shorten the timeout.
    pub(super) fn accuse(&mut self, by: NodeId, config: &Config) -> bool {
        self.by.len() <= config.confirmations && self.by.insert(by)
    }

    pub(super) fn condemn(&mut self) {
        self.condemned = true;
    }

    pub(super) fn see(&mut self) {
        self.seen = true;
    }

    /// Restarts the suspicion and discards this node's evidence, because the member has responded or this node was
    /// paused.
    pub(super) fn doubt(&mut self, now: Instant) {
        self.seen = false;
        self.condemned = false;
        self.began = now;
    }

    /// Returns one of the accusers.
    pub(super) fn accuser(&self) -> NodeId {
        *self.by.first().expect("a suspicion has an accuser from the start")
    }

    /// Returns when the member is to be declared dead; `None` until this node's own probe has failed. `alive` is the
    /// number of other members that could confirm.
    pub(super) fn deadline(&self, members: usize, alive: usize, config: &Config) -> Option<Instant> {
        match (self.seen, self.condemned) {
            (false, _) => None,
            (true, true) => Some(self.began),
            (true, false) => Some(self.began + timeout(self.by.len() - 1, members, alive, config)),
        }
    }
}

/// Returns the timeout of a suspicion with `confirmed` confirmations, in a cluster of `members` with `alive` other live
/// members.
#[expect(clippy::cast_precision_loss, reason = "cluster sizes are small numbers")]
pub(super) fn timeout(confirmed: usize, members: usize, alive: usize, config: &Config) -> Duration {
    let min = config.suspicion_min.mul_f64((members as f64).log10().max(1.0));
    let max = min * config.suspicion_factor.max(1);
    let possible = config.confirmations.min(alive);
    if confirmed >= possible {
        return min;
    }
    let share = (confirmed as f64 + 1.0).ln() / (possible as f64 + 1.0).ln();
    max - (max - min).mul_f64(share)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn every_confirmation_shortens_a_suspicion_down_to_the_minimum() {
        let config = Config::default();
        let waits: Vec<_> = (0..5).map(|confirmed| timeout(confirmed, 9, 7, &config)).collect();
        assert_eq!((waits[0], waits[3], waits[4]), (2 * SECOND, SECOND, SECOND));
        assert!(waits[0] > waits[1] && waits[1] > waits[2] && waits[2] > waits[3]);
    }

    #[test]
    fn the_wait_grows_with_the_logarithm_of_the_cluster() {
        let config = Config::default();
        assert_eq!(timeout(3, 100, 98, &config), 2 * SECOND);
        assert_eq!(timeout(3, 1000, 998, &config), 3 * SECOND);
    }

    #[test]
    fn nobody_waits_for_those_who_are_silent_too_to_confirm() {
        for members in [2, 3, 9] {
            assert_eq!(timeout(0, members, 0, &Config::default()), SECOND);
        }
        assert_eq!(timeout(0, 3, 1, &Config::default()), 2 * SECOND);
    }
}
