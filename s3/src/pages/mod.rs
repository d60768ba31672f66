//! Pages: the old versions and events of a key, which its head keeps in chunks so that a put has a flat cost.
//!
//! This module reads and writes them. Only the head decides what they mean.

mod read;
mod write;

pub(crate) use read::RecallNeeds;
pub use read::VersionPage;

use crate::{Store, UploadId, Version, head::HeadKey};
use parking_lot::Mutex;
use std::{
    collections::VecDeque,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Instant,
};

#[derive(Default)]
pub(crate) struct State {
    /// The pages that this node has read recently, oldest first, each with the time of the read.
    cache: Mutex<VecDeque<(UploadId, Instant, StoredVersions)>>,
    /// The heads for which this node is writing pages in the background.
    spilling: Mutex<Vec<HeadKey>>,
    has_small_pages: AtomicBool,
}

/// All versions of a page, live or dead.
type StoredVersions = Arc<Vec<Version>>;

#[derive(Clone, Copy)]
pub(crate) struct PageSizes {
    /// The number of versions that a spill leaves in the head.
    kept: usize,
    /// A page with this many versions gets no more.
    full: usize,
}

impl PageSizes {
    /// Returns the length beyond which a head's list of versions or events is spilled.
    pub(crate) fn list_max(self) -> usize {
        2 * self.kept
    }
}

impl Store {
    /// Makes this node use pages for a handful of versions, so that simulations reach them.
    #[doc(hidden)]
    pub fn use_small_pages(&self) {
        self.0.pages.has_small_pages.store(true, Ordering::Relaxed);
    }

    pub(crate) fn page_sizes(&self) -> PageSizes {
        match self.0.pages.has_small_pages.load(Ordering::Relaxed) {
            true => PageSizes { kept: 2, full: 4 },
            false => PageSizes { kept: 32, full: 768 },
        }
    }
}
