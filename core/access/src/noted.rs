//! Permissive mode's record of requests that enforcing mode would refuse.

use crate::{
    grants::Target,
    permission::{On, Permission},
};
use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    net::IpAddr,
    time::{Duration, Instant},
};

/// The most kinds of requests that are recorded. Beyond that, the older half is dropped.
const NOTES_MAX: usize = 1_000;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Kind {
    from: Option<IpAddr>,
    user: Option<String>,
    permission: Permission,
    on: Target,
}

/// A kind of request that enforcing mode would refuse.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WouldRefuse {
    /// The client's address.
    pub from: Option<IpAddr>,
    /// The user; `None` for a guest.
    pub user: Option<String>,
    /// The missing permission.
    pub permission: Permission,
    /// What the permission is needed for.
    pub on: Target,
    /// The time since the last such request.
    pub last: Duration,
}

/// The recorded kinds of requests, each with the time of the last one.
#[derive(Default)]
pub(crate) struct RequestKindLog(Mutex<BTreeMap<Kind, Instant>>);

impl RequestKindLog {
    pub(crate) fn note(
        &self,
        now: Instant,
        from: Option<IpAddr>,
        user: Option<&str>,
        permission: Permission,
        on: On<'_>,
    ) {
        let kind = Kind { from, user: user.map(str::to_owned), permission, on: on.into() };
        let mut notes = self.0.lock();
        if let Some(last) = notes.get_mut(&kind) {
            *last = now;
            return;
        }
        if notes.len() >= NOTES_MAX {
            let mut times: Vec<Instant> = notes.values().copied().collect();
            times.sort_unstable();
            let middle = times[times.len() / 2];
            notes.retain(|_, last| *last > middle);
        }
        // A slice would pin the whole request in memory.
        notes.insert(Kind { on: kind.on.detached(), ..kind }, now);
    }

    /// Returns the recent kinds of requests, newest first.
    pub(crate) fn all(&self, now: Instant) -> Vec<WouldRefuse> {
        let notes = self.0.lock();
        let told = |(kind, last): (&Kind, &Instant)| {
            let Kind { from, user, permission, on } = kind.clone();
            WouldRefuse { from, user, permission, on, last: now.saturating_duration_since(*last) }
        };
        let mut all: Vec<WouldRefuse> = notes.iter().map(told).collect();
        all.sort_by_key(|request| request.last);
        all
    }

    pub(crate) fn clear(&self) {
        self.0.lock().clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use rondel_buckets::Bucket;

    #[test]
    #[expect(clippy::disallowed_methods, reason = "any time will do")]
    fn a_note_does_not_keep_the_request_that_it_is_of() {
        let request = Bytes::from(vec![b'x'; 1 << 20]);
        let (noted, now) = (RequestKindLog::default(), Instant::now());
        let bucket = Bucket::typed(request.slice(..1), request.slice(1..3)).unwrap();
        noted.note(now, None, None, Permission::Get, On::Bucket(&bucket));
        noted.note(now, None, None, Permission::Get, On::Bucket(&bucket));
        assert_eq!(noted.all(now).len(), 1);
        drop(bucket);
        assert!(request.is_unique());
    }
}
