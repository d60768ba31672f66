//! Writes the objects of an export as JSON Lines or CSV, and counts them.

use crate::{
    commands::{kv::source::values_by_age, progress::Progress},
    output::counted,
};
use bytes::Bytes;
use indicatif::HumanCount;
use rondel_import::{Record, SPREADSHEET_CELL_CHARS_MAX, write_csv_header, write_csv_row};
use rondel_proto::riak::messages::RpbContent;
use std::io::{self, BufWriter, Write};

const BUFFER_BYTES: usize = 256 << 10;

/// The bucket of an export, and the format of its records.
pub(super) struct RecordFormat {
    /// `None` for the default type.
    pub(super) bucket_type: Option<String>,
    pub(super) bucket: Bytes,
    pub(super) is_csv: bool,
}

/// What an export has written.
#[derive(Default)]
pub(super) struct Totals {
    pub(super) objects: u64,
    lines: u64,
    base64_rows: u64,
    long_rows: u64,
}

/// Writes one record for each distinct sibling that is not a tombstone.
pub(super) struct RecordWriter<'a> {
    format: RecordFormat,
    out: BufWriter<&'a mut dyn Write>,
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
        if format.is_csv {
            write_csv_header(&mut out)?;
        }
        Ok(Self { format, out, progress, totals: Totals::default() })
    }

    pub(super) fn put(&mut self, key: &[u8], siblings: &[RpbContent]) -> io::Result<()> {
        // An import writes the records of a key in order, so the newest value must come last.
        let contents = values_by_age(siblings);
        contents.iter().try_for_each(|content| self.write(key, content))?;
        self.totals.objects += u64::from(!contents.is_empty());
        self.totals.lines += contents.len() as u64;
        self.progress.set(self.totals.objects, self.totals.objects);
        Ok(())
    }

    pub(super) fn finish(mut self) -> io::Result<Totals> {
        self.out.flush()?;
        Ok(self.totals)
    }

    fn write(&mut self, key: &[u8], content: &RpbContent) -> io::Result<()> {
        let (bucket_type, bucket) = (self.format.bucket_type.as_deref(), &self.format.bucket);
        if self.format.is_csv {
            let caveats = write_csv_row(&mut self.out, bucket_type, bucket, key, content)?;
            self.totals.base64_rows += u64::from(caveats.has_base64);
            self.totals.long_rows += u64::from(caveats.has_long_cell);
            return Ok(());
        }
        serde_json::to_writer(&mut self.out, &Record::of(bucket, key, content)?.in_bucket_type(bucket_type))?;
        self.out.write_all(b"\n")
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
