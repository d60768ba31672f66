//! Request options (N, R, W, PR, PW, DW and the deadline) and request errors.

pub use crate::limits::DEADLINE_MAX;
use crate::{
    dispatch::NotServingError,
    quorum::Unmet,
    reply::{Failure, FailureCode},
};
use bytes::Bytes;
use rondel_proto::id::{NodeId, RequestId};
use std::time::Duration;

/// The default deadline of a request, the same as Riak's.
pub const DEADLINE_DEFAULT: Duration = Duration::from_secs(60);

/// A quorum size, relative to the replication factor N.
#[doc(alias = "quorum")]
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Need {
    /// A majority: N/2 + 1.
    #[default]
    Quorum,
    /// All N replicas.
    All,
    /// This number of replicas.
    Count(u8),
}

impl Need {
    /// Returns the number of replicas for replication factor `n`.
    #[must_use]
    pub fn of(self, n: u8) -> u8 {
        match self {
            Self::Quorum => n / 2 + 1,
            Self::All => n,
            Self::Count(count) => count,
        }
    }
}

/// The options of a request. The defaults are Riak's.
///
/// A read sees the last acknowledged write if R + W > N and no fallback took part, which [`owners`](Self::owners) can
/// require. All requests for a key must use the same N. A vnode that owns its state has no use for `n` and `durable`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Options {
    /// The replication factor N, at most the cluster's `replicas`. Default: 3, or `replicas` if that is less.
    pub n: Option<u8>,
    /// How many replicas must respond (R or W).
    pub need: Need,
    /// How many of the responses must come from owners rather than fallbacks (PR or PW).
    pub owners: Need,
    /// For updates, how many replicas must have the write on disk (DW). Default: `need`, so that every counted
    /// acknowledgement is durable.
    ///
    /// If it is less than `need`, the remaining replicas count once they have the write in memory. An acknowledged
    /// write then survives the loss of fewer than DW stores; with 0, a crash can lose it. Acknowledgements that count
    /// towards `owners` and `nodes` are always durable. The option only sets what the reply waits for: every replica or
    /// its fallback still writes to disk.
    ///
    /// With 0, nodes sync within 200 ms by default. **A power failure of all nodes can lose those updates,** even if a
    /// read has returned them.
    pub durable: Option<Need>,
    /// How many distinct nodes must respond (`node_confirms`), beyond what `need` implies.
    pub nodes: u8,
    /// Requires a strict quorum: no fallback is asked.
    pub strict: bool,
    /// For reads without `notfound_ok`, ends the read once a majority of the N replicas has failed or has no item
    /// (Riak's `basic_quorum`).
    pub basic_quorum: bool,
    /// For reads, whether "not found" from a replica counts towards R.
    pub notfound_ok: bool,
    /// The timeout, measured from the start of the request.
    pub deadline: Duration,
    /// The id that deduplicates retries of the request. Default: a new id.
    pub request_id: Option<RequestId>,
    /// For updates, retries on another coordinator if the first is lost. Set it only for idempotent messages. Without
    /// it, only the lost coordinator is asked for the outcome, until it responds or is marked down.
    pub retry_elsewhere: bool,
    /// Marks an update that frees more space than it uses, such as a delete. It is accepted even when the disk is full.
    pub frees_room: bool,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            n: None,
            need: Need::Quorum,
            owners: Need::Count(0),
            durable: None,
            nodes: 0,
            strict: false,
            basic_quorum: false,
            notfound_ok: true,
            deadline: DEADLINE_DEFAULT,
            request_id: None,
            retry_elsewhere: false,
            frees_room: false,
        }
    }
}

/// The quorum requirement that a request did not meet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Requirement {
    /// R or W.
    Need,
    /// PR or PW.
    Owners,
    /// DW.
    Durable,
    /// `node_confirms`, or the distinct nodes that `need` implies.
    Nodes,
}

/// The error of a request.
///
/// Core never rolls an update back. An increment that times out may have reached one replica, from which it spreads to
/// the others, so a retry would count twice. [`nothing_was_done`](Self::nothing_was_done) tells the cases apart:
///
/// | error of an update | applied? | retry? |
/// |---|---|---|
/// | `Unsatisfiable`, `TooFewReplicas`, `KeyTooLong`, `TooLarge` | no | after you fix the cause |
/// | `Refused` | no | depends on the handler |
/// | `Overloaded`, `NoRoom`, `NotServing` | no | later, or on another node |
/// | `Unmet`, `Timeout`, `Unknown` | possibly | if it is idempotent |
/// | `BadAnswer`, `Repeated` | yes, but the reply is lost | no |
///
/// A failed read is safe to retry, and a corrupt row never reads as "not found".
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RequestError {
    /// A quorum is greater than N. Nothing was done.
    #[error("{asked} of n_val {n} can't be met: ask for at most {n}")]
    Unsatisfiable {
        /// The requested number of replicas.
        asked: u8,
        /// The request's replication factor.
        n: u8,
    },
    /// N is 0 or greater than the cluster's `replicas`. Nothing was done.
    #[error("n_val {n} is more than the {replicas} replicas of this cluster: lower n_val")]
    TooFewReplicas {
        /// The request's replication factor.
        n: u8,
        /// The cluster's number of replicas.
        replicas: u8,
    },
    /// The quorum can't be reached. An update may have reached some replicas, and is not rolled back.
    #[error("the request needs {need} {}, and too many of them are down or have failed{}", of_what(*requirement), super::causes::describe(failures))]
    Unmet {
        /// The requirement that was not met.
        requirement: Requirement,
        /// The number of answers required.
        need: u8,
        /// The number of answers counted when the quorum became impossible. Further replicas may be healthy.
        have: u8,
        /// The failures of individual replicas.
        failures: Vec<(NodeId, Failure)>,
    },
    /// The deadline passed before the quorum was reached. An update may have reached some replicas, and is not rolled
    /// back.
    #[error("the deadline passed with {have} of {need} answers")]
    Timeout {
        /// The number of answers required.
        need: u8,
        /// The number of answers that arrived in time.
        have: u8,
    },
    /// The outcome of the update is unknown, for example because the coordinator was lost.
    #[error(
        "the coordinator was lost or too slow; whether the update was done is unknown: read the key before trying again"
    )]
    Unknown,
    /// The request is a duplicate. Its write has reached a quorum again, but the original reply is no longer known.
    #[error("the request had been done before; its reply is no longer known")]
    Repeated,
    /// The application refused. Nothing was changed.
    #[error("{0}")]
    Refused(String),
    /// This node is not ready: it has not joined, or its store has failed.
    #[error("this node does not serve the request: {0}")]
    NotServing(String),
    /// A coverage query can't read one partition completely. A scan's other partitions are not affected.
    #[error("partition {partition} is unavailable: {}", cause_of(failure))]
    Uncovered {
        /// The partition's index.
        partition: u16,
        /// Why the partition could not be read.
        failure: Failure,
    },
    /// The node has more requests than it can serve in time, or its write backlog is full. Nothing was done.
    #[error("the node is overloaded: try again later, or with fewer requests at once")]
    Overloaded,
    /// The disk is full. Nothing was done.
    #[error("the disk of the node is full: make room, or write to another node")]
    NoRoom,
    /// A peer's response can't be decoded.
    #[error("a peer's answer does not decode: {0}")]
    BadAnswer(String),
    /// The key is too long. Nothing was done.
    #[error("a key of {len} bytes; at most {max} are allowed")]
    KeyTooLong {
        /// The key's length in bytes.
        len: usize,
        /// The longest allowed key, in bytes.
        max: usize,
    },
    /// The message is too large. Nothing was done.
    #[error("a message of {len} bytes; at most {max} are allowed")]
    TooLarge {
        /// The message's length in bytes.
        len: usize,
        /// The largest allowed message, in bytes.
        max: usize,
    },
}

fn of_what(requirement: Requirement) -> &'static str {
    match requirement {
        Requirement::Need => "replicas",
        Requirement::Owners => "owners",
        Requirement::Durable => "durable replicas",
        Requirement::Nodes => "nodes",
    }
}

impl Requirement {
    const ALL: [Self; 4] = [Self::Need, Self::Owners, Self::Durable, Self::Nodes];

    fn number(self) -> u8 {
        match self {
            Self::Need => 0,
            Self::Owners => 1,
            Self::Durable => 2,
            Self::Nodes => 3,
        }
    }
}

impl RequestError {
    #[doc(hidden)]
    pub fn not_serving(cause: NotServingError) -> Self {
        Self::NotServing(cause.to_string())
    }

    /// Returns whether a failed `update` certainly had and will have no effect, so that a retry is safe even if the
    /// update is not idempotent. Otherwise it may have been applied on some or all replicas.
    #[must_use]
    pub fn nothing_was_done(&self) -> bool {
        match self {
            Self::Unsatisfiable { .. }
            | Self::TooFewReplicas { .. }
            | Self::Refused(_)
            | Self::NotServing(_)
            | Self::Uncovered { .. }
            | Self::Overloaded
            | Self::NoRoom
            | Self::KeyTooLong { .. }
            | Self::TooLarge { .. } => true,
            Self::Unmet { .. }
            | Self::Timeout { .. }
            | Self::Unknown
            | Self::Repeated
            | Self::BadAnswer(_) => false,
        }
    }

    pub(crate) fn unmet(unmet: Unmet, failures: Vec<(NodeId, Failure)>) -> Self {
        let (requirement, need, have) = match unmet {
            Unmet::Slots { need, have } => (Requirement::Need, need, have),
            Unmet::Owners { need, have } => (Requirement::Owners, need, have),
            Unmet::Durable { need, have } => (Requirement::Durable, need, have),
            Unmet::Nodes { need, have } => (Requirement::Nodes, need, have),
        };
        Self::Unmet { requirement, need, have, failures }
    }

    /// Converts the failure of the only node that a request depends on.
    #[doc(hidden)]
    pub fn of(failure: Failure) -> Self {
        match (failure.code, failure.detail.as_ref()) {
            (FailureCode::Overloaded, _) => Self::Overloaded,
            (FailureCode::NoRoom, _) => Self::NoRoom,
            (FailureCode::Refused, detail) => Self::Refused(String::from_utf8_lossy(detail).into_owned()),
            (FailureCode::Expired, _) => Self::Timeout { need: 1, have: 0 },
            (FailureCode::Repeated, _) => Self::Repeated,
            (FailureCode::TimedOut, &[need, have]) => Self::Timeout { need, have },
            (FailureCode::Unmet, &[which, need, have]) => {
                let requirement =
                    Requirement::ALL.get(usize::from(which)).copied().unwrap_or(Requirement::Need);
                Self::Unmet { requirement, need, have, failures: Vec::new() }
            }
            _ => Self::NotServing(failure.to_string()),
        }
    }

    /// Converts the failure of an update's coordinator, which may leave the outcome unknown.
    pub(crate) fn of_update(failure: Failure) -> Self {
        if failure.code.leaves_unknown() { Self::Unknown } else { Self::of(failure) }
    }

    /// Encodes the error for the coordinator's response to the forwarding node.
    #[doc(hidden)]
    pub fn into_failure(self) -> Failure {
        let with = |code, detail: &[u8]| Failure { code, detail: Bytes::copy_from_slice(detail) };
        match self {
            Self::Overloaded => Failure::new(FailureCode::Overloaded),
            Self::NoRoom => Failure::new(FailureCode::NoRoom),
            Self::Repeated => Failure::new(FailureCode::Repeated),
            Self::Timeout { need, have } => with(FailureCode::TimedOut, &[need, have]),
            Self::Unmet { requirement, need, have, .. } => {
                with(FailureCode::Unmet, &[requirement.number(), need, have])
            }
            Self::Refused(reason) => Failure::because(FailureCode::Refused, reason),
            Self::Unknown | Self::BadAnswer(_) => Failure::new(FailureCode::Unknown),
            other => Failure::because(FailureCode::NotServing, other),
        }
    }
}

/// Describes why a partition is unavailable. The text of `NotServing` would blame this node for the loss of other owners.
fn cause_of(failure: &Failure) -> String {
    match str::from_utf8(&failure.detail) {
        Ok(detail) if failure.code == FailureCode::NotServing && !detail.is_empty() => detail.to_owned(),
        _ => failure.to_string(),
    }
}
