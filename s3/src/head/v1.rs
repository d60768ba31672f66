//! The first schema of heads, and its messages. Its types must never change.
//!
//! A head that needs no later field is stored in this schema, and nodes send these messages until the cluster excludes
//! earlier releases. So those releases serve S3 beside this one.
//!
//! A coordinator refuses such a message for a head of a later schema, and the sender repeats it in that. Otherwise a
//! node that has not heard of the new format could add a plain part to an encrypted upload.

use super::{Change, Command, Context, Garbage, command::Execute, operations};
use crate::{Attributes, Object, UploadId, object::Extension};
use rondel_core::{
    message,
    proto::Msg,
    register::{Alter, Draft},
    vnode::Refusal,
    wire,
};

/// The refusal of a message of this schema for a head of the later one.
pub(super) const OUTDATED: &str = "the head has a later schema than the request";

#[wire(released = none)]
pub(crate) struct Head {
    versions: Vec<Version>,
    uploads: Vec<Upload>,
    garbage: Vec<Garbage>,
}

#[wire(released = none)]
pub(crate) struct Version {
    pub(crate) serial: u128,
    pub(crate) is_null: bool,
    pub(crate) request: Option<u64>,
    pub(crate) modified_ms: u64,
    pub(crate) object: Option<Object>,
}

#[wire(released = none)]
struct Upload {
    id: UploadId,
    started_ms: u64,
    attributes: Attributes,
    is_multipart: bool,
    parts_begun: u64,
}

/// Applies a change to a head.
#[message(id = 1, reply = Outcome, released = none)]
pub(super) struct Edit {
    pub(super) change: Change,
    /// The random part of a new version's serial.
    pub(super) nonce: u64,
}

/// As [`Command::Repair`]. Replies `false` if the version or the new data's upload is gone.
#[message(id = 2, reply = bool, released = none)]
pub(super) struct Repair {
    pub(super) serial: u128,
    pub(super) object: Object,
    pub(super) replaces: bool,
}

#[wire(released = none)]
#[expect(clippy::large_enum_variant, reason = "most changes return a version")]
pub(super) enum Outcome {
    Done,
    Version(Version),
    Sequence(u64),
    Rejected(operations::Rejection),
}

impl Alter<super::Head> for Edit {
    fn alter(edit: &Msg<Self>, draft: &mut Draft<'_, super::Head>) -> Result<Outcome, Refusal> {
        let Self { change, nonce } = edit.to_owned();
        match execute(change.into(), nonce, draft)? {
            super::Outcome::Done => Ok(Outcome::Done),
            super::Outcome::Version(version) => Ok(Outcome::Version(version.into())),
            super::Outcome::Part { sequence, .. } => Ok(Outcome::Sequence(sequence)),
            super::Outcome::Failed(super::Failure::Rejected(rejection)) => Ok(Outcome::Rejected(rejection)),
            super::Outcome::Failed(_) => Err(Refusal::Because(OUTDATED.into())),
        }
    }
}

impl Alter<super::Head> for Repair {
    fn alter(repair: &Msg<Self>, draft: &mut Draft<'_, super::Head>) -> Result<bool, Refusal> {
        let Self { serial, object, replaces } = repair.to_owned();
        let outcome = execute(Command::Repair { serial, object, replaces, data_key: None }, 0, draft)?;
        Ok(!matches!(outcome, super::Outcome::Failed(_)))
    }
}

fn execute(
    command: Command,
    nonce: u64,
    draft: &mut Draft<'_, super::Head>,
) -> Result<super::Outcome, Refusal> {
    let head: super::Head = draft.value().map(Msg::to_owned).unwrap_or_default();
    if !head.fits_first_schema() {
        return Err(Refusal::Because(OUTDATED.into()));
    }

    let message = Execute { command, context: Context::default(), recalls: Vec::new(), nonce };
    Ok(message.run(head, draft, false)?.outcome)
}

impl super::Head {
    pub(super) fn fits_first_schema(&self) -> bool {
        self.fits_second_schema()
            && self.pages.is_empty()
            && self.outbox.is_empty()
            && self.versions.iter().all(|version| version.extension.is_empty())
            && self.uploads.iter().all(|upload| upload.extension.is_empty())
    }

    pub(super) fn to_first_schema(&self) -> Option<Head> {
        let upload = |crate::Upload { id, started_ms, attributes, is_multipart, parts_begun, .. }| Upload {
            id,
            started_ms,
            attributes,
            is_multipart,
            parts_begun,
        };
        self.fits_first_schema().then(|| Head {
            versions: self.versions.iter().cloned().map(Version::from).collect(),
            uploads: self.uploads.iter().cloned().map(upload).collect(),
            garbage: self.garbage.clone(),
        })
    }
}

impl From<Head> for super::Head {
    fn from(head: Head) -> Self {
        let upload = |Upload { id, started_ms, attributes, is_multipart, parts_begun }| crate::Upload {
            id,
            started_ms,
            attributes,
            is_multipart,
            parts_begun,
            extension: Extension::default(),
        };
        Self {
            versions: head.versions.into_iter().map(|version| version.with(Extension::default())).collect(),
            uploads: head.uploads.into_iter().map(upload).collect(),
            garbage: head.garbage,
            ..Self::default()
        }
    }
}

impl Version {
    pub(super) fn with(self, extension: Extension) -> crate::Version {
        let Self { serial, is_null, request, modified_ms, object } = self;
        crate::Version { serial, is_null, request, modified_ms, object, extension }
    }
}

impl From<crate::Version> for Version {
    fn from(crate::Version { serial, is_null, request, modified_ms, object, .. }: crate::Version) -> Self {
        Self { serial, is_null, request, modified_ms, object }
    }
}

impl From<Outcome> for super::Outcome {
    fn from(outcome: Outcome) -> Self {
        match outcome {
            Outcome::Done => Self::Done,
            Outcome::Version(version) => Self::Version(version.with(Extension::default())),
            Outcome::Sequence(sequence) => Self::Part { sequence, data_key: None },
            Outcome::Rejected(rejection) => Self::Failed(rejection.into()),
        }
    }
}
