//! The simulated network, with seeded latency, loss, duplication and partitions.
//!
//! Node `n` has the address [`ip`]`(n)`. Random delays reorder datagrams. A datagram may also be lost, duplicated, too
//! large for its link, or dropped by a network partition, even one that begins while it is in flight. The sender is
//! never notified.

use super::{
    Control, World,
    clock::{Due, Nanos, nanos},
    nat::FlowTable,
    process::Process,
    trace::Event,
};
use quinn::udp::EcnCodepoint;
use rondel_env::Rng;
use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    fmt, io,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    task::Waker,
    time::Duration,
};

/// Length of a socket's receive queue. Further datagrams are dropped, as by a kernel.
const INBOX_DATAGRAMS_MAX: usize = 4096;

/// Stands for all other nodes in the direction of a node's interface.
const ANY_NODE: u32 = u32::MAX;

/// The first ephemeral port.
const ANY_PORT_FIRST: u16 = 49_152;

/// Node 0 has the address after this one.
const NETWORK: u32 = u32::from_be_bytes([10, 0, 0, 0]);

/// The highest node number that has an address.
const NODES_MAX: u32 = (1 << 24) - 2;

/// The properties of the network path from one node to another.
#[derive(Debug, Clone, PartialEq)]
pub struct Link {
    /// Minimum latency.
    pub latency_min: Duration,
    /// Maximum latency, apart from spikes. The variation reorders datagrams.
    pub latency_max: Duration,
    /// Probability of a latency spike (0 to 1).
    pub spike_chance: f64,
    /// Maximum additional latency of a spike.
    pub spike_max: Duration,
    /// How likely a datagram is lost (0 to 1).
    pub loss: f64,
    /// How likely a datagram arrives twice (0 to 1).
    pub duplication: f64,
    /// Larger datagrams are dropped. Bytes of payload; QUIC needs 1,200.
    pub datagram_bytes_max: usize,
    /// Bandwidth in bytes per second, or `None` for no limit.
    pub bandwidth: Option<u64>,
    /// With limited bandwidth, the queueing delay beyond which datagrams are dropped.
    pub queue_max: Duration,
}

impl Link {
    /// Returns a fault-free link with a latency of 0.5 ms.
    #[must_use]
    pub fn perfect() -> Self {
        let latency = Duration::from_micros(500);
        Self {
            latency_min: latency,
            latency_max: latency,
            spike_chance: 0.0,
            spike_max: Duration::ZERO,
            loss: 0.0,
            duplication: 0.0,
            datagram_bytes_max: 1472,
            bandwidth: None,
            queue_max: Duration::from_millis(100),
        }
    }

    /// The link from a node to itself.
    fn loopback() -> Self {
        let latency = Duration::from_micros(20);
        Self { latency_min: latency, latency_max: latency, datagram_bytes_max: 65_507, ..Self::perfect() }
    }
}

impl Default for Link {
    /// A typical LAN: about 1 ms of latency, with occasional spikes, losses and duplicates.
    fn default() -> Self {
        Self {
            latency_min: Duration::from_micros(200),
            latency_max: Duration::from_micros(2500),
            spike_chance: 0.005,
            spike_max: Duration::from_millis(60),
            loss: 0.001,
            duplication: 0.001,
            ..Self::perfect()
        }
    }
}

/// What a node has sent over all its runs, including datagrams that were lost.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Sent {
    /// The number of datagrams.
    pub datagrams: u64,
    /// Their payload in bytes.
    pub bytes: u64,
}

/// What became of a datagram.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Fate {
    /// In flight or delivered.
    Delivered,
    /// Duplicated.
    Doubled,
    /// Dropped by chance.
    Lost,
    /// Dropped by a cut or a stale NAT entry.
    Cut,
    /// Bigger than the link carries.
    TooBig,
    /// The link's queue or the socket's inbox is full.
    Full,
    /// No node has the address, or no socket is bound to the port.
    Nobody,
}

/// An endpoint: node and port.
pub(super) type End = (u32, u16);

/// A datagram in flight.
pub(super) struct Packet {
    from: End,
    to: End,
    datagram: Datagram,
}

/// A datagram as its receiver sees it.
#[derive(Clone)]
pub(super) struct Datagram {
    pub(super) from: SocketAddr,
    pub(super) bytes: Vec<u8>,
    pub(super) ecn: Option<EcnCodepoint>,
}

/// The datagrams that have reached a socket.
struct Inbox {
    socket: u64,
    process: u64,
    datagrams: VecDeque<Datagram>,
    waker: Option<Waker>,
}

/// A link that alternates between up and down.
struct Flapping {
    since: Nanos,
    up: Nanos,
    down: Nanos,
}

/// The state of the network.
pub(super) struct Network {
    rng: Rng,
    link: Link,
    links: BTreeMap<(u32, u32), Link>,
    cut: BTreeSet<(u32, u32)>,
    /// The ports that a node can't reach, by that node.
    cut_ports: BTreeSet<(u32, End)>,
    blocks_ephemeral_ports: bool,
    flows: FlowTable,
    /// When a fault last began or ended.
    changed_at: Nanos,
    flapping: BTreeMap<(u32, u32), Flapping>,
    /// The bandwidth of a node's interface, in bytes per second.
    interfaces: BTreeMap<u32, u64>,
    busy_until: BTreeMap<(u32, u32), Nanos>,
    /// The time of the latest delivery, by sender and receiver.
    arrived: BTreeMap<(u32, u32), Nanos>,
    sent: BTreeMap<End, Sent>,
    inboxes: BTreeMap<End, Inbox>,
    ports: BTreeMap<u32, u16>,
    sockets: u64,
}

impl Network {
    pub(super) fn new(rng: Rng) -> Self {
        Self {
            rng,
            link: Link::default(),
            links: BTreeMap::new(),
            cut: BTreeSet::new(),
            cut_ports: BTreeSet::new(),
            blocks_ephemeral_ports: false,
            flows: FlowTable::default(),
            changed_at: 0,
            flapping: BTreeMap::new(),
            interfaces: BTreeMap::new(),
            busy_until: BTreeMap::new(),
            arrived: BTreeMap::new(),
            sent: BTreeMap::new(),
            inboxes: BTreeMap::new(),
            ports: BTreeMap::new(),
            sockets: 0,
        }
    }

    /// Opens a socket, and returns its id and port.
    pub(super) fn bind(&mut self, process: &Process, port: u16) -> io::Result<(u64, u16)> {
        let node = process.machine.node;
        let port = if port == 0 { self.any_port(node)? } else { port };
        if self.inboxes.contains_key(&(node, port)) {
            return Err(io::ErrorKind::AddrInUse.into());
        }
        self.sockets += 1;
        let inbox =
            Inbox { socket: self.sockets, process: process.id, datagrams: VecDeque::new(), waker: None };
        self.inboxes.insert((node, port), inbox);
        Ok((self.sockets, port))
    }

    fn any_port(&mut self, node: u32) -> io::Result<u16> {
        let next = self.ports.entry(node).or_insert(ANY_PORT_FIRST);
        for _ in ANY_PORT_FIRST..u16::MAX {
            let port = *next;
            *next = port.checked_add(1).unwrap_or(ANY_PORT_FIRST);
            if !self.inboxes.contains_key(&(node, port)) {
                return Ok(port);
            }
        }
        Err(io::ErrorKind::AddrInUse.into())
    }

    /// Closes a socket. Returns its reader's waker, which must be dropped outside the lock.
    pub(super) fn close(&mut self, end: End, socket: u64) -> Option<Waker> {
        self.inbox(end, socket)?;
        self.inboxes.remove(&end)?.waker
    }

    /// Closes a process's sockets. Returns their wakers, which must be dropped outside the lock.
    pub(super) fn close_all(&mut self, process: u64) -> Vec<Waker> {
        let closed = self.inboxes.extract_if(.., |_, inbox| inbox.process == process);
        closed.filter_map(|(_, inbox)| inbox.waker).collect()
    }

    fn inbox(&mut self, end: End, socket: u64) -> Option<&mut Inbox> {
        self.inboxes.get_mut(&end).filter(|inbox| inbox.socket == socket)
    }

    /// Takes the next datagram of a socket.
    pub(super) fn take(&mut self, end: End, socket: u64) -> Option<Datagram> {
        self.inbox(end, socket)?.datagrams.pop_front()
    }

    /// Registers `waker` for the next datagram, and returns the previous waker.
    pub(super) fn wait(&mut self, end: End, socket: u64, waker: &Waker) -> Option<Waker> {
        self.inbox(end, socket)?.waker.replace(waker.clone())
    }

    fn is_cut(&self, from: u32, to: u32, now: Nanos) -> bool {
        let way = (from, to);
        let down =
            |flapping: &Flapping| (now - flapping.since) % (flapping.up + flapping.down) >= flapping.up;
        self.cut.contains(&way) || self.flapping.get(&way).is_some_and(down)
    }

    fn reaches(&self, from: u32, to: End, now: Nanos) -> bool {
        let is_blocked = self.blocks_ephemeral_ports && to.1 >= ANY_PORT_FIRST;
        !is_blocked && !self.is_cut(from, to.0, now) && !self.cut_ports.contains(&(from, to))
    }

    /// Decides a datagram's fate, and returns the arrival times of it and any duplicate.
    fn fate(&mut self, (from, port): End, to: u32, bytes: usize, now: Nanos) -> (Fate, Vec<Nanos>) {
        let sent = self.sent.entry((from, port)).or_default();
        sent.datagrams += 1;
        sent.bytes += bytes as u64;
        let link = match from == to {
            true => Link::loopback(),
            false => self.links.get(&(from, to)).unwrap_or(&self.link).clone(),
        };
        if bytes > link.datagram_bytes_max {
            return (Fate::TooBig, Vec::new());
        }
        if self.is_cut(from, to, now) {
            return (Fate::Cut, Vec::new());
        }
        if self.rng.chance(link.loss) {
            return (Fate::Lost, Vec::new());
        }
        let Some(queued) = self.pass_queues(&link, (from, to), bytes, now) else {
            return (Fate::Full, Vec::new());
        };
        let first = queued + self.latency(&link);
        if self.rng.chance(link.duplication) {
            let second = queued + self.latency(&link);
            return (Fate::Doubled, vec![first, second]);
        }
        (Fate::Delivered, vec![first])
    }

    /// When a datagram has passed the sender's interface, the link, and the receiver's interface.
    fn pass_queues(
        &mut self,
        link: &Link,
        (from, to): (u32, u32),
        bytes: usize,
        now: Nanos,
    ) -> Option<Nanos> {
        let [sender, receiver] = [from, to].map(|node| Link {
            bandwidth: self.interfaces.get(&node).copied().filter(|_| from != to),
            ..link.clone()
        });

        let sent = self.queue(&sender, (from, ANY_NODE), bytes, now)?;
        let carried = self.queue(link, (from, to), bytes, sent)?;
        // Datagrams of other senders may reach the receiver earlier, so this one must not reserve its interface ahead.
        let received = self.queue(&receiver, (ANY_NODE, to), bytes, now)?;
        Some(carried.max(received))
    }

    /// When a datagram has left a link of bounded bandwidth; `None` if its queue is too long.
    fn queue(&mut self, link: &Link, way: (u32, u32), bytes: usize, now: Nanos) -> Option<Nanos> {
        let Some(bandwidth) = link.bandwidth else { return Some(now) };
        let busy = self.busy_until.entry(way).or_default();
        let start = now.max(*busy);
        if start - now > nanos(link.queue_max) {
            return None;
        }
        *busy = start + (bytes as u64).saturating_mul(1_000_000_000) / bandwidth.max(1);
        Some(*busy)
    }

    fn latency(&mut self, link: &Link) -> Nanos {
        let mut latency = self.rng.between(link.latency_min, link.latency_max);
        if self.rng.chance(link.spike_chance) {
            latency += self.rng.between(Duration::ZERO, link.spike_max);
        }
        nanos(latency)
    }

    fn deliver(&mut self, packet: Packet, now: Nanos) -> (Fate, Option<Waker>) {
        if !self.reaches(packet.from.0, packet.to, now) || !self.flows.track(packet.from, packet.to, now) {
            return (Fate::Cut, None);
        }
        let Some(inbox) = self.inboxes.get_mut(&packet.to) else { return (Fate::Nobody, None) };
        if inbox.datagrams.len() >= INBOX_DATAGRAMS_MAX {
            return (Fate::Full, None);
        }
        inbox.datagrams.push_back(packet.datagram);
        let waker = inbox.waker.take();
        self.arrived.insert((packet.from.0, packet.to.0), now);
        (Fate::Delivered, waker)
    }

    /// Returns `node` and the nodes that have exchanged datagrams with it since `since`, directly or transitively.
    fn in_touch(&self, node: u32, since: Nanos) -> BTreeSet<u32> {
        let heard = |from, to| self.arrived.get(&(from, to)).is_some_and(|at| *at >= since);
        let (mut nodes, mut open) = (BTreeSet::from([node]), vec![node]);
        while let Some(one) = open.pop() {
            let others = self.arrived.range((one, 0)..=(one, u32::MAX)).map(|((_, other), _)| *other);
            for other in others.filter(|other| heard(one, *other) && heard(*other, one)) {
                if nodes.insert(other) {
                    open.push(other);
                }
            }
        }
        nodes
    }
}

impl World {
    /// Sends a datagram on its way.
    pub(super) fn send(&self, from: End, to: SocketAddr, datagram: &Datagram) {
        let now = self.clock.nanos();
        let bytes = datagram.bytes.len();
        let node = if to.ip().to_canonical().is_loopback() { Some(from.0) } else { node_of(to.ip()) };
        let end = (node.unwrap_or(u32::MAX), to.port());
        let (fate, arrivals) = match node {
            Some(node) => self.network.lock().fate(from, node, bytes, now),
            None => (Fate::Nobody, Vec::new()),
        };
        self.record(&Event::Send { from, to: end, bytes, fate });
        for at in arrivals {
            self.clock.schedule(at, Due::Deliver(Packet { from, to: end, datagram: datagram.clone() }));
        }
    }

    /// Hands a datagram to the socket it is for.
    pub(super) fn deliver(&self, packet: Packet) {
        let (from, to, bytes) = (packet.from, packet.to, packet.datagram.bytes.len());
        let (fate, waker) = self.network.lock().deliver(packet, self.clock.nanos());
        self.record(&Event::Receive { from, to, bytes, fate });
        if let Some(waker) = waker {
            waker.wake();
        }
    }
}

/// Returns a node's address: 10.0.0.1 for node 0, and so on.
///
/// # Panics
/// For nodes beyond 16 million.
#[must_use]
pub fn ip(node: u32) -> IpAddr {
    assert!(node <= NODES_MAX, "node {node} has no address: there are {NODES_MAX} of them");
    IpAddr::V4(Ipv4Addr::from(NETWORK + 1 + node))
}

/// Returns the node number for an address in the simulated network.
#[must_use]
pub fn node_of(ip: IpAddr) -> Option<u32> {
    let IpAddr::V4(ip) = ip.to_canonical() else { return None };
    u32::from(ip).checked_sub(NETWORK + 1).filter(|node| *node <= NODES_MAX)
}

/// A handle for injecting network faults. Cheap to clone.
#[derive(Clone)]
pub struct Net(pub(super) Control);

impl Net {
    /// Sets the properties of all links, except those set by [`Net::set_link`].
    pub fn set_links(&self, link: Link) {
        self.0.world().network.lock().link = link;
    }

    /// Sets the properties of the link from `from` to `to`, in that direction only.
    pub fn set_link(&self, from: u32, to: u32, link: Link) {
        self.0.world().network.lock().links.insert((from, to), link);
    }

    /// Limits the bytes per second that a node sends to all others together, and likewise those that it receives.
    pub fn limit_bandwidth(&self, node: u32, bytes_per_s: Option<u64>) {
        let mut network = self.0.world().network.lock();
        match bytes_per_s {
            Some(limit) => network.interfaces.insert(node, limit),
            None => network.interfaces.remove(&node),
        };
    }

    /// Undoes every [`Net::set_link`].
    pub fn reset_links(&self) {
        self.0.world().network.lock().links.clear();
    }

    /// Drops all datagrams from `from` to `to`, including those in flight. The other direction is unaffected.
    pub fn cut(&self, from: u32, to: u32) {
        self.0.world().network.lock().cut.insert((from, to));
        self.changed("cut", from, to);
    }

    /// Drops the datagrams from every socket of `from` to one port of `to`, as a stateless firewall does.
    pub fn cut_port(&self, from: u32, to: u32, port: u16) {
        self.0.world().network.lock().cut_ports.insert((from, (to, port)));
        self.changed("cut port", from, to);
    }

    /// Drops all datagrams to ephemeral ports for the rest of the run, as a strict firewall does. No member can then relay,
    /// so a [cut](Net::cut) separates two nodes even if a third reaches both.
    pub fn block_ephemeral_ports(&self) {
        self.0.world().network.lock().blocks_ephemeral_ports = true;
        self.changed("block ephemeral ports", u32::MAX, u32::MAX);
    }

    /// Drops the datagrams of all existing flows between two nodes, as a NAT gateway with stale entries does.
    ///
    /// A flow is a pair of ports, and recovers after 30 s of silence in both directions. New source ports work.
    pub fn make_flows_stale(&self, one: u32, other: u32) {
        self.0.world().network.lock().flows.make_stale(one, other);
        self.changed("stale flows", one, other);
    }

    /// Undoes [`Net::cut`] and [`Net::cut_port`].
    pub fn mend(&self, from: u32, to: u32) {
        let mut network = self.0.world().network.lock();
        network.cut.remove(&(from, to));
        network.cut_ports.retain(|(sender, (receiver, _))| (*sender, *receiver) != (from, to));
        network.flapping.remove(&(from, to));
        drop(network);
        self.changed("mend", from, to);
    }

    /// Cuts both directions between all nodes of different groups. Nodes that are in no group keep all their links.
    pub fn partition(&self, groups: &[&[u32]]) {
        for (at, group) in groups.iter().enumerate() {
            let others =
                groups.iter().enumerate().filter(|(other, _)| *other != at).flat_map(|(_, nodes)| *nodes);
            for other in others {
                group.iter().for_each(|node| self.cut(*node, *other));
            }
        }
    }

    /// Cuts a node off from these others, in both directions.
    pub fn isolate(&self, node: u32, others: impl IntoIterator<Item = u32>) {
        for other in others.into_iter().filter(|other| *other != node) {
            self.cut(node, other);
            self.cut(other, node);
        }
    }

    /// Makes the link from `from` to `to` alternate between up and down, in that direction only.
    ///
    /// # Panics
    /// If both times are zero.
    pub fn flap(&self, from: u32, to: u32, up: Duration, down: Duration) {
        assert!(up + down > Duration::ZERO, "a link that flaps needs a time to be up or down");
        let since = self.0.world().clock.nanos();
        let flapping = Flapping { since, up: nanos(up), down: nanos(down) };
        self.0.world().network.lock().flapping.insert((from, to), flapping);
        self.changed("flap", from, to);
    }

    /// Removes all cuts, flapping and stale flows. Link properties are unchanged.
    pub fn heal(&self) {
        let mut network = self.0.world().network.lock();
        network.cut.clear();
        network.cut_ports.clear();
        network.flows.remove_stale();
        network.flapping.clear();
        drop(network);
        self.changed("heal", u32::MAX, u32::MAX);
    }

    /// Returns whether the link from `from` to `to` is currently cut.
    #[must_use]
    pub fn is_cut(&self, from: u32, to: u32) -> bool {
        self.0.world().network.lock().is_cut(from, to, self.0.world().clock.nanos())
    }

    /// Returns whether a new socket of `from` can currently reach a port of `to`.
    #[must_use]
    pub fn reaches_port(&self, from: u32, to: u32, port: u16) -> bool {
        self.0.world().network.lock().reaches(from, (to, port), self.0.world().clock.nanos())
    }

    /// Returns whether any link or port is cut, any link flaps, or any flow is stale.
    #[must_use]
    pub fn has_faults(&self) -> bool {
        let network = self.0.world().network.lock();
        !network.cut.is_empty()
            || !network.cut_ports.is_empty()
            || !network.flapping.is_empty()
            || network.flows.has_stale()
    }

    /// Returns the virtual time at which such a fault was last injected or removed.
    #[must_use]
    pub fn changed_at(&self) -> Duration {
        Duration::from_nanos(self.0.world().network.lock().changed_at)
    }

    /// Returns `node` and the nodes that may have exchanged information with it since `since`: datagrams have passed
    /// both ways, directly or through other nodes.
    #[must_use]
    pub fn in_touch(&self, node: u32, since: Duration) -> BTreeSet<u32> {
        self.0.world().network.lock().in_touch(node, nanos(since))
    }

    /// Returns what a node has sent so far.
    #[must_use]
    pub fn sent(&self, node: u32) -> Sent {
        let network = self.0.world().network.lock();
        network.sent.range((node, 0)..=(node, u16::MAX)).fold(Sent::default(), |total, (_, sent)| Sent {
            datagrams: total.datagrams + sent.datagrams,
            bytes: total.bytes + sent.bytes,
        })
    }

    /// Returns what a node has sent so far from one port.
    #[must_use]
    pub fn sent_from(&self, node: u32, port: u16) -> Sent {
        self.0.world().network.lock().sent.get(&(node, port)).copied().unwrap_or_default()
    }

    fn changed(&self, change: &str, from: u32, to: u32) {
        self.0.world().network.lock().changed_at = self.0.world().clock.nanos();
        self.0.world().record(&Event::Link { change, from, to });
    }
}

impl fmt::Debug for Net {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("Net")
    }
}
