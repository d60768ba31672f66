//! Asks a client to reconnect while the node is stopping or impaired, if the client has opted in to that.

use super::{Connection, End, PbService};
use crate::{
    connection_limit::{SEE_OFF_MAX, see_off},
    impairment::CONNECTION_AGE_MAX,
    shutdown::{Phase, Shutdown},
};
use rondel_proto::riak::go_away;

impl<S: PbService> Connection<'_, S> {
    /// Returns whether to ask the client after the response that was just sent.
    pub(super) fn must_go_away(&mut self, shutdown: &Shutdown) -> bool {
        if !self.takes_go_away {
            return false;
        }

        let is_check_due = self.active >= self.checked_at + CONNECTION_AGE_MAX;
        if is_check_due {
            self.checked_at = self.active;
        }
        shutdown.has_begun() || (is_check_due && self.shared.service.impairment().is_some())
    }

    /// Asks the client, and discards its further requests.
    pub(super) async fn go_away(&mut self, shutdown: &Shutdown) -> End {
        self.out.extend_from_slice(&go_away::FRAME);
        if let Err(end) = self.flush().await {
            return end;
        }

        tokio::select! {
            biased;
            () = see_off(&self.shared.env, &mut self.line, SEE_OFF_MAX) => {}
            () = shutdown.reaches(Phase::Closing) => {}
        }
        End::WentAway
    }
}
