//! The client of cross-cluster replication: sends authenticated requests to the nodes of a linked cluster.

use super::message::{LinkAnswer, LinkAsk, LinkEndpoint, LinkQuestion};
use crate::{
    dispatch::Shared,
    membership::token::JoinSecret,
    reply::{Failure, FailureCode, Outcome},
    transport::Visit,
    vnode::{CONTROL, service_code},
};
use bytes::Bytes;
use parking_lot::Mutex;
use rondel_proto::{Message, Msg, Wire as _, frame::Head, id::Lineage};
use std::{collections::BTreeMap, net::SocketAddr, sync::Arc, time::Duration};

/// Default request timeout.
const DEADLINE: Duration = Duration::from_secs(15);
/// Timeout for a reply with rows: up to a megabyte, and one large item. The largest needs about 120 kbit/s.
pub(super) const DEADLINE_OF_ROWS: Duration = Duration::from_hours(1);
/// Timeout for the first request of a round to a node. It is short, so that a dead node does not delay the others.
pub(super) const DEADLINE_OF_PROBE: Duration = Duration::from_secs(3);
/// The hashes of a partition's leaves take up to 64 KiB, and may share a slow network with a large row.
const DEADLINE_OF_SUMS: Duration = Duration::from_secs(60);

/// A client of the remote cluster.
pub struct LinkClient {
    pub(crate) shared: Arc<Shared>,
    pub(crate) secret: JoinSecret,
    visits: Mutex<BTreeMap<[u8; 32], Arc<Visit>>>,
}

impl LinkClient {
    pub fn new(shared: &Arc<Shared>, secret: &JoinSecret) -> Self {
        Self { shared: shared.clone(), secret: secret.clone(), visits: Mutex::default() }
    }

    /// Sends a request to one remote node.
    pub async fn ask(&self, door: &LinkEndpoint, question: LinkQuestion) -> Result<LinkAnswer, Failure> {
        let deadline = match question {
            LinkQuestion::Map { .. } => DEADLINE_OF_PROBE,
            LinkQuestion::Sums { .. } => DEADLINE_OF_SUMS,
            LinkQuestion::Rows { .. } => DEADLINE_OF_ROWS,
            _ => DEADLINE,
        };
        let body = |lineage, proof| LinkAsk { lineage, proof, question }.encode();
        let answer = Msg::<LinkAnswer>::from_bytes(self.request(door, LinkAsk::ID, deadline, body).await?);
        Ok(answer.map_err(|bad| Failure::because(FailureCode::BadRequest, bad))?.to_owned())
    }

    /// Sends one remote node the message that `with_proof` builds around the proof of the secret.
    pub(super) async fn ask_for<M: Message>(
        &self,
        door: &LinkEndpoint,
        deadline: Duration,
        with_proof: impl FnOnce([u8; 32]) -> M,
    ) -> Result<M::Reply, Failure> {
        let reply = self.request(door, M::ID, deadline, |_, proof| with_proof(proof).encode()).await?;
        Ok(Msg::<M::Reply>::from_bytes(reply).map_err(|_| unexpected_reply())?.to_owned())
    }

    /// Sends one remote node a message whose body has this cluster's lineage and the proof of the secret.
    pub async fn request(
        &self,
        door: &LinkEndpoint,
        message: u16,
        deadline: Duration,
        body: impl FnOnce(Lineage, [u8; 32]) -> Bytes,
    ) -> Outcome {
        self.shared.check_links().map_err(|held| Failure::because(FailureCode::NotReady, held))?;
        let topology = self.shared.topology().ok_or_else(|| Failure::new(FailureCode::NotServing))?;
        let addr = door.addr.parse().map_err(|bad| Failure::because(FailureCode::Unreachable, bad))?;
        check_family(self.shared.bulk.local_addr(), addr)?;
        let me =
            topology.members.get(&self.shared.me).ok_or_else(|| Failure::new(FailureCode::NotServing))?;
        let body = body(topology.lineage, self.secret.proof(&me.fingerprint));
        let head = Head {
            deadline_us: u32::try_from(deadline.as_micros()).unwrap_or(u32::MAX),
            ..Head::of(service_code(CONTROL), message)
        };
        let mut outcome = self.visit(addr, door.fingerprint).ask(head, &[], body.clone()).await;
        if matches!(&outcome, Err(failure) if failure.code == FailureCode::Disconnected) {
            // Connections to non-members are closed after a while, and requests are idempotent.
            outcome = self.visit(addr, door.fingerprint).ask(head, &[], body).await;
        }
        outcome
    }

    /// Closes each connection once its requests have ended or are cancelled, which stops their replies too.
    pub(super) fn disconnect(&self) {
        self.visits.lock().clear();
    }

    fn visit(&self, addr: SocketAddr, fingerprint: [u8; 32]) -> Arc<Visit> {
        let mut visits = self.visits.lock();
        visits.retain(|_, visit| !visit.has_ended());
        let visit = || Arc::new(self.shared.bulk.visit(addr, fingerprint));
        visits.entry(fingerprint).or_insert_with(visit).clone()
    }

    /// Tries the remote nodes in order until one responds.
    pub async fn ask_any(
        &self,
        doors: &[LinkEndpoint],
        question: impl Fn() -> LinkQuestion,
    ) -> Result<LinkAnswer, Failure> {
        let mut last = Failure::because(FailureCode::Unreachable, "no address of the other cluster is known");
        for door in doors {
            match self.ask(door, question()).await {
                Ok(answer) => return Ok(answer),
                // The other nodes would refuse too.
                Err(failure) if failure.code == FailureCode::Refused => return Err(failure),
                Err(failure) => last = failure,
            }
        }
        Err(last)
    }
}

/// Checks that a socket bound to `local` can send to `remote`. Only `[::]` serves both address families.
fn check_family(local: SocketAddr, remote: SocketAddr) -> Result<(), Failure> {
    let family = |addr: SocketAddr| if addr.ip().to_canonical().is_ipv4() { "IPv4" } else { "IPv6" };
    if family(local) == family(remote) || local.is_ipv6() && local.ip().is_unspecified() {
        return Ok(());
    }
    let why = format!(
        "{remote} is an {} address, and this node listens on {local}, which is {}. Use one address family in both clusters, or \
         bind `listen.bulk` to [::] on all nodes",
        family(remote),
        family(local)
    );
    Err(Failure::because(FailureCode::Unreachable, why))
}

/// Returns the error for a reply that does not match its request.
pub fn unexpected_reply() -> Failure {
    Failure::because(FailureCode::BadRequest, "unexpected response from the other cluster")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_dual_stack_socket_reaches_the_other_address_family() {
        let check = |local: &str, remote: &str| check_family(local.parse().unwrap(), remote.parse().unwrap());
        for (local, remote) in
            [("0.0.0.0:1", "192.0.2.1:2"), ("[::1]:1", "[2001:db8::1]:2"), ("[::]:1", "192.0.2.1:2")]
        {
            assert!(check(local, remote).is_ok(), "{local} to {remote}");
        }
        for (local, remote) in [("0.0.0.0:1", "[2001:db8::1]:2"), ("[::1]:1", "192.0.2.1:2")] {
            let error = check(local, remote).unwrap_err().to_string();
            assert!(error.contains("IPv4") && error.contains("IPv6"), "{error}");
        }
    }
}
