//! Decodes responses with the rows of a backup, and writes the rows to data files.
//!
//! Concurrent responses share the files. A range advances only with a row that is written, so each row is stored once
//! wherever a response breaks off.

use super::{CreateError, CreateEvent, base::Base};
use crate::{
    ClusterError,
    directory::{DataFile, Directory, DirectoryError, RowWriter},
};
use bytes::BytesMut;
use rondel_admin::{
    api::backup::Notice,
    client::{AdminClient, AdminError, Sink},
};
use rondel_server::backup::{BadFrame, Frame, Gap, Holds, RingRange, Row, Skipped, TableRecord};
use std::{
    collections::BTreeSet,
    sync::{Mutex, MutexGuard, PoisonError},
};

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
    /// Whether any row was of a table, if only of one that was deleted meanwhile.
    pub(super) has_table_rows: bool,
}

/// The destination of responses. A directory can have only one at a time.
pub(super) struct RowSink<'a>(Mutex<Output<'a>>);

impl<'a> RowSink<'a> {
    /// Continues the download `earlier`, and removes the files of all other uncommitted ones.
    pub(super) fn new(
        directory: &'a Directory,
        base: Option<&'a Base>,
        earlier: Downloaded,
        on_event: &'a mut (dyn FnMut(CreateEvent) + Send),
    ) -> Self {
        // An error here recurs, and is reported, when old backups are removed after the commit.
        let _ = directory.collect_garbage_except(&earlier.files);

        Self(Mutex::new(Output {
            base,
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
        path: &str,
        range: Option<&mut RingRange>,
    ) -> Result<(), CreateError> {
        let body = range.as_deref().cloned();
        let mut response = Response { range, ..Response::default() };
        let sink: Sink<'_> = &mut |chunk| Ok(response.receive(&chunk, &mut self.output())?);
        let answer = match body {
            Some(range) => client.stream_with_body(address, path, &range, sink).await,
            None => client.stream(address, path, sink).await,
        };

        if let Some(error) = self.output().write_error.take() {
            return Err(CreateError::WriteRow(error));
        }
        if let Some(reason) = response.failure {
            return Err(ClusterError::ScanFailed(reason).into());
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

        response
            .skipped
            .into_iter()
            .try_for_each(|skipped| self.output().skip(skipped))
            .map_err(CreateError::WriteRow)
    }

    pub(super) fn report(&self, event: CreateEvent) {
        (self.output().on_event)(event);
    }

    /// Closes the files.
    pub(super) fn finish(self) -> Result<Downloaded, CreateError> {
        let Output { objects, values, mut downloaded, .. } =
            self.0.into_inner().unwrap_or_else(PoisonError::into_inner);
        downloaded.files.extend(objects.finish()?);
        downloaded.files.extend(values.finish()?);
        Ok(downloaded)
    }

    fn output(&self) -> MutexGuard<'_, Output<'a>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

struct Output<'a> {
    base: Option<&'a Base>,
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
        self.downloaded.has_table_rows |= row.table_name().is_some();
        if let Some(record) = row.table_record() {
            self.downloaded.tables.push(record?);
            return Ok(());
        }

        self.rows += 1;
        (self.on_event)(CreateEvent::Downloaded(self.rows));
        self.downloaded.highest_token = self.downloaded.highest_token.max(row.token());

        match self.base {
            _ if row.holds == Holds::Object => self.objects.put(row),
            Some(base) => self.values.put(base.deduplicate(row)),
            None => self.values.put(row),
        }
    }

    fn skip(&mut self, skipped: Skipped) -> Result<(), DirectoryError> {
        if let Some(row) = self.base.and_then(|base| base.last_good_copy(&skipped)) {
            self.values.put(row)?;
        }
        self.downloaded.skipped.insert(skipped);
        Ok(())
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
    failure: Option<String>,
}

impl Response<'_> {
    fn receive(&mut self, chunk: &[u8], output: &mut Output<'_>) -> Result<(), StreamError> {
        self.buffer.extend_from_slice(chunk);
        loop {
            if self.buffer.first() == Some(&Notice::TAG) {
                match Notice::take(&mut self.buffer)? {
                    Some(Notice::Gaps(gaps)) => output.add_gaps(gaps),
                    Some(Notice::Failed(reason)) => self.failure = Some(reason),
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

        self.skipped.drain(..).try_for_each(|skipped| output.skip(skipped))?;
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
