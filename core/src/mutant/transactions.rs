//! The rules of transactions that a mutant can break (docs/internals/transactions.md).

/// A mutation of transactions or snapshots.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
#[non_exhaustive]
pub enum TransactionMutant {
    /// The coordinator creates the record after the intents.
    PrepareBeforeBegin,
    /// The coordinator sends a prepare again after an unknown outcome.
    ResendPrepare,
    /// The coordinator creates the record again for the same attempt after an unknown outcome.
    ResendBegin,
    /// The coordinator does not renew its pending record.
    NoHeartbeat,
    /// A commit succeeds although its record has expired.
    CommitWithoutCompare,
    /// The coordinator aborts after a commit with an unknown outcome.
    UnknownCommitCancels,
    /// The coordinator aborts if a repeated commit finds no record.
    MissingRecordProvesAbort,
    /// A committed record expires like a pending one.
    CommittedRecordExpires,
    /// An apply takes the intent of any attempt.
    ApplyAnyIntent,
    /// Single-key writes and expiry do not wait for an intent.
    WriteIgnoresIntent,
    /// An operation that changes nothing takes no lock.
    ConditionTakesNoLock,
    /// A younger transaction waits for an older one.
    YoungerWaits,
    /// An intent is resolved by the record of any attempt.
    RecordWithoutAttempt,
    /// The record of a token is deleted when its transaction has finished.
    DoneRecordNotKept,
    /// A repeated request succeeds before all intents are applied.
    RepeatRepliesBeforeApply,
    /// A request is cancelled although it has lost its token to a duplicate.
    CancelWithoutRecord,
    /// A read returns the value beside an intent without reading the record.
    ReadIgnoresIntent,
    /// A read that has resolved an intent does not read the key again.
    NoRereadAfterMissingRecord,
    /// A joint read reads each key once.
    ReadOnce,
    /// A joint read takes all tombstones as equal.
    AbsentKeyHasNoToken,
    /// An apply saves no before-image.
    NoBeforeImage,
    /// An apply replaces the before-image for the same snapshot.
    BeforeImageOverwritten,
    /// The coordinator reads the snapshot register before it has its locks.
    SnapshotReadBeforePrepare,
    /// A snapshot does not wait for earlier transactions.
    BackupSkipsIntents,
    /// A snapshot does not list the keys that later transactions have deleted.
    BackupSkipsDeletedKeys,
    /// A snapshot finishes although its register has expired.
    BackupOutlivesLease,
    /// A single-key write drops the before-image.
    WriteDropsBeforeImage,
    /// A snapshot reads the before-images of other snapshots.
    BeforeImageOfAnySnapshot,
}
