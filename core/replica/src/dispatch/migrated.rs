//! Schema migration status: whether all rows of a service have the current schema version. Until they do, their digests
//! can't be compared with other owners'.

use crate::vnode::ErasedService;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Sentinel for a service whose rows have several schema versions.
const MIXED: usize = usize::MAX;

/// For each service, the index of the schema version that all its rows have.
pub struct Migrated {
    rows: Vec<AtomicUsize>,
    /// Like `rows`, but set only once the data directory no longer lists other schema versions.
    book: Vec<AtomicUsize>,
}

impl Migrated {
    pub(super) fn new(services: &[ErasedService]) -> Self {
        let homes = services.iter().filter(|service| !service.is_former());
        let written = || homes.clone().map(|service| AtomicUsize::new(service.written.unwrap_or(MIXED)));
        Self { rows: written().collect(), book: written().collect() }
    }

    /// Whether all rows have the schema version of `service`, which must be the one in use.
    pub fn is_whole(&self, services: &[ErasedService], service: usize) -> bool {
        self.rows[services[service].home].load(Ordering::Acquire) == service
    }

    /// Whether a later release may drop all schema versions but that of `service`, which must be the one in use.
    pub fn has_forgotten(&self, services: &[ErasedService], service: usize) -> bool {
        self.book[services[service].home].load(Ordering::Acquire) == service
    }

    /// Records that all rows have the schema version of `service`.
    pub fn note(&self, services: &[ErasedService], service: usize) {
        self.rows[services[service].home].store(service, Ordering::Release);
    }

    pub fn note_forgotten(&self, services: &[ErasedService], service: usize) {
        self.book[services[service].home].store(service, Ordering::Release);
    }
}
