//! Whether all rows of a service have the layout that is in use: else the digests that are noted beside them say nothing to
//! the other owners.

use crate::vnode::ErasedService;
use std::sync::atomic::{AtomicUsize, Ordering};

/// In place of the index of a service: its rows have several layouts.
const MIXED: usize = usize::MAX;

/// For each service the index of that whose items all its rows have.
pub(crate) struct Migrated {
    rows: Vec<AtomicUsize>,
    /// The same once the data directory remembers no others either.
    book: Vec<AtomicUsize>,
}

impl Migrated {
    pub(super) fn new(services: &[ErasedService]) -> Self {
        let homes = services.iter().filter(|service| !service.is_former());
        let written = || homes.clone().map(|service| AtomicUsize::new(service.written.unwrap_or(MIXED)));
        Self { rows: written().collect(), book: written().collect() }
    }

    /// Whether all rows have the items of this service, which is in use.
    pub(crate) fn is_whole(&self, services: &[ErasedService], service: usize) -> bool {
        self.rows[services[service].home].load(Ordering::Acquire) == service
    }

    /// Whether a later program need not know other layouts than that of this service, which is in use.
    pub(crate) fn has_forgotten(&self, services: &[ErasedService], service: usize) -> bool {
        self.book[services[service].home].load(Ordering::Acquire) == service
    }

    /// All of them have by now.
    pub(crate) fn note(&self, services: &[ErasedService], service: usize) {
        self.rows[services[service].home].store(service, Ordering::Release);
    }

    pub(crate) fn note_forgotten(&self, services: &[ErasedService], service: usize) {
        self.book[services[service].home].store(service, Ordering::Release);
    }
}
