//! Standard and adapted types on the wire: round trips, one encoding per value, shapes, and malformed input.

use proptest::prelude::*;
use rondel_proto::{
    Adapter, Bytes, Msg, Schema, Timestamp, Wire,
    fuzzing::{Inputs, archive_of},
    message, wire,
};
use serde_json::json;
use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    fmt::Debug,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV4, SocketAddrV6},
    time::{Duration, SystemTime, UNIX_EPOCH},
};

#[message(id = 1, reply = BTreeSet<Sku>, crate = rondel_proto)]
#[derive(PartialEq)]
struct Everything {
    stock: BTreeMap<Sku, Duration>,
    states: BTreeSet<State>,
    peers: VecDeque<(IpAddr, SocketAddr)>,
    times: Vec<Option<Timestamp>>,
    body: Bytes,
    details: Json,
}

#[wire(crate = rondel_proto, key)]
struct Sku(String);

/// Derives some of what `key` adds.
#[wire(crate = rondel_proto, key)]
#[derive(PartialEq, Eq)]
#[rkyv(compare(PartialEq), derive(std::cmp::PartialEq))]
enum State {
    Open,
    Paid(Timestamp),
}

/// Compiles only while a plain `#[wire]` derives no comparison for the view.
#[wire(crate = rondel_proto)]
#[derive(PartialEq, Eq, PartialOrd, Ord)]
#[rkyv(derive(Eq, PartialOrd, Ord))]
struct HandOrdered(String);

impl PartialEq for ArchivedHandOrdered {
    fn eq(&self, other: &Self) -> bool {
        self.0 == other.0
    }
}

#[wire(crate = rondel_proto, adapted)]
#[derive(PartialEq)]
struct Json(serde_json::Value);

impl Adapter for Json {
    const NAME: &'static str = "json";
    type Repr = String;
    type Error = serde_json::Error;

    fn to_wire(&self) -> String {
        let mut value = self.0.clone();
        value.sort_all_objects();
        value.to_string()
    }

    fn from_wire(text: String) -> Result<Self, Self::Error> {
        text.parse().map(Self)
    }
}

/// Its representation has another order than its values, and its parser panics.
#[wire(crate = rondel_proto, adapted, key)]
struct Decimal(usize);

impl Adapter for Decimal {
    const NAME: &'static str = "decimal";
    type Repr = String;
    type Error = std::convert::Infallible;

    fn to_wire(&self) -> String {
        self.0.to_string()
    }

    fn from_wire(text: String) -> Result<Self, Self::Error> {
        Ok(Self(text.parse().expect("a number")))
    }
}

fn everything() -> Everything {
    let early = Timestamp(UNIX_EPOCH - Duration::new(5, 1));
    let peer = |text: &str| text.parse().map(|peer: SocketAddr| (peer.ip(), peer)).expect("an address");

    Everything {
        stock: (0..9).map(|n| (Sku(format!("article number {n}")), Duration::MAX)).collect(),
        states: [State::Paid(early), State::Open].into(),
        peers: [peer("192.0.2.1:80"), peer("[2001:db8::1%3]:443")].into(),
        times: vec![None, Some(early), Some(Timestamp::default())],
        body: Bytes::from_static(b"\0\xFFbody"),
        details: Json(json!({ "b": [1, null], "a": "é" })),
    }
}

fn round_trip<T: Wire + PartialEq + Debug>(value: &T) -> Msg<T> {
    let msg = Msg::<T>::from_bytes(value.encode()).expect("a valid archive");
    assert_eq!(msg.to_owned(), *value);
    msg
}

#[test]
fn a_message_of_all_types_survives_a_round_trip() {
    round_trip(&everything());
}

#[test]
fn damaged_archives_are_refused_or_decode() {
    for input in Inputs::new(vec![everything().encode().to_vec()], 1).take(5000) {
        archive_of::<Everything>(&input);
    }
}

#[test]
fn a_wrapped_deque_has_the_bytes_of_a_contiguous_one() {
    fn check<T: Clone>(items: [T; 3])
    where
        VecDeque<T>: Wire,
    {
        let mut wrapped = VecDeque::with_capacity(4);
        wrapped.extend(items[1..].iter().cloned());
        wrapped.push_front(items[0].clone());

        assert!(!wrapped.as_slices().1.is_empty());
        assert_eq!(wrapped.encode(), VecDeque::from(items).encode());
    }

    check([1_u8, 2, 3]);
    check([Some(u64::MAX), None, Some(1)]);
    check([everything(), everything(), everything()]);
}

#[test]
fn the_order_of_insertion_changes_no_bytes() {
    let mut descending = BTreeSet::new();
    descending.extend((0..100_u32).rev());

    assert_eq!(descending.encode(), (0..100_u32).collect::<BTreeSet<_>>().encode());
    assert_eq!(Json(json!([{ "a": 1, "b": 2 }])).encode(), Json(json!([{ "b": 2, "a": 1 }])).encode());
}

#[test]
fn sets_of_any_size_are_read_in_place() {
    for len in 0..250 {
        let set = round_trip(&(0..len).collect::<BTreeSet<u8>>());
        assert!(set.iter().copied().eq(0..len), "{len}");
    }
}

#[test]
fn adapted_keys_are_found_although_their_representations_sort_differently() {
    let set = round_trip(&(0..120).step_by(2).map(Decimal).collect::<BTreeSet<_>>());

    for number in 0..120 {
        assert_eq!(set.contains_key(&*Msg::new(&Decimal(number))), number % 2 == 0, "{number}");
    }
}

#[test]
fn the_key_option_changes_neither_shape_nor_bytes() {
    let by_hand = BTreeSet::from([HandOrdered("a".into())]);

    assert_eq!(Sku::SHAPE, HandOrdered::SHAPE);
    assert_eq!(BTreeSet::from([Sku("a".into())]).encode(), by_hand.encode());
}

#[test]
fn a_view_of_an_enum_is_compared_with_a_value() {
    let paid = Msg::new(&State::Paid(Timestamp::default()));

    assert_eq!(*paid, State::Paid(Timestamp::default()));
    assert_ne!(*paid, State::Paid(Timestamp(UNIX_EPOCH + Duration::from_nanos(1))));
}

#[test]
fn values_that_would_not_decode_fail_validation() {
    assert!(Duration::check(&(u64::MAX, 1_000_000_000_u32).encode()).is_err());
    assert!(Vec::<Json>::check(&vec![String::from("{")].encode()).is_err());
    assert!(Json::check(&"[".repeat(100_000).encode()).is_err());

    let longest_ns = Duration::MAX.as_nanos().cast_signed();
    for unix_ns in [i128::MIN, -longest_ns, longest_ns, i128::MAX] {
        assert!(Timestamp::check(&unix_ns.encode()).is_err(), "{unix_ns}");
    }
}

#[test]
fn a_panic_in_an_adapter_fails_validation() {
    assert!(Decimal::check(&String::from("ten").encode()).is_err());
}

#[test]
fn times_and_addresses_keep_their_layout() {
    assert_eq!(Timestamp(UNIX_EPOCH - Duration::new(1, 2)).encode()[..], (-1_000_000_002_i128).to_le_bytes());
    assert_eq!(Duration::new(1, 2).encode()[..], [1, 0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0]);
    assert_eq!(IpAddr::from([1, 2, 3, 4]).encode()[..], [0, 1, 2, 3, 4, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0]);
}

#[test]
fn each_type_has_a_permanent_shape_of_its_own() {
    let shapes = [
        Vec::<u8>::SHAPE,
        Bytes::SHAPE,
        VecDeque::<u8>::SHAPE,
        VecDeque::<i8>::SHAPE,
        BTreeSet::<u8>::SHAPE,
        BTreeSet::<i8>::SHAPE,
        BTreeMap::<u8, ()>::SHAPE,
        Duration::SHAPE,
        Timestamp::SHAPE,
        i128::SHAPE,
        IpAddr::SHAPE,
        Ipv4Addr::SHAPE,
        Ipv6Addr::SHAPE,
        SocketAddr::SHAPE,
        SocketAddrV4::SHAPE,
        SocketAddrV6::SHAPE,
        String::SHAPE,
        Json::SHAPE,
        Decimal::SHAPE,
    ];

    assert_eq!(BTreeSet::from(shapes).len(), shapes.len());
    assert_eq!(
        shapes.into_iter().fold(0, rondel_proto::schema::mix),
        0x5df9_3ba6_05f6_ee58,
        "stored data has these shapes"
    );
}

proptest! {
    #[test]
    fn any_time_duration_and_address_survives_a_round_trip(
        time: SystemTime,
        duration: Duration,
        address: SocketAddr,
    ) {
        round_trip(&(Timestamp(time), duration, address));
    }
}
