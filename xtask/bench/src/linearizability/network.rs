//! A UDP relay that carries all traffic between the nodes, and can partition them.
//!
//! Each node listens on [`LISTEN`] and advertises the same ports on [`ADVERTISE`], where the relay listens. A node sends
//! from its listening sockets, so a datagram's source port identifies the sender. The relay forwards the datagram from
//! the sender's advertised address, so the reply passes through the relay as well.
//! It drops datagrams from other ports, so the nodes can't tunnel around a partition.

use crate::elastic::proxy::{DATAGRAM_BYTES_MAX, received};
use anyhow::Context;
use std::{
    collections::BTreeMap,
    net::{Ipv4Addr, UdpSocket},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    thread,
};

pub(super) const LISTEN: Ipv4Addr = Ipv4Addr::LOCALHOST;
pub(super) const ADVERTISE: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 2);
/// The maximum number of nodes, such that each pair has a bit in a `u64`.
const NODES_MAX: usize = 8;

/// The relay. Its threads run until this process exits.
pub(super) struct Network {
    /// For each port, the index of its node and the relay's socket.
    ports: BTreeMap<u16, (usize, UdpSocket)>,
    /// The set of blocked directions; see [`direction`].
    blocked: AtomicU64,
    dropped: AtomicU64,
}

impl Network {
    /// Starts to relay these ports, each of which is given with the index of its node.
    pub(super) fn start(ports: impl IntoIterator<Item = (usize, u16)>) -> anyhow::Result<Arc<Self>> {
        let bind = |(node, port)| {
            assert!(node < NODES_MAX);
            let socket = UdpSocket::bind((ADVERTISE, port));
            Ok((port, (node, socket.with_context(|| format!("cannot listen at {ADVERTISE}:{port}"))?)))
        };
        let ports = ports.into_iter().map(bind).collect::<anyhow::Result<_>>()?;
        let network = Arc::new(Self { ports, blocked: AtomicU64::new(0), dropped: AtomicU64::new(0) });
        for &port in network.ports.keys() {
            let network = network.clone();
            thread::spawn(move || network.relay(port));
        }
        Ok(network)
    }

    /// Drops all datagrams from any of the `senders` to any of the `receivers`, until [`Network::heal`].
    pub(super) fn block(&self, senders: &[usize], receivers: &[usize]) {
        for &from in senders {
            for &to in receivers {
                self.blocked.fetch_or(direction(from, to), Relaxed);
            }
        }
    }

    /// Ends all partitions, and returns how many datagrams they have dropped.
    pub(super) fn heal(&self) -> u64 {
        self.blocked.store(0, Relaxed);
        self.dropped.swap(0, Relaxed)
    }

    fn relay(&self, port: u16) {
        let (to, socket) = &self.ports[&port];
        let mut bytes = vec![0; DATAGRAM_BYTES_MAX];
        while let Ok((length, source)) = received(socket, &mut bytes) {
            let Some((from, outgoing)) = self.ports.get(&source.port()) else { continue };
            if self.blocked.load(Relaxed) & direction(*from, *to) == 0 {
                // A failed send is an ordinary packet loss.
                drop(outgoing.send_to(&bytes[..length], (LISTEN, port)));
            } else {
                self.dropped.fetch_add(1, Relaxed);
            }
        }
    }
}

/// The bit for the direction from one node to another.
fn direction(from: usize, to: usize) -> u64 {
    1 << (from * NODES_MAX + to)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::{net::SocketAddr, time::Duration};

    #[test]
    fn a_blocked_direction_drops_datagrams_and_others_arrive_from_the_advertised_address() {
        let nodes = [(); 3].map(|()| UdpSocket::bind((LISTEN, 0)).unwrap());
        let ports = nodes.each_ref().map(|node| node.local_addr().unwrap().port());
        let network = Network::start(ports.into_iter().enumerate()).unwrap();
        nodes[1].set_read_timeout(Some(Duration::from_secs(30))).unwrap();
        let send = |from: usize| nodes[from].send_to(b"x", (ADVERTISE, ports[1])).unwrap();
        let next_source = || nodes[1].recv_from(&mut [0; 1]).unwrap().1;

        network.block(&[0], &[1]);
        send(0);
        send(2);
        assert_eq!(next_source(), SocketAddr::from((ADVERTISE, ports[2])));
        assert_eq!(network.heal(), 1);
        send(0);
        assert_eq!(next_source(), SocketAddr::from((ADVERTISE, ports[0])));
    }
}
