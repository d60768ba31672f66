//! The kinds of data that a seed can draw.

use clap::ValueEnum;
use std::fmt;

/// A service or a use of one, with its clients and checkers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(crate) enum DataKind {
    /// Objects with siblings and a secondary index
    Objects,
    /// Objects without siblings
    Lww,
    /// Objects in a bucket type of their own
    Typed,
    /// Objects with one and with two replicas
    FewReplicas,
    /// Objects with a search index
    Search,
    /// CRDT maps with a counter
    Maps,
    /// CRDT sets
    Sets,
    /// An application's replicated vnode, under the ledger
    Groups,
    /// Consistent keys
    Consistent,
    /// S3 objects
    S3,
    /// A versioned S3 bucket with encryption, object lock, events and replication
    Archive,
    /// A bank
    Transactions,
    /// A DynamoDB table
    Tables,
    /// Entities
    Entities,
    /// Durable tasks
    Tasks,
    /// The examples whose vnodes own their state
    Vnodes,
    /// Consumers of change feeds
    Feeds,
    /// A durable hook
    Hook,
    /// A chain of incremental backups
    Backups,
    /// A linked cluster
    Links,
}

impl DataKind {
    /// The objects whose bucket may get any property.
    pub(crate) const ORDINARY_OBJECTS: &[Self] = &[Self::Objects, Self::Lww, Self::Typed, Self::Search];
    /// The data whose bucket may get another `n_val`.
    pub(super) const OBJECTS_AND_CRDTS: &[Self] =
        &[Self::Objects, Self::Lww, Self::Typed, Self::Search, Self::Maps, Self::Sets];
    /// The ledger's workloads that backups have.
    pub(super) const SAVED: &[Self] = &[
        Self::Objects,
        Self::Lww,
        Self::Typed,
        Self::Search,
        Self::Maps,
        Self::Sets,
        Self::Consistent,
        Self::S3,
    ];

    pub(crate) fn needs_registers(self) -> bool {
        use DataKind::*;
        matches!(self, Consistent | S3 | Archive | Transactions | Tables | Entities | Tasks | Hook)
    }

    /// Returns the kinds of which a run with this one needs at least one.
    pub(super) fn needs(self) -> &'static [Self] {
        use DataKind::*;
        match self {
            Feeds | Hook => &[Objects, Lww, Maps, Sets, Consistent],
            Links => &[Objects, Lww, Typed, Maps, Sets],
            Backups => Self::SAVED,
            // The S3 workload enables S3, and audits the archive.
            Archive => &[S3],
            _ => &[],
        }
    }
}

impl fmt::Display for DataKind {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(self.to_possible_value().ok_or(fmt::Error)?.get_name())
    }
}
