//! Dictionary-encoded copies of columns, cached in memory for facets and statistics.
//!
//! Reading a column decodes the entries between two matches too. With an ordinal for each document, a match costs
//! one lookup, and each distinct list of values is decoded once. A column with too many such lists is not cached.

use super::{
    Segment,
    codec::{Decoder, put_bytes},
};
use crate::{
    SegmentError,
    preemption::{checkpoint, sampled_checkpoint},
};
use parking_lot::Mutex;
use rustc_hash::FxHashMap;
use std::sync::Arc;

/// The ordinals of a segment's fields, the least recently used first. `None` marks a field with too many values.
#[derive(Default)]
pub(super) struct OrdinalCache(Mutex<Vec<(String, Option<Arc<Ordinals>>)>>);

/// The column entries of one document.
#[derive(Clone, Copy)]
pub(crate) struct Entries<'a>(&'a [u8]);

struct Ordinals {
    /// Each document's index in `lists`.
    by_doc: Vec<u16>,
    /// The distinct lists of [`Entries`].
    lists: Vec<Box<[u8]>>,
}

impl Segment {
    /// Calls `visit` with lists of values of `field`, and how many of `docs` have each. `docs` must ascend.
    /// A list may be visited more than once.
    pub(crate) fn count_values<E: From<SegmentError>>(
        &self,
        field: &str,
        docs: &[u32],
        mut visit: impl FnMut(Entries<'_>, u64) -> Result<(), E>,
    ) -> Result<(), E> {
        checkpoint();
        if self.blocks(field).is_empty() {
            return visit(Entries(&[]), docs.len() as u64);
        }
        let Some(ordinals) = self.ordinals(field)? else {
            let mut column = self.column(field);
            let mut list = Vec::new();
            return docs.iter().try_for_each(|&doc| {
                sampled_checkpoint();
                list.clear();
                column.values(doc, |entry| put_bytes(&mut list, entry))?;
                visit(Entries(&list), 1)
            });
        };

        let mut counts = vec![0_u32; ordinals.lists.len()];
        for &doc in docs {
            counts[usize::from(ordinals.by_doc[doc as usize])] += 1;
        }

        ordinals.lists.iter().zip(counts).filter(|(_, count)| *count > 0).try_for_each(|(list, count)| {
            sampled_checkpoint();
            visit(Entries(list), count.into())
        })
    }

    fn ordinals(&self, field: &str) -> Result<Option<Arc<Ordinals>>, SegmentError> {
        let cache = &self.ordinals.0;
        let cached = cache.lock().iter().find(|(name, _)| name == field).map(|(_, found)| found.clone());
        // Building passes checkpoints, so it must not hold the lock.
        let ordinals = match cached {
            Some(ordinals) => ordinals,
            None => Ordinals::build(self, field)?.map(Arc::new),
        };

        let mut cache = cache.lock();
        cache.retain(|(name, _)| name != field);
        if cache.len() == FIELDS_MAX {
            cache.remove(0);
        }
        cache.push((field.to_owned(), ordinals.clone()));
        Ok(ordinals)
    }
}

impl Ordinals {
    /// Returns `None` if the distinct lists are too many or too large.
    fn build(segment: &Segment, field: &str) -> Result<Option<Self>, SegmentError> {
        let docs = segment.docs() as usize;
        let bytes_max = (docs * DICTIONARY_BYTES_PER_DOC).max(DICTIONARY_BYTES_MIN);
        let mut ordinals = Self { by_doc: Vec::with_capacity(docs), lists: Vec::new() };
        let mut known = FxHashMap::<Vec<u8>, u16>::default();
        let mut column = segment.column(field);
        let mut list = Vec::new();
        let mut bytes = 0;

        for doc in 0..segment.docs() {
            sampled_checkpoint();
            list.clear();
            column.values(doc, |entry| put_bytes(&mut list, entry))?;
            if let Some(&ordinal) = known.get(&list) {
                ordinals.by_doc.push(ordinal);
                continue;
            }

            bytes += list.len() + size_of::<Box<[u8]>>();
            let Some(ordinal) = u16::try_from(known.len()).ok().filter(|_| bytes <= bytes_max) else {
                return Ok(None);
            };
            known.insert(list.clone(), ordinal);
            ordinals.lists.push(list.as_slice().into());
            ordinals.by_doc.push(ordinal);
        }
        Ok(Some(ordinals))
    }
}

impl<'a> Entries<'a> {
    pub(crate) fn is_empty(self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn iter(self) -> impl Iterator<Item = &'a [u8]> {
        let mut input = Decoder(self.0);
        std::iter::from_fn(move || if input.0.is_empty() { None } else { input.bytes().ok() })
    }
}

/// As many fields as one search can name, so that it does not evict its own.
const FIELDS_MAX: usize = crate::Aggregations::LEN_MAX;

/// Keeps a field's ordinals and dictionary below the memory that an open segment takes anyway.
const DICTIONARY_BYTES_PER_DOC: usize = 14;

/// The dictionary that even a small segment may have.
const DICTIONARY_BYTES_MIN: usize = 16 << 10;
