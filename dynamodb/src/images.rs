//! The images in a sequence of changes. A finalized cluster stores an image as a delta against the next one, so that a
//! busy item's records cost what they change.
//!
//! The last image in an item's row may refer to the item's attributes. The last one of each item in a batch is whole.

use crate::{TableError, model::DecodeError, streams::StoredChange};
use rondel_core::register::delta;
use std::ops::Range;

/// The first byte of a delta. An item begins with the number of its format.
const DELTA: u8 = 0xFF;
const PACKED_FROM_BYTES: usize = 128;
/// The whole images that a write leaves at the end: both of the previous record, and its own old one.
const UNPACKED_MAX: usize = 3;

impl StoredChange {
    /// Returns the size of the change with whole images.
    pub(crate) fn unpacked_bytes(&self) -> usize {
        let bytes = |image: &Vec<u8>| delta_in(image).and_then(delta::value_bytes).unwrap_or(image.len());
        self.key.len() + self.old.iter().chain(&self.new).map(bytes).sum::<usize>()
    }

    pub(crate) fn has_image(&self) -> bool {
        self.old.is_some() || self.new.is_some()
    }
}

/// Replaces the whole images at the end by deltas.
pub(crate) fn pack<'a>(changes: impl Iterator<Item = &'a mut StoredChange>, attributes: Option<&[u8]>) {
    let mut next = attributes.map(<[u8]>::to_vec);
    for (_, image) in images_of(changes).into_iter().rev().take(UNPACKED_MAX) {
        if delta_in(image).is_some() {
            return;
        }
        let delta =
            next.filter(|_| image.len() >= PACKED_FROM_BYTES).and_then(|next| delta::diff(&next, image));
        next = Some(match delta {
            Some(delta) => std::mem::replace(image, [&[DELTA], &delta[..]].concat()),
            None => image.clone(),
        });
    }
}

/// Makes the images of the `wanted` changes whole. It holds only one of the later images at a time.
pub(crate) fn unpack<'a>(
    changes: impl Iterator<Item = &'a mut StoredChange>,
    wanted: Range<usize>,
    attributes: Option<&[u8]>,
) -> Result<(), TableError> {
    let mut images = images_of(changes);
    images.retain(|(place, _)| *place >= wanted.start);
    if let Some(whole) =
        images.iter().position(|(place, image)| *place >= wanted.end && delta_in(image).is_none())
    {
        images.truncate(whole + 1);
    }

    let mut next = attributes.map(<[u8]>::to_vec).unwrap_or_default();
    for (place, image) in images.into_iter().rev() {
        let Some(delta) = delta_in(image) else {
            next.clone_from(image);
            continue;
        };
        next = delta::apply(&next, delta).ok_or_else(undecodable)?;
        if place < wanted.end {
            image.clone_from(&next);
        }
    }
    Ok(())
}

/// Returns the images in their order, each with the place of its change.
fn images_of<'a>(changes: impl Iterator<Item = &'a mut StoredChange>) -> Vec<(usize, &'a mut Vec<u8>)> {
    let mut images = Vec::new();
    for (place, change) in changes.enumerate() {
        images.extend(change.old.iter_mut().chain(&mut change.new).map(|image| (place, image)));
    }
    images
}

fn delta_in(image: &[u8]) -> Option<&[u8]> {
    image.strip_prefix(&[DELTA])
}

fn undecodable() -> TableError {
    DecodeError.into()
}
