//! What the oracle of latency has judged, so that a sweep shows when it judges too little.

use super::promise::{Event, Probe};
use std::{collections::BTreeMap, fmt};

/// The judged requests of a run or a sweep.
#[derive(Debug, Clone, Default)]
pub(crate) struct LatencyCounts {
    by_event: BTreeMap<Event, usize>,
    /// Has an entry for each kind that the clusters offer.
    by_probe: BTreeMap<Probe, usize>,
}

impl LatencyCounts {
    pub(super) fn new(offered: impl IntoIterator<Item = Probe>) -> Self {
        Self { by_event: BTreeMap::new(), by_probe: offered.into_iter().map(|probe| (probe, 0)).collect() }
    }

    pub(super) fn count(&mut self, event: Event, probe: Probe) {
        *self.by_event.entry(event).or_default() += 1;
        *self.by_probe.entry(probe).or_default() += 1;
    }

    /// Names an event or a kind of request that was never judged.
    pub(crate) fn unjudged(&self) -> Option<String> {
        let event = Event::ALL.into_iter().find(|event| !self.by_event.contains_key(event));
        let probe = self.by_probe.iter().find(|(_, count)| **count == 0);

        let event = event.map(|event| format!("the event {event:?}"));
        event.or_else(|| probe.map(|(probe, _)| format!("a request of the kind {probe:?}")))
    }

    pub(crate) fn merge(&mut self, other: &Self) {
        for (event, count) in &other.by_event {
            *self.by_event.entry(*event).or_default() += count;
        }
        for (probe, count) in &other.by_probe {
            *self.by_probe.entry(*probe).or_default() += count;
        }
    }
}

impl fmt::Display for LatencyCounts {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.by_event.is_empty() {
            return Ok(());
        }

        write!(out, "latency judged during:")?;
        self.by_event.iter().try_for_each(|(event, count)| write!(out, " {event:?} {count};"))?;
        write!(out, "\nlatency judged of:")?;
        self.by_probe.iter().try_for_each(|(probe, count)| write!(out, " {probe:?} {count};"))
    }
}
