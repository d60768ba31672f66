//! One request that compares the root hashes of all services with a peer.
//!
//! It wraps the request that [`exchange`] would send for each service. A service that it does not settle is compared
//! by its own request, as with a peer of an earlier release.

use super::exchange;
use crate::{
    dispatch::{Outgoing, Shared},
    reply::{Failure, FailureCode, Outcome},
    vnode::{CONTROL, master::core_message, service_code},
};
use bytes::Bytes;
use rondel_proto::{Message, Msg, Wire, frame::Head, id::NodeId, message};
use std::time::Instant;

/// The reply has the answer for each service, or `None` if the peer can't compare that service now.
#[message(id = 28, reply = Vec<Option<Vec<u8>>>, crate = rondel_proto, released = none)]
pub struct CompareRoots {
    /// The wire code of each service, and the body of its exchange request.
    services: Vec<(u32, Vec<u8>)>,
}

impl CompareRoots {
    /// Answers each service's request, under the conditions that apply to a request of its own.
    pub fn serve(self, shared: &Shared) -> Outcome {
        let serves = shared.state().answers_members() && !shared.gc.progress.is_in_doubt();
        let topology = shared.topology().filter(|_| serves).ok_or(Failure::new(FailureCode::NotServing))?;
        let answer = |(wire, body): (u32, Vec<u8>)| {
            let head = Head::of(wire, core_message::EXCHANGE);
            let service = shared.master.admit(&topology, shared.master.service_of(&head)?, &head).ok()?;
            Some(exchange::serve(shared, &topology, service, body.into()).ok()?.to_vec())
        };
        Ok(self.services.into_iter().map(answer).collect::<Vec<_>>().encode())
    }
}

/// Sends the exchange requests of several services at once. Returns one answer per request, or `None` where the
/// service needs a request of its own.
///
/// # Errors
/// The failure of the whole request.
pub(super) async fn ask(
    shared: &Shared,
    peer: NodeId,
    requests: &[(usize, Bytes)],
    deadline: Instant,
) -> Result<Vec<Option<Bytes>>, Failure> {
    let wire = |service: usize| shared.head(service, core_message::EXCHANGE).service;
    let services = requests.iter().map(|(service, body)| (wire(*service), body.to_vec())).collect();
    let (head, body) =
        (Head::of(service_code(CONTROL), CompareRoots::ID), CompareRoots { services }.encode());
    let answers = match shared.ask_bulk(peer, 0, Outgoing { head, key: Bytes::new(), body, deadline }).await {
        Err(failure) if failure.code == FailureCode::Unsupported => Vec::new(),
        reply => Msg::<Vec<Option<Vec<u8>>>>::from_bytes(reply?)
            .map_err(|bad| Failure::because(FailureCode::BadRequest, bad))?
            .to_owned(),
    };
    let mut answers = answers.into_iter();
    let answer = |(service, _): &(usize, Bytes)| {
        // The transport has checked only the wrapper's schema. Hashes of items in different schemas mean nothing.
        let is_common = shared.bulk.run_that_knows(peer, (wire(*service), core_message::EXCHANGE)).is_some();
        answers.next().flatten().filter(|_| is_common).map(Bytes::from)
    };
    Ok(requests.iter().map(answer).collect())
}
