//! Writes the objects of an export in its format, and counts them.

use super::{format::Syntax, rows::RowSpool};
use crate::{
    commands::{kv::source::values_by_age, progress::Progress},
    output::counted,
};
use bytes::Bytes;
use indicatif::HumanCount;
use rondel_import::{Record, SPREADSHEET_CELL_CHARS_MAX, write_table_header, write_table_row};
use rondel_proto::riak::messages::RpbContent;
use std::io::{self, BufWriter, Write};

const BUFFER_BYTES: usize = 256 << 10;

/// The bucket of an export, and the format of its records.
pub(super) struct RecordFormat {
    /// `None` for the default type.
    pub(super) bucket_type: Option<String>,
    pub(super) bucket: Bytes,
    pub(super) syntax: Syntax,
    /// Whether values are written as rows, without their metadata.
    pub(super) has_rows: bool,
}

/// What an export has written.
#[derive(Default)]
pub(super) struct Totals {
    pub(super) objects: u64,
    lines: u64,
    base64_rows: u64,
    long_rows: u64,
    formula_cells: u64,
    /// Whether a table has JSON objects in single cells.
    has_json_cells: bool,
}

/// Writes one record for each distinct sibling that is not a tombstone.
pub(super) struct RecordWriter<'a> {
    format: RecordFormat,
    out: BufWriter<&'a mut dyn Write>,
    rows: Option<RowSpool>,
    progress: &'a Progress,
    totals: Totals,
}

impl<'a> RecordWriter<'a> {
    pub(super) fn new(
        format: RecordFormat,
        out: &'a mut dyn Write,
        progress: &'a Progress,
    ) -> io::Result<Self> {
        let mut out = BufWriter::with_capacity(BUFFER_BYTES, out);
        if let Some(delimiter) = format.syntax.delimiter().filter(|_| !format.has_rows) {
            write_table_header(&mut out, delimiter)?;
        }

        let rows = format.has_rows.then(RowSpool::new).transpose()?;
        Ok(Self { format, out, rows, progress, totals: Totals::default() })
    }

    pub(super) fn put(&mut self, key: &[u8], siblings: &[RpbContent]) -> io::Result<()> {
        // An import writes the records of a key in order, so the newest value must come last.
        let contents = values_by_age(siblings);
        for content in &contents {
            self.write(key, content)?;
            self.totals.lines += 1;
        }
        self.totals.objects += u64::from(!contents.is_empty());
        self.progress.set(self.totals.objects, self.totals.objects);
        Ok(())
    }

    pub(super) fn finish(mut self) -> io::Result<Totals> {
        match self.rows {
            Some(rows) => self.totals.formula_cells = rows.write(self.format.syntax, &mut self.out)?,
            None => self.format.syntax.end(self.totals.lines, &mut self.out)?,
        }
        self.out.flush()?;
        Ok(self.totals)
    }

    fn write(&mut self, key: &[u8], content: &RpbContent) -> io::Result<()> {
        if let Some(rows) = &mut self.rows {
            return rows.push(key, content);
        }

        let (bucket_type, bucket) = (self.format.bucket_type.as_deref(), &self.format.bucket);
        if let Some(delimiter) = self.format.syntax.delimiter() {
            self.totals.has_json_cells |= content.value.starts_with(b"{\"");
            let caveats = write_table_row(&mut self.out, delimiter, bucket_type, bucket, key, content)?;
            self.totals.base64_rows += u64::from(caveats.has_base64);
            self.totals.long_rows += u64::from(caveats.has_long_cell);
            return Ok(());
        }

        let record = Record::of(bucket, key, content)?.in_bucket_type(bucket_type);
        self.format.syntax.write_json(self.totals.lines, &serde_json::to_vec(&record)?, &mut self.out)
    }
}

impl Totals {
    /// Returns the lines of the final report.
    pub(super) fn summary(&self) -> Vec<String> {
        let objects = counted(self.objects, "object");
        let mut lines = vec![match self.lines - self.objects {
            0 => format!("exported {objects}"),
            more => format!(
                "exported {objects} in {} lines (additional siblings: {})",
                HumanCount(self.lines),
                HumanCount(more)
            ),
        }];
        if self.has_json_cells {
            lines.push("each JSON value is in one cell; --rows writes its fields as columns".into());
        }
        if self.formula_cells > 0 {
            let cells = HumanCount(self.formula_cells);
            lines.push(format!("cells that got an apostrophe, so that a spreadsheet does not run them: {cells}; an import removes it"));
        }
        if self.base64_rows > 0 {
            let rows = HumanCount(self.base64_rows);
            lines.push(format!("rows with binary cells, written in Base64: {rows}"));
        }
        if self.long_rows > 0 {
            lines.push(format!(
                "{} rows have cells of more than {} characters, which a spreadsheet truncates",
                HumanCount(self.long_rows),
                HumanCount(SPREADSHEET_CELL_CHARS_MAX as u64)
            ));
        }
        lines
    }
}
