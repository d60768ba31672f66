//! The requests of an import. A record's first attempt is part of a batch. If that fails or finds siblings, the record
//! continues on a connection of its own.

use super::{
    Options,
    batches::Batches,
    write::{self, Outcome},
};
use crate::commands::kv::{crdt, get::distinct, put::read_of, token_of};
use bytes::Bytes;
use rondel_client::{Client, Connection, Error, RetryPolicy};
use rondel_import::CrdtValue;
use rondel_proto::riak::{
    QuorumArg,
    messages::{DtFetchReq, RpbGetBucketReq, RpbGetBucketResp, RpbGetReq, RpbGetResp, RpbPutReq, RpbPutResp},
};
use std::{cell::Cell, collections::BTreeMap, convert::Infallible};
use tokio::sync::{Mutex, Semaphore};

/// The most records that continue alone at once, each on its own connection.
pub(super) const CONNECTIONS_MAX: usize = 256;
/// A record that is repeated counts as a further connection for each 4 KiB, since its batch may have overloaded a link.
const BYTES_PER_CONNECTION: usize = 4 << 10;
/// The most buckets whose properties are read. A file with more has too few records in each to gain from it.
const BUCKETS_MAX: usize = 16;

/// Writes and reads the records of one import, which all have the same bucket type.
pub(super) struct Writer {
    /// Makes one attempt.
    first: Client,
    /// Makes the remaining attempts.
    later: Client,
    attempts: u32,
    gets: Batches<RpbGetReq, RpbGetResp>,
    puts: Batches<RpbPutReq, RpbPutResp>,
    connections: Semaphore,
    /// Whether a record has used up its attempts without reaching a server, which stops the import.
    has_given_up: Cell<bool>,
    /// Whether each bucket may keep siblings.
    keeps_siblings: Mutex<BTreeMap<Bytes, bool>>,
}

impl Writer {
    /// Returns a writer that makes up to `attempts` attempts for each record.
    pub(super) fn new(client: &Client, attempts: u32) -> Self {
        let with = |attempts| client.clone().persisting(RetryPolicy { attempts, despite_refusals: true });
        Self {
            first: with(1).with_bulk_puts(),
            later: with(attempts.saturating_sub(1).max(1)),
            attempts,
            gets: Batches::new(),
            puts: Batches::new(),
            connections: Semaphore::new(CONNECTIONS_MAX),
            has_given_up: Cell::new(false),
            keeps_siblings: Mutex::default(),
        }
    }

    /// Sends the batches. The other methods make progress only while this runs.
    pub(super) async fn send_batches(&self) -> Infallible {
        tokio::select! {
            biased;
            never = self.puts.send_with(async |puts| self.first.put_batch(puts).await) => never,
            never = self.gets.send_with(async |gets| self.first.get_batch(gets).await) => never,
        }
    }

    /// Reads an object.
    pub(super) async fn read(&self, get: RpbGetReq) -> Result<RpbGetResp, Error> {
        match self.gets.call(get.clone()).await {
            Err(error) if self.may_retry(&error) => self.later.call(&get).await.map_err(after_first),
            result => result,
        }
    }

    /// Writes a record.
    pub(super) async fn write(&self, put: RpbPutReq, replace: bool) -> Result<Outcome, Error> {
        let put = RpbPutReq { request_id: Some(self.first.new_request_id()), ..put };
        let failures = match self.write_in_batch(&put, replace).await {
            Ok(Some(values)) => return Ok(Outcome::Stored(values)),
            Ok(None) => 0,
            Err(error) if error.is_conflict() => return Ok(Outcome::KeyExists),
            Err(error) if self.may_retry(&error) => 1,
            Err(error) => return Err(error),
        };
        let extra = if failures > 0 { put.content.value.len() / BYTES_PER_CONNECTION } else { 0 };
        let connections = u32::try_from((1 + extra).min(CONNECTIONS_MAX / 4)).unwrap_or(1);
        let _connections = self.connections.acquire_many(connections).await;
        // Records that have waited for a connection must not prolong an import that has stopped.
        let client = if self.has_given_up.get() { &self.first } else { &self.later };
        let alone = client.converse(async |connection, attempt| {
            write::write(connection, &put, failures + attempt, replace).await
        });
        let outcome = alone.await.map_err(after_first);
        if outcome.as_ref().is_err_and(|error| !error.is_refusal() && !error.cause.is_final()) {
            self.has_given_up.set(true);
        }
        outcome
    }

    /// Writes or verifies the record of a CRDT. The inner error says how the stored value differs.
    pub(super) async fn assign(
        &self,
        put: &RpbPutReq,
        value: &CrdtValue,
        options: &Options,
    ) -> Result<Result<Outcome, String>, Error> {
        let RpbGetReq { bucket, key, r#type, r, timeout, .. } =
            read_of(put, options.r.map(QuorumArg::to_wire));
        let name = String::from_utf8_lossy(&key).into_owned();
        let r#type = r#type.unwrap_or(Bytes::from_static(rondel_kv::DEFAULT_TYPE));
        let fetch = DtFetchReq { bucket, key, r#type, r, timeout, ..DtFetchReq::default() };

        let _connection = self.connections.acquire().await;
        if options.verify {
            return Ok(match CrdtValue::fetched(self.later.call(&fetch).await?) {
                Some(held) if held == *value => Ok(Outcome::Stored(1)),
                Some(_) => Err(format!("`{name}` has another value")),
                None => Err(format!("`{name}` is not found")),
            });
        }

        let write = async |connection: &mut Connection, attempt| {
            crdt::assign(connection, &fetch, (value, options.replace), (attempt, put.w)).await
        };
        let is_kept =
            self.later.converse(write).await?.is_some_and(|held| held != *value && !options.replace);
        Ok(if is_kept {
            Err(format!("`{name}` has another value; --replace overwrites it"))
        } else {
            Ok(Outcome::Stored(1))
        })
    }

    /// Writes a record once. Returns the number of distinct values of its key, or `None` if only a read can tell.
    async fn write_in_batch(&self, put: &RpbPutReq, replace: bool) -> Result<Option<usize>, Error> {
        // Heads serve only to count siblings, and cost the coordinator a copy of the object.
        let needs_heads = self.may_keep_siblings(put).await;
        let mut put = RpbPutReq { return_head: Some(needs_heads), ..put.clone() };
        if replace {
            let get = RpbGetReq { head: Some(true), deletedvclock: Some(true), ..read_of(&put, None) };
            // Without its context, a write to a consistent bucket can only create the key.
            put.vclock =
                self.gets.call(get).await?.vclock.filter(|context| token_of(Some(context)).is_none());
        }
        let heads = self.puts.call(put).await?.content;
        Ok(match heads.len() {
            _ if !needs_heads => Some(1),
            1 => Some(1),
            _ if replace => Some(distinct(&heads).len()),
            // There are siblings, or the response had no room for the heads.
            _ => None,
        })
    }

    /// Whether the bucket of `put` keeps siblings, or its properties are unknown: the user may lack the permission.
    async fn may_keep_siblings(&self, put: &RpbPutReq) -> bool {
        let mut known = self.keeps_siblings.lock().await;
        if !known.contains_key(&put.bucket) && known.len() < BUCKETS_MAX {
            let request = RpbGetBucketReq { bucket: put.bucket.clone(), r#type: put.r#type.clone() };
            let response = self.first.call::<RpbGetBucketResp>(&request).await;
            let keeps_none = response.is_ok_and(|response| response.props.allow_mult == Some(false));
            known.insert(put.bucket.clone(), !keeps_none);
        }
        known.get(&put.bucket).copied().unwrap_or(true)
    }

    fn may_retry(&self, error: &Error) -> bool {
        self.attempts > 1 && !error.cause.is_final()
    }
}

/// Adds the attempt in a batch to an error's count.
fn after_first(error: Error) -> Error {
    Error { attempts: error.attempts + 1, ..error }
}
