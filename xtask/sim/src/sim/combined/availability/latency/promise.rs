//! What a request may expect during an event that leaves its quorum healthy.
//!
//! Ordinary requests must succeed within 300 ms, and those that need consensus within 1 s. Only a write that can't be
//! repeated may be late or have an unknown outcome, and only if it was in flight at the fault or began right after it.

use crate::sim::combined::workloads::Failure;
use std::{ops::Range, time::Duration};

/// Dynamo's service level [Dynamo §2.2].
const ORDINARY_BOUND: Duration = Duration::from_millis(300);
const CONSENSUS_BOUND: Duration = Duration::from_secs(1);
/// An upload consists of up to 20 requests in a row.
const UPLOAD_BOUND: Duration = Duration::from_secs(2);
/// The time that a large value needs for two hops of the simulated network, without any fault.
const LARGE_TRANSFER: Duration = Duration::from_millis(200);
/// A query needs two owners with all writes, so it waits for the hints that they lack.
const HANDOFF_BOUND: Duration = Duration::from_secs(5);
/// No other node may run an entity until the lease of its host has ended.
const ENTITY_LEASE: Duration = Duration::from_secs(10);
/// For this long after a fault, a node may still send a write to the failed one. Nobody can then learn its outcome.
const UNNOTICED_MAX: Duration = Duration::from_millis(50);

/// A fault or an operation, from whose instant requests are judged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Event {
    Kill,
    /// A kill to which `may-stop` has just agreed, after the return of another node.
    KillAfterReturn,
    Pause,
    Resume,
    Isolate,
    /// One link is cut, in one direction or both.
    Cut,
    Heal,
    HangDisk,
    /// A graceful stop.
    Stop,
    Start,
    /// The last node that was down says that it is ready.
    Ready,
    Join,
    Leave,
    Backup,
}

/// A kind of request for one key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Probe {
    Read,
    /// A read of a key that was never written.
    AbsentRead,
    Write,
    /// A put of over a mebibyte, or beside a sibling of that size.
    LargeWrite,
    /// An update of a map with a counter, or of a set. A late copy of an addition would undo a removal.
    Increment,
    /// A query of a secondary index, over all partitions.
    Query,
    ConsistentRead,
    ConsistentQuery,
    ConsistentWrite,
    S3Read,
    S3Write,
    /// All requests of an upload in parts. Its completion queries the index of parts.
    Multipart,
    /// A write and a read of an item of a DynamoDB table.
    Table,
    Entity,
    /// A read of all accounts, and a transfer.
    Transaction,
}

impl Event {
    pub(super) const ALL: [Self; 14] = [
        Self::Kill,
        Self::KillAfterReturn,
        Self::Pause,
        Self::Resume,
        Self::Isolate,
        Self::Cut,
        Self::Heal,
        Self::HangDisk,
        Self::Stop,
        Self::Start,
        Self::Ready,
        Self::Join,
        Self::Leave,
        Self::Backup,
    ];

    /// Whether a node or a link fails without notice.
    fn is_fault(self) -> bool {
        use Event::*;
        matches!(self, Kill | KillAfterReturn | Pause | Isolate | Cut | HangDisk)
    }

    /// Whether the owners that can answer may lack writes that are still hints.
    fn may_leave_hints(self) -> bool {
        use Event::*;
        matches!(self, Cut | Heal | Resume | Ready | KillAfterReturn)
    }

    /// Whether clients may lose a node that hosts entities.
    pub(super) fn may_lose_host(self) -> bool {
        self.is_fault() && self != Self::HangDisk
    }
}

impl Probe {
    fn bound(self, event: Event) -> Duration {
        use Probe::*;
        match self {
            Query | Multipart if event.may_leave_hints() => HANDOFF_BOUND,
            // The node that is back may have acknowledged writes alone, so the owners must first hear from it.
            Read | AbsentRead if matches!(event, Event::Heal | Event::Resume) => CONSENSUS_BOUND,
            Read | AbsentRead | Write | Increment | Query => ORDINARY_BOUND,
            Multipart => UPLOAD_BOUND,
            LargeWrite => ORDINARY_BOUND + LARGE_TRANSFER,
            _ => CONSENSUS_BOUND,
        }
    }

    /// Whether a node may send the request to a second coordinator while the first may still apply it.
    fn is_repeatable(self) -> bool {
        use Probe::*;
        matches!(
            self,
            Read | AbsentRead | Write | LargeWrite | Query | ConsistentRead | ConsistentQuery | S3Read
        )
    }

    /// Judges a request that ran during `period`. `event_at` is the instant of the event, if that has come.
    pub(super) fn judge(
        self,
        period: &Range<Duration>,
        failure: Option<&Failure>,
        event: Event,
        event_at: Option<Duration>,
        host_lost_at: Option<Duration>,
    ) -> Result<(), String> {
        let took = period.end - period.start;
        let has_met_fault = event.is_fault()
            && event_at.is_some_and(|at| period.start <= at + UNNOTICED_MAX && at <= period.end);
        let is_excused = has_met_fault && !self.is_repeatable();

        let lease_ends = host_lost_at.filter(|_| self == Self::Entity).map(|at| at + ENTITY_LEASE);
        let bound =
            self.bound(event) + lease_ends.map_or(Duration::ZERO, |end| end.saturating_sub(period.start));
        let problem = match failure {
            Some(Failure::Unknown(_)) if is_excused => return Ok(()),
            // The client verifies that a conflict has a cause.
            None | Some(Failure::Conflict | Failure::OverLimit) if took <= bound || is_excused => {
                return Ok(());
            }
            None | Some(Failure::Conflict | Failure::OverLimit) => format!("takes {took:.3?}"),
            Some(failure) => format!("gives {failure:?} after {took:.3?}"),
        };
        Err(format!("must succeed within {bound:?}, and {problem}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_write_that_cannot_be_repeated_and_has_met_the_fault_is_excused() {
        let unknown = Failure::Unknown(String::new());
        let refused = Failure::refused("");
        let passes = |probe: Probe, period_ms: Range<u64>, failure, event| {
            let period = Duration::from_millis(period_ms.start)..Duration::from_millis(period_ms.end);
            probe.judge(&period, failure, event, Some(Duration::from_secs(1)), None).is_ok()
        };

        assert!(passes(Probe::Increment, 990..3_000, Some(&unknown), Event::Kill));
        assert!(passes(Probe::Increment, 1_050..3_000, None, Event::Kill));
        assert!(!passes(Probe::Increment, 1_051..1_060, Some(&unknown), Event::Kill));
        assert!(!passes(Probe::Increment, 900..990, Some(&unknown), Event::Kill));
        assert!(!passes(Probe::Increment, 990..1_010, Some(&unknown), Event::Stop));
        assert!(!passes(Probe::Increment, 990..1_010, Some(&refused), Event::Kill));
        assert!(!passes(Probe::Write, 990..1_291, None, Event::Kill));
        assert!(passes(Probe::ConsistentRead, 990..1_990, None, Event::Kill));
    }
}
