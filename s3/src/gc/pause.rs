//! The pause of garbage collection after an accepted loss of registers.
//!
//! Heads and buckets may then be outdated or missing, so they no longer prove that data is unwanted. Garbage entries still
//! do, and the collector keeps following them.
//!
//! The loss is in the cluster state before any outdated head can be read, so each task checks for it after reading the
//! metadata. Otherwise a head could go back to a collected version, and the sweep would delete the newer one too.

use crate::{Error, Store};
use rondel_core::{consensus::PropertySet, node::ChangeError};

/// The property set with the number of the last loss after which an operator has forced a sweep.
const REVIEWED_LOSS: &str = "reviewed-loss";

impl Store {
    /// Whether the sweep, the lifecycle rules and the abort of old puts are paused, because the cluster has accepted a loss of
    /// registers. A forced [sweep](Store::sweep) ends the pause.
    #[must_use]
    pub fn is_gc_paused(&self) -> bool {
        let reviewed = loss_number(self.0.properties.current().get(REVIEWED_LOSS));
        self.0.cluster.operator().register_loss_number() > reviewed
    }

    /// Ends the pause on all nodes.
    pub(super) async fn resume_gc(&self) -> Result<(), Error> {
        if !self.is_gc_paused() {
            return Ok(());
        }

        let loss = self.0.cluster.operator().register_loss_number();
        let reviewed = |held: Option<&PropertySet>| {
            Ok::<_, ChangeError>(Some(PropertySet::new(
                1,
                loss.max(loss_number(held)).to_string().into_bytes(),
            )))
        };
        self.0
            .properties
            .change(REVIEWED_LOSS, reviewed)
            .await
            .map_err(|error| Error::Unavailable(error.to_string()))
    }
}

fn loss_number(set: Option<&PropertySet>) -> u64 {
    set.and_then(|set| str::from_utf8(&set.properties).ok()?.parse().ok()).unwrap_or(0)
}
