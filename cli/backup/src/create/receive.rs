//! Decodes responses with the rows of a backup, and writes the rows to data files.
//!
//! Concurrent responses share the files. A range advances only with a row that is written, so each row is stored once
//! wherever a response breaks off.

use super::{
    CreateError, CreateEvent,
    compare::{BaseRows, Comparison},
};
use crate::{
    ClusterError,
    directory::{DataFile, Directory, DirectoryError, RowWriter},
};
use bytes::BytesMut;
use parking_lot::Mutex;
use rondel_admin::{
    api::backup::{BackupPart, ChangeNotice, ChangesRequest, Notice},
    client::{AdminClient, AdminError, Sink},
};
use rondel_server::backup::{BadFrame, Cursors, Frame, Gap, Holds, RingRange, Row, Skipped, TableRecord};
use std::collections::{BTreeMap, BTreeSet};

/// The memory for the changed S3 keys. Further keys are dropped, and the backup must then read all.
pub(super) const S3_KEY_BYTES_MAX: usize = 128 << 20;

/// The result of a download.
#[derive(Clone, Default)]
pub(super) struct Downloaded {
    pub(super) files: Vec<DataFile>,
    /// `None` from a node of an earlier release, which does not report gaps.
    pub(super) gaps: Option<Vec<Gap>>,
    /// The highest fencing token among the consistent keys, if there are any.
    pub(super) highest_token: Option<u64>,
    pub(super) skipped: BTreeSet<Skipped>,
    pub(super) tables: Vec<TableRecord>,
    /// The tables of which any row has come, even if they were deleted meanwhile.
    pub(super) table_names: BTreeSet<String>,
    /// The changed keys by the id of their S3 bucket, or `None` if all keys must be read.
    pub(super) s3_keys: Option<BTreeMap<u64, Vec<String>>>,
    /// The memory that all changed keys would take.
    pub(super) s3_key_bytes: usize,
    /// The ids of the members that have missed a listing of changes.
    pub(super) absent: BTreeSet<String>,
    /// Whether any part was read in full. Such a scan does not report absent members.
    pub(super) has_scanned: bool,
}

impl Downloaded {
    pub(super) fn has_stray_items(&self) -> bool {
        self.table_names.iter().any(|name| self.tables.iter().all(|table| table.name != *name))
    }

    /// Whether a key's absence from the download proves nothing.
    fn may_lack(&self, row: &Row) -> bool {
        let Some([kind, bucket, key]) = row.names() else { return false };
        let is_skipped = |skipped: &Skipped| {
            let names = skipped.names();
            // A damaged item is named by its stored key, which no row has.
            names[0] == kind && names[1] == bucket && (names[2] == key || row.table_name().is_some())
        };
        self.skipped.iter().any(is_skipped)
            || self.gaps.iter().flatten().any(|gap| gap.overlaps(Some(kind), Some(bucket)))
    }
}

/// What a request asks for.
#[derive(Clone, Copy)]
pub(super) enum RowSource<'a> {
    /// All rows under this path.
    All(&'a str),
    /// The changes since these cursors, in a part or else in the range of the request.
    Changes(&'a Cursors, Option<&'a BackupPart>),
}

/// The destination of responses. A directory can have only one at a time.
pub(super) struct RowSink<'a>(Mutex<Output<'a>>);

impl<'a> RowSink<'a> {
    /// Continues the download `earlier`, and removes the files of all other uncommitted ones. With `base`, it
    /// stores only the differences from that.
    pub(super) fn new(
        directory: &'a Directory,
        base: Option<&'a BaseRows<'a>>,
        earlier: Downloaded,
        on_event: &'a mut (dyn FnMut(CreateEvent) + Send),
    ) -> Self {
        // An error here recurs, and is reported, when old backups are removed after the commit.
        let _ = directory.collect_garbage_except(&earlier.files);

        Self(Mutex::new(Output {
            comparison: base.map(Comparison::new),
            objects: RowWriter::new(directory),
            values: RowWriter::new(directory),
            on_event,
            rows: earlier.files.iter().map(|file| file.rows).sum(),
            downloaded: earlier,
            write_error: None,
        }))
    }

    /// Stores the rows of one response. It advances `range`, also if it fails or is cancelled.
    pub(super) async fn fetch(
        &self,
        client: &AdminClient,
        address: &str,
        source: RowSource<'_>,
        range: Option<&mut RingRange>,
    ) -> Result<(), CreateError> {
        let body = range.as_deref().cloned();
        let mut response = Response { range, ..Response::default() };
        let sink: Sink<'_> = &mut |chunk| Ok(response.receive(&chunk, &mut self.0.lock())?);
        let answer = match (source, body) {
            (RowSource::All(path), Some(range)) => client.stream_with_body(address, path, &range, sink).await,
            (RowSource::All(path), None) => client.stream(address, path, sink).await,
            (RowSource::Changes(since, part), range) => {
                let part = range.map(BackupPart::Range).or(part.cloned()).unwrap_or(BackupPart::Rest);
                let request = ChangesRequest { since: since.clone(), part };
                client.stream_with_body(address, "/v1/backup/changes", &request, sink).await
            }
        };
        self.0.lock().downloaded.has_scanned |= matches!(source, RowSource::All(_));

        if let Some(error) = self.0.lock().write_error.take() {
            return Err(CreateError::WriteRow(error));
        }
        if let Some(error) = response.failure {
            return Err(error.into());
        }
        let answer = answer.map_err(|error| match error {
            // The rows before a malformed frame or a wrong count can't be trusted, so the range must not resume after them.
            AdminError::Sink(_) if response.range.is_some() => ClusterError::InvalidResponse(error),
            error => ClusterError::Transfer(error),
        })?;
        if !answer.status.is_success() {
            return Err(ClusterError::refused(address.to_owned(), answer).into());
        }
        if !response.has_end_marker {
            return Err(ClusterError::IncompleteDownload(address.to_owned()).into());
        }

        self.0.lock().downloaded.skipped.extend(response.skipped);
        Ok(())
    }

    pub(super) fn report(&self, event: CreateEvent) {
        (self.0.lock().on_event)(event);
    }

    /// Closes the files.
    pub(super) fn finish(self) -> Result<Downloaded, CreateError> {
        let mut output = self.0.into_inner();
        for deletion in output.comparison.take().into_iter().flat_map(Comparison::deletions) {
            let deletion = deletion?;
            if !output.downloaded.may_lack(&deletion) {
                output.write(deletion)?;
            }
        }

        let Output { objects, values, mut downloaded, .. } = output;
        downloaded.files.extend(objects.finish()?);
        downloaded.files.extend(values.finish()?);
        Ok(downloaded)
    }
}

struct Output<'a> {
    comparison: Option<Comparison<'a>>,
    /// Ranges reach their values at different times, and a single writer would begin a file at each change of kind.
    objects: RowWriter<'a>,
    values: RowWriter<'a>,
    on_event: &'a mut (dyn FnMut(CreateEvent) + Send),
    rows: u64,
    downloaded: Downloaded,
    /// Kept apart from the errors of the transfer, because a retry at another node would not help.
    write_error: Option<DirectoryError>,
}

impl Output<'_> {
    fn put(&mut self, row: Row) -> Result<(), DirectoryError> {
        if let Some(name) = row.table_name().filter(|name| !self.downloaded.table_names.contains(*name)) {
            self.downloaded.table_names.insert(name.to_owned());
        }
        if let Some(([_, id, key], keys)) =
            row.names().filter(|_| row.is_s3_key()).zip(self.downloaded.s3_keys.as_mut())
        {
            let id = String::from_utf8_lossy(id).parse().map_err(|_| BadFrame)?;
            self.downloaded.s3_key_bytes += size_of::<String>() + key.len();
            if self.downloaded.s3_key_bytes <= S3_KEY_BYTES_MAX {
                keys.entry(id).or_default().push(String::from_utf8_lossy(key).into_owned());
            }
            return Ok(());
        }
        if let Some(record) = row.table_record() {
            self.downloaded.tables.push(record?);
            return Ok(());
        }

        self.rows += 1;
        (self.on_event)(CreateEvent::Downloaded(self.rows));
        self.downloaded.highest_token = self.downloaded.highest_token.max(row.token());

        let is_new = self.comparison.as_mut().map_or(Ok(true), |comparison| comparison.is_new(&row))?;
        if is_new { self.write(row) } else { Ok(()) }
    }

    fn write(&mut self, row: Row) -> Result<(), DirectoryError> {
        if row.holds == Holds::Object { self.objects.put(row) } else { self.values.put(row) }
    }

    fn add_gaps(&mut self, gaps: Vec<Gap>) {
        let all = self.downloaded.gaps.get_or_insert_default();
        for gap in gaps {
            match all
                .iter_mut()
                .find(|known| known.bucket_type == gap.bucket_type && known.bucket == gap.bucket)
            {
                Some(known) => {
                    known.has_rows |= gap.has_rows;
                    known.nodes.extend(gap.nodes);
                    known.nodes.sort_unstable();
                    known.nodes.dedup();
                }
                None => all.push(gap),
            }
        }
    }
}

/// The decoder of one response.
#[derive(Default)]
struct Response<'a> {
    range: Option<&'a mut RingRange>,
    /// The received part of an incomplete frame.
    buffer: BytesMut,
    rows: u64,
    /// The damaged keys since the last row. A resumed range would read them again, so they are not recorded yet.
    skipped: Vec<Skipped>,
    has_end_marker: bool,
    /// The node's reason for ending the response early.
    failure: Option<ClusterError>,
}

impl Response<'_> {
    fn receive(&mut self, chunk: &[u8], output: &mut Output<'_>) -> Result<(), StreamError> {
        self.buffer.extend_from_slice(chunk);
        loop {
            if self.buffer.first() == Some(&Notice::TAG) {
                match ChangeNotice::take(&mut self.buffer)? {
                    Some(ChangeNotice::Other(Notice::Gaps(gaps))) => output.add_gaps(gaps),
                    Some(ChangeNotice::Other(Notice::Failed(why))) => {
                        self.failure = Some(ClusterError::ScanFailed(why))
                    }
                    Some(ChangeNotice::Untracked(why)) => self.failure = Some(ClusterError::Untracked(why)),
                    Some(ChangeNotice::Absent(members)) => output.downloaded.absent.extend(members),
                    None => return Ok(()),
                }
                continue;
            }
            if self.buffer.first() == Some(&Skipped::TAG) {
                let Some(skipped) = Skipped::take(&mut self.buffer)? else { return Ok(()) };
                self.skipped.push(skipped);
                continue;
            }

            let Some(frame) = Frame::take(&mut self.buffer)? else { return Ok(()) };
            match frame {
                Frame::End(sent) if sent != self.rows => {
                    return Err(StreamError::RowCount { received: self.rows, sent });
                }
                Frame::End(_) => self.has_end_marker = true,
                Frame::Alive => {}
                Frame::Row(row) => self.store(row, output).map_err(|error| {
                    output.write_error = Some(error);
                    StreamError::Write
                })?,
            }
        }
    }

    fn store(&mut self, row: Row, output: &mut Output<'_>) -> Result<(), DirectoryError> {
        self.rows += 1;
        if let Some(range) = &mut self.range {
            range.advance(&row);
        }

        output.downloaded.skipped.extend(self.skipped.drain(..));
        output.put(row)
    }
}

/// A reason to abort the response.
#[derive(Debug, thiserror::Error)]
enum StreamError {
    #[error(transparent)]
    Frame(#[from] BadFrame),
    #[error("{received} of {sent} rows were received")]
    RowCount { received: u64, sent: u64 },
    #[error("cannot write to the disk")]
    Write,
}
