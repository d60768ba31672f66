//! The rules that a mutant can break, with one enum of at most 32 variants for each protocol.

/// A mutation of the read and write path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum Mutant {
    /// A lane acknowledges writes before they are durable.
    AcknowledgeBeforeDurable,
    /// A store reports writes as durable without syncing them.
    SkipSync,
    /// A store reuses its previous incarnation.
    KeepIncarnation,
    /// All rows of an incarnation share one actor.
    NoBirth,
    /// A removed or unreadable row passes its `mine` on to its successor.
    KeepMine,
    /// A merged item carries over the sender's `mine`, and the row's next write uses it.
    AbsorbMine,
    /// A put drops the siblings that the client has not seen.
    DropSibling,
    /// A coordinator answers the retry of a known request at once.
    AnswerRetryAtOnce,
    /// A coordinator that is asked for the outcome of an unknown request runs it.
    RunForgottenRetry,
    /// A fallback stores the item without a hint.
    LoseHint,
    /// A hint is removed after delivery, even if it has changed meanwhile.
    RemoveHintUncompared,
    /// A fallback's acknowledgement counts as the owner's.
    CountStandInAsOwner,
    /// A replica reports an unreadable row as absent.
    CorruptAsNotFound,
    /// A read returns the first response without comparing digests.
    IgnoreDigests,
    /// A coordinator counts what a replica has only in memory as durable.
    CountMemoryAsDurable,
    /// A node drops a stray replica without asking the owners or checking for hints.
    DropStrayUnlicensed,
    /// A store reports keys in a lost range as absent.
    GapAsEmpty,
    /// An owner that was down answers as if it had missed no writes.
    TrustReturned,
}

impl Mutant {
    /// The mutations that a key-value workload can detect, with their command-line names.
    pub const ALL: [(Self, &'static str); 16] = [
        (Self::AcknowledgeBeforeDurable, "acknowledge-before-durable"),
        (Self::SkipSync, "skip-sync"),
        (Self::KeepIncarnation, "keep-incarnation"),
        (Self::NoBirth, "no-birth"),
        (Self::KeepMine, "keep-mine"),
        (Self::AbsorbMine, "absorb-mine"),
        (Self::DropSibling, "drop-sibling"),
        (Self::AnswerRetryAtOnce, "answer-retry-at-once"),
        (Self::LoseHint, "lose-hint"),
        (Self::RemoveHintUncompared, "remove-hint-uncompared"),
        (Self::CountStandInAsOwner, "count-stand-in-as-owner"),
        (Self::CorruptAsNotFound, "corrupt-as-not-found"),
        (Self::IgnoreDigests, "ignore-digests"),
        (Self::CountMemoryAsDurable, "count-memory-as-durable"),
        (Self::DropStrayUnlicensed, "drop-stray-unlicensed"),
        (Self::GapAsEmpty, "gap-as-empty"),
    ];
}

/// A mutation of ownership handoff (docs/internals/protocols.md §4). Each is detected by a dedicated schedule.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum MoveMutant {
    /// A request is checked against the fence on arrival, instead of on its lane.
    FenceAtDoorOnly,
    /// Owners accept requests with any `ver`.
    AnyVer,
    /// Rows are compared while older requests wait on the lanes.
    CompareBeforePass,
    /// A slot counts as complete before the received rows are durable.
    WholeBeforeDurable,
    /// The next owner takes a slot over without having compared it.
    SwitchAtOnce,
    /// A slot whose owner's store is lost counts as rebuilt at once.
    FillAtOnce,
    /// A slot whose owner's store is lost is rebuilt from only one member.
    FillFromOne,
    /// The next owner relies on a comparison from an earlier `ver`.
    KeepEvidence,
    /// A comparison ends after its first slice.
    FirstSliceOnly,
    /// Rows that the source can't read are skipped.
    SkipDamaged,
}

/// A mutation of tombstone garbage collection or anti-entropy (docs/internals/protocols.md §6, §9). Each is detected by a
/// dedicated schedule.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum HealMutant {
    /// A tombstone is collected without a grace period.
    RemoveYoung,
    /// Members that do not answer are assumed to have no older version.
    RemoveWhileAway,
    /// Only owners are asked whether they have an older version.
    AskOwnersOnly,
    /// An owner removes a row even if it has changed meanwhile.
    RemoveUncompared,
    /// Anti-entropy assumes that replicas are equal.
    BlindExchange,
    /// A member forgets its peers' collection counts when it restarts.
    ForgetCounts,
    /// A stale data directory skips the stale replica check.
    SkipGate,
    /// The stale replica check keeps rows that no other member has.
    KeepAtGate,
    /// The stale replica check keeps a row if the other members have any version of its key.
    KeepBesideNewer,
    /// A stale data directory counts as checked before the check has finished.
    PassAtOnce,
    /// Garbage collection polls the members twice without the pause in between.
    AskTwiceAtOnce,
    /// An owner that was down considers itself complete once it has received all hints.
    TrustHints,
    /// A linked cluster is assumed to have no older version.
    RemoveWhileLinked,
    /// A linked cluster that does not answer is assumed to have no older version.
    RemoveWhileCut,
    /// A linked cluster answers only for itself, and not for its other links.
    AskNeighboursOnly,
}

/// A mutation of rolling schema upgrades (docs/internals/protocols.md §8). Each is detected by a dedicated schedule.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum UpgradeMutant {
    /// A node keeps serving the previous schema version after the cluster has committed a new one.
    AnyLayout,
    /// A schema version is committed while a member that may not support it is down.
    DecideWhileAway,
}

/// A mutation of first-owner updates or timers (docs/internals/protocols.md §13). Each is detected by a dedicated schedule.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum TurnMutant {
    /// An owner that was down runs updates on its local rows without reading the other replicas.
    RunUnread,
    /// An earlier read of a key is trusted although another node may have updated the key since.
    TrustOldReads,
    /// A node fires only the timers that were set during its current run.
    WakeWhenNoted,
}

/// A mutation of key watches.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum WatchMutant {
    /// A notification that arrives right after a read does not trigger another read.
    DropHastyNews,
    /// A watch stays subscribed to the key's original owners.
    StayWithOwners,
    /// A node sends no notifications, like earlier releases.
    TellNothing,
}

/// A mutation of rollback detection, recovery or restore (docs/internals/protocols.md §2, §3, §12).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
#[non_exhaustive]
pub enum RecoveryMutant {
    /// A voter that knows that it was rolled back, or that its identity is used twice, still votes.
    VoteWhenRolledBack,
    /// Nodes do not compare the hashes of their cluster states.
    CompareNoHashes,
    /// A member that has missed a recovery goes out of service without handing off its data.
    StayBehind,
    /// An owner that was down assumes that members which are down hold no hints for it.
    TrustSilentMembers,
    /// Clusters are linked without a check of restored data.
    LinkUnchecked,
}

/// A mutation of the register protocol (docs/internals/consensus.md).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
#[non_exhaustive]
pub enum RegisterMutant {
    /// An acceptor accepts a ballot below its promise.
    PromiseIgnored,
    /// The newest value of a majority is returned without proof that it is chosen.
    AnswerWithoutProof,
    /// An acceptor reports a row that is not durable yet.
    AnswerFromMemory,
    /// A restarted acceptor forgets its promises.
    CeilingForgotten,
    /// Ballots do not begin with the partition version.
    BallotWithoutVersion,
    /// A moving slot accepts through one side alone.
    MoveCountsOwner,
    /// A node that receives or rebuilds a slot keeps its old rows.
    CopyKeepsStale,
    /// Lost registers are rebuilt from one owner.
    RebuildFromOne,
    /// A node that has lost rows keeps voting.
    LossUnnoticed,
    /// Lost registers are rebuilt without a new partition version.
    SameVersionAfterLoss,
    /// An acceptor treats a corrupt row as absent.
    CorruptIsAbsent,
    /// A tombstone is collected while an owner is down.
    CollectAtMajority,
    /// A collected tombstone leaves no record of its round and token.
    CollectWithoutFloor,
    /// A coordinator repeats a write without looking for its earlier attempt.
    BlindRetry,
    /// A coordinator refuses a write although its earlier attempt may still be chosen.
    BlindRefusal,
    /// A restarted voter of the consensus log votes without being confirmed.
    TrustRestartedVoters,
}

impl RegisterMutant {
    /// All mutations, with their command-line names.
    pub const ALL: [(Self, &'static str); 16] = [
        (Self::PromiseIgnored, "promise-ignored"),
        (Self::AnswerWithoutProof, "answer-without-proof"),
        (Self::AnswerFromMemory, "answer-from-memory"),
        (Self::CeilingForgotten, "ceiling-forgotten"),
        (Self::BallotWithoutVersion, "ballot-without-version"),
        (Self::MoveCountsOwner, "move-counts-owner"),
        (Self::CopyKeepsStale, "copy-keeps-stale"),
        (Self::RebuildFromOne, "rebuild-from-one"),
        (Self::LossUnnoticed, "loss-unnoticed"),
        (Self::SameVersionAfterLoss, "same-version-after-loss"),
        (Self::CorruptIsAbsent, "corrupt-is-absent"),
        (Self::CollectAtMajority, "collect-at-majority"),
        (Self::CollectWithoutFloor, "collect-without-floor"),
        (Self::BlindRetry, "blind-retry"),
        (Self::BlindRefusal, "blind-refusal"),
        (Self::TrustRestartedVoters, "trust-restarted-voters"),
    ];
}

/// Mutations of the rules of pipes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
#[non_exhaustive]
pub enum PipeMutant {
    /// A stage runs on an owner that may lack acknowledged writes.
    StaleOwner,
}

/// A mutation of the cluster state's rules for ring splits, or of bounded fallback lists (docs/internals/protocols.md §4, §5).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
#[non_exhaustive]
pub enum RingMutant {
    /// The children of a split partition get its `ver` plus one, instead of the ring's highest plus one. The
    /// cluster state is a pure function of its entries, so only the tests of the split itself can set this one.
    ChildOfParentVersion,
    /// Owners do not query the nodes that are draining.
    SkipDraining,
    /// A lane stores hints for a partition that does not list its node.
    AcceptUnlisted,
    /// A draining node proposes its release while it still holds hints or copies.
    ReleaseWhileHolding,
    /// A node keeps the hints of a quarantined item if the partition lists it.
    ListedKeepsQuarantinedHints,
}

/// A mutation of the rules by which requests and background work follow a ring split (docs/internals/protocols.md §4).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
#[non_exhaustive]
pub enum SplitMutant {
    /// The scan of a partition that was split ends with its first child.
    ScanFirstChild,
    /// A key's lane follows its current partition.
    LaneByPartition,
    /// The hints of a partition that was split count only for its first child.
    HintsOfFirstChild,
    /// An acceptor counts its unsynced rows only by partition.
    UnsyncedByPartition,
}

/// A mutation of the rules of durable tasks (docs/internals/consensus.md).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
#[non_exhaustive]
pub enum TaskMutant {
    /// A worker trusts its own replica that a task is due.
    ClaimIgnoresDueTime,
    /// A claim lasts until its worker finishes.
    ClaimNeverExpires,
    /// Only an attempt that returns can exhaust a task.
    CrashesNotCounted,
    /// A worker does not renew its claim.
    NoRenewal,
    /// A renewal writes the task back, although its claim is void.
    RenewIgnoresClaim,
    /// A finished run deletes the task, although its claim is void.
    FinishIgnoresClaim,
    /// The pause between attempts does not grow.
    ConstantBackoff,
    /// A task is deleted after its last attempt.
    DropExhausted,
    /// Each attempt has its own run id.
    IdPerAttempt,
    /// The fencing token is the number of the attempt.
    TokenCountsAttempts,
}

/// A mutation of overload protection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
#[non_exhaustive]
pub enum LoadMutant {
    /// A hot key may fill a lane's mailbox.
    NoContainment,
}

/// A mutation of the rules that keep repair, recovery and restore from losing data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
#[non_exhaustive]
pub enum LossMutant {
    /// A corrupt block makes the store discard its whole data file.
    DiscardDamagedFile,
    /// A rebuild counts a range as complete although its sources have lost that range too.
    RebuildFromLostRange,
    /// A node deletes a stray register without proof that its owners have it.
    DropStrayRegisters,
    /// A removed member that returns hands over tombstones of rows that the recovered cluster still needs.
    ReturnWithTombstones,
}
