//! The atomic changes of a head. They run on the key's coordinator, and are pure.

use super::{Conditions, Garbage, HEAD_BYTES_MAX, Head, HeadKey, UPLOADS_MAX, VERSIONS_MAX};
use crate::{
    Attributes, Error, LifecycleRule, Object, Upload, UploadId, Version, VersionId, Versioning, lifecycle,
    object::Content,
};
use rondel_core::{
    message,
    proto::{Msg, Wire as _},
    register::{Alter, Draft},
    vnode::Refusal,
    wire,
};

/// Applies a change to a head.
#[message(id = 1, reply = Outcome, released = none)]
pub(crate) struct Edit {
    pub(super) change: Change,
    /// The random part of a new version's serial.
    pub(super) nonce: u64,
}

#[wire(released = none)]
pub(crate) enum Change {
    /// Opens an upload. It must be sent only once, so that a closed upload never opens again. With `conditions` it is a
    /// plain put, which fails early if they don't hold.
    Open {
        id: UploadId,
        attributes: Attributes,
        conditions: Option<Conditions>,
        request: Option<u64>,
    },
    /// Draws the sequence number of a part.
    BeginPart(UploadId),
    Abort(UploadId),
    /// Adds a version. If its data is in an upload, the upload must be open, and is closed.
    Commit(NewVersion),
    /// Adds a version of a backup, unless the key has it. It replaces another null version only if `replaces` is set.
    Restore {
        version: Version,
        replaces: bool,
    },
    /// Removes a version. Without an id it acts as `versioning` requires.
    Delete {
        id: Option<VersionId>,
        versioning: Versioning,
        conditions: Conditions,
    },
    /// Changes the attributes that don't make a new version.
    Annotate {
        id: Option<VersionId>,
        tags: Option<Vec<(String, String)>>,
        is_public: Option<bool>,
    },
    /// Applies lifecycle rules.
    Expire {
        rules: Vec<LifecycleRule>,
        versioning: Versioning,
    },
    /// Aborts the plain puts that began before this time.
    AbortPutsBefore(u64),
    /// Removes all versions and uploads, because the bucket is deleted.
    Purge,
    /// Removes garbage entries whose chunks have been deleted.
    Forget(Vec<Garbage>),
}

#[wire(released = none)]
pub(crate) struct NewVersion {
    pub(crate) source: Source,
    pub(crate) versioning: Versioning,
    pub(crate) conditions: Conditions,
    pub(crate) request: Option<u64>,
}

#[wire(released = none)]
pub(crate) enum Source {
    Object(Object),
    /// The data of the version with this serial, under new attributes.
    Version(u128, Attributes),
}

/// The result of a change.
#[wire(released = none)]
#[expect(clippy::large_enum_variant, reason = "most changes return a version")]
pub(crate) enum Outcome {
    Done,
    /// The version that was added, removed or annotated. It has no inline data.
    Version(Version),
    Sequence(u64),
    Rejected(Rejection),
}

#[wire(released = none)]
pub(crate) enum Rejection {
    NoSuchKey,
    NoSuchVersion,
    NoSuchUpload,
    PreconditionFailed,
    Limit(String),
}

impl Outcome {
    fn of(version: &Version) -> Self {
        let mut version = version.clone();
        if let Some(Object { content: Content::Inline(bytes), .. }) = &mut version.object {
            bytes.clear();
        }
        Self::Version(version)
    }

    pub(super) fn checked(self) -> Result<Self, Error> {
        let Self::Rejected(rejection) = self else { return Ok(self) };
        Err(match rejection {
            Rejection::NoSuchKey => Error::NoSuchKey,
            Rejection::NoSuchVersion => Error::NoSuchVersion,
            Rejection::NoSuchUpload => Error::NoSuchUpload,
            Rejection::PreconditionFailed => Error::PreconditionFailed,
            Rejection::Limit(why) => Error::Invalid(why),
        })
    }

    pub(crate) fn version(self) -> Option<Version> {
        if let Self::Version(version) = self { Some(version) } else { None }
    }
}

impl Change {
    /// Whether the change is admitted on a full disk, and to a head of any size.
    pub(super) fn frees_room(&self) -> bool {
        match self {
            Self::Open { .. }
            | Self::BeginPart(_)
            | Self::Commit(_)
            | Self::Restore { .. }
            | Self::Annotate { .. } => false,
            Self::Abort(_)
            | Self::Delete { .. }
            | Self::Expire { .. }
            | Self::AbortPutsBefore(_)
            | Self::Purge
            | Self::Forget(_) => true,
        }
    }
}

impl Alter<Head> for Edit {
    fn alter(edit: &Msg<Self>, draft: &mut Draft<'_, Head>) -> Result<Outcome, Refusal> {
        let Self { change, nonce } = edit.to_owned();
        let key =
            HeadKey::decode(draft.key()).ok_or_else(|| Refusal::Because("the key is malformed".into()))?;
        let before: Head = draft.value().map(Msg::to_owned).unwrap_or_default();
        let (mut head, may_grow) = (before.clone(), !change.frees_room());
        let outcome = match head.apply(key.key(), change, draft.unix_ms(), nonce) {
            Ok(outcome) => outcome,
            Err(rejection) => return Ok(Outcome::Rejected(rejection)),
        };
        if head == before {
            return Ok(outcome);
        }
        // A head with one version and nothing else is always within the limit.
        let entries = head.versions.len() + head.uploads.len() + head.garbage.len();
        if may_grow && entries > 1 && head.encode().len() > HEAD_BYTES_MAX {
            return Ok(Outcome::Rejected(Rejection::Limit(format!(
                "the metadata of the key's versions and uploads exceeds {HEAD_BYTES_MAX} bytes: delete some"
            ))));
        }
        if entries == 0 {
            draft.delete()
        } else {
            draft.set(&head)
        }
        Ok(outcome)
    }
}

impl Head {
    fn apply(&mut self, key: &str, change: Change, now_ms: u64, nonce: u64) -> Result<Outcome, Rejection> {
        match change {
            Change::Open { id, attributes, conditions, request } => {
                if let Some(conditions) = &conditions
                    && self.version_of_request(request).is_none()
                {
                    conditions.check_put(self.version(None))?;
                }
                if self.uploads.len() >= UPLOADS_MAX {
                    return Err(Rejection::Limit(format!(
                        "the key has {UPLOADS_MAX} open uploads: abort some"
                    )));
                }
                let is_multipart = conditions.is_none();
                self.uploads.push(Upload {
                    id,
                    started_ms: now_ms,
                    attributes,
                    is_multipart,
                    parts_begun: 0,
                });
            }
            Change::BeginPart(id) => {
                let upload = self.uploads.iter_mut().find(|upload| upload.id == id && upload.is_multipart);
                let upload = upload.ok_or(Rejection::NoSuchUpload)?;
                upload.parts_begun += 1;
                return Ok(Outcome::Sequence(upload.parts_begun));
            }
            Change::Abort(id) => {
                self.upload(id).ok_or(Rejection::NoSuchUpload)?;
                self.abort_uploads(|upload| upload.id == id);
            }
            Change::Commit(new) => return self.commit(new, now_ms, nonce),
            Change::Restore { version, replaces } => return self.restore(version, replaces, now_ms),
            Change::Delete { id, versioning, conditions } => {
                conditions.check_delete(self.version(id))?;
                return Ok(self.delete(id, versioning, now_ms, nonce));
            }
            Change::Annotate { id, tags, is_public } => {
                let missing = if id.is_some() { Rejection::NoSuchVersion } else { Rejection::NoSuchKey };
                let version = self.versions.iter_mut().find(|version| id.is_none_or(|id| version.id() == id));
                let version = version.ok_or(missing)?;
                let attributes = &mut version.object.as_mut().ok_or(Rejection::NoSuchKey)?.attributes;
                attributes.is_public = is_public.unwrap_or(attributes.is_public);
                if let Some(tags) = tags {
                    attributes.tags = tags;
                }
                return Ok(Outcome::of(version));
            }
            Change::Expire { rules, versioning } => {
                lifecycle::apply(self, key, &rules, versioning, now_ms, nonce)
            }
            Change::AbortPutsBefore(ms) => {
                self.abort_uploads(|upload| !upload.is_multipart && upload.started_ms < ms)
            }
            Change::Purge => {
                self.remove_versions(0, |_| true);
                self.abort_uploads(|_| true);
            }
            Change::Forget(done) => self.garbage.retain(|garbage| {
                !done
                    .iter()
                    .any(|done| (done.upload, done.is_released) == (garbage.upload, garbage.is_released))
            }),
        }
        Ok(Outcome::Done)
    }

    /// Returns the version that an earlier attempt of this client request has written.
    fn version_of_request(&self, request: Option<u64>) -> Option<&Version> {
        self.versions.iter().find(|version| request.is_some() && version.request == request)
    }

    fn commit(&mut self, new: NewVersion, now_ms: u64, nonce: u64) -> Result<Outcome, Rejection> {
        let NewVersion { source, versioning, conditions, request } = new;
        let (object, upload) = match source {
            Source::Object(object) => {
                let upload = object.content.upload();
                (object, upload)
            }
            Source::Version(serial, attributes) => {
                let source = self.versions.iter().find(|version| version.serial == serial);
                let object =
                    source.and_then(|version| version.object.clone()).ok_or(Rejection::NoSuchVersion)?;
                (Object { attributes, ..object }, None)
            }
        };
        if let Some(id) = upload.filter(|id| self.upload(*id).is_none()) {
            return self.version_of_upload(id).map(Outcome::of).ok_or(Rejection::NoSuchUpload);
        }
        let is_same = |version: &&Version| {
            version
                .object
                .as_ref()
                .is_some_and(|held| held.etag == object.etag && held.attributes == object.attributes)
        };
        if let Some(earlier) = self.version_of_request(request).filter(is_same).map(Outcome::of) {
            self.abort_uploads(|open| Some(open.id) == upload);
            return Ok(earlier);
        }
        conditions.check_put(self.version(None))?;
        let is_null = versioning != Versioning::Enabled;
        self.add(
            Version { request, object: Some(object), ..self.next_version(now_ms, nonce, is_null) },
            now_ms,
        )
    }

    fn restore(&mut self, version: Version, replaces: bool, now_ms: u64) -> Result<Outcome, Rejection> {
        if version.upload().is_some_and(|id| self.upload(id).is_none()) {
            return Err(Rejection::NoSuchUpload);
        }
        if self.keeps_instead_of(version.serial, version.is_null, replaces) {
            self.abort_uploads(|open| Some(open.id) == version.upload());
            return Ok(Outcome::Done);
        }
        self.add(version, now_ms)
    }

    /// Whether a restore must skip a version, because the key has it or has another null version.
    pub(crate) fn keeps_instead_of(&self, serial: u128, is_null: bool, replaces: bool) -> bool {
        self.versions.iter().any(|held| held.serial == serial || is_null && held.is_null && !replaces)
    }

    /// Adds a version, and closes its upload if that is open.
    fn add(&mut self, version: Version, now_ms: u64) -> Result<Outcome, Rejection> {
        let closed = self.uploads.extract_if(.., |upload| Some(upload.id) == version.upload());
        let multipart = closed.filter(|upload| upload.is_multipart);
        self.garbage.extend(multipart.map(|upload| Garbage {
            upload: upload.id,
            is_released: false,
            since_ms: 0,
        }));
        let (outcome, count) = (Outcome::of(&version), self.versions.len());
        self.insert_version(version, now_ms);
        if self.versions.len() > count.max(VERSIONS_MAX) {
            return Err(Rejection::Limit(format!(
                "the key has {VERSIONS_MAX} versions: delete some, or add a lifecycle rule for noncurrent versions"
            )));
        }
        Ok(outcome)
    }

    /// Deletes a version or the key, and returns the removed version or the new delete marker.
    pub(crate) fn delete(
        &mut self,
        id: Option<VersionId>,
        versioning: Versioning,
        now_ms: u64,
        nonce: u64,
    ) -> Outcome {
        if let Some(id) = id.or((versioning == Versioning::Off).then_some(VersionId::Null)) {
            let outcome = self.version(Some(id)).map_or(Outcome::Done, Outcome::of);
            self.remove_versions(now_ms, |version| version.id() == id);
            return outcome;
        }
        // At the limit, a marker on top of a marker would only grow the head.
        if let Some(latest) = self.version(None).filter(|latest| latest.object.is_none())
            && self.versions.len() >= VERSIONS_MAX
        {
            return Outcome::of(latest);
        }
        let marker = self.next_version(now_ms, nonce, versioning == Versioning::Suspended);
        let outcome = Outcome::of(&marker);
        self.insert_version(marker, now_ms);
        outcome
    }
}
