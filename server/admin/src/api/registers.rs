//! The state of consistent keys, and the operations that restore their availability: `/v1/cluster/confirm`,
//! `/v1/cluster/accept-loss` and `/v1/cluster/commit-accepting-loss`.

use serde::{Deserialize, Serialize};

/// The state of the consistent keys, as one node sees it. Partitions are given by their indexes.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct RegisterStatus {
    /// The partitions in which half or more of the replicas are down.
    pub unavailable: Vec<u16>,
    /// The names of the members that are down and own slots of the unavailable partitions.
    pub missing: Vec<String>,
    /// The partitions in which the node has lost consistent keys, and has yet to rebuild them.
    pub rebuilding: Vec<u16>,
    /// The partitions that the node can't rebuild, because half or more of their replicas are permanently lost.
    pub lost: Vec<u16>,
    /// The state of transactions. Absent until the cluster's first one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub transactions: Option<TransactionStatus>,
}

/// The unfinished work of transactions that a node has found in its last sweep.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct TransactionStatus {
    /// The locks that transactions hold on keys.
    pub intents: u64,
    /// The age of the oldest intent; 0 if there is none.
    pub oldest_intent_ms: u64,
    /// The earlier values that are kept for a backup.
    pub before_images: u64,
    /// The committed transactions that may have intents left to apply.
    pub committed_records: u64,
    /// Whether the cluster uses the current protocol. Absent if the node runs release 0.1.4.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub upgraded: Option<bool>,
    /// The replication factor of transaction records, if some consistent keys have a higher one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lagging_record_n: Option<u8>,
}

/// The consistent keys that have permanently lost half or more of their replicas, or would under a plan.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RegisterLoss {
    /// The indexes of the affected partitions, in ascending order.
    pub partitions: Vec<u16>,
    /// The number of partitions in the ring.
    pub ring_partitions: u64,
    /// The names of the consistent bucket types. Each spreads its keys over all partitions.
    pub bucket_types: Vec<String>,
    /// Whether the cluster uses transactions, of which the loss can leave a part.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub uses_transactions: bool,
}

/// The response of `/v1/cluster/accept-loss` and `/v1/cluster/commit-accepting-loss`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LossAcceptance {
    /// Whether the loss was only reported, and not accepted.
    pub dry_run: bool,
    /// The loss; none if every partition has a majority of its replicas left.
    pub loss: Option<RegisterLoss>,
}

/// The response to `POST /v1/cluster/confirm`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct VoterConfirmation {
    /// The names of the members that were unconfirmed, and now vote.
    pub confirmed: Vec<String>,
}

impl RegisterLoss {
    /// Returns the expected share of the consistent keys that are in the affected partitions, in percent.
    pub fn percent(&self) -> f64 {
        100.0 * self.partitions.len() as f64 / self.ring_partitions.max(1) as f64
    }
}

/// Formats ascending partition indexes as ranges, such as `0-3, 7`.
pub fn partition_ranges(partitions: &[u16]) -> String {
    let runs = partitions.chunk_by(|before, after| before.checked_add(1) == Some(*after));
    let range = |run: &[u16]| match run {
        [first, .., last] => format!("{first}-{last}"),
        single => single.iter().map(u16::to_string).collect(),
    };
    runs.map(range).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn consecutive_partitions_form_a_range() {
        assert_eq!(partition_ranges(&[]), "");
        assert_eq!(partition_ranges(&[0, 1, 2, 3, 7, 9, 10, u16::MAX]), "0-3, 7, 9-10, 65535");
    }
}
