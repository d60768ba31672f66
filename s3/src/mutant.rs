//! Mutation testing: switches that each break one rule of docs/internals/s3-internals.md, to show that the tests detect it.

/// A deliberate violation of a rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Mutant {
    /// A put does not read its bucket again after its commit.
    SkipBucketRecheck,
    /// A change of a bucket is acknowledged while other nodes may still have the old value cached.
    SkipCacheExpiry,
    /// A restore skips every version that the head lists, even if its data is lost.
    RestoreTrustsHead,
    /// The collector deletes all pieces of an upload that a garbage entry names.
    TrustGarbageEntry,
    /// The sweep deletes the pieces of uploads that are still open.
    SweepOpenUploads,
    /// Garbage collection does not pause after an accepted loss of registers.
    SweepAfterLoss,
    /// A listing leaves out the index entries on which the replicas disagree.
    DropDisputedEntries,
    /// The collector and the sweep ignore the versions in pages.
    IgnorePages,
    /// The collector and the sweep take a lost page for an empty one.
    LostPageNeedsNothing,
    /// A node ends retentions by its own clock.
    TrustOwnClock,
    /// Events and versions leave the outbox although their delivery has failed.
    AcknowledgeFailedDelivery,
}
