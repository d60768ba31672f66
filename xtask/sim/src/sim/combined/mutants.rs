//! The mutants that combined runs must detect.

use rondel_core::mutant::{FeedMutant, LossMutant, Mutants, RecoveryMutant, TaskMutant, TransactionMutant};
use rondel_s3::mutant::Mutant as S3Mutant;
use rondel_server::backup::RestoreMutant;

/// A mutant whose switch is outside core's configuration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::sim) enum ServiceMutant {
    /// Restores write under new dots, as earlier releases did.
    RestoreWithoutHistory,
    Restore(RestoreMutant),
    S3(S3Mutant),
}

impl ServiceMutant {
    pub(super) fn named(name: &str) -> Option<Self> {
        all_mutants().into_iter().find(|(known, ..)| *known == name)?.2
    }

    /// Whether only a run with an archive can detect the mutant.
    pub(super) fn needs_archive(self) -> bool {
        matches!(
            self,
            Self::S3(S3Mutant::IgnorePages | S3Mutant::TrustOwnClock | S3Mutant::AcknowledgeFailedDelivery)
        )
    }
}

/// Returns the name and the switches of each mutant.
pub(in crate::sim) fn all_mutants() -> Vec<(&'static str, Mutants, Option<ServiceMutant>)> {
    let recovery = |name, mutant| (name, Mutants::of(mutant), None);
    let loss = |name, mutant| (name, Mutants::of(mutant), None);
    let transaction = |name, mutant| (name, Mutants::of(mutant), None);
    let s3 = |name, mutant| (name, Mutants::default(), Some(ServiceMutant::S3(mutant)));
    let restore = |name, mutant| (name, Mutants::default(), Some(ServiceMutant::Restore(mutant)));
    vec![
        loss("discard-damaged-file", LossMutant::DiscardDamagedFile),
        loss("rebuild-from-lost-range", LossMutant::RebuildFromLostRange),
        loss("drop-stray-registers", LossMutant::DropStrayRegisters),
        loss("return-with-tombstones", LossMutant::ReturnWithTombstones),
        ("task-id-per-attempt", Mutants::of(TaskMutant::IdPerAttempt), None),
        ("feed-clears-any-version", Mutants::of(FeedMutant::ClearAnyVersion), None),
        ("feed-without-scan", Mutants::of(FeedMutant::NoScan), None),
        transaction("condition-takes-no-lock", TransactionMutant::ConditionTakesNoLock),
        transaction("write-ignores-intent", TransactionMutant::WriteIgnoresIntent),
        transaction("read-once", TransactionMutant::ReadOnce),
        transaction("done-record-not-kept", TransactionMutant::DoneRecordNotKept),
        transaction("no-before-image", TransactionMutant::NoBeforeImage),
        transaction("backup-skips-deleted-keys", TransactionMutant::BackupSkipsDeletedKeys),
        s3("sweep-after-loss", S3Mutant::SweepAfterLoss),
        s3("restore-trusts-head", S3Mutant::RestoreTrustsHead),
        s3("ignore-pages", S3Mutant::IgnorePages),
        s3("trust-own-clock", S3Mutant::TrustOwnClock),
        s3("acknowledge-failed-delivery", S3Mutant::AcknowledgeFailedDelivery),
        restore("restore-merges-over-removals", RestoreMutant::MergeOverRemovals),
        restore("restore-spends-token-margin", RestoreMutant::FullMarginInPlace),
        recovery("vote-when-rolled-back", RecoveryMutant::VoteWhenRolledBack),
        recovery("compare-no-hashes", RecoveryMutant::CompareNoHashes),
        recovery("stay-behind", RecoveryMutant::StayBehind),
        recovery("trust-silent-members", RecoveryMutant::TrustSilentMembers),
        recovery("link-unchecked", RecoveryMutant::LinkUnchecked),
        (
            "restore-without-history",
            Mutants::of(RecoveryMutant::LinkUnchecked),
            Some(ServiceMutant::RestoreWithoutHistory),
        ),
    ]
}
