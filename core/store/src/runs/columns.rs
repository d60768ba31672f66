//! A columnar encoding of byte strings that resemble each other at both ends.
//!
//! A row starts with its header and ends with the root of an rkyv archive, so each field has a fixed distance from one
//! end. The *head* and *tail* are stored once, as a template, and each byte in which the strings differ from it becomes
//! a column. LZ4 then finds the columns that repeat, such as the dot in a version vector. The encoding knows no schema,
//! so it serves all services, and tools read a store without them.
//!
//! ```text
//! head length | tail length | template | bitmap of the varying bytes | lengths of the middles | columns | middles
//! ```

use super::encoding::{Decoder, put_number};

/// The longest head or tail.
const END_BYTES_MAX: usize = 255;
/// Strings of one length up to this size, such as most keys, are all head.
const UNIFORM_BYTES_MAX: usize = 96;
/// An end stops at this many dissimilar bytes in a row. They are a value, which compresses better in one piece.
const DISSIMILAR_BYTES_MAX: usize = 40;

/// Encodes from 1 to 255 strings.
pub(super) fn encode(strings: &[&[u8]], out: &mut Vec<u8>) {
    let shortest = strings.iter().map(|string| string.len()).min().unwrap_or(0);
    let width = shortest.min(END_BYTES_MAX);
    let mut changes = count_changes(strings, |string| &string[..width]);
    let is_uniform = shortest <= UNIFORM_BYTES_MAX && strings.iter().all(|string| string.len() == shortest);
    let head = if is_uniform { shortest } else { similar_bytes(changes.iter(), strings.len()) };

    let width = (shortest - head).min(END_BYTES_MAX);
    let tail_changes = count_changes(strings, |string| &string[string.len() - width..]);
    let tail = similar_bytes(tail_changes.iter().rev(), strings.len());
    changes.truncate(head);
    changes.extend_from_slice(&tail_changes[width - tail..]);

    let first = strings[0];
    put_number(out, head as u64);
    put_number(out, tail as u64);
    out.extend_from_slice(&first[..head]);
    out.extend_from_slice(&first[first.len() - tail..]);
    out.extend(changes.chunks(8).map(|eight| eight.iter().rfold(0, |bits, n| bits << 1 | u8::from(*n > 0))));
    for string in strings {
        put_number(out, (string.len() - head - tail) as u64);
    }

    // Differences make the columns of two fields equal if the fields differ by a constant, as relative pointers do.
    for column in (0..head + tail).filter(|column| changes[*column] > 0) {
        let byte = |of: &[u8]| of[if column < head { column } else { of.len() + column - head - tail }];
        let base = byte(first);
        out.extend(strings[1..].iter().map(|string| byte(string).wrapping_sub(base)));
    }
    for string in strings {
        out.extend_from_slice(&string[head..string.len() - tail]);
    }
}

/// Returns, for each byte of `end`, how many strings differ there from their predecessor.
fn count_changes(strings: &[&[u8]], end: impl Fn(&[u8]) -> &[u8]) -> Vec<u8> {
    let mut changes = vec![0_u8; end(strings[0]).len()];
    for pair in strings.windows(2) {
        for ((count, before), byte) in changes.iter_mut().zip(end(pair[0])).zip(end(pair[1])) {
            *count = count.wrapping_add(u8::from(before != byte));
        }
    }
    changes
}

/// Returns the length of the prefix that gains most from columns. A repeated byte outweighs two changed ones.
fn similar_bytes<'a>(changes: impl Iterator<Item = &'a u8>, strings: usize) -> usize {
    let pairs = strings.cast_signed() - 1;
    let mut gain = 0;
    let mut best_gain = 0;
    let mut best_len = 0;
    let mut dissimilar = 0;
    for (len, changed) in (1..).zip(changes) {
        let score = 2 * pairs - 3 * isize::from(*changed);
        dissimilar = if score > 0 { 0 } else { dissimilar + 1 };
        if dissimilar == DISSIMILAR_BYTES_MAX {
            break;
        }

        gain += score;
        if gain > best_gain {
            best_gain = gain;
            best_len = len;
        }
    }
    best_len
}

/// The locations of encoded strings in a buffer. Each string can be restored on its own.
pub(super) struct Columns {
    head: usize,
    tail: usize,
    template_at: usize,
    /// The template's bytes that have a column.
    varying: Vec<u16>,
    columns_at: usize,
    middles_at: usize,
    /// The start of each middle, and the end of the last.
    middles: Vec<u32>,
}

impl Columns {
    /// Parses `count` strings from `input`, which is the rest of `buffer`.
    pub(super) fn decode(buffer: &[u8], input: &mut Decoder<'_>, count: usize) -> Option<Self> {
        let head = usize::from(input.number::<u8>()?);
        let tail = usize::from(input.number::<u8>()?);
        let template_at = buffer.len() - input.0.len();
        input.take(head + tail)?;

        let bitmap = input.take((head + tail).div_ceil(8))?;
        let mut varying = Vec::with_capacity(bitmap.iter().map(|bits| bits.count_ones() as usize).sum());
        for (first, mut bits) in (0..).step_by(8).zip(bitmap.iter().copied()) {
            while bits != 0 {
                varying.push(u16::try_from(first + bits.trailing_zeros()).ok()?);
                bits &= bits - 1;
            }
        }
        if varying.last().is_some_and(|last| usize::from(*last) >= head + tail) {
            return None;
        }

        let mut middles = Vec::with_capacity(count + 1);
        let mut end = 0_u32;
        middles.push(end);
        for _ in 0..count {
            end = end.checked_add(input.number()?)?;
            middles.push(end);
        }

        let columns_at = buffer.len() - input.0.len();
        let middles_at = columns_at + input.take(varying.len() * count.checked_sub(1)?)?.len();
        input.take(end as usize)?;
        Some(Self { head, tail, template_at, varying, columns_at, middles_at, middles })
    }

    pub(super) fn len_of(&self, index: usize) -> usize {
        self.head + self.tail + (self.middles[index + 1] - self.middles[index]) as usize
    }

    /// Replaces the contents of `out` by string `index`.
    pub(super) fn restore(&self, buffer: &[u8], index: usize, out: &mut Vec<u8>) {
        let template = &buffer[self.template_at..][..self.head + self.tail];
        let middle =
            &buffer[self.middles_at..][self.middles[index] as usize..self.middles[index + 1] as usize];
        out.clear();
        out.reserve(template.len() + middle.len());
        out.extend_from_slice(&template[..self.head]);
        out.extend_from_slice(middle);
        out.extend_from_slice(&template[self.head..]);
        if index == 0 {
            return;
        }

        let column_bytes = self.middles.len() - 2;
        let mut cell = self.columns_at + index - 1;
        for column in &self.varying {
            let column = usize::from(*column);
            let byte = &mut out[if column < self.head { column } else { column + middle.len() }];
            *byte = byte.wrapping_add(buffer[cell]);
            cell += column_bytes;
        }
    }
}
