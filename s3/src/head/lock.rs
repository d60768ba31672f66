//! The enforcement of object lock, and the commands that change a version's lock.

use super::{Context, Failure, Head, Outcome, Scope, operations::Rejection};
use crate::{Lock, Retention, RetentionMode, Version, VersionId};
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

/// The tags and lock that a version has in another cluster, a backup or a lost head.
#[wire(released = none)]
pub(crate) struct StateUpdate {
    pub(crate) serial: u128,
    pub(crate) tags: Vec<(String, String)>,
    pub(crate) lock: Lock,
    pub(crate) revision: u64,
    /// Whether the update comes by replication. Only then can it weaken a lock, and only that of a replica.
    pub(crate) is_replicated: bool,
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
        let lock = &mut version.extension.lock;
        match change {
            LockChange::LegalHold(is_held) => lock.has_legal_hold = is_held,
            LockChange::Retention(new) => {
                if let Some(held) = scope.context.binding_retention(*lock, scope.context.authority)
                    && !new.is_some_and(|new| new.mode == held.mode && new.covers(held))
                {
                    return Err(retained(held));
                }
                lock.retention = new;
            }
        }

        version.extension.revise(scope.now_ms);
        Ok(Outcome::of(version))
    }

    pub(super) fn update_state(&mut self, update: StateUpdate, context: &Context) -> Result<(), Failure> {
        let version = self.versions.iter_mut().find(|version| version.serial == update.serial);
        let Version { object, extension, .. } = version.ok_or(Rejection::NoSuchVersion)?;
        // A source does not count the changes of tags while its replication is off, so a tie goes to the source.
        let is_current = update.revision > extension.revision
            || update.is_replicated && update.revision == extension.revision;
        let Some(object) = object.as_mut().filter(|_| is_current) else { return Ok(()) };

        let may_weaken = update.is_replicated && extension.is_replica;
        let authority = if may_weaken { context.authority } else { Authority::None };
        match (context.binding_retention(extension.lock, authority), update.lock.retention) {
            (None, new) => extension.lock.retention = new,
            (Some(held), Some(new)) if new.covers(held) => extension.lock.retention = Some(new),
            // The new retention is longer but less strict. The source must send it again once the held one has ended.
            (Some(held), Some(new)) if update.is_replicated && new.until_ms > held.until_ms => {
                return Err(retained(held));
            }
            (Some(_), _) => {}
        }
        extension.lock.has_legal_hold =
            update.lock.has_legal_hold || extension.lock.has_legal_hold && !may_weaken;

        extension.revision = update.revision;
        object.attributes.tags = update.tags;
        Ok(())
    }
}

fn retained(retention: Retention) -> Failure {
    Failure::Locked(match retention.mode {
        RetentionMode::Governance => "its retention in governance mode has not ended".into(),
        RetentionMode::Compliance => "its retention in compliance mode has not ended".into(),
    })
}
