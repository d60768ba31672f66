//! Builds a segment from documents: analyzes their fields, inverts them in memory and writes the result.

use super::{
    column::ColumnWriter,
    table::{Record, TableWriter},
    writer::SegmentWriter,
};
use crate::{
    Analyzer, Document, Kind, PREVIOUS_FORMAT, Schema, SegmentError, Value,
    analysis::without_accents,
    cell::{self, Cell},
    error::catch_panic,
    number,
    preemption::sampled_checkpoint,
    term,
};
use bytes::Bytes;
use rustc_hash::FxHashMap;
use tantivy::{fieldnorm::FieldNormReader, postings::FieldSerializer};

/// A stored row and its documents, one for each sibling.
#[derive(Debug)]
pub struct Row {
    /// The key that identifies the row within the index.
    pub key: Bytes,
    /// The row's position on the ring, whose top bits are its partition.
    pub position: u64,
    /// The digest of the version of the row that was indexed.
    pub digest: u64,
    /// Each document and its expiry time in Unix milliseconds; `u64::MAX` means never.
    ///
    /// A row without documents, such as a tombstone, gets a placeholder that no query or statistic sees.
    pub documents: Vec<(Document, u64)>,
}

/// Returns the file of a segment that holds `rows`.
///
/// Doc ids ascend with keys, whatever the order of `rows`. Of several rows with one key, the last counts.
///
/// # Errors
/// If there are too many documents, or tantivy fails.
pub fn build(schema: &Schema, rows: &[Row]) -> Result<Bytes, SegmentError> {
    catch_panic(|| {
        let mut rows: Vec<&Row> = rows.iter().rev().collect();
        rows.sort_by_key(|row| &row.key);
        rows.dedup_by_key(|row| &row.key);

        let mut table = TableWriter::default();
        let mut fields = FxHashMap::default();
        for &Row { ref key, position, digest, ref documents } in rows {
            let record = |expires_ms, starts_row| Record {
                position,
                digest,
                expires_ms,
                starts_row,
                is_placeholder: documents.is_empty(),
            };
            if documents.is_empty() {
                table.push(key, &record(u64::MAX, true))?;
            }
            for (ordinal, (document, expires_ms)) in documents.iter().enumerate() {
                let doc = table.push(key, &record(*expires_ms, ordinal == 0))?;
                for (name, value) in &document.fields {
                    sampled_checkpoint();
                    let field = fields.entry(name.as_str()).or_insert_with(|| FieldWriter::new(schema, name));
                    if let Some(field) = field {
                        field.add(doc, value);
                    }
                }
            }
        }
        write(table, fields.into_values().flatten().collect(), schema.format())
    })
}

fn write(table: TableWriter, mut fields: Vec<FieldWriter<'_>>, format: u32) -> Result<Bytes, SegmentError> {
    fields.sort_by_cached_key(|field| term::prefix(field.name));
    let mut writer = SegmentWriter::new(table, |out| {
        fields.iter().try_for_each(|field| field.postings.write(field.name, out))
    })?;
    for field in fields {
        let encode = |&(doc, words)| (doc, FieldNormReader::fieldnorm_to_id(words));
        writer.add_field(field.name, &field.lengths.iter().map(encode).collect::<Vec<_>>(), field.column);
    }
    Ok(writer.finish(format))
}

/// Collects the values of one field, by ascending doc id.
struct FieldWriter<'a> {
    name: &'a str,
    kind: Kind,
    format: u32,
    postings: Postings,
    /// The number of words in each document that has any.
    lengths: Vec<(u32, u32)>,
    column: ColumnWriter,
    current_doc: Option<u32>,
    /// The position at which the next value of `current_doc` starts.
    next_position: u32,
}

impl<'a> FieldWriter<'a> {
    /// Returns `None` if the schema does not index the field.
    fn new(schema: &Schema, name: &'a str) -> Option<Self> {
        Some(Self {
            name,
            kind: schema.field(name).filter(|field| field.is_indexed)?.kind,
            format: schema.format(),
            postings: Postings::default(),
            lengths: Vec::new(),
            column: ColumnWriter::default(),
            current_doc: None,
            next_position: 0,
        })
    }

    fn add(&mut self, doc: u32, value: &Value) {
        if self.current_doc.replace(doc) != Some(doc) {
            self.next_position = 0;
            self.postings.start_doc(doc);
            self.postings.add(term::PRESENT, &[], 0);
        }

        match (self.kind, value) {
            (Kind::Text(analyzer), Value::Text(text)) => self.add_words(doc, analyzer, text),
            (Kind::Text(analyzer), _) => self.add_words(doc, analyzer, &value.to_string()),
            _ => self.add_value(doc, value),
        }
    }

    fn add_value(&mut self, doc: u32, value: &Value) {
        let entry = cell::encode(self.format, self.kind, value);
        self.column.push(doc, &entry);

        let key = Cell::decode(self.format, &entry).key;
        let tag = key[0];
        let (Kind::Auto, Value::Text(text)) = (self.kind, value) else {
            return self.postings.add(tag, &key[1..], 0);
        };

        // The words of `-1.5` would match a search for 1, 5 or 1.5.
        if tag != term::NUMBER || text.trim().bytes().all(|byte| byte.is_ascii_digit()) {
            self.add_words(doc, Analyzer::STANDARD, text);
        }

        let is_prose = term::is_prose(self.kind, value);
        let is_key_a_term = if tag == term::NUMBER { !number::is_padded(text) } else { !is_prose };
        if is_key_a_term {
            self.postings.add(tag, &key[1..], 0);
        }

        // Patterns match a number or a timestamp as it is written.
        if tag != term::STRING && !is_prose {
            self.postings.add(term::STRING, &term::encode(self.kind, value)[1..], 0);
        }
    }

    fn add_words(&mut self, doc: u32, analyzer: Analyzer, text: &str) {
        let (start, mut words) = (self.next_position, 0_u32);
        analyzer.for_each_token(text, |word, position| {
            let position = start.saturating_add(position);
            self.postings.add(term::WORD, word.as_bytes(), position);
            if self.format != PREVIOUS_FORMAT
                && let Some(plain) = without_accents(word)
            {
                self.postings.add(term::UNACCENTED, plain.as_bytes(), position);
            }
            self.next_position = self.next_position.max(position.saturating_add(1 + POSITION_GAP));
            words = words.saturating_add(1);
        });
        if words == 0 {
            return;
        }
        match self.lengths.last_mut() {
            Some((last, length)) if *last == doc => *length = length.saturating_add(words),
            _ => self.lengths.push((doc, words)),
        }
    }
}

/// The occurrences of one field's terms, in the order in which they were added.
///
/// One flat list and a counting sort at the end cost less than a growing list for each term.
#[derive(Default)]
struct Postings {
    /// The number of each term of at most [`SHORT_BYTES`], without the field's prefix, by its [`head`].
    /// Most words are short, and an integer is hashed, compared and sorted without following a pointer.
    short: FxHashMap<Head, u32>,
    /// The number of each longer term.
    long: FxHashMap<Box<[u8]>, u32>,
    /// The term number and position of each occurrence.
    occurrences: Vec<(u32, u32)>,
    /// The id of each document, and the index of its first occurrence.
    docs: Vec<(u32, usize)>,
}

impl Postings {
    /// Makes `doc` the document of the occurrences that follow.
    fn start_doc(&mut self, doc: u32) {
        self.docs.push((doc, self.occurrences.len()));
    }

    #[inline]
    fn add(&mut self, tag: u8, payload: &[u8], position: u32) {
        // `write` fails if the numbers have run out.
        let next = u32::try_from(self.short.len() + self.long.len()).unwrap_or(u32::MAX);
        let number = if payload.len() < SHORT_BYTES {
            *self.short.entry(head(tag, payload)).or_insert(next)
        } else {
            *self.long.entry([&[tag], payload].concat().into()).or_insert(next)
        };
        self.occurrences.push((number, position));
    }

    fn write(&self, field: &str, out: &mut FieldSerializer<'_>) -> Result<(), SegmentError> {
        if u32::try_from(self.occurrences.len()).is_err() {
            return Err(SegmentError::TooLarge);
        }
        let (grouped, starts) = self.group_by_term();
        let short = self.short.iter().map(|(&head, &number)| (head, None, number as usize));
        let long = self
            .long
            .iter()
            .map(|(encoded, &number)| (head(encoded[0], &encoded[1..]), Some(encoded), number as usize));
        let mut terms: Vec<_> = short.chain(long).collect();
        terms.sort_unstable();
        let mut term = term::prefix(field);
        let prefix_len = term.len();
        let mut deltas = Vec::new();
        for (head, long, number) in terms {
            sampled_checkpoint();
            let head = (u128::from(head.0) << 64 | u128::from(head.1)).to_be_bytes();
            term.truncate(prefix_len);
            term.extend_from_slice(long.map_or(&head[..usize::from(head[SHORT_BYTES])], |encoded| encoded));
            // The document frequency serves only tantivy's own scoring, which Rondel does not use.
            out.new_term(&term, 0, true)?;
            for in_doc in
                grouped[starts[number] as usize..starts[number + 1] as usize].chunk_by(|a, b| a.0 == b.0)
            {
                deltas.clear();
                deltas.push(in_doc[0].1);
                deltas.extend(in_doc.windows(2).map(|pair| pair[1].1.saturating_sub(pair[0].1)));
                out.write_doc(in_doc[0].0, u32::try_from(deltas.len()).unwrap_or(u32::MAX), &deltas);
            }
            out.close_term()?;
        }
        Ok(())
    }

    /// Returns doc ids and positions sorted by term number, and the index at which each term's run starts.
    fn group_by_term(&self) -> (Vec<(u32, u32)>, Vec<u32>) {
        let mut bounds = vec![0; self.short.len() + self.long.len() + 1];
        self.occurrences.iter().for_each(|&(number, _)| bounds[number as usize] += 1);
        (1..bounds.len()).for_each(|number| bounds[number] += bounds[number - 1]);
        // Filling each run from its end turns the ends into starts.
        let mut grouped = vec![(0, 0); self.occurrences.len()];
        let mut end = self.occurrences.len();
        for &(doc, start) in self.docs.iter().rev() {
            for &(number, position) in self.occurrences[start..end].iter().rev() {
                let bound = &mut bounds[number as usize];
                *bound -= 1;
                grouped[*bound as usize] = (doc, position);
            }
            end = start;
        }
        (grouped, bounds)
    }
}

/// The first 15 bytes of a term, padded with zeros, and then its length up to 16, as two big-endian numbers.
/// Heads sort as their terms do.
type Head = (u64, u64);

#[inline]
fn head(tag: u8, payload: &[u8]) -> Head {
    let (first, rest) = payload.split_at(payload.len().min(7));
    let len = (1 + payload.len()).min(SHORT_BYTES + 1);
    (u64::from(tag) << 56 | padded(first) >> 8, padded(&rest[..rest.len().min(7)]) | len as u64)
}

/// Returns at most 8 bytes, padded with zeros, as a big-endian number. Overlapping loads cost less than a copy.
#[inline]
fn padded(bytes: &[u8]) -> u64 {
    let at = |index: usize| u64::from(bytes[index]) << (56 - 8 * index);
    match (bytes.first_chunk(), bytes.last_chunk(), bytes.len()) {
        (Some(first), Some(last), len) => {
            u64::from(u32::from_be_bytes(*first)) << 32
                | u64::from(u32::from_be_bytes(*last)) << (64 - 8 * len)
        }
        (_, _, 0) => 0,
        (_, _, len) => at(0) | at(len / 2) | at(len - 1),
    }
}

/// The longest term that its [`head`] holds in full.
const SHORT_BYTES: usize = 15;

/// Unused positions between two values of a field, so that a phrase does not span them. Solr's usual value.
const POSITION_GAP: u32 = 100;
