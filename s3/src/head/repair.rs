//! The head's part in the repair of damaged objects.
//!
//! A repair points a version at a new upload with the same bytes. It can't rewrite the lost chunks, which may have tombstones.

use super::{Failure, Head, Scope};
use crate::{Object, encryption::WrappedKey};

impl Head {
    pub(super) fn repair(
        &mut self,
        serial: u128,
        mut object: Object,
        data_key: Option<WrappedKey>,
        replaces: bool,
        scope: &Scope<'_>,
    ) -> Result<(), Failure> {
        let mut version = self.version_by_serial(serial).ok_or(Failure::Conflict)?.clone();
        if version.object.as_ref().is_none_or(|held| held.etag != object.etag) {
            scope.context.check_removal(&version)?;
        }
        if let Some(upload) = object.content.upload() {
            self.close_upload(upload)?;
        }

        if let Some(held) = version.object.take().filter(|_| !replaces) {
            object.attributes = held.attributes;
        }
        version.object = Some(object);
        version.extension.data_key = data_key;

        self.remove_versions(scope.now_ms, |held| held.serial == serial);
        self.insert_version(version, scope.now_ms);
        Ok(())
    }
}
