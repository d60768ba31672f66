//! Derives a command's events, and the versions to replicate, from what it has done to the head.

use super::{
    Change, Command, Context, Head, LockChange, OutboxChange, Outcome, PendingRange, ReplicationStep, Scope,
    Source,
};
use crate::{Event, EventKind, NotificationRule, Version, settings::replicates};
use rondel_core::wire;

/// A notification rule whose prefix and suffix the key has.
#[wire(released = none)]
#[derive(PartialEq, Eq)]
pub(crate) struct Subscription {
    rule: String,
    pub(crate) target: String,
    kinds: Vec<EventKind>,
}

impl Subscription {
    pub(crate) fn of(rule: &NotificationRule) -> Self {
        let kinds =
            EventKind::ALL.into_iter().filter(|kind| rule.events.iter().any(|pattern| kind.matches(pattern)));
        Self { rule: rule.id.clone(), target: rule.target.clone(), kinds: kinds.collect() }
    }
}

/// Why versions appear, change or disappear.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Cause {
    Write(EventKind),
    Delete,
    Lifecycle,
    /// A change of the version that the command returns.
    Annotation(Option<EventKind>),
    /// A restore that may change the version with this serial.
    Restore(u128),
    Resync,
    Maintenance,
}

impl Cause {
    pub(super) fn of(command: &Command, context: &Context) -> Self {
        match command {
            Command::Change(Change::Commit(new), _) => Self::Write(match &new.source {
                Source::Object(object) if object.parts > 0 => EventKind::CompleteMultipartUpload,
                Source::Object(_) => context.created_by,
                Source::Version(..) => EventKind::Copy,
            }),
            Command::Change(Change::Restore { .. }, _) => Self::Write(EventKind::Put),
            Command::Change(Change::Delete { .. }, _) => Self::Delete,
            Command::Change(Change::Expire { .. }, _) | Command::ExpireThrough(..) => Self::Lifecycle,
            Command::Change(Change::Annotate { tags, .. }, _) => {
                Self::Annotation(Some(match tags.as_deref() {
                    Some([]) => EventKind::TaggingDelete,
                    Some(_) => EventKind::TaggingPut,
                    None => EventKind::AclPut,
                }))
            }
            Command::Lock { change: LockChange::Retention(_), .. } => {
                Self::Annotation(Some(EventKind::RetentionPut))
            }
            Command::Lock { change: LockChange::LegalHold(_), .. } => Self::Annotation(None),
            Command::RestoreLock(saved) => Self::Restore(saved.serial),
            Command::Repair { serial, .. } => Self::Restore(*serial),
            Command::Outbox(OutboxChange::Resync) => Self::Resync,
            // Another record can remove a marker, or bring one back.
            Command::Update(_) | Command::Outbox(_)
                if matches!(
                    context.step,
                    ReplicationStep::Receive(_) | ReplicationStep::Reinstate { .. }
                ) =>
            {
                Self::Write(EventKind::Put)
            }
            _ => Self::Maintenance,
        }
    }

    fn event_of_added(self, version: &Version) -> EventKind {
        match self {
            Self::Write(kind) if version.object.is_some() => kind,
            Self::Lifecycle => EventKind::LifecycleDeleteMarkerCreated,
            _ => EventKind::DeleteMarkerCreated,
        }
    }
}

impl Head {
    /// Adds a command's effects to the outbox, and returns the number of events that had to be dropped. `token` is that of
    /// the changed head. A key's tokens only grow, also across deletes, so they order its events whatever the clocks say.
    pub(super) fn record_effects(
        &mut self,
        before: &Self,
        cause: Cause,
        outcome: &Outcome,
        is_decided: bool,
        scope: &Scope<'_>,
        token: u64,
    ) -> u64 {
        let mut recorder = Recorder { head: self, scope, sequencer: u128::from(token) << 32 };
        if !scope.context.subscriptions.is_empty() || !scope.context.replication.is_empty() {
            recorder.record(before, cause, outcome);
        }
        if is_decided && scope.context.mirrors_deletes {
            recorder.mirror();
        }

        self.trim_confirmations();
        self.trim_outbox()
    }
}

struct Recorder<'a> {
    head: &'a mut Head,
    scope: &'a Scope<'a>,
    /// The last number that an event or a range has got.
    sequencer: u128,
}

impl Recorder<'_> {
    fn record(&mut self, before: &Head, cause: Cause, outcome: &Outcome) {
        match (cause, outcome) {
            (Cause::Write(_) | Cause::Delete | Cause::Lifecycle, _) => self.record_difference(before, cause),
            (Cause::Annotation(kind), Outcome::Version(version)) => {
                if let Some(kind) = kind {
                    self.notify(kind, version);
                }
                self.replicate(version);
            }
            (Cause::Restore(serial), _) => {
                if let Some(version) = self.head.version_by_serial(serial).cloned() {
                    self.replicate(&version);
                }
            }
            (Cause::Resync, _) => {
                for version in self.head.versions.iter_mut().filter(|version| !version.extension.is_replica) {
                    version.extension.is_replicated |=
                        replicates(&self.scope.context.replication, self.scope.key, version);
                }
                self.add_range(self.head.versions.first().map_or(0, Version::serial), 0);
            }
            (Cause::Annotation(_) | Cause::Maintenance, _) => {}
        }
    }

    fn record_difference(&mut self, before: &Head, cause: Cause) {
        let added: Vec<Version> = self.head.versions_not_in(before).cloned().collect();
        let removed: Vec<&Version> = before.versions_not_in(self.head).collect();

        // A null version that a new one replaces has no event of its own.
        for version in removed.into_iter().filter(|version| added.iter().all(|new| new.id() != version.id()))
        {
            self.notify(
                if cause == Cause::Lifecycle { EventKind::LifecycleDelete } else { EventKind::Delete },
                version,
            );
        }
        for version in &added {
            self.notify(cause.event_of_added(version), version);
            if !version.extension.is_replica {
                self.replicate(version);
            }
        }
        self.record_withdrawals(before);
    }

    /// Reports an object that is set aside as deleted, and one that is put in force again as created.
    fn record_withdrawals(&mut self, before: &Head) {
        let earlier = before.current_record();
        let record = self.head.current_record();
        let was_withdrawn = |serial| earlier.withdraws(serial) && before.version_by_serial(serial).is_some();

        let change =
            |version: &Version| match (was_withdrawn(version.serial), record.withdraws(version.serial)) {
                (false, true) => Some((EventKind::Delete, version.clone())),
                (true, false) if version.serial == record.serial => Some((EventKind::Put, version.clone())),
                _ => None,
            };
        let objects = self.head.versions.iter().filter(|version| version.object.is_some());
        for (kind, version) in objects.filter_map(change).collect::<Vec<_>>() {
            self.notify(kind, &version);
        }
    }

    fn notify(&mut self, kind: EventKind, version: &Version) {
        let context = self.scope.context;
        self.sequencer += 1;

        for subscription in
            context.subscriptions.iter().filter(|subscription| subscription.kinds.contains(&kind))
        {
            let events = &mut self.head.outbox.queue_mut(&subscription.target).events;
            if events.last().is_some_and(|last| last.sequencer == self.sequencer) {
                continue;
            }
            events.push(Event {
                kind,
                rule: subscription.rule.clone(),
                sequencer: self.sequencer,
                time_ms: self.scope.now_ms,
                version: version.id(),
                object: version.object.as_ref().map(|object| (object.size, object.etag.clone())),
                principal: context.principal.clone(),
                source_ip: context.source_ip.clone(),
            });
        }
    }

    fn replicate(&mut self, version: &Version) {
        if replicates(&self.scope.context.replication, self.scope.key, version)
            && let Some(held) = self.head.versions.iter_mut().find(|held| held.serial == version.serial)
        {
            held.extension.is_replicated = true;
            self.add_range(version.serial, version.serial);
        }
    }

    /// Queues the version in force, which the destination may have expired. The serial 0 stands for the record alone.
    fn mirror(&mut self) {
        match self.head.version_by_serial(self.head.current_record().serial).cloned() {
            Some(version) => self.replicate(&version),
            None => self.add_range(0, 0),
        }
    }

    fn add_range(&mut self, newest: u128, oldest: u128) {
        self.sequencer += 1;
        self.head.outbox.add_range(PendingRange {
            id: self.sequencer,
            newest,
            oldest,
            since_ms: self.scope.now_ms,
        });
    }
}
