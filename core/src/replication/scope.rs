//! The replication filter of a link: all data, or the parts that were named when the link was created; and of that, only what
//! the application allows to be replicated.

use super::Carries;
use std::sync::Arc;

/// How the items of a key travel over links.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Travels {
    /// What is written leaves at once.
    pub at_once: bool,
    /// The clusters compare what they hold, and each fetches what it lacks. Only then is a linked cluster asked before a
    /// deleted key is forgotten.
    pub compared: bool,
}

impl Travels {
    /// Not at all.
    pub const NOT: Self = Self { at_once: false, compared: false };
}

impl Default for Travels {
    /// Replicated both at once and by comparison.
    fn default() -> Self {
        Self { at_once: true, compared: true }
    }
}

/// What one link carries, as a node knows it.
#[derive(Clone)]
pub(crate) struct Scope {
    carries: Arc<dyn Carries>,
    /// The parts to which it is restricted; none if it carries everything.
    only: Arc<[String]>,
}

impl Scope {
    pub(crate) fn new(carries: Arc<dyn Carries>, only: &[String]) -> Self {
        Self { carries, only: only.into() }
    }

    pub(crate) fn program(&self) -> &dyn Carries {
        &*self.carries
    }

    /// How a key of a service travels.
    pub(crate) fn of(&self, service: &str, key: &[u8]) -> Travels {
        let has = |part: &String| self.carries.has(part, service, key);
        match self.carries.carries(service) && (self.only.is_empty() || self.only.iter().any(has)) {
            true => self.carries.travels(service, key),
            false => Travels::NOT,
        }
    }

    /// Whether a property set belongs to what travels.
    pub(crate) fn has_set(&self, service: &str, name: &str) -> bool {
        self.only.is_empty() || self.only.iter().any(|part| self.carries.has_set(part, service, name))
    }
}
