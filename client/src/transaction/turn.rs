//! A function's turn at the keys on which it has had conflicts. A turn is only advice, so no error of it reaches the caller.

use super::item::Location;
use crate::{Client, ConnectionError, batch::invalid, line::Expected, runtime};
use bytes::Bytes;
use rondel_proto::riak::transaction::{RondelTransactionReq, RondelTransactionResp, TransactionOp};
use std::{collections::BTreeSet, time::Duration};
use tokio::sync::OwnedSemaphorePermit;

/// A server ignores further keys.
const KEYS_MAX: usize = 8;

pub(super) struct Turn {
    client: Client,
    keys: BTreeSet<Location>,
    /// Keeps the function's place in the queues for all its runs.
    ticket: Option<Bytes>,
    /// Keeps its place among the client's own waiters.
    place: Option<OwnedSemaphorePermit>,
    is_held: bool,
    /// Whether the cluster or the user can't have turns.
    is_refused: bool,
}

impl Turn {
    pub(super) fn new(client: &Client) -> Self {
        Self {
            client: client.clone(),
            keys: BTreeSet::new(),
            ticket: None,
            place: None,
            is_held: false,
            is_refused: false,
        }
    }

    /// Returns the ticket for a commit, while the turn is held.
    pub(super) fn ticket(&self) -> Option<Bytes> {
        self.ticket.clone().filter(|_| self.is_held)
    }

    /// Waits up to `limit` for a turn at the earlier keys and at `changed`, and returns whether it has begun.
    pub(super) async fn take(&mut self, changed: Vec<Location>, hold: Duration, limit: Duration) -> bool {
        // Two functions that kept some keys while they waited for others could block each other.
        self.end().await;
        if self.is_refused {
            return false;
        }

        for key in changed {
            if self.keys.len() < KEYS_MAX {
                self.keys.insert(key);
            }
        }
        let outcome = runtime::timeout(limit, self.wait(hold)).await;
        self.is_refused = matches!(outcome, Ok(Err(cause)) if cause.is_final());
        self.is_held
    }

    /// Notes a commit, which has ended the turn at the keys that it `covers`.
    pub(super) fn committed(&mut self, covers: impl Fn(&Location) -> bool) {
        self.keys.retain(|key| !covers(key));
        self.is_held &= !self.keys.is_empty();
    }

    /// Ends the turn, if it is held. After a failure, it expires.
    pub(super) async fn end(&mut self) {
        if std::mem::take(&mut self.is_held) {
            let frame = self.frame(TransactionOp::EndTurn, None);
            let attempts = self.client.attempts();
            let _ = attempts.host().ask_alone(frame, Expected::Transaction).await;
        }
    }

    async fn wait(&mut self, hold: Duration) -> Result<(), ConnectionError> {
        if self.place.is_none() {
            self.place = self.client.servers.turns.clone().acquire_owned().await.ok();
        }

        let attempts = self.client.attempts();
        while !self.is_held {
            let frame = self.frame(TransactionOp::Turn, u32::try_from(hold.as_millis()).ok());
            let payload = attempts.host().ask_alone(frame, Expected::Transaction).await?;

            let response = RondelTransactionResp::read(payload).map_err(invalid)?;
            self.is_held = response.granted.ok_or_else(|| invalid("the response has no turn"))?;
            self.ticket = response.ticket;
        }
        Ok(())
    }

    fn frame(&self, op: TransactionOp, hold_ms: Option<u32>) -> Bytes {
        let mut request = RondelTransactionReq::default();
        request.items = self.keys.iter().map(|key| key.message(op)).collect();
        request.ticket.clone_from(&self.ticket);
        request.hold_ms = hold_ms;
        self.client.transaction_frame(&mut request)
    }
}
