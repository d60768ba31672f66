//! A scan of a bucket's objects or keys. If a server fails, the scan resumes after the last key at another.

use super::Connection;
use bytes::Bytes;
use rondel_client::{Client, RetryPolicy};
use rondel_proto::riak::messages::{RpbCSBucketReq, RpbIndexObject};
use std::io;

/// Attempts to resume a scan that has begun, over all servers.
const ATTEMPTS: u32 = 20;

/// A resumable scan of a bucket.
pub(super) struct BucketWalk {
    client: Client,
    request: RpbCSBucketReq,
}

/// The outcome of a scan of a bucket.
pub(super) enum WalkOutcome {
    /// The scan reached the end of the bucket.
    Whole,
    /// The servers refuse the scan, as Riak does without indexes. The caller may fall back to a listing.
    Refused,
    /// A rate limit has ended a scan of objects. Resuming it might never deliver one, since the server reads ahead.
    Throttled,
}

impl BucketWalk {
    /// Prepares a scan of the objects that `request` selects.
    ///
    /// # Errors
    /// The command line names no servers.
    pub(super) fn new(connection: &Connection, request: RpbCSBucketReq) -> anyhow::Result<Self> {
        Ok(Self { client: connection.client()?, request })
    }

    /// Passes each page of objects to `take`.
    ///
    /// # Errors
    /// No server responds, or `take` fails.
    pub(super) async fn run(
        &mut self,
        mut take: impl FnMut(Vec<RpbIndexObject>) -> io::Result<()>,
    ) -> anyhow::Result<WalkOutcome> {
        loop {
            let (request, mut last, mut taken) = (&self.request, None, Ok(()));
            let mut context = None;
            let outcome = self.client.converse(async |connection, _| {
                let mut found = connection.objects(request).await?;
                loop {
                    match found.next().await {
                        Ok(Some(part)) if part.objects.is_empty() => {}
                        Ok(Some(part)) => {
                            match part.continuation.filter(|_| request.cover_context.is_some()) {
                                Some(scanned) => context = Some(scanned),
                                None => last = part.objects.last().map(|object| object.key.clone()),
                            }
                            taken = take(part.objects);
                            if taken.is_err() {
                                return Ok(Some(WalkOutcome::Whole));
                            }
                        }
                        Ok(None) => return Ok(Some(WalkOutcome::Whole)),
                        Err(error) if error.is_throttled() && request.only_keys != Some(true) => {
                            return Ok(Some(WalkOutcome::Throttled));
                        }
                        // The scan made progress, so resume it with a fresh set of attempts.
                        Err(_) if last.is_some() || context.is_some() => return Ok(None),
                        Err(error) => return Err(error),
                    }
                }
            });
            let outcome = outcome.await;
            taken?;

            if last.is_some() || context.is_some() {
                let persistence = RetryPolicy { attempts: ATTEMPTS, despite_refusals: true };
                self.client = self.client.clone().persisting(persistence);
            }
            if let Some(last) = last {
                self.request.start_key = last;
                self.request.start_incl = Some(false);
            }
            self.request.cover_context = context.or(self.request.cover_context.take());

            match outcome {
                Ok(Some(outcome)) => return Ok(outcome),
                Ok(None) => {}
                Err(error) if error.is_refusal() => match self.request.cover_context.as_deref() {
                    None => return Ok(WalkOutcome::Refused),
                    // An earlier release knows only key order.
                    Some(RpbCSBucketReq::UNORDERED) => self.request.cover_context = None,
                    // A listing could not tell which keys have been delivered.
                    Some(_) => return Err(super::gave_up(error)),
                },
                Err(error) => return Err(super::gave_up(error)),
            }
        }
    }

    /// Returns a scan of the keys that this one has yet to deliver.
    pub(super) fn remaining_keys(&self) -> Self {
        Self {
            client: self.client.clone(),
            request: RpbCSBucketReq { only_keys: Some(true), ..self.request.clone() },
        }
    }

    /// Whether the scan has delivered any object.
    pub(super) fn has_begun(&self) -> bool {
        !self.request.start_incl()
    }

    /// Whether the scan has yet to deliver `key`.
    pub(super) fn is_left(&self, key: &Bytes) -> bool {
        self.request.start_incl() || *key > self.request.start_key
    }
}
