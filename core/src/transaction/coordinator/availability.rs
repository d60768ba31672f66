//! Finds and names the register that a transaction lacks a majority for.

use super::{Coordinator, STEP_TIMEOUT};
use crate::{
    register::RegisterError,
    request::register::{self, Target},
    transaction::{TransactionError, UnavailablePart, record::Record, requests::without_effect},
};
use rondel_proto::boxed;
use std::time::Duration;

/// How long a record gets to prove this node's view of its owners wrong. Its client may have another to try.
const RECORD_PROBE_TIMEOUT: Duration = Duration::from_millis(250);

impl Coordinator {
    /// Fails before any key is locked if a register seems to have no majority, and a read confirms that.
    #[boxed]
    pub(super) async fn check_majorities(&mut self) -> Result<(), TransactionError> {
        let Some((part, target)) = self.part_without_majority() else { return Ok(()) };
        self.failed_part = part;

        // Unlike other errors, this one ends the transaction.
        let is_final = self.names_unavailable && part == UnavailablePart::Record;
        let timeout = if is_final { RECORD_PROBE_TIMEOUT } else { STEP_TIMEOUT };
        let target = target.until(self.deadline.min(self.shared.env.now() + timeout));

        match register::read_stored(&self.shared, &target).await {
            Err(RegisterError::Unavailable) if is_final => Err(TransactionError::Unavailable(part)),
            read => Ok(read.map(drop)?),
        }
    }

    /// Whether a key has lost its majority, so that another attempt is futile.
    pub(super) fn has_lost_key(&self) -> bool {
        let Some(topology) = self.shared.topology() else { return false };
        let mut keys = self.participants.iter();
        keys.any(|key| register::has_lost_majority(&self.shared, &topology, &key.target))
    }

    /// Converts the error of the last attempt for the caller.
    pub(super) fn report(&self, error: TransactionError, part: UnavailablePart) -> TransactionError {
        let TransactionError::Register(error) = error else { return error };
        match without_effect(error) {
            RegisterError::Unavailable if self.names_unavailable => {
                TransactionError::Unavailable(self.part_without_majority().map_or(part, |(part, _)| part))
            }
            error => error.into(),
        }
    }

    /// Returns a key of which too few owners are up, or else such a record.
    fn part_without_majority(&self) -> Option<(UnavailablePart, Target)> {
        let shared = &self.shared;
        let topology = shared.topology()?;
        let settings = topology.transactions()?;
        let other = self.token.zip(settings.other_n()).and_then(|(token, n)| {
            Record::target(shared, settings.record_key(token.record, n), n, self.deadline).ok()
        });

        let keys = self
            .participants
            .iter()
            .enumerate()
            .map(|(index, key)| (UnavailablePart::Key { index }, &key.target));
        let records = other.iter().chain([&self.record]).map(|record| (UnavailablePart::Record, record));
        keys.chain(records)
            .find(|(_, target)| !target.has_majority(shared, &topology))
            .map(|(part, target)| (part, target.clone()))
    }
}
