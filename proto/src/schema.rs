//! Schema hashes: a number that changes whenever the archived layout of a type may change.
//!
//! rkyv's validation is no version check: an old reader accepts a new enum as something else (measured). So nodes
//! exchange the hashes of every message when they connect, and a data directory remembers that of each service's items.
//!
//! A type has two hashes. Its *shape* depends only on structure: the names of fields and variants, their order, and the
//! shapes of their types. The *released* hash depends on the source text. The first release sent it to peers and stored
//! it in files, so it is kept for compatibility with them.

use bytes::Bytes;
use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV4, SocketAddrV6},
    time::Duration,
};

/// A type with schema hashes. `#[wire]` implements it.
#[diagnostic::on_unimplemented(
    message = "`{Self}` cannot travel between Rondel nodes",
    label = "not a wire type",
    note = "for a type of your own, put `#[wire]` on its definition",
    note = "for a `SystemTime`, use `rondel_core::proto::Timestamp`",
    note = "for a type of another crate, wrap it in a struct with `#[wire(adapted)]` and implement \
            `rondel_core::proto::Adapter` for that struct",
    note = "`HashMap` and `HashSet` have no fixed order: use `BTreeMap` or `BTreeSet`",
    note = "`usize` and `isize` differ between machines: use `u64` or `i64`",
    note = "the documentation of `#[wire]` lists all wire types"
)]
pub trait Schema {
    /// The released hash: FNV-1a over the definition's tokens, mixed with the released hashes of its field types.
    /// `#[wire(released = 0x…)]` pins it when the source text changes.
    const HASH: u64;
    /// The hash of the structure: the same however the type is named or its source is formatted.
    const SHAPE: u64 = Self::HASH;
}

/// What rkyv requires of the key of a map or set. `#[wire]` checks it first, so that the error names the remedy.
#[doc(hidden)]
#[diagnostic::on_unimplemented(
    message = "`{Self}` cannot be the key of a map or set in a wire type",
    label = "not an ordered wire type",
    note = "write `#[wire(key)]` in place of `#[wire]` on the key's type, and on your types inside it"
)]
pub trait MapKey {}

#[diagnostic::do_not_recommend]
impl<T: Ord + rkyv::Archive<Archived: Ord>> MapKey for T {}

/// FNV-1a of a string, at compile time.
#[must_use]
pub const fn hash_str(text: &str) -> u64 {
    let bytes = text.as_bytes();
    let (mut hash, mut at) = (0xcbf2_9ce4_8422_2325_u64, 0);
    while at < bytes.len() {
        hash = (hash ^ bytes[at] as u64).wrapping_mul(0x0100_0000_01b3);
        at += 1;
    }
    hash
}

/// Combines two hashes; the order matters.
#[must_use]
pub const fn mix(left: u64, right: u64) -> u64 {
    (left.rotate_left(13) ^ right).wrapping_mul(0x9E37_79B9_7F4A_7C15)
}

macro_rules! primitive {
    ($($type:ty)*) => { $(impl Schema for $type { const HASH: u64 = hash_str(stringify!($type)); })* };
}
primitive!(() u8 u16 u32 u64 u128 i8 i16 i32 i64 i128 bool f32 f64 char String);
primitive!(Bytes Duration IpAddr Ipv4Addr Ipv6Addr SocketAddr SocketAddrV4 SocketAddrV6);

impl<T: Schema> Schema for Vec<T> {
    const HASH: u64 = mix(hash_str("Vec"), T::HASH);
    const SHAPE: u64 = mix(hash_str("Vec"), T::SHAPE);
}
impl<T: Schema> Schema for VecDeque<T> {
    const HASH: u64 = mix(hash_str("VecDeque"), T::HASH);
    const SHAPE: u64 = mix(hash_str("VecDeque"), T::SHAPE);
}
impl<T: Schema> Schema for BTreeSet<T> {
    const HASH: u64 = mix(hash_str("BTreeSet"), T::HASH);
    const SHAPE: u64 = mix(hash_str("BTreeSet"), T::SHAPE);
}
impl<T: Schema> Schema for Option<T> {
    const HASH: u64 = mix(hash_str("Option"), T::HASH);
    const SHAPE: u64 = mix(hash_str("Option"), T::SHAPE);
}
impl<T: Schema, E: Schema> Schema for Result<T, E> {
    const HASH: u64 = mix(mix(hash_str("Result"), T::HASH), E::HASH);
    const SHAPE: u64 = mix(mix(hash_str("Result"), T::SHAPE), E::SHAPE);
}
impl<T: Schema> Schema for Box<T> {
    const HASH: u64 = mix(hash_str("Box"), T::HASH);
    const SHAPE: u64 = mix(hash_str("Box"), T::SHAPE);
}
impl<T: Schema, const N: usize> Schema for [T; N] {
    const HASH: u64 = mix(mix(hash_str("Array"), N as u64), T::HASH);
    const SHAPE: u64 = mix(mix(hash_str("Array"), N as u64), T::SHAPE);
}
impl<K: Schema, V: Schema> Schema for BTreeMap<K, V> {
    const HASH: u64 = mix(mix(hash_str("BTreeMap"), K::HASH), V::HASH);
    const SHAPE: u64 = mix(mix(hash_str("BTreeMap"), K::SHAPE), V::SHAPE);
}
impl<A: Schema, B: Schema> Schema for (A, B) {
    const HASH: u64 = mix(mix(hash_str("2"), A::HASH), B::HASH);
    const SHAPE: u64 = mix(mix(hash_str("2"), A::SHAPE), B::SHAPE);
}
impl<A: Schema, B: Schema, C: Schema> Schema for (A, B, C) {
    const HASH: u64 = mix(mix(mix(hash_str("3"), A::HASH), B::HASH), C::HASH);
    const SHAPE: u64 = mix(mix(mix(hash_str("3"), A::SHAPE), B::SHAPE), C::SHAPE);
}

#[cfg(test)]
mod tests {
    use super::Schema;
    use crate::wire;

    mod plain {
        use std::collections::BTreeMap;
        #[crate::wire(crate = crate)]
        pub struct Count {
            by: BTreeMap<String, u64>,
        }
    }

    mod respelt {
        type Counts = std::collections::BTreeMap<String, u64>;
        #[rustfmt::skip]
        #[crate::wire(crate = crate)]
        pub struct Tally { pub by: Counts }
    }

    #[wire(crate = crate)]
    struct Pair {
        one: u64,
        two: u64,
    }

    #[wire(crate = crate)]
    struct Swapped {
        two: u64,
        one: u64,
    }

    #[wire(crate = crate)]
    struct Narrower {
        one: u64,
        two: u32,
    }

    #[wire(crate = crate, released = 0x0123_4567_89ab_cdef)]
    struct Pinned {
        pair: Pair,
    }

    #[wire(crate = crate, released = none)]
    struct Young {
        pair: Pair,
    }

    #[test]
    fn one_layout_has_one_shape_however_it_is_spelt() {
        assert_eq!(plain::Count::SHAPE, respelt::Tally::SHAPE);
        assert_ne!(plain::Count::HASH, respelt::Tally::HASH, "the released hash is over the source");
    }

    #[test]
    fn another_layout_has_another_shape_also_within_other_types() {
        let shapes = [Pair::SHAPE, Swapped::SHAPE, Narrower::SHAPE, Pinned::SHAPE, Vec::<Pair>::SHAPE];
        let nested = [Vec::<Swapped>::SHAPE, Option::<Pair>::SHAPE, <(Pair, u8)>::SHAPE, <[Pair; 2]>::SHAPE];
        let all: Vec<u64> = shapes.into_iter().chain(nested).collect();
        for (at, shape) in all.iter().enumerate() {
            assert!(!all[..at].contains(shape), "{at}");
        }
    }

    #[test]
    fn a_released_hash_can_be_kept_and_a_young_type_has_none() {
        assert_eq!(Pinned::HASH, 0x0123_4567_89ab_cdef);
        assert_eq!(Young::HASH, Young::SHAPE);
        assert_eq!(Young::SHAPE, Pinned::SHAPE);
    }
}
