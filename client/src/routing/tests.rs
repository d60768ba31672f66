//! Routing against mock servers that hand out a scripted ring, and answer each get with their own number.

use super::*;
use crate::{
    Client, Context, RetryPolicy,
    test_server::{TestServer, frame, run},
};
use bytes::BytesMut;
use rondel_proto::{
    position::{Placement, key_position},
    riak::{
        Code,
        messages::*,
        pbc::Frame,
        ring::{self as wire, RondelRingMember, RondelRingType},
    },
};
use std::collections::BTreeSet;

/// The mock server that is the seed. It is no member.
const SEED: usize = 4;

/// What the mock servers do.
#[derive(Default)]
struct Script {
    ring: RondelRingResp,
    /// Replaces the seed's response to a request for the ring.
    seed_says: Option<Vec<u8>>,
    /// The servers that close a connection when a request arrives.
    dead: BTreeSet<usize>,
    /// The servers that belong to another cluster.
    foreign: BTreeSet<usize>,
    /// The server of each write so far.
    writes: Vec<usize>,
    ring_requests: usize,
}

struct Mock {
    script: Arc<Mutex<Script>>,
    addresses: Vec<String>,
    client: Client,
}

impl Mock {
    /// Starts four members and a seed, with a ring of eight partitions.
    async fn start(routing: Routing) -> Self {
        let (script, mut addresses) = (Arc::<Mutex<Script>>::default(), Vec::new());
        for server in 0..=SEED {
            let script = script.clone();
            addresses
                .push(TestServer::start(move |request| script.lock().answer(server, request)).await.address);
        }
        let client = Client::new([&addresses[SEED]]).with_routing(routing);
        let mock = Self { script, addresses, client };
        mock.publish(1, 3, 0, |_| {});
        mock
    }

    /// Publishes a ring in which slot `s` of partition `p` belongs to member `(p + s + shift) % 4`.
    fn publish(&self, epoch: u64, bits: u32, shift: u16, change: impl FnOnce(&mut RondelRingResp)) {
        let mut ring = RondelRingResp::default();
        (ring.lineage, ring.epoch, ring.bits, ring.replicas) = ("ours".into(), epoch, bits, 3);
        for (number, address) in self.addresses[..SEED].iter().enumerate() {
            let mut member = RondelRingMember::default();
            (member.address, member.zone, member.available) =
                (address.clone(), format!("zone{number}"), true);
            ring.members.push(member);
        }
        let slots = (0..1_u16 << bits).flat_map(|partition| (0..3).map(move |slot| partition + slot + shift));
        ring.owners = slots.flat_map(|owner| (owner % 4).to_be_bytes()).collect();
        for (name, placement) in [("default", 0), ("placed", 2), ("future", 9), ("strong", 0)] {
            let mut kind = RondelRingType::default();
            (kind.name, kind.n_val, kind.placement, kind.consistent) =
                (name.into(), 3, placement, name == "strong");
            kind.buckets = [&wire::bucket_hash(b"single").to_be_bytes()[..], &[1]].concat().into();
            ring.types.push(kind);
        }
        change(&mut ring);
        ring.set_hash();
        self.script.lock().ring = ring;
    }

    async fn connect(&self) -> RoutingStatus {
        self.client.connect_to_owners().await.unwrap()
    }

    /// Returns the server that answers a get.
    async fn reader(&self, kind: &'static str, bucket: &'static str, key: &str) -> usize {
        let found = self.client.typed_bucket(kind, bucket).get(key).await.unwrap().unwrap();
        found.value().text().unwrap().parse().unwrap()
    }

    async fn readers(&self, kind: &'static str, bucket: &'static str, key: &str) -> Vec<usize> {
        let mut readers = BTreeSet::new();
        for _ in 0..6 {
            readers.insert(self.reader(kind, bucket, key).await);
        }
        readers.into_iter().collect()
    }

    /// Returns the server that acknowledges a put.
    async fn writer(&self, key: &str) -> usize {
        self.client.bucket("b").put(key, "v", &Context::default()).await.unwrap();
        self.script.lock().writes.pop().unwrap()
    }

    async fn assert_writes_reach_first_owners(&self, bits: u32, shift: usize) {
        for key in (0..40).map(|key| key.to_string()) {
            assert_eq!(
                self.writer(&key).await,
                (first_owner("default", "b", &key, bits) + shift) % 4,
                "{key}"
            );
        }
    }
}

impl Script {
    fn answer(&mut self, server: usize, request: Frame) -> Option<Vec<u8>> {
        if self.dead.contains(&server) {
            return None;
        }
        if request.code == Code::RpbGetReq.number() {
            let content = RpbContent { value: server.to_string().into(), ..RpbContent::default() };
            return Some(frame(&RpbGetResp { content: vec![content], ..RpbGetResp::default() }));
        }
        if request.code != wire::REQUEST_CODE {
            self.writes.push(server);
            return Some(frame(&RpbPutResp::default()));
        }
        let request = RondelRingReq::read(request.payload).unwrap();
        self.ring_requests += usize::from(!request.lineage_only);
        if let Some(response) = self.seed_says.clone().filter(|_| server == SEED) {
            return Some(response);
        }
        let is_short = request.lineage_only || request.known_hash == self.ring.hash;
        let mut ring = if is_short { self.ring.unchanged() } else { self.ring.clone() };
        if self.foreign.contains(&server) {
            ring.lineage = "theirs".into();
        }
        let mut out = BytesMut::new();
        ring.put(&mut out);
        Some(out.to_vec())
    }
}

fn first_owner(kind: &str, bucket: &str, key: &str, bits: u32) -> usize {
    let position = key_position(kind.as_bytes(), bucket.as_bytes(), key.as_bytes(), Placement::Key);
    usize::try_from(position.0 >> (64 - bits)).unwrap() % 4
}

fn owners_from(first: usize) -> Vec<usize> {
    (0..4).filter(|member| *member != (first + 3) % 4).collect()
}

/// Repeats `is_done` while the background tasks run.
async fn eventually(mut is_done: impl AsyncFnMut() -> bool) {
    let polling = async {
        while !is_done().await {
            runtime::sleep(Duration::from_millis(10)).await;
        }
    };
    runtime::timeout(Duration::from_secs(65), polling).await.unwrap();
}

#[test]
fn writes_go_to_the_first_owner_and_reads_to_all_owners() {
    run(async {
        let mock = Mock::start(Routing::Owners).await;
        let status = mock.connect().await;
        assert_eq!((status.epoch, status.partitions, status.members, status.connected), (Some(1), 8, 4, 4));
        mock.assert_writes_reach_first_owners(3, 0).await;
        assert_eq!(mock.readers("default", "b", "k").await, owners_from(first_owner("default", "b", "k", 3)));
        let status = mock.client.routing_status();
        assert_eq!((status.to_owners, status.to_seeds), (46, 0));
    });
}

#[test]
fn reads_follow_the_type_and_the_bucket() {
    run(async {
        let mock = Mock::start(Routing::Owners).await;
        mock.connect().await;
        assert_eq!(mock.readers("strong", "b", "k").await, [first_owner("strong", "b", "k", 3)]);
        assert_eq!(mock.readers("default", "single", "k").await, [first_owner("default", "single", "k", 3)]);
        for key in (0..10).map(|key| format!("ann/{key}")) {
            assert_eq!(
                mock.readers("placed", "b", &key).await,
                owners_from(first_owner("placed", "b", "ann", 3))
            );
        }
        assert_eq!(mock.readers("future", "b", "k").await, [SEED], "its placement is unknown");
        assert_eq!(mock.readers("new", "b", "k").await, [SEED], "the ring does not have the type yet");
    });
}

#[test]
fn reads_prefer_the_zone_of_the_client_and_writes_do_not() {
    run(async {
        let first = first_owner("default", "b", "k", 3);
        let mock = Mock::start(Routing::OwnersInZone(format!("zone{}", (first + 2) % 4))).await;
        mock.connect().await;
        assert_eq!(mock.readers("default", "b", "k").await, [(first + 2) % 4]);
        assert_eq!(mock.writer("k").await, first);
    });
}

#[test]
fn the_seed_serves_until_the_ring_and_a_connection_are_there() {
    run(async {
        let mock = Mock::start(Routing::Owners).await;
        assert_eq!(mock.writer("k").await, SEED);
        eventually(async || mock.writer("k").await == first_owner("default", "b", "k", 3)).await;
        let plain = Mock::start(Routing::Seeds).await;
        assert_eq!(plain.connect().await, RoutingStatus::default());
        assert_eq!((plain.writer("k").await, plain.script.lock().ring_requests), (SEED, 0));
    });
}

#[test]
fn a_move_and_a_split_are_followed_and_an_older_ring_is_ignored() {
    run(async {
        let mock = Mock::start(Routing::Owners).await;
        mock.connect().await;
        mock.publish(2, 3, 1, |_| {});
        // The next request finds the refresh due.
        mock.client.router().state.lock().refresh_at = runtime::now();
        eventually(async || mock.writer("k").await == (first_owner("default", "b", "k", 3) + 1) % 4).await;
        mock.assert_writes_reach_first_owners(3, 1).await;
        mock.publish(3, 10, 0, |_| {});
        assert_eq!(mock.connect().await.partitions, 1_024);
        mock.publish(2, 3, 1, |_| {});
        assert_eq!(mock.connect().await.epoch, Some(3));
        mock.assert_writes_reach_first_owners(10, 0).await;
    });
}

#[test]
fn failed_owners_are_followed_by_the_others_and_then_by_the_seed() {
    run(async {
        let (mock, first) = (Mock::start(Routing::Owners).await, first_owner("default", "b", "k", 3));
        mock.connect().await;
        mock.script.lock().dead.insert(first);
        assert_eq!(mock.writer("k").await, (first + 1) % 4);
        let once = RetryPolicy { attempts: 1, despite_refusals: false };
        let bucket = mock.client.clone().persisting(once).bucket("b");
        bucket.put("k", "v", &Context::default()).await.expect("the failed owner is not asked again");
        mock.script.lock().dead.extend(0..SEED);
        assert_eq!(mock.writer("k").await, SEED);
        mock.script.lock().dead.clear();
        eventually(async || mock.writer("k").await == first).await;
    });
}

#[test]
fn an_increment_that_an_owner_may_have_applied_is_not_repeated() {
    run(async {
        let (mock, first) = (Mock::start(Routing::Owners).await, first_owner("default", "b", "k", 3));
        mock.connect().await;
        mock.script.lock().dead.insert(first);
        let error = mock.client.typed_bucket("default", "b").counter("k").add(1).await.unwrap_err();
        assert!(error.is_unknown() && error.host == mock.addresses[first], "{error}");
        assert!(mock.script.lock().writes.is_empty());
    });
}

#[test]
fn members_that_are_unreachable_unavailable_or_foreign_get_no_requests() {
    run(async {
        let (mock, dead) = (Mock::start(Routing::Owners).await, TestServer::dead_address().await);
        mock.publish(1, 3, 0, |ring| {
            ring.members[0].address = dead;
            ring.members[1].address.clear();
            ring.members[2].available = false;
        });
        mock.script.lock().foreign.insert(3);
        assert_eq!(mock.connect().await.connected, 0);
        let once = RetryPolicy { attempts: 1, despite_refusals: false };
        let mock = Mock { client: mock.client.persisting(once), ..mock };
        for key in 0..20 {
            assert_eq!(mock.writer(&key.to_string()).await, SEED);
        }
    });
}

#[test]
fn members_refresh_the_ring_without_a_seed_but_can_not_change_its_lineage() {
    run(async {
        let mock = Mock::start(Routing::Owners).await;
        mock.connect().await;
        mock.script.lock().dead.insert(SEED);
        mock.publish(2, 4, 0, |_| {});
        assert_eq!(mock.connect().await.epoch, Some(2));
        mock.publish(1, 3, 0, |ring| ring.lineage = "recovered".into());
        assert_eq!(mock.client.connect_to_owners().await.unwrap_err().host, mock.addresses[SEED]);
        assert_eq!(mock.client.routing_status().epoch, Some(2));
        mock.script.lock().dead.clear();
        assert_eq!(mock.connect().await.epoch, Some(1));
    });
}

#[test]
fn an_old_server_or_a_denied_permission_leaves_the_requests_with_the_seeds() {
    run(async {
        for text in ["Unknown message code: 240", "Permission denied: User 'ann' does not have"] {
            let mock = Mock::start(Routing::Owners).await;
            mock.connect().await;
            mock.script.lock().seed_says = Some(frame(&RpbErrorResp { errmsg: text.into(), errcode: 0 }));
            let error = mock.client.connect_to_owners().await.unwrap_err();
            assert!(error.to_string().ends_with(text), "{error}");
            for key in 0..20 {
                assert_eq!(mock.writer(&key.to_string()).await, SEED);
            }
            assert_eq!((mock.client.routing_status().epoch, mock.script.lock().ring_requests), (None, 2));
        }
    });
}

#[test]
fn an_invalid_ring_is_refused_and_the_known_one_stays() {
    run(async {
        let mock = Mock::start(Routing::Owners).await;
        mock.connect().await;
        mock.script.lock().dead.extend(0..SEED);
        let refusal = async || mock.client.connect_to_owners().await.unwrap_err().to_string();
        type Change = fn(&mut RondelRingResp);
        let changes: [(Change, &str); 6] = [
            (|ring| ring.bits = 0, "impossible size"),
            (|ring| ring.bits = 64, "impossible size"),
            (|ring| ring.replicas = u32::MAX, "impossible size"),
            (|ring| ring.owners.truncate(7), "one owner for each slot"),
            (|ring| ring.members.resize(5_000, RondelRingMember::default()), "too many members"),
            (|ring| ring.members.resize(1 << 20, RondelRingMember::default()), "more than 16384 fields"),
        ];
        for (change, why) in changes {
            mock.publish(2, 3, 1, change);
            assert!(refusal().await.contains(why), "{why}");
        }
        // The length alone is refused: the client does not wait for the bytes.
        mock.script.lock().seed_says = Some(vec![0x7F, 0, 0, 0, wire::RESPONSE_CODE]);
        assert!(refusal().await.contains("where 4194304 are allowed"));
        mock.script.lock().dead.clear();
        mock.assert_writes_reach_first_owners(3, 0).await;
    });
}

#[test]
fn slots_whose_owner_is_no_member_are_skipped() {
    run(async {
        let mock = Mock::start(Routing::Owners).await;
        mock.publish(1, 3, 0, |ring| ring.owners = vec![0xFF; 48].into());
        mock.connect().await;
        assert_eq!(mock.writer("k").await, SEED);
    });
}
