//! The preconditions of writes.

use super::operations::Rejection;
use crate::Version;
use rondel_core::wire;

/// What a write requires of the version that it replaces or deletes. The conditions are evaluated atomically with the
/// write. ETags have no quotes, and `*` matches any object.
#[wire(released = none)]
#[derive(PartialEq, Eq, Default)]
pub struct Conditions {
    /// The object must exist, and have this ETag.
    pub if_match: Option<String>,
    /// No object with this ETag may exist.
    pub if_none_match: Option<String>,
    /// The object must have this size.
    pub size: Option<u64>,
    /// The version must have been written in this second of Unix time.
    pub modified_s: Option<u64>,
}

impl Conditions {
    /// Checks the conditions of a put against the key's latest version.
    pub(crate) fn check_put(&self, latest: Option<&Version>) -> Result<(), Rejection> {
        match latest.filter(|version| version.object.is_some()) {
            Some(version) => self.check(version),
            None if self.if_match.is_some() => Err(Rejection::NoSuchKey),
            None => Ok(()),
        }
    }

    /// Checks the conditions of a delete. Deleting a version that does not exist always succeeds.
    pub(crate) fn check_delete(&self, target: Option<&Version>) -> Result<(), Rejection> {
        target.map_or(Ok(()), |version| self.check(version))
    }

    fn check(&self, version: &Version) -> Result<(), Rejection> {
        let object = version.object.as_ref();
        let matches = |etag: &String| object.is_some_and(|object| etag == "*" || *etag == object.etag);
        let holds = self.if_match.as_ref().is_none_or(matches)
            && !self.if_none_match.as_ref().is_some_and(matches)
            && self.size.is_none_or(|size| object.map_or(0, |object| object.size) == size)
            && self.modified_s.is_none_or(|second| version.modified_ms / 1_000 == second);
        if holds { Ok(()) } else { Err(Rejection::PreconditionFailed) }
    }
}
