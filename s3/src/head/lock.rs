//! The enforcement of object lock, and the commands that change a version's lock.

use super::{Context, Failure, Head, Outcome, Scope, operations::Rejection};
use crate::{Lock, Retention, RetentionMode, Version, VersionId, object::Extension};
use rondel_core::wire;

/// The locks that a command may override.
#[wire(released = none)]
#[derive(Copy, PartialEq, Eq, Default)]
pub(crate) enum Authority {
    #[default]
    None,
    BypassGovernance,
    /// Only for versions in a bucket that no longer exists.
    BypassAll,
}

#[wire(released = none)]
#[derive(Copy)]
pub(crate) enum LockChange {
    Retention(Option<Retention>),
    LegalHold(bool),
}

/// The tags and lock that a version has in another cluster or a lost head.
#[wire(released = none)]
pub(crate) struct StateUpdate {
    pub(crate) serial: u128,
    pub(crate) tags: Vec<(String, String)>,
    pub(crate) lock: Lock,
    pub(crate) revision: u64,
    /// Whether the update comes by replication. Only then can it weaken a lock.
    pub(crate) is_replicated: bool,
}

/// The lock that a version has in a backup.
#[wire(released = none)]
#[derive(Copy)]
pub(crate) struct SavedLock {
    pub(crate) serial: u128,
    pub(crate) lock: Lock,
    pub(crate) revision: u64,
    /// Whether the lock also applies to a version that has changed since the backup.
    pub(crate) replaces: bool,
}

impl SavedLock {
    /// Whether the restore of this lock would change the version.
    pub(crate) fn strengthens(&self, version: &Version, context: &Context) -> bool {
        let held = &version.extension;
        version.object.is_some()
            && (self.replaces || self.revision > held.revision)
            && context.strengthened(held.lock, self.lock) != held.lock
    }
}

impl Context {
    /// Whether object lock forbids the command to remove this version.
    pub(crate) fn protects(&self, version: &Version) -> bool {
        self.check_removal(version).is_err()
    }

    pub(super) fn check_removal(&self, version: &Version) -> Result<(), Failure> {
        let lock = version.extension.lock;
        if lock.has_legal_hold && self.authority != Authority::BypassAll {
            return Err(Failure::Locked("it has a legal hold".into()));
        }
        self.binding_retention(lock, self.authority).map_or(Ok(()), |retention| Err(retained(retention)))
    }

    /// Returns the `held` lock with those parts of `other` that add protection, and remove none.
    fn strengthened(&self, held: Lock, other: Lock) -> Lock {
        let has_ended = self.binding_retention(held, Authority::None).is_none();
        let is_stronger = |new: &Retention| {
            held.retention.is_none_or(|old| new.covers(old) || has_ended && new.until_ms > old.until_ms)
        };

        Lock {
            retention: other.retention.filter(is_stronger).or(held.retention),
            has_legal_hold: held.has_legal_hold || other.has_legal_hold,
        }
    }

    /// Returns a lock's retention, unless that has ended or `authority` overrides it.
    fn binding_retention(&self, lock: Lock, authority: Authority) -> Option<Retention> {
        lock.retention.filter(|retention| retention.until_ms > self.clock_ms).filter(|retention| {
            match authority {
                Authority::None => true,
                Authority::BypassGovernance => retention.mode == RetentionMode::Compliance,
                Authority::BypassAll => false,
            }
        })
    }
}

impl Head {
    /// Fails if a locked version of `before` is gone.
    pub(super) fn check_locks(&self, before: &Self, context: &Context) -> Result<(), Failure> {
        before.versions_not_in(self).try_for_each(|version| context.check_removal(version))
    }

    pub(super) fn change_lock(
        &mut self,
        id: Option<VersionId>,
        change: LockChange,
        scope: &Scope<'_>,
    ) -> Result<Outcome, Failure> {
        let version = self.object_version_mut(id)?;
        let Extension { lock, remote_lock, .. } = &mut version.extension;
        match change {
            LockChange::LegalHold(is_held) => {
                lock.has_legal_hold = is_held;
                remote_lock.has_legal_hold = false;
            }
            LockChange::Retention(new) => {
                if let Some(held) = scope.context.binding_retention(*lock, scope.context.authority)
                    && !new.is_some_and(|new| new.mode == held.mode && new.covers(held))
                {
                    return Err(retained(held));
                }
                lock.retention = new;
                remote_lock.has_retention = false;
            }
        }

        version.extension.revise(scope.now_ms);
        Ok(Outcome::of(version))
    }

    pub(super) fn restore_lock(&mut self, saved: SavedLock, context: &Context) {
        let version = self.versions.iter_mut().find(|version| version.serial == saved.serial);
        if let Some(Version { extension, .. }) = version.filter(|held| saved.strengthens(held, context)) {
            extension.strengthen_lock(saved.lock, context);
            // With the current time as its revision, the version would refuse the lock of a later backup.
            extension.revise(saved.revision);
        }
    }

    pub(super) fn update_state(&mut self, update: StateUpdate, context: &Context) -> Result<(), Failure> {
        let version = self.versions.iter_mut().find(|version| version.serial == update.serial);
        let Version { object, extension, .. } = version.ok_or(Rejection::NoSuchVersion)?;
        let Some(object) = object else { return Ok(()) };

        // A source does not count the changes of tags while its replication is off, so a tie goes to the source.
        let is_later = update.revision > extension.revision
            || update.is_replicated && update.revision == extension.revision;
        if update.is_replicated && update.revision >= extension.remote_lock.revision {
            extension.mirror_lock(update.lock, context)?;
            extension.remote_lock.revision = update.revision;
        } else if is_later {
            extension.strengthen_lock(update.lock, context);
        }

        if is_later {
            extension.revision = update.revision;
            object.attributes.tags = update.tags;
        }
        Ok(())
    }
}

impl Extension {
    /// Takes the lock of the version's source, but keeps what this cluster has placed.
    fn mirror_lock(&mut self, source: Lock, context: &Context) -> Result<(), Failure> {
        let authority =
            if self.remote_lock.has_retention { Authority::BypassGovernance } else { Authority::None };
        match (context.binding_retention(self.lock, authority), source.retention) {
            (None, new) => {
                self.lock.retention = new;
                self.remote_lock.has_retention = new.is_some();
            }
            (Some(held), Some(new)) if new.covers(held) => self.lock.retention = Some(new),
            // The new retention is longer but less strict. The source must send it again once the held one has ended.
            (Some(held), Some(new)) if new.until_ms > held.until_ms => return Err(retained(held)),
            (Some(_), _) => {}
        }

        if self.remote_lock.has_legal_hold || !self.lock.has_legal_hold {
            self.lock.has_legal_hold = source.has_legal_hold;
            self.remote_lock.has_legal_hold = source.has_legal_hold;
        }
        Ok(())
    }

    fn strengthen_lock(&mut self, other: Lock, context: &Context) {
        self.lock = context.strengthened(self.lock, other);

        // The other lock may have been placed in this cluster.
        self.remote_lock.has_retention = false;
        self.remote_lock.has_legal_hold = false;
    }
}

fn retained(retention: Retention) -> Failure {
    Failure::Locked(match retention.mode {
        RetentionMode::Governance => "its retention in governance mode has not ended".into(),
        RetentionMode::Compliance => "its retention in compliance mode has not ended".into(),
    })
}
