//! Detects members that dial an address at which no node listens yet.
//!
//! Members keep dialing a member that is down. So before a node without data founds a cluster, it can find out that it is
//! really a member whose data directory is missing.

use crate::Env;
use std::{net::SocketAddr, time::Duration};
use tokio::net::UdpSocket;

/// How long to listen. Members redial every two seconds.
const LISTEN_FOR: Duration = Duration::from_secs(4);
/// The least bytes of a datagram that begins a connection (RFC 9000 §14.1).
const INITIAL_BYTES_MIN: usize = 1200;

/// Listens at `address` for four seconds, and returns the address of a member that expects a node there.
pub async fn expecting_member(env: &Env, address: SocketAddr) -> Option<SocketAddr> {
    tracing::info!(at = %address, "before bootstrapping a cluster, checking whether an existing one \
        expects a member at this address");
    // If the address can't be bound, the node's own attempt reports that.
    env.timeout(LISTEN_FOR, knock(address)).await.ok().flatten()
}

/// Waits for a peer to dial this address, and returns the peer's. Returns `None` if the address can't be bound.
async fn knock(at: SocketAddr) -> Option<SocketAddr> {
    let socket = UdpSocket::bind(at).await.ok()?;
    let mut datagram = [0; INITIAL_BYTES_MIN];
    loop {
        let (bytes, from) = socket.recv_from(&mut datagram).await.ok()?;
        if begins_connection(&datagram[..bytes]) {
            return Some(from);
        }
    }
}

/// Whether this is QUIC's first packet of a connection, in version 1: header form, fixed bit, and packet type 0.
fn begins_connection(datagram: &[u8]) -> bool {
    datagram.len() >= INITIAL_BYTES_MIN && datagram[0] & 0xf0 == 0xc0 && datagram[1..5] == [0, 0, 0, 1]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_who_begins_a_connection_looks_for_a_node() {
        let initial = [&[0xc3, 0, 0, 0, 1][..], &[0; INITIAL_BYTES_MIN]].concat();
        tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
            let at = std::net::UdpSocket::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
            let visitor = UdpSocket::bind("127.0.0.1:0").await.unwrap();
            let visits = async {
                for datagram in [&b"anybody there?"[..], &[0; 1300], &initial].iter().cycle() {
                    // The send fails until the probe listens.
                    let _ = visitor.send_to(datagram, at).await;
                    tokio::task::yield_now().await;
                }
            };
            tokio::select! {
                from = knock(at) => assert_eq!(from, Some(visitor.local_addr().unwrap())),
                () = visits => unreachable!("they go on for ever"),
            }
        });
        assert!(begins_connection(&initial) && !begins_connection(&initial[..100]));
        assert!(!begins_connection(&[0xe3; INITIAL_BYTES_MIN]), "a handshake packet begins nothing");
    }
}
