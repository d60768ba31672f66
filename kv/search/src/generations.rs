//! Online index builds: an index has one *generation* for each combination of schema, buckets and segment format.
//!
//! A node builds the generation that the definitions ask for beside the one that it searches, and keeps both current.
//! [`Generations`] decides, without I/O, when to switch and what to delete. Those decisions affect only availability: a
//! search names its generation, and an owner answers for no other.
//!
//! A coordinator switches once all available members have built the new generation, and keeps the old one until none
//! searches it. If each switched when its own build ended, the fastest could delete the old generation while neither
//! has two owners up. A node that reaches fewer than half of the members neither switches nor deletes.

use crate::spec::IndexSpec;
use serde::{Deserialize, Serialize};
use std::{
    sync::Arc,
    time::{Duration, Instant},
};

/// The generations of one index on one node. None of them has a detached bucket.
#[derive(Debug, Clone)]
pub(crate) struct Generations {
    /// The generation that the definitions ask for.
    pub(crate) target: Arc<IndexSpec>,
    /// The generation that this node searches until the target is built.
    active: Arc<IndexSpec>,
    /// Earlier generations that other coordinators may still search, newest first.
    retained: Vec<Arc<IndexSpec>>,
    /// When the definition last changed, if the active generation differs from the target in more than its format.
    changed_at: Option<Instant>,
}

/// The ids of a node's generations of all indexes.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Progress {
    pub(crate) active: Vec<u32>,
    /// The targets that the node is building.
    pub(crate) building: Vec<u32>,
    /// The targets that the node has built.
    pub(crate) built: Vec<u32>,
    /// Whether the node's targets have the previous format, because a member may run an earlier release.
    pub(crate) is_mixed: bool,
}

impl Generations {
    pub(crate) fn new(target: Arc<IndexSpec>) -> Self {
        Self { active: target.clone(), target, retained: Vec::new(), changed_at: None }
    }

    /// Returns the generations after a change of the definitions or of the format.
    pub(crate) fn with_target(&self, target: Arc<IndexSpec>, now: Instant) -> Self {
        let keep = |earlier: &Arc<IndexSpec>| {
            let earlier = earlier.narrowed_to(&target);
            // The previous format has one set of files for an index, and earlier releases rebuild it in place.
            let shares_files = earlier.has_previous_format() && target.has_previous_format();
            (earlier.id != target.id && !earlier.parts.is_empty() && !shares_files).then(|| Arc::new(earlier))
        };

        let active = keep(&self.active).unwrap_or_else(|| target.clone());
        let retained = [&self.target].into_iter().chain(&self.retained).filter_map(keep);
        let retained = retained.filter(|earlier| earlier.id != active.id).take(RETAINED_MAX).collect();

        let is_redefined =
            target.id != self.target.id && target.has_previous_format() == self.target.has_previous_format();
        let changed_at = is_redefined.then_some(now).or(self.changed_at).filter(|_| active.id != target.id);
        Self { target, active, retained, changed_at }
    }

    /// Switches to the target once it is built, and drops the generations that no peer uses. `is_built` is the state of
    /// the target on this node.
    pub(crate) fn advance(&mut self, is_built: bool, peers: &[Progress]) {
        let id = self.target.id;
        let have_peers_built = peers.iter().all(|peer| peer.built.contains(&id));
        // If this node was unreachable, its peers have deleted the generation that it searches.
        let have_peers_switched = !peers.is_empty() && peers.iter().all(|peer| peer.active.contains(&id));
        if self.is_switching() && have_peers_built && (is_built || have_peers_switched) {
            self.retained.insert(0, std::mem::replace(&mut self.active, self.target.clone()));
            self.changed_at = None;
        }

        // A peer with an earlier target may yet switch to that one.
        if peers.iter().all(|peer| peer.built.contains(&id) || peer.building.contains(&id)) {
            self.retained.retain(|earlier| peers.iter().any(|peer| peer.active.contains(&earlier.id)));
        }
    }

    /// Returns the generation for a search that began at `started`. With `None`, the search does not wait for a build.
    pub(crate) fn for_search(&self, started: Option<Instant>, now: Instant) -> &Arc<IndexSpec> {
        match self.changed_at.zip(started) {
            Some((changed_at, started)) if now < changed_at.min(started) + BUILD_WAIT => &self.target,
            _ => &self.active,
        }
    }

    /// Whether a generation lacks a change of the schema or of the buckets.
    pub(crate) fn is_outdated(&self, generation: &IndexSpec) -> bool {
        self.changed_at.is_some() && generation.id != self.target.id
    }

    pub(crate) fn is_switching(&self) -> bool {
        self.active.id != self.target.id
    }

    /// Returns the generations that the node must keep current. One may appear twice.
    pub(crate) fn all(&self) -> impl Iterator<Item = &Arc<IndexSpec>> {
        self.retained.iter().chain([&self.active, &self.target])
    }

    pub(crate) fn add_to(&self, progress: &mut Progress, is_built: bool) {
        let targets = if is_built { &mut progress.built } else { &mut progress.building };
        targets.push(self.target.id);
        progress.active.push(self.active.id);
    }
}

/// How long after a change searches wait for the new generation, so that a quick build takes effect at once.
const BUILD_WAIT: Duration = Duration::from_secs(5);
/// Bounds the cost of a quick series of changes.
const RETAINED_MAX: usize = 2;
