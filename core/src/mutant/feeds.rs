//! The rules of change feeds that a mutant can break (docs/internals/feeds.md).

/// A mutation of change feeds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
#[non_exhaustive]
pub enum FeedMutant {
    /// A replica does not mark a row that it gets from another node.
    OnlyCoordinatorMarks,
    /// A node does not mark a row that it does not own.
    FallbackDoesNotMark,
    /// A register's version depends only on its value.
    VersionRecurs,
    /// One owner counts as a quorum.
    ReadOneOwner,
    /// The merge of differing replicas is delivered without being written back.
    MergeWithoutRepair,
    /// A replica reports a row before it is durable.
    AnswerFromMemory,
    /// A replica reports at any partition version.
    ReadIgnoresFence,
    /// One side of a moving slot counts for it.
    MovingSlotCountsOnce,
    /// A replica reports rows that may be incomplete.
    LostRangeCounts,
    /// A majority suffices while the replication factor changes.
    MajorityWhileNChanges,
    /// A rebuild starts while reports of the lost rows still count.
    RebuildDuringRead,
    /// An unmarked row proves the acknowledgement of any version.
    WitnessOfOtherVersion,
    /// Every marked row is delivered.
    NoWitness,
    /// A receipt clears the mark of any version.
    ClearAnyVersion,
    /// A receipt is valid at any age.
    ReceiptNeverExpires,
    /// A mark does not prevent garbage collection.
    CollectMarkedRow,
    /// A store that learns of a feed does not mark its rows.
    NoScan,
    /// A store trusts its marks after a rebuild.
    NoScanAfterLoss,
    /// An overdue mark is removed before the expiry is committed.
    DropMarksBeforeExpiry,
}
