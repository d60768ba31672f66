//! The changes of a head's versions and uploads. They run on the key's coordinator, and are pure.
//!
//! The types are part of the [first schema](v1), so a new operation must be a [`Command`](super::Command).

use super::{Conditions, Garbage, Head, Outcome, Scope, UPLOADS_MAX, VERSIONS_MAX, v1};
use crate::{
    Attributes, LifecycleRule, Object, Upload, UploadId, Version, VersionId, Versioning, lifecycle,
    object::{EXPIRY_NONCE, Extension},
};
use rondel_core::wire;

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
        version: v1::Version,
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
    /// Removes all uploads, because the bucket is deleted. Unless the head has pages, it also removes all unlocked versions.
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

#[wire(released = none)]
pub(crate) enum Rejection {
    NoSuchKey,
    NoSuchVersion,
    NoSuchUpload,
    PreconditionFailed,
    Limit(String),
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

impl Head {
    pub(super) fn apply(
        &mut self,
        change: Change,
        extension: Extension,
        scope: &Scope<'_>,
    ) -> Result<Outcome, Rejection> {
        let Scope { now_ms, nonce, context, .. } = *scope;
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
                    extension,
                });
            }
            Change::BeginPart(id) => {
                let upload = self.uploads.iter_mut().find(|upload| upload.id == id && upload.is_multipart);
                let upload = upload.ok_or(Rejection::NoSuchUpload)?;
                upload.parts_begun += 1;
                return Ok(Outcome::Part {
                    sequence: upload.parts_begun,
                    data_key: upload.extension.data_key.clone(),
                });
            }
            Change::Abort(id) => {
                self.upload(id).ok_or(Rejection::NoSuchUpload)?;
                self.abort_uploads(|upload| upload.id == id);
            }
            Change::Commit(new) => return self.commit(new, extension, now_ms, nonce),
            Change::Restore { version, replaces } => {
                let is_locked =
                    self.version(Some(VersionId::Null)).is_some_and(|held| context.protects(held));
                return self.restore(version.with(extension), replaces && !is_locked, now_ms);
            }
            Change::Delete { id, versioning, conditions } => {
                conditions.check_delete(self.version(id))?;
                return Ok(self.delete(id, versioning, now_ms, nonce));
            }
            Change::Annotate { id, tags, is_public } => {
                let version = self.object_version_mut(id)?;
                let attributes = &mut version.object.as_mut().ok_or(Rejection::NoSuchKey)?.attributes;
                attributes.is_public = is_public.unwrap_or(attributes.is_public);
                let changes_tags = tags.is_some();
                if let Some(tags) = tags {
                    attributes.tags = tags;
                }
                // A revision alone must not take the head out of the first schema.
                if !version.extension.is_empty() || !context.replication.is_empty() {
                    version.extension.revise(now_ms);
                }
                if changes_tags {
                    version.extension.tags_revision = version.extension.revision;
                }
                return Ok(Outcome::of(version));
            }
            Change::Expire { rules, versioning } => lifecycle::apply(self, &rules, versioning, scope),
            Change::AbortPutsBefore(ms) => {
                self.abort_uploads(|upload| !upload.is_multipart && upload.started_ms < ms)
            }
            Change::Purge => {
                if self.pages.is_empty() {
                    self.remove_versions(0, |version| !context.protects(version));
                }
                self.abort_uploads(|_| true);
            }
            Change::Forget(done) => self.garbage.retain(|garbage| {
                !done.iter().any(|done| {
                    (done.upload, done.is_released) == (garbage.upload, garbage.is_released)
                        && done.since_ms >= garbage.since_ms
                })
            }),
        }
        Ok(Outcome::Done)
    }

    /// Returns the version with this id, or the current one, unless it is a delete marker.
    pub(super) fn object_version_mut(&mut self, id: Option<VersionId>) -> Result<&mut Version, Rejection> {
        let missing = if id.is_some() { Rejection::NoSuchVersion } else { Rejection::NoSuchKey };
        let at = self.position(id).ok_or(missing)?;
        let version = &mut self.versions[at];
        if version.object.is_some() { Ok(version) } else { Err(Rejection::NoSuchKey) }
    }

    /// Returns the version that an earlier attempt of this client request has written.
    fn version_of_request(&self, request: Option<u64>) -> Option<&Version> {
        self.versions.iter().find(|version| request.is_some() && version.request == request)
    }

    fn commit(
        &mut self,
        new: NewVersion,
        mut extension: Extension,
        now_ms: u64,
        nonce: u64,
    ) -> Result<Outcome, Rejection> {
        let NewVersion { source, versioning, conditions, request } = new;
        let (object, upload) = match source {
            Source::Object(object) => {
                let upload = object.content.upload();
                if let Some(open) = upload.and_then(|id| self.upload(id)).filter(|open| open.is_multipart) {
                    extension.data_key.clone_from(&open.extension.data_key);
                }
                (object, upload)
            }
            Source::Version(serial, attributes) => {
                let source = self.version_by_serial(serial).ok_or(Rejection::NoSuchVersion)?;
                let object = source.object.clone().ok_or(Rejection::NoSuchVersion)?;
                extension.data_key.clone_from(&source.extension.data_key);
                (Object { attributes, ..object }, None)
            }
        };
        if let Some(id) = upload.filter(|id| self.upload(*id).is_none()) {
            return self.version_of_upload(id).map(Outcome::of).ok_or(Rejection::NoSuchUpload);
        }
        let is_same = |version: &&Version| {
            version.extension.data_key.is_some() == extension.data_key.is_some()
                && version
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
        let version =
            Version { request, object: Some(object), extension, ..self.next_version(now_ms, nonce, is_null) };
        self.record = None;
        self.add(version, now_ms)
    }

    fn restore(&mut self, version: Version, replaces: bool, now_ms: u64) -> Result<Outcome, Rejection> {
        if version.upload().is_some_and(|id| self.upload(id).is_none()) {
            return Err(Rejection::NoSuchUpload);
        }
        if self.keeps_instead_of(version.serial, version.is_null, replaces) {
            self.abort_uploads(|open| Some(open.id) == version.upload());
            return Ok(Outcome::Done);
        }

        // The object that this restore has written now has its marker. If a client undoes that delete, it is live.
        if version.object.is_none()
            && let Some(latest) = self.position(None).map(|at| &mut self.versions[at])
            && latest.serial < version.serial
        {
            latest.request.take_if(|request| Some(*request) == version.request);
        }
        self.add(version, now_ms)
    }

    /// Whether a restore must skip a version, because the key has it or has another null version.
    fn keeps_instead_of(&self, serial: u128, is_null: bool, replaces: bool) -> bool {
        self.versions.iter().any(|held| held.serial == serial || is_null && held.is_null && !replaces)
    }

    /// Adds a version, and closes its upload if that is open.
    pub(super) fn add(&mut self, version: Version, now_ms: u64) -> Result<Outcome, Rejection> {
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

    /// Deletes the latest object for a lifecycle rule.
    pub(crate) fn expire_latest(&mut self, versioning: Versioning, now_ms: u64, nonce: u64) {
        let serial = self.version(None).map(|latest| latest.serial | EXPIRY_NONCE);
        match serial
            .filter(|serial| versioning == Versioning::Enabled && self.version_by_serial(*serial).is_none())
        {
            Some(serial) => {
                self.insert_version(Version { serial, ..self.next_version(now_ms, nonce, false) }, now_ms)
            }
            None => _ = self.delete(None, versioning, now_ms, nonce),
        }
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
        self.record = None;
        self.insert_version(marker, now_ms);
        outcome
    }
}
