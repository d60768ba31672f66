//! A verifying reader of redb's file format (version 3, in redb's `docs/design.md`), for salvage.
//!
//! redb does not verify pages when it reads them, can't continue a scan after a corrupt page, and refuses a whole file
//! after one bad sector. This reader walks the B-trees of the last durable commit, checks each page against the
//! checksum in its parent, and skips only what it can't read.
//!
//! It corrects a single flipped bit by trying each against the checksum. Replicas often have identical blocks, so a
//! rebuild can't be relied on for that.

use crate::{
    StoreError,
    log::io_error,
    reading::{is_of_place, reading},
};
use std::{collections::BTreeMap, io, ops::Range};
use twox_hash::xxhash3_128;

const PAGE_BYTES: usize = 4096;
const LEAF: u8 = 1;
const BRANCH: u8 = 2;
/// The largest buffer in which a flipped bit is searched for. The search takes quadratic time: milliseconds per page.
const CORRECTED_BYTES_MAX: usize = 2 * PAGE_BYTES;

/// Fills a buffer from an offset of a file.
pub(crate) type ReadAt<'a> = &'a dyn Fn(u64, &mut [u8]) -> io::Result<()>;

/// The tables of a file's last durable commit.
pub(crate) struct Pages<'a> {
    read_at: ReadAt<'a>,
    region_header_pages: u64,
    region_pages: u64,
    /// The root of each table, or `None` for an empty table.
    roots: BTreeMap<Vec<u8>, Option<PagePointer>>,
}

/// A leaf page. An unreadable subtree is represented by one unverified leaf without entries.
#[derive(Default)]
pub(crate) struct Leaf<'a> {
    /// Whether the page matches the checksum in its parent.
    pub(crate) is_verified: bool,
    pub(crate) entries: Vec<LeafEntry<'a>>,
}

/// A B-tree entry. Its key or value is empty if the page has invalid offsets for it.
pub(crate) struct LeafEntry<'a> {
    pub(crate) key: &'a [u8],
    pub(crate) value: &'a [u8],
    /// The value's offset in the file.
    #[cfg(feature = "testing")]
    pub(crate) offset: u64,
}

#[derive(Clone, Copy)]
struct PagePointer {
    number: u64,
    checksum: u128,
}

type Visit<'a> = &'a mut dyn FnMut(Leaf<'_>) -> Result<(), StoreError>;

impl<'a> Pages<'a> {
    /// Reads the header and the list of tables. Returns `None` if either is unreadable, or the file is truncated.
    pub(crate) fn open(read_at: ReadAt<'a>, file_bytes: u64) -> Result<Option<Self>, StoreError> {
        let Some(mut header) = read(read_at, 0, PAGE_BYTES)? else { return Ok(None) };
        let [region_header_pages, data_pages, full_regions, trailing_pages] =
            [16, 20, 24, 28].map(|at| u64::from(field(&header, at).map_or(0, u32::from_le_bytes)));
        let region_pages = region_header_pages + data_pages;
        if full_regions.saturating_mul(region_pages).saturating_add(trailing_pages)
            > file_bytes / PAGE_BYTES as u64
        {
            return Ok(None);
        }

        let primary_slot = 64 + 128 * usize::from(header[9] & 1);
        let slot = &mut header[primary_slot..][..128];
        let is_intact = correct_bit(slot, |slot| checksum(&slot[..112]).to_le_bytes() == slot[112..]);
        let Some(root) = pointer(slot, 8, 16).filter(|_| is_intact && slot[0] == 3) else { return Ok(None) };

        let pages = Self { read_at, region_header_pages, region_pages, roots: BTreeMap::new() };
        let mut roots = BTreeMap::new();
        let mut is_complete = true;
        pages.descend(root, None, &mut |leaf| {
            is_complete &= leaf.is_verified;
            for LeafEntry { key, value, .. } in leaf.entries {
                roots.insert(key.to_vec(), pointer(value, 10, 18).filter(|_| value[9] != 0));
            }
            Ok(())
        })?;
        Ok(is_complete.then_some(Self { roots, ..pages }))
    }

    pub(crate) fn has_table(&self, table: &str) -> bool {
        self.roots.contains_key(table.as_bytes())
    }

    /// Visits the leaves of a table with variable-length keys, in order. `value_width` is the size of fixed-width values.
    pub(crate) fn walk(
        &self,
        table: &str,
        value_width: Option<usize>,
        visit: Visit<'_>,
    ) -> Result<(), StoreError> {
        let root = self.roots.get(table.as_bytes()).copied().flatten();
        root.map_or(Ok(()), |root| self.descend(root, value_width, visit))
    }

    /// Follows only the pointers in verified pages, so the recursion has no cycles.
    fn descend(
        &self,
        to: PagePointer,
        value_width: Option<usize>,
        visit: Visit<'_>,
    ) -> Result<(), StoreError> {
        let order = to.number >> 59;
        let index = (to.number & (0xF_FFFF >> order)) << order;
        let region = (to.number >> 20) & 0xF_FFFF;
        let offset = (1 + region * self.region_pages + self.region_header_pages + index)
            .saturating_mul(PAGE_BYTES as u64);
        // A region has at most 2^20 pages.
        let page = if order < 20 { read(self.read_at, offset, PAGE_BYTES << order)? } else { None };
        let Some(mut page) = page else { return visit(Leaf::default()) };

        let is_verified =
            correct_bit(&mut page, |page| used_part(page, value_width).map(checksum) == Some(to.checksum));
        let count = key_count(&page);
        match page[0] {
            BRANCH if is_verified => (0..=count).try_for_each(|child| {
                match pointer(&page, 8 + 16 * (count + 1) + 8 * child, 8 + 16 * child) {
                    Some(child) => self.descend(child, value_width, visit),
                    None => visit(Leaf::default()),
                }
            }),
            LEAF => {
                let entries = (0..count).map_while(|index| {
                    let (key, value) = leaf_entry(&page, index, value_width)?;
                    Some(LeafEntry {
                        #[cfg(feature = "testing")]
                        offset: offset + value.start as u64,
                        key: page.get(key).unwrap_or_default(),
                        value: page.get(value).unwrap_or_default(),
                    })
                });
                visit(Leaf { is_verified, entries: entries.collect() })
            }
            _ => visit(Leaf::default()),
        }
    }
}

/// Returns whether `bytes` are intact, after flipping one bit if that makes them so.
pub(super) fn correct_bit(bytes: &mut [u8], is_intact: impl Fn(&[u8]) -> bool) -> bool {
    is_intact(bytes) || (bytes.len() <= CORRECTED_BYTES_MAX && search_flipped_bit(bytes, is_intact))
}

/// Flips the one bit that makes `bytes` intact, and returns whether there is one. Takes quadratic time.
pub(crate) fn search_flipped_bit(bytes: &mut [u8], is_intact: impl Fn(&[u8]) -> bool) -> bool {
    for bit in 0..bytes.len() * 8 {
        bytes[bit / 8] ^= 1 << (bit % 8);
        if is_intact(bytes) {
            return true;
        }
        bytes[bit / 8] ^= 1 << (bit % 8);
    }
    false
}

/// Returns `None` for a bad sector, and beyond the end of the file.
fn read(read_at: ReadAt<'_>, offset: u64, len: usize) -> Result<Option<Vec<u8>>, StoreError> {
    let mut bytes = vec![0; len];
    match reading(|| read_at(offset, &mut bytes)) {
        Ok(()) => Ok(Some(bytes)),
        Err(error) if is_of_place(&error) || error.kind() == io::ErrorKind::UnexpectedEof => Ok(None),
        Err(error) => Err(io_error(error)),
    }
}

/// Returns the part of a page that its checksum covers.
///
/// A branch is `header (8) | child checksums (16 each) | child pages (8 each) | key ends (4 each) | keys`.
fn used_part(page: &[u8], value_width: Option<usize>) -> Option<&[u8]> {
    let last = key_count(page).checked_sub(1)?;
    let end = match page[0] {
        LEAF => leaf_entry(page, last, value_width)?.1.end,
        BRANCH => offset_at(page, 8 + 24 * (last + 2) + 4 * last)?,
        _ => return None,
    };
    page.get(..end)
}

/// Returns the locations of an entry's key and value.
///
/// A leaf is `header (4) | key ends (4 each) | value ends (4 each, unless the width is fixed) | keys | values`.
fn leaf_entry(page: &[u8], index: usize, value_width: Option<usize>) -> Option<(Range<usize>, Range<usize>)> {
    let count = key_count(page);
    // Keys and values form one sequence, in which each starts at the end of the previous one.
    let start = |number: usize| match (number, value_width) {
        (0, None) => Some(4 + 8 * count),
        (0, Some(_)) => Some(4 + 4 * count),
        (_, Some(width)) if number > count => Some(offset_at(page, 4 * count)? + width * (number - count)),
        _ => offset_at(page, 4 * number),
    };
    Some((start(index)?..start(index + 1)?, start(count + index)?..start(count + index + 1)?))
}

fn key_count(page: &[u8]) -> usize {
    u16::from_le_bytes([page[2], page[3]]).into()
}

fn pointer(bytes: &[u8], number_at: usize, checksum_at: usize) -> Option<PagePointer> {
    Some(PagePointer {
        number: u64::from_le_bytes(field(bytes, number_at)?),
        checksum: u128::from_le_bytes(field(bytes, checksum_at)?),
    })
}

fn offset_at(page: &[u8], at: usize) -> Option<usize> {
    Some(u32::from_le_bytes(field(page, at)?) as usize)
}

fn field<const N: usize>(bytes: &[u8], at: usize) -> Option<[u8; N]> {
    bytes.get(at..)?.first_chunk().copied()
}

fn checksum(bytes: &[u8]) -> u128 {
    xxhash3_128::Hasher::oneshot(bytes)
}
