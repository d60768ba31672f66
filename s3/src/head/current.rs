//! How the commands of a head keep its [current record](CurrentRecord). Pure.
//!
//! A head stores the record only if the key takes part in replication, and only while its versions don't imply
//! both the record and that fact. The version in force, and a lifecycle rule's marker above it, never move to a page.

use super::{Change, Command, Failure, Head, OutboxChange, Outcome, PendingRange, Scope};
use crate::{CurrentRecord, Version, object::Extension};
use rondel_core::wire;

#[wire(released = none)]
#[derive(Copy, PartialEq, Eq)]
pub(crate) struct StoredRecord {
    pub(crate) record: CurrentRecord,
    /// When the record last changed in this cluster, in Unix milliseconds.
    pub(crate) changed_ms: u64,
}

/// What a command means for replication, beyond what it does to versions.
#[wire(released = none)]
#[derive(PartialEq, Eq, Default)]
pub(crate) enum ReplicationStep {
    #[default]
    None,
    /// The command's version comes from another cluster or a lost head. Without a record, it implies that of its write.
    Receive(Option<CurrentRecord>),
    /// The command's version comes from a backup. `may_hide` says that the key has no live object, or that the restore replaces.
    Restore { saved: Option<CurrentRecord>, replaces: bool, may_hide: bool },
    /// Puts this version in force, unless the record is no longer `seen`.
    Reinstate { serial: u128, seen: CurrentRecord },
    /// Removes the record of a key without versions, if it last changed before this time.
    Prune { before_ms: u64 },
    /// The destination of this epoch has acknowledged the command's parts. No rule selected the `dropped` versions.
    Confirm { epoch: u64, dropped: Vec<u128> },
}

/// What the record needs to know of a command, which is consumed first.
pub(super) struct CommandTraits {
    subject: Option<u128>,
    is_lifecycle: bool,
    is_purge: bool,
    acknowledged: Vec<PendingRange>,
}

impl CommandTraits {
    pub(super) fn of(command: &Command) -> Self {
        Self {
            subject: command.subject(),
            is_lifecycle: matches!(
                command,
                Command::Change(Change::Expire { .. }, _) | Command::ExpireThrough(..)
            ),
            is_purge: matches!(command, Command::Change(Change::Purge, _)),
            acknowledged: match command {
                Command::Outbox(OutboxChange::Replicated(parts)) => parts.clone(),
                _ => Vec::new(),
            },
        }
    }
}

impl ReplicationStep {
    /// Returns the serial that the step may put in force, given that of its command's version.
    pub(super) fn candidate(&self, subject: Option<u128>) -> Option<u128> {
        match self {
            Self::Receive(record) | Self::Restore { saved: record, .. } => {
                record.map(|record| record.serial).or(subject).filter(|serial| *serial > 0)
            }
            Self::Reinstate { serial, .. } => Some(*serial),
            Self::None | Self::Prune { .. } | Self::Confirm { .. } => None,
        }
    }
}

impl Head {
    /// Returns the stored record, or the one that the versions imply.
    pub(crate) fn current_record(&self) -> CurrentRecord {
        self.record.map_or_else(|| self.implied_record(), |stored| stored.record)
    }

    /// Whether a version must stay out of the pages, because it is current or in force.
    pub(crate) fn is_pinned(&self, serial: u128) -> bool {
        serial == self.current_record().serial
            || self.version(None).is_some_and(|current| current.serial == serial)
    }

    /// Returns the newest version below `serial` that a user has written.
    pub(crate) fn predecessor(&self, serial: u128) -> Result<Option<&Version>, Failure> {
        let found =
            self.versions.iter().find(|version| version.serial < serial && !version.is_expiry_marker());
        let floor = found.map_or(0, Version::serial);
        match self.pages.iter().any(|page| page.oldest < serial && page.newest > floor) {
            true => Err(Failure::NeedsRecall),
            false => Ok(found),
        }
    }

    /// Updates the record after a command, and returns whether this cluster has made a decision that others must learn.
    pub(super) fn update_record(
        &mut self,
        before: &Self,
        command: &CommandTraits,
        outcome: &mut Outcome,
        scope: &Scope<'_>,
    ) -> Result<bool, Failure> {
        match &scope.context.step {
            ReplicationStep::Confirm { epoch, dropped } => {
                self.confirm(*epoch, &command.acknowledged, dropped)
            }
            ReplicationStep::Prune { before_ms } if self.versions.is_empty() => {
                self.record.take_if(|stored| stored.changed_ms < *before_ms);
            }
            _ if command.is_purge => self.record = None,
            _ if before.keeps_record(scope) => return self.advance_record(before, command, outcome, scope),
            _ => {}
        }
        Ok(false)
    }

    fn keeps_record(&self, scope: &Scope<'_>) -> bool {
        let brings_record = matches!(
            scope.context.step,
            ReplicationStep::Receive(Some(_)) | ReplicationStep::Restore { saved: Some(_), .. }
        );

        self.record.is_some() || scope.may_store_record && (brings_record || self.shows_replication(scope))
    }

    /// Whether a rule or a version shows that another bucket may hold the key.
    fn shows_replication(&self, scope: &Scope<'_>) -> bool {
        let is_shared = |version: &Version| version.extension.is_replica || version.extension.is_replicated;
        !scope.context.replication.is_empty() || self.versions.iter().any(is_shared)
    }

    fn advance_record(
        &mut self,
        before: &Self,
        command: &CommandTraits,
        outcome: &mut Outcome,
        scope: &Scope<'_>,
    ) -> Result<bool, Failure> {
        let held = before.current_record();
        let added = self.versions_not_in(before).find(|version| !version.is_expiry_marker()).cloned();
        let subject = command.subject.and_then(|serial| self.version_by_serial(serial));
        let written = added.as_ref().or(subject).filter(|version| !version.is_expiry_marker());
        let implied = written.map(CurrentRecord::of_write);

        let mut record = match &scope.context.step {
            ReplicationStep::Receive(offered) => self.later_record(held, offered.or(implied)),
            ReplicationStep::Restore { saved, replaces, may_hide } => {
                let restore = Restore { saved: *saved, replaces: *replaces, may_hide: *may_hide };
                restore.record(before, self, added.as_ref())
            }
            ReplicationStep::Reinstate { seen, .. } if *seen != held => return Err(Failure::Conflict),
            ReplicationStep::Reinstate { serial, .. } => {
                held.revised(Some(self.version_by_serial(*serial).ok_or(Failure::Conflict)?))
            }
            _ => self.later_record(held, added.as_ref().map(CurrentRecord::of_write)),
        };
        let mut is_decided = record != held
            && matches!(
                scope.context.step,
                ReplicationStep::Restore { .. } | ReplicationStep::Reinstate { .. }
            );

        // A user has removed the version in force. What a lifecycle rule removes stays in force, and so hides older versions.
        let is_removed = before.version_by_serial(record.serial).is_some()
            && self.version_by_serial(record.serial).is_none();
        let is_withdrawn =
            !command.is_lifecycle && (is_removed || self.uncovers_older_version(before, record)?);
        if is_withdrawn {
            record = record.revised(self.predecessor(record.serial)?);
            is_decided = true;
        }

        self.adopt(record, before, scope);
        let is_dropped = added.is_some_and(|added| self.version_by_serial(added.serial).is_none());
        if is_dropped && matches!(scope.context.step, ReplicationStep::Restore { .. }) {
            *outcome = Outcome::Done;
        }
        Ok(is_decided)
    }

    /// Whether the command has removed a lifecycle rule's marker whose object is gone, while an older version remains.
    fn uncovers_older_version(&self, before: &Self, record: CurrentRecord) -> Result<bool, Failure> {
        let marker = before.version(None).filter(|current| current.is_expiry_marker());
        let is_uncovered = marker.is_some_and(|marker| self.version_by_serial(marker.serial).is_none())
            && !self.versions.iter().any(|version| record.shows(version));
        Ok(is_uncovered && record == before.current_record() && self.predecessor(record.serial)?.is_some())
    }

    /// Returns the record in force after another is offered. One that names a newer object waits for that object, because
    /// the key would disappear meanwhile.
    fn later_record(&self, held: CurrentRecord, offered: Option<CurrentRecord>) -> CurrentRecord {
        let is_ready = |offered: &CurrentRecord| {
            !offered.is_object
                || offered.serial < held.serial
                || self.version_by_serial(offered.serial).is_some()
        };
        offered.filter(|offered| offered.rank() > held.rank() && is_ready(offered)).unwrap_or(held)
    }

    /// Makes the markers agree with a record, and stores it unless the versions imply it.
    fn adopt(&mut self, record: CurrentRecord, before: &Self, scope: &Scope<'_>) {
        let now_ms = scope.now_ms;

        // The newest version must stay in the head. A marker that is set aside hides nothing.
        let last_above_pages = self.newer_than_pages().checked_sub(1).filter(|_| !self.pages.is_empty());
        let spared = last_above_pages.map(|at| self.versions[at].serial);
        self.versions.retain(|version| {
            let is_outdated = record.withdraws(version.serial);
            version.object.is_some()
                || version.is_expiry_marker()
                || !is_outdated
                || Some(version.serial) == spared
        });

        // An object has arrived after a lifecycle rule has removed its marker.
        let covers_object =
            self.versions.iter().any(|version| version.object.is_some() && version.serial < record.serial);
        if covers_object && !record.is_object && self.version_by_serial(record.serial).is_none() {
            let marker = Version {
                serial: record.serial,
                is_null: false,
                request: None,
                modified_ms: record.modified_ms,
                object: None,
                extension: Extension { is_replica: true, ..Extension::default() },
            };
            self.insert_version(marker, now_ms);
        }

        let unchanged = before.record.filter(|stored| stored.record == record);
        let stored = unchanged.unwrap_or(StoredRecord { record, changed_ms: now_ms });
        let is_implied = record.rank() == self.implied_record().rank();
        // Once the last replica is deleted, only the record tells later commands that another bucket holds the key.
        let is_last_trace = record.stamp > 0 && !self.shows_replication(scope);
        self.record = (!is_implied || is_last_trace).then_some(stored);
    }

    fn implied_record(&self) -> CurrentRecord {
        let above_pages = &self.versions[..self.newer_than_pages()];
        let written = above_pages.iter().find(|version| !version.is_expiry_marker());
        let stand_in = self.versions.first().filter(|_| !self.pages.is_empty());
        written.or(stand_in).map(CurrentRecord::of_write).unwrap_or_default()
    }
}

/// See [`ReplicationStep::Restore`].
struct Restore {
    saved: Option<CurrentRecord>,
    replaces: bool,
    may_hide: bool,
}

impl Restore {
    /// Returns the record in force after the restore has `added` a version to the head `before`.
    fn record(&self, before: &Head, after: &Head, added: Option<&Version>) -> CurrentRecord {
        let held = before.current_record();
        let offered = self.saved.or(added.map(CurrentRecord::of_write));
        let offered = offered.filter(|offered| offered.is_object || self.may_hide);
        let later = after.later_record(held, offered);

        // Bringing back the backup's current version is the operator's decision, although the key has changed since.
        let named = added.filter(|added| match self.saved {
            // The versions of a deleted key return in turn, as they do without a record, so that no marker is dropped.
            Some(saved) if !saved.is_object => {
                !saved.sets_aside(added.serial) && (added.object.is_some() || self.may_hide)
            }
            _ => offered.is_some_and(|offered| offered.serial == added.serial),
        });
        match named.filter(|_| later == held) {
            Some(version) if self.undoes(before, version) => held.revised(Some(version)),
            _ => later,
        }
    }

    fn undoes(&self, before: &Head, version: &Version) -> bool {
        let held = before.current_record();
        if version.object.is_none() {
            // An object that has only expired here may be live in the other cluster.
            let shows_object = before.version(None).is_some_and(|current| current.object.is_some());
            return held.sets_aside(version.serial) && (self.replaces || shows_object || !held.is_object);
        }

        // Without a saved record, a newer version may be the backup's current one.
        let limit = if self.saved.is_some() { held.serial } else { u128::MAX };
        let above = version.serial + 1..=limit;
        let is_covered =
            before.versions.iter().any(|other| above.contains(&other.serial) && !other.is_expiry_marker())
                || before.pages.iter().any(|page| page.newest > version.serial && page.oldest <= limit);
        let is_superseded = held.is_object && held.serial >= version.serial;
        !is_covered && !is_superseded
    }
}
