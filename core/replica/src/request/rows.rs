//! The caller's end of a scan.

use super::{RequestError, decode, scan};
use bytes::Bytes;
use rondel_proto::{Msg, Wire};
use std::marker::PhantomData;
use tokio::sync::mpsc;

/// The rows of a scan, in pages.
#[derive(Debug)]
pub struct Rows<R> {
    pub(super) pages: mpsc::Receiver<Result<Vec<scan::RawRow>, RequestError>>,
    pub(super) of: PhantomData<fn() -> R>,
}

impl<R: Wire> Rows<R> {
    /// Returns the next page of keys and replies, or `None` once all partitions are done.
    ///
    /// # Errors
    /// [`RequestError`] if a partition could not be read. The scan continues with the other partitions.
    pub async fn next(&mut self) -> Option<Result<Vec<(Bytes, Msg<R>)>, RequestError>> {
        let page = match self.pages.recv().await? {
            Ok(page) => page,
            Err(error) => return Some(Err(error)),
        };
        super::meter::count_touched(page.iter().map(|(key, reply)| (key.len() + reply.len()) as u64).sum());
        Some(page.into_iter().map(|(key, reply)| Ok((key, decode(reply)?))).collect())
    }
}
