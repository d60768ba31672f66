//! Fault injection: a [`Schedule`] lists the faults of a cluster, each with a start time and a duration.
//!
//! A schedule is generated from a seed, printed when a run fails, and parsed to replay it. Faults are independent, so
//! any subset is a valid schedule, which allows shrinking. [`Schedule::play`] applies it to a
//! [`TestCluster`](super::TestCluster). Overlapping faults on one link, disk or node combine.
//!
//! The fault model is that of docs/internals/replication.md: [`Schedule::destroys`] names the nodes whose stores a schedule
//! may destroy, so that a checker knows which writes must survive.

mod draw;
mod play;
mod text;

pub use draw::Draw;
pub use text::BadSchedule;

use super::{CrashMode, Spoil};
use std::{collections::BTreeSet, time::Duration};

/// A list of faults, in order of start time.
#[doc(alias = "fault injection")]
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Schedule(pub Vec<Fault>);

/// A fault in a schedule.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fault {
    /// The start time, relative to the start of the schedule.
    pub at: Duration,
    /// The time until the fault ends: links heal, disks recover and nodes restart.
    pub lasts: Duration,
    /// The kind of fault.
    pub kind: FaultKind,
}

/// A kind of fault.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FaultKind {
    /// A node is cut off from all others.
    Isolate {
        /// The node.
        node: u32,
    },
    /// These nodes are cut off from all others.
    Halves {
        /// The nodes on one side of the network partition.
        left: Vec<u32>,
    },
    /// One direction of one link is cut.
    OneWay {
        /// The sender whose packets are dropped.
        from: u32,
        /// The receiver.
        to: u32,
    },
    /// A network partition in which one node can reach both sides.
    Bridge {
        /// The node that reaches both sides.
        node: u32,
        /// The nodes on one side of the bridge.
        left: Vec<u32>,
    },
    /// A link flaps in both directions.
    Flap {
        /// The node at one end of the link.
        from: u32,
        /// The node at the other end of the link.
        to: u32,
        /// The milliseconds for which the link is up.
        up_ms: u32,
        /// The milliseconds for which the link is down.
        down_ms: u32,
    },
    /// Datagrams are lost, duplicated and delayed.
    Weather {
        /// The loss rate, in thousandths.
        loss: u32,
        /// The duplication rate, in thousandths.
        doubled: u32,
        /// The share of delayed datagrams, in thousandths.
        late: u32,
        /// The maximum delay in milliseconds.
        late_ms: u32,
    },
    /// A node's process is killed. Its writes survive.
    Kill {
        /// The node.
        node: u32,
    },
    /// A node loses power.
    Crash {
        /// The node.
        node: u32,
        /// Which unsynced writes survive.
        mode: CrashMode,
    },
    /// A node loses power between two disk operations.
    PowerCut {
        /// The node.
        node: u32,
        /// The number of further disk changes before the power fails.
        operations: u64,
        /// Which unsynced writes survive.
        mode: CrashMode,
    },
    /// All nodes lose power at once.
    Blackout {
        /// Which unsynced writes survive.
        mode: CrashMode,
    },
    /// A node is paused, as by SIGSTOP.
    Pause {
        /// The node.
        node: u32,
    },
    /// A node's wall clock is skewed.
    Clock {
        /// The node.
        node: u32,
        /// The skew in milliseconds. Positive values are ahead.
        skew_ms: i64,
    },
    /// A node's disk is full.
    Full {
        /// The node.
        node: u32,
    },
    /// The disk of a node is slow.
    Slow {
        /// The node.
        node: u32,
        /// How many times slower than usual.
        factor: u32,
    },
    /// Reads from a node's disk fail intermittently.
    ReadErrors {
        /// The node.
        node: u32,
        /// The failure rate, in thousandths.
        chance: u32,
    },
    /// Writes to a node's disk fail intermittently, which leaves its contents unreliable.
    WriteErrors {
        /// The node.
        node: u32,
        /// The failure rate, in thousandths.
        chance: u32,
    },
    /// Bit rot in a node's store. The node is restarted when the fault ends.
    Rot {
        /// The node.
        node: u32,
        /// The number of bits to flip.
        bits: u32,
    },
    /// The blocks of items in a node's data files become corrupt, alternately beyond correction and by one bit.
    RotItems {
        /// The node.
        node: u32,
        /// The number of items to corrupt.
        items: u32,
    },
    /// A node is killed and loses one of its data files.
    LoseFile {
        /// The node.
        node: u32,
        /// The number of the file; nothing happens if there is none.
        file: u32,
        /// How the file is lost.
        how: Spoil,
    },
    /// A node is killed, and its write-ahead log is overwritten with garbage.
    LoseLog {
        /// The node.
        node: u32,
    },
    /// A node loses its disk, and is started again on an empty one.
    Wipe {
        /// The node.
        node: u32,
    },
    /// When the fault ends, a node's disk is rolled back to its state at the start.
    RollBack {
        /// The node.
        node: u32,
    },
    /// A clone of a node's disk runs on another machine until the fault ends.
    Copy {
        /// The node.
        node: u32,
    },
}

impl FaultKind {
    /// Returns the node whose store may lose acknowledged writes.
    #[must_use]
    pub fn destroys(&self) -> Option<u32> {
        match self {
            Self::WriteErrors { node, .. }
            | Self::Rot { node, .. }
            | Self::RotItems { node, .. }
            | Self::LoseFile { node, .. }
            | Self::LoseLog { node }
            | Self::Wipe { node }
            | Self::RollBack { node }
            | Self::Copy { node } => Some(*node),
            _ => None,
        }
    }

    /// Returns the affected node, if the fault has exactly one.
    #[must_use]
    pub fn node(&self) -> Option<u32> {
        match self {
            Self::Isolate { node }
            | Self::Pause { node }
            | Self::Clock { node, .. }
            | Self::Slow { node, .. } => Some(*node),
            _ => self.stops().or(self.destroys()),
        }
    }

    /// Returns the node that may need a restart when the fault ends.
    fn stops(&self) -> Option<u32> {
        match self {
            Self::Kill { node }
            | Self::Crash { node, .. }
            | Self::PowerCut { node, .. }
            | Self::Full { node }
            | Self::ReadErrors { node, .. }
            | Self::WriteErrors { node, .. }
            | Self::Rot { node, .. }
            | Self::LoseFile { node, .. }
            | Self::LoseLog { node }
            | Self::Wipe { node }
            | Self::RollBack { node }
            | Self::Copy { node } => Some(*node),
            _ => None,
        }
    }
}

impl Schedule {
    /// Returns the nodes whose stores may be destroyed.
    #[must_use]
    pub fn destroys(&self) -> BTreeSet<u32> {
        self.0.iter().filter_map(|fault| fault.kind.destroys()).collect()
    }

    /// Returns the nodes whose disks end up wiped. A rollback after a wipe restores the old disk, unless that was empty
    /// too.
    #[must_use]
    pub fn empties(&self) -> BTreeSet<u32> {
        let (mut empty, mut images) = (BTreeSet::new(), BTreeSet::new());
        for (_, index, begins) in play::timeline(&self.0) {
            match (&self.0[index].kind, begins) {
                (FaultKind::Wipe { node }, true) => drop(empty.insert(*node)),
                (FaultKind::RollBack { node }, true) if empty.contains(node) => drop(images.insert(index)),
                (FaultKind::RollBack { node }, false) if images.contains(&index) => drop(empty.insert(*node)),
                (FaultKind::RollBack { node }, false) => drop(empty.remove(node)),
                _ => {}
            }
        }
        empty
    }

    /// Returns the schedule without the fault at `index`.
    #[must_use]
    pub fn without(&self, index: usize) -> Self {
        let mut rest = self.clone();
        rest.0.remove(index);
        rest
    }
}
