//! Planted mistakes: switches that break one rule each, so that the simulator can show that it would notice.
//!
//! They are part of every build, off, and can be set only through the `testing` feature: what is tested is what runs.

/// One rule, broken.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum Mutant {
    /// A lane answers writes before they are durable.
    AcknowledgeBeforeDurable,
    /// A store says that what it has written is durable without having synced it.
    SkipSync,
    /// A store opens with the incarnation that it had before.
    KeepIncarnation,
    /// All rows of an incarnation share one actor.
    NoBirth,
    /// A row that is removed or unreadable leaves its `mine` to its successor.
    KeepMine,
    /// An absorbed item brings the sender's `mine` along, and the row's next writer goes on under it.
    AbsorbMine,
    /// A put drops the siblings that the client has not seen.
    DropSibling,
    /// A coordinator that knows a request answers it at once.
    AnswerRetryAtOnce,
    /// A coordinator that is asked what came of a request, and does not know it, runs it.
    RunForgottenRetry,
    /// A stand-in keeps the item but no hint.
    LoseHint,
    /// A hint is removed after its delivery, whatever has become of it meanwhile.
    RemoveHintUncompared,
    /// A stand-in's acknowledgement counts as the owner's.
    CountStandInAsOwner,
    /// A replica whose row is unreadable says that it has none.
    CorruptAsNotFound,
    /// A read is answered with what came first, without comparing digests.
    IgnoreDigests,
    /// A coordinator counts what a replica has only in memory as durable.
    CountMemoryAsDurable,
    /// A node drops a row that it owns no slot for, without asking the owners or looking for hints.
    DropStrayUnlicensed,
    /// A store that has lost a file takes what is absent there for absent.
    GapAsEmpty,
    /// An owner that was away answers as if it lacked nothing.
    TrustReturned,
}

impl Mutant {
    /// Those that show in what a key-value store does, with the names that commands use.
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

/// One rule of slots that change hands, broken (docs/protocols.md §4). Each shows in a schedule of its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum MoveMutant {
    /// A request passes the fence when it arrives, and not on its lane.
    FenceAtDoorOnly = Mutant::TrustReturned as u8 + 1,
    /// Owners take requests of any `ver`.
    AnyVer,
    /// Rows are compared while older requests wait on the lanes.
    CompareBeforePass,
    /// A slot counts as whole before what it got is durable.
    WholeBeforeDurable,
    /// The next owner takes a slot over without having compared it.
    SwitchAtOnce,
    /// A slot whose owner's store is gone counts as filled at once.
    FillAtOnce,
    /// Such a slot is filled from one member alone.
    FillFromOne,
    /// The next owner goes by what it compared under an earlier `ver`.
    KeepEvidence,
    /// A comparison ends after its first slice.
    FirstSliceOnly,
    /// Rows that the source can't read are passed over.
    SkipDamaged,
}

/// One rule of what is removed for good, and of replicas that compare themselves, broken (docs/protocols.md §6, §9). Each
/// shows in a schedule of its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum HealMutant {
    /// A tombstone goes at once.
    RemoveYoung = MoveMutant::SkipDamaged as u8 + 1,
    /// Members that do not answer have nothing older.
    RemoveWhileAway,
    /// Only owners are asked whether they have something older.
    AskOwnersOnly,
    /// An owner removes whatever the row is by now.
    RemoveUncompared,
    /// Owners take what they hold for the same.
    BlindExchange,
    /// What a member knows of the others' part in removals is lost when it restarts.
    ForgetCounts,
    /// An old copy of a data directory serves like any other.
    SkipGate,
    /// What an old copy alone has stays.
    KeepAtGate,
    /// What an old copy has stays if the others have the key at all.
    KeepBesideNewer,
    /// An old copy counts as compared before it has been.
    PassAtOnce,
    /// Everybody is asked twice without a pause.
    AskTwiceAtOnce,
    /// An owner that was away takes itself for whole once it has everybody's hints.
    TrustHints,
    /// A linked cluster has nothing older.
    RemoveWhileLinked,
    /// A linked cluster that does not answer has nothing older.
    RemoveWhileCut,
    /// A linked cluster answers for itself alone.
    AskNeighboursOnly,
}

/// One rule of layouts that change while nodes are upgraded one by one, broken (docs/protocols.md §8). Each shows in a
/// schedule of its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum UpgradeMutant {
    /// A node goes on answering in the layout before, once the cluster has decided for another.
    AnyLayout = HealMutant::AskNeighboursOnly as u8 + 1,
    /// A layout is decided for while a member is down, which may not know it.
    DecideWhileAway,
}

/// One rule of updates by the first owner and of timers, broken (docs/protocols.md §13). Each shows in a schedule of its
/// own.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum TurnMutant {
    /// Who was away runs updates on what it has of their keys.
    RunUnread = UpgradeMutant::DecideWhileAway as u8 + 1,
    /// What was read of a key is taken for the newest though another node may have run updates since.
    TrustOldReads,
    /// A node wakes only those keys whose times were set while it ran.
    WakeWhenNoted,
}

/// One rule of watching keys, broken.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum WatchMutant {
    /// What is told right after a key was read does not lead to another read.
    DropHastyNews = TurnMutant::WakeWhenNoted as u8 + 1,
    /// Whoever had the key first goes on to be asked for news of it.
    StayWithOwners,
    /// A node tells nothing, as earlier releases do.
    TellNothing,
}

/// One rule of rollbacks, recoveries and restores, broken (docs/protocols.md §2, §3, §12).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
#[non_exhaustive]
pub enum RecoveryMutant {
    /// A voter that knows that it was rolled back, or that its identity is used twice, still votes.
    VoteWhenRolledBack = WatchMutant::TellNothing as u8 + 1,
    /// Nodes do not compare the hashes of their decided states.
    CompareNoHashes,
    /// A member that has missed a recovery withdraws, and keeps its data to itself.
    StayBehind,
    /// An owner that was away presumes that members which are down keep no hints for it.
    TrustSilentMembers,
    /// Clusters are linked without a check of restored data.
    LinkUnchecked,
}

/// Which rules are broken: none, unless a test says so.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Mutants(u64);

impl Mutants {
    /// Whether this rule is broken.
    #[must_use]
    pub fn has(self, mutant: Mutant) -> bool {
        self.0 & (1 << mutant as u8) != 0
    }

    /// Whether this rule of moves is broken.
    #[must_use]
    pub fn has_move(self, mutant: MoveMutant) -> bool {
        self.0 & (1 << mutant as u8) != 0
    }

    /// Whether this rule of healing is broken.
    #[must_use]
    pub fn has_heal(self, mutant: HealMutant) -> bool {
        self.0 & (1 << mutant as u8) != 0
    }

    /// Whether this rule of upgrades is broken.
    #[must_use]
    pub fn has_upgrade(self, mutant: UpgradeMutant) -> bool {
        self.0 & (1 << mutant as u8) != 0
    }

    /// Whether this rule of first owners and timers is broken.
    #[must_use]
    pub fn has_turn(self, mutant: TurnMutant) -> bool {
        self.0 & (1 << mutant as u8) != 0
    }

    /// One rule of first owners and timers broken.
    #[cfg(any(test, feature = "testing"))]
    #[must_use]
    pub fn only_turn(mutant: TurnMutant) -> Self {
        Self(1 << mutant as u8)
    }

    /// Whether this rule of watching is broken.
    #[must_use]
    pub fn has_watch(self, mutant: WatchMutant) -> bool {
        self.0 & (1 << mutant as u8) != 0
    }

    /// One rule of watching broken.
    #[cfg(any(test, feature = "testing"))]
    #[must_use]
    pub fn only_watch(mutant: WatchMutant) -> Self {
        Self(1 << mutant as u8)
    }

    /// Whether this rule of recovery is broken.
    #[must_use]
    pub fn has_recovery(self, mutant: RecoveryMutant) -> bool {
        self.0 & (1 << mutant as u8) != 0
    }

    /// One rule of recovery broken.
    #[cfg(any(test, feature = "testing"))]
    #[must_use]
    pub fn only_recovery(mutant: RecoveryMutant) -> Self {
        Self(1 << mutant as u8)
    }

    /// One rule of upgrades broken.
    #[cfg(any(test, feature = "testing"))]
    #[must_use]
    pub fn only_upgrade(mutant: UpgradeMutant) -> Self {
        Self(1 << mutant as u8)
    }

    /// The rules of both broken.
    #[cfg(any(test, feature = "testing"))]
    #[must_use]
    pub fn and(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// One rule of healing broken.
    #[cfg(any(test, feature = "testing"))]
    #[must_use]
    pub fn only_heal(mutant: HealMutant) -> Self {
        Self(1 << mutant as u8)
    }

    /// One rule of moves broken.
    #[cfg(any(test, feature = "testing"))]
    #[must_use]
    pub fn only_move(mutant: MoveMutant) -> Self {
        Self(1 << mutant as u8)
    }

    /// One rule broken.
    #[cfg(any(test, feature = "testing"))]
    #[must_use]
    pub fn only(mutant: Mutant) -> Self {
        Self(1 << mutant as u8)
    }
}
