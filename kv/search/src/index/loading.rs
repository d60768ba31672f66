//! The segments that an indexer begins with: those that it has saved, or else those of another generation with the same
//! schema. So attaching or detaching a bucket does not index the other buckets again.

use super::{
    Fault, cell_of,
    files::Files,
    segments::{Entry, Storage},
    state::LocalIndex,
};
use crate::spec::{Modes, PartSpec};
use rondel_fulltext::{Deleted, LiveSegment};
use std::sync::Arc;

/// The state of a part at some earlier time.
#[derive(Default)]
pub(super) struct Snapshot {
    pub(super) entries: Vec<Entry>,
    /// Terms of the residues. A cell may have several.
    pub(super) residues: Vec<(u16, u64)>,
    /// The highest segment number in use.
    pub(super) last_number: u64,
    pub(super) corrupt_segments: u64,
    modes: Modes,
}

impl Snapshot {
    /// Shares the current segments of another generation.
    pub(super) fn borrow(donor: &LocalIndex) -> Self {
        let state = donor.lock();
        let segments = (1..).zip(state.segments.iter().cloned());
        Self {
            entries: segments
                .map(|(number, live)| Entry { number, live, storage: Storage::Borrowed })
                .collect(),
            residues: (0..=u16::MAX).zip(state.residues.iter().copied()).collect(),
            last_number: state.segments.len() as u64,
            corrupt_segments: 0,
            modes: donor.part.selection.modes(),
        }
    }

    /// Returns what is valid of the saved part, or else of `borrowed`, and removes the unused files. It blocks.
    pub(super) fn load(files: &Files, part: &PartSpec, borrowed: Option<Self>) -> Result<Self, Fault> {
        let mut snapshot = Self::read(files, part);
        if snapshot.entries.is_empty() {
            // A manifest that outlived its segments would later report them as corrupt.
            files.remove_manifest();
        }
        files.remove_segments_except(&snapshot.entries.iter().map(|entry| entry.number).collect());

        if let Some(borrowed) = borrowed.filter(|_| snapshot.entries.is_empty()) {
            snapshot = Self { corrupt_segments: snapshot.corrupt_segments, ..borrowed };
        }

        let modes = part.selection.modes();
        // Earlier releases left the rows of detached buckets in their segments.
        if snapshot.modes != modes || part.has_previous_format() {
            snapshot.convert_to(&modes)?;
        }
        Ok(snapshot)
    }

    fn read(files: &Files, part: &PartSpec) -> Self {
        let manifest = match files.read_manifest() {
            Ok(Some(manifest)) if manifest.content == part.content => manifest,
            Ok(_) => return Self::default(),
            Err(error) => {
                tracing::warn!(index = part.index, %error, "the manifest of a search index can't be read, so it is rebuilt");
                return Self { corrupt_segments: 1, ..Self::default() };
            }
        };

        let mut saved = Self {
            residues: manifest.residues,
            last_number: manifest.segments.iter().map(|listed| listed.number).max().unwrap_or(0),
            modes: Modes(manifest.modes.into_iter().collect()),
            ..Self::default()
        };
        for listed in &manifest.segments {
            let opened = files.open_segment(listed).map_err(|error| error.to_string()).and_then(|file| {
                let deleted = Deleted::from_bytes(&listed.deleted);
                Entry::in_file(listed.number, file, deleted).map_err(|error| error.to_string())
            });
            match opened {
                Ok(entry) => saved.entries.push(entry),
                Err(error) => {
                    tracing::warn!(
                        index = part.index,
                        error,
                        "a segment is corrupt, and is rebuilt from the rows"
                    );
                    saved.corrupt_segments += 1;
                }
            }
        }
        saved
    }

    /// Deletes the rows that have other documents under `modes`, or none. The sums would not reveal them.
    fn convert_to(&mut self, modes: &Modes) -> Result<(), Fault> {
        if modes.selects_more_than(&self.modes) {
            // A residue could include rows that the index must have now.
            self.residues.clear();
        }

        for LiveSegment { segment, deleted } in self.entries.iter_mut().map(|entry| &mut entry.live) {
            for doc in 0..segment.docs() {
                let key = segment.key(doc)?;
                let mode = modes.of(&key);
                if deleted.contains(doc) || (mode.is_some() && mode == self.modes.of(&key)) {
                    continue;
                }

                Arc::make_mut(deleted).insert(doc);
                if mode.is_none() && segment.starts_row(doc) {
                    self.residues.push((cell_of(segment.position(doc)), segment.digest(doc)));
                }
            }
        }
        Ok(())
    }
}
