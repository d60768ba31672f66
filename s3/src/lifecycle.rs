//! Lifecycle rules: the expiry of objects, noncurrent versions, delete markers and uploads.

use crate::{
    Object, Version, Versioning,
    head::{Head, Page, Scope},
};
use rondel_core::wire;

pub(crate) const DAY_MS: u64 = 86_400_000;

/// When the latest version of a key expires.
#[wire(released = none)]
#[derive(Copy, PartialEq, Eq)]
pub enum Expiry {
    /// At the first midnight UTC that is at least this many days after the write.
    Days(u32),
    /// At this time, in Unix milliseconds.
    Date(u64),
}

/// An enabled lifecycle rule: a filter, and the actions on the keys that pass it.
#[wire(released = none)]
#[derive(PartialEq, Eq, Default)]
pub struct LifecycleRule {
    /// The rule's name.
    pub id: String,
    /// Keys must start with this.
    pub prefix: String,
    /// Objects must have all of these tags.
    pub tags: Vec<(String, String)>,
    /// Objects must be larger than this.
    pub size_above: Option<u64>,
    /// Objects must be smaller than this.
    pub size_below: Option<u64>,
    /// Deletes the key as a request without a version id does. It also removes expired delete markers of that age.
    pub expiry: Option<Expiry>,
    /// Removes a delete marker that is the key's only version.
    pub removes_expired_markers: bool,
    /// Removes versions this many days after a newer one was written.
    pub noncurrent_days: Option<u32>,
    /// Exempts this many of the newest noncurrent versions.
    pub noncurrent_kept: u32,
    /// Aborts multipart uploads this many days after they began.
    pub abort_days: Option<u32>,
}

impl LifecycleRule {
    /// Returns when this rule expires a key's latest version, in Unix milliseconds. `object` is `None` for a delete marker.
    #[must_use]
    pub fn expires_ms(&self, key: &str, object: Option<&Object>, modified_ms: u64) -> Option<u64> {
        match self.expiry.filter(|_| self.selects(key, object))? {
            Expiry::Days(days) => Some(days_after(modified_ms, days)),
            Expiry::Date(ms) => Some(ms),
        }
    }

    /// Returns when this rule aborts a multipart upload, in Unix milliseconds.
    #[must_use]
    pub fn aborts_ms(&self, key: &str, started_ms: u64) -> Option<u64> {
        self.abort_days.filter(|_| key.starts_with(&self.prefix)).map(|days| days_after(started_ms, days))
    }

    fn selects(&self, key: &str, object: Option<&Object>) -> bool {
        let size = object.map_or(0, |object| object.size);
        key.starts_with(&self.prefix)
            && self.tags.iter().all(|tag| object.is_some_and(|object| object.attributes.tags.contains(tag)))
            && self.size_above.is_none_or(|bound| size > bound)
            && self.size_below.is_none_or(|bound| size < bound)
    }
}

fn days_after(ms: u64, days: u32) -> u64 {
    (ms + u64::from(days) * DAY_MS).next_multiple_of(DAY_MS)
}

/// Applies all rules that are due to a head.
pub(crate) fn apply(head: &mut Head, rules: &[LifecycleRule], versioning: Versioning, scope: &Scope<'_>) {
    let Scope { key, now_ms, nonce, .. } = *scope;
    let is_due = |at: Option<u64>| at.is_some_and(|at| at <= scope.passed_ms);
    for rule in rules {
        head.abort_uploads(|upload| upload.is_multipart && is_due(rule.aborts_ms(key, upload.started_ms)));
        remove_noncurrent(head, std::slice::from_ref(rule), u128::MAX, scope);

        let Some(latest) = head.version(None) else { continue };
        let has_expired = is_due(rule.expires_ms(key, latest.object.as_ref(), latest.modified_ms));
        if latest.object.is_some() {
            if has_expired {
                head.expire_latest(versioning, now_ms, nonce);
            }
        } else if head.versions.len() == 1
            && head.pages.is_empty()
            && !is_exempt(head, latest, scope)
            && (has_expired || rule.removes_expired_markers && rule.selects(key, None))
        {
            head.remove_versions(now_ms, |_| true);
        }
    }
}

/// Removes the expired noncurrent versions in a head that have at most the serial `through`.
///
/// Versions in pages can make one in the head older than it seems here, but never younger.
pub(crate) fn remove_noncurrent(head: &mut Head, rules: &[LifecycleRule], through: u128, scope: &Scope<'_>) {
    // Versions above the current one are set aside, and the other cluster may have deleted them by mistake.
    let record = head.current_record();
    let current = head.version(None);
    let current_serial = current.map_or(record.serial, Version::serial);
    let mut successor_ms = current.map_or(record.modified_ms, |current| current.modified_ms);

    let mut expired = Vec::new();
    let noncurrent = head.versions.iter().filter(|version| version.serial < current_serial);
    for (newer_noncurrent, version) in noncurrent.enumerate() {
        let newer_pages = head.pages.iter().take_while(|page| page.oldest > version.serial);
        let noncurrent_pages = newer_pages.filter(|page| page.newest < current_serial);
        let rank = newer_noncurrent + noncurrent_pages.map(Page::live_count).sum::<usize>();
        let expires = |rule: &LifecycleRule| {
            rank >= rule.noncurrent_kept as usize
                && rule.selects(scope.key, version.object.as_ref())
                && rule.noncurrent_days.is_some_and(|days| days_after(successor_ms, days) <= scope.passed_ms)
        };
        // A rule's marker stays current when its object is set aside.
        let is_spared =
            is_exempt(head, version, scope) || version.object.is_some() && record.sets_aside(version.serial);
        if version.serial <= through && rules.iter().any(expires) && !is_spared {
            expired.push(version.serial);
        }
        successor_ms = version.modified_ms;
    }
    head.remove_versions(scope.now_ms, |version| expired.contains(&version.serial));
}

/// Whether a version is locked, or waits for replication.
fn is_exempt(head: &Head, version: &Version, scope: &Scope<'_>) -> bool {
    scope.context.protects(version)
        || !scope.context.replication.is_empty() && head.outbox.awaits_replication(version.serial)
}
