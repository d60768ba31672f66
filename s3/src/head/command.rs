//! The message that changes a head, and the steps that all its commands share.
//!
//! The key's coordinator moves the versions that the sender has read from pages into the head, applies the command, updates
//! the current record, checks that no locked version is gone, and records the difference in the outbox. A failure discards all of that.

use super::{
    Change, HEAD_BYTES_MAX, Head, HeadKey, LockChange, OutboxChange, PageSwap, Recall, ReplicationStep,
    SavedLock, Source, StateUpdate, Subscription, current::CommandTraits, effects::Cause, lock::Authority,
    operations::Rejection,
};
use crate::{
    Attributes, EventKind, LifecycleRule, Object, ReplicationRule, Upload, UploadId, Version, VersionId,
    encryption::WrappedKey,
    lifecycle,
    object::{Content, EXPIRY_NONCE, Extension},
};
use rondel_core::{
    message,
    proto::{Msg, Wire as _},
    register::{Alter, Draft},
    vnode::Refusal,
    wire,
};

#[message(id = 4, reply = Reply, released = none)]
pub(super) struct Execute {
    pub(super) command: Command,
    pub(super) context: Context,
    pub(super) recalls: Vec<Recall>,
    /// The random part of a new version's serial.
    pub(super) nonce: u64,
}

#[wire(released = none)]
pub(crate) enum Command {
    /// A change of the first schema. The version or upload that it adds gets the extension.
    Change(Change, Extension),
    Lock {
        id: Option<VersionId>,
        change: LockChange,
    },
    Update(StateUpdate),
    RestoreLock(SavedLock),
    /// Replaces the data of a version, with `replaces` also its attributes, and closes the new data's upload.
    Repair {
        serial: u128,
        object: Object,
        replaces: bool,
        data_key: Option<WrappedKey>,
    },
    /// Adds a version that an accepted loss has dropped, or gives the held one its later state.
    Salvage(Version),
    /// Applies the rules for noncurrent versions to those with at most this serial.
    ExpireThrough(u128, Vec<LifecycleRule>),
    /// Opens the upload of a page, which is exempt from the head's limits.
    OpenPage(UploadId),
    SwapPages(PageSwap),
    /// Replaces the first key of each pair with the second.
    Rewrap(Vec<(WrappedKey, WrappedKey)>),
    Outbox(OutboxChange),
}

/// What a command needs to know of its bucket and its request. With the default no lock ends, and nothing is delivered.
#[wire(released = none)]
#[derive(PartialEq, Eq, Default)]
pub(crate) struct Context {
    /// A time that the clocks of all members have reached, in Unix milliseconds.
    pub(crate) clock_ms: u64,
    pub(crate) authority: Authority,
    /// The replication rules whose prefix the key has.
    pub(crate) replication: Vec<ReplicationRule>,
    pub(crate) subscriptions: Vec<Subscription>,
    pub(crate) created_by: EventKind,
    pub(crate) principal: String,
    pub(crate) source_ip: String,
    /// Whether the key's destination gets its current record.
    pub(crate) mirrors_deletes: bool,
    pub(crate) step: ReplicationStep,
}

/// The inputs of one application of a command.
pub(crate) struct Scope<'a> {
    pub(crate) key: &'a str,
    pub(crate) context: &'a Context,
    /// The coordinator's time, in Unix milliseconds.
    pub(crate) now_ms: u64,
    /// The time that has certainly passed, by which lifecycle rules apply.
    pub(crate) passed_ms: u64,
    pub(crate) nonce: u64,
    /// Whether all members can read the third schema of heads.
    pub(crate) may_store_record: bool,
}

#[wire(released = none)]
pub(super) struct Reply {
    pub(super) outcome: Outcome,
    /// The [longest list](Head::longest_list) of the changed head.
    pub(super) longest_list: u64,
    pub(super) dropped_events: u64,
}

/// The result of a command.
#[wire(released = none)]
#[expect(clippy::large_enum_variant, reason = "most commands return a version")]
pub(crate) enum Outcome {
    Done,
    /// The version that was added, removed or annotated. It has no inline data.
    Version(Version),
    /// The sequence number of a new part, and the key of its upload.
    Part {
        sequence: u64,
        data_key: Option<WrappedKey>,
    },
    Failed(Failure),
}

#[wire(released = none)]
pub(crate) enum Failure {
    Rejected(Rejection),
    /// Object lock forbids the command, for this reason.
    Locked(String),
    /// The command needs versions of a page that the sender has not read.
    NeedsRecall,
    /// The head has changed since the sender read it.
    Conflict,
}

impl From<Rejection> for Failure {
    fn from(rejection: Rejection) -> Self {
        Self::Rejected(rejection)
    }
}

impl From<Outcome> for Reply {
    fn from(outcome: Outcome) -> Self {
        Self { outcome, longest_list: 0, dropped_events: 0 }
    }
}

impl Outcome {
    pub(super) fn of(version: &Version) -> Self {
        let mut version = version.clone();
        if let Some(Object { content: Content::Inline(bytes), .. }) = &mut version.object {
            bytes.clear();
        }
        Self::Version(version)
    }

    pub(crate) fn version(self) -> Option<Version> {
        if let Self::Version(version) = self { Some(version) } else { None }
    }
}

impl From<Change> for Command {
    fn from(change: Change) -> Self {
        Self::Change(change, Extension::default())
    }
}

impl Command {
    /// Returns a command without an effect of its own, for a [`ReplicationStep`].
    pub(crate) fn nothing() -> Self {
        Self::Outbox(OutboxChange::Replicated(Vec::new()))
    }

    /// Whether the command is admitted on a full disk.
    pub(super) fn frees_room(&self) -> bool {
        match self {
            Self::Change(change, _) => change.frees_room(),
            Self::Outbox(change) => !matches!(change, OutboxChange::Resync),
            // A full disk must neither let a retention run out, nor keep a hold in place.
            Self::Lock { .. } | Self::ExpireThrough(..) | Self::SwapPages(_) => true,
            Self::Update(_)
            | Self::RestoreLock(_)
            | Self::Repair { .. }
            | Self::Salvage(_)
            | Self::OpenPage(_)
            | Self::Rewrap(_) => false,
        }
    }

    /// Returns the serial of the version that the command names.
    pub(super) fn subject(&self) -> Option<u128> {
        match self {
            Self::Change(Change::Delete { id, .. } | Change::Annotate { id, .. }, _)
            | Self::Lock { id, .. } => id.and_then(VersionId::serial),
            Self::Change(Change::Commit(new), _) => match new.source {
                Source::Version(serial, _) => Some(serial),
                Source::Object(_) => None,
            },
            Self::Change(Change::Restore { version, .. }, _) => Some(version.serial),
            Self::Update(StateUpdate { serial, .. })
            | Self::RestoreLock(SavedLock { serial, .. })
            | Self::Repair { serial, .. }
            | Self::Salvage(Version { serial, .. }) => Some(*serial),
            _ => None,
        }
    }
}

impl Alter<Head> for Execute {
    fn alter(message: &Msg<Self>, draft: &mut Draft<'_, Head>) -> Result<Reply, Refusal> {
        let head = draft.value().map(Msg::to_owned).unwrap_or_default();
        message.to_owned().run(head, draft, true)
    }
}

impl Execute {
    /// Returns the serials of the versions that must be in the head, if the key has them.
    pub(super) fn subjects(&self) -> [Option<u128>; 3] {
        let subject = self.command.subject();
        let candidate = self.context.step.candidate(subject);
        [subject, candidate, candidate.map(|serial| serial | EXPIRY_NONCE)]
    }

    pub(super) fn run(
        self,
        head: Head,
        draft: &mut Draft<'_, Head>,
        may_store_record: bool,
    ) -> Result<Reply, Refusal> {
        let key =
            HeadKey::decode(draft.key()).ok_or_else(|| Refusal::Because("the key is malformed".into()))?;
        let reply = self.try_run(key.key(), head, draft, may_store_record);
        Ok(reply.unwrap_or_else(|failure| Outcome::Failed(failure).into()))
    }

    fn try_run(
        self,
        key: &str,
        mut head: Head,
        draft: &mut Draft<'_, Head>,
        may_store_record: bool,
    ) -> Result<Reply, Failure> {
        let subjects = self.subjects();
        let Self { command, context, recalls, nonce } = self;
        let now_ms = draft.unix_ms();
        let scope =
            Scope { key, context: &context, now_ms, passed_ms: draft.passed_ms(), nonce, may_store_record };
        let may_grow = matches!(&command, Command::Change(change, _) if !change.frees_room());
        let only_moves = matches!(command, Command::SwapPages(_));
        let cause = Cause::of(&command, &context);
        let traits = CommandTraits::of(&command);

        head.recall(recalls, &subjects, now_ms)?;
        let before = head.clone();
        let mut outcome = head.execute(command, &scope)?;
        let mut is_decided = false;
        if !only_moves {
            is_decided = head.update_record(&before, &traits, &mut outcome, &scope)?;
            head.check_locks(&before, &context)?;
        }
        if !head.has_latest() {
            return Err(Failure::NeedsRecall);
        }

        let dropped_events =
            head.record_effects(&before, cause, &outcome, is_decided, &scope, draft.next_token());
        if head == before {
            return Ok(outcome.into());
        }

        // A head with one version and nothing else is always within the limit.
        let entries = head.versions.len() + head.uploads.len() + head.garbage.len();
        if may_grow && entries > 1 && exceeds_limit(&mut head) {
            let why = format!(
                "the metadata of the key's versions and uploads exceeds {HEAD_BYTES_MAX} bytes: delete some"
            );
            return Err(Rejection::Limit(why).into());
        }

        if head == Head::default() {
            draft.delete()
        } else {
            draft.set(&head)
        }
        Ok(Reply { outcome, longest_list: head.longest_list() as u64, dropped_events })
    }
}

impl Head {
    fn execute(&mut self, command: Command, scope: &Scope<'_>) -> Result<Outcome, Failure> {
        match command {
            Command::Change(change, extension) => return Ok(self.apply(change, extension, scope)?),
            Command::Lock { id, change } => return self.change_lock(id, change, scope),
            Command::Update(update) => self.update_state(update, scope.context)?,
            Command::RestoreLock(saved) => self.restore_lock(saved, scope.context),
            Command::Repair { serial, object, replaces, data_key } => {
                self.repair(serial, object, data_key, replaces, scope)?
            }
            Command::Salvage(version) => self.salvage_version(version, scope)?,
            Command::ExpireThrough(serial, rules) => {
                lifecycle::remove_noncurrent(self, &rules, serial, scope)
            }
            Command::OpenPage(id) => self.uploads.push(Upload {
                id,
                started_ms: scope.now_ms,
                attributes: Attributes::default(),
                is_multipart: false,
                parts_begun: 0,
                extension: Extension::default(),
            }),
            Command::SwapPages(swap) => self.swap_pages(swap, scope.now_ms)?,
            Command::Rewrap(replacements) => self.rewrap(&replacements),
            Command::Outbox(change) => self.change_outbox(change)?,
        }
        Ok(Outcome::Done)
    }

    fn rewrap(&mut self, replacements: &[(WrappedKey, WrappedKey)]) {
        let versions = self.versions.iter_mut().map(|version| &mut version.extension);
        let extensions = versions.chain(self.uploads.iter_mut().map(|upload| &mut upload.extension));
        for held in extensions.filter_map(|extension| extension.data_key.as_mut()) {
            if let Some((_, new)) = replacements.iter().find(|(old, _)| old == held) {
                held.clone_from(new);
            }
        }
    }
}

/// The outbox does not count. It has bounds of its own, and no client can empty it.
fn exceeds_limit(head: &mut Head) -> bool {
    let outbox = std::mem::take(&mut head.outbox);
    let bytes = head.encode().len();
    head.outbox = outbox;
    bytes > HEAD_BYTES_MAX
}
