//! The replication filter of a link: all data, or the parts that were named when the link was created; and of that, only what
//! the application allows to be replicated.

use super::Carries;
use std::sync::Arc;

/// How a key is replicated to linked clusters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Travels {
    /// Writes are replicated in real time.
    pub at_once: bool,
    /// The clusters compare the key, and each fetches what it lacks. Only then does tombstone garbage collection of the
    /// key wait for linked clusters.
    pub compared: bool,
}

impl Travels {
    /// Not replicated.
    pub const NOT: Self = Self { at_once: false, compared: false };
}

impl Default for Travels {
    /// Replicated both in real time and by comparison.
    fn default() -> Self {
        Self { at_once: true, compared: true }
    }
}

/// The replication filter of one link.
#[derive(Clone)]
pub struct Scope {
    carries: Arc<dyn Carries>,
    /// The parts to which the link is restricted; empty if it replicates everything.
    only: Arc<[String]>,
}

impl Scope {
    #[doc(hidden)]
    pub fn new(carries: Arc<dyn Carries>, only: &[String]) -> Self {
        Self { carries, only: only.into() }
    }

    pub(crate) fn program(&self) -> &dyn Carries {
        &*self.carries
    }

    /// Returns how the link replicates a key.
    pub fn of(&self, service: &str, key: &[u8]) -> Travels {
        let has = |part: &String| self.carries.has(part, service, key);
        match self.carries.carries(service) && (self.only.is_empty() || self.only.iter().any(has)) {
            true => self.carries.travels(service, key),
            false => Travels::NOT,
        }
    }

    /// Whether a property set belongs to the replicated data.
    #[doc(hidden)]
    pub fn has_set(&self, service: &str, name: &str) -> bool {
        self.only.is_empty() || self.only.iter().any(|part| self.carries.has_set(part, service, name))
    }
}
