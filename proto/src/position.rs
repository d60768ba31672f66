//! Key hashing: maps a key to its position on the ring, in the same way on nodes and in ring-aware clients.
//!
//! Rows on disk are ordered by position, so these functions must never change. Golden values in the tests pin them.

use crate::{hasher::BufferedHasher, id::Position};

/// The top bits of a position that a placed key shares with its group. The largest ring selects a partition by as many
/// bits, so no ring divides a group.
pub const GROUP_BITS: u32 = 15;
const GROUP_MASK: u64 = !(u64::MAX >> GROUP_BITS);

/// Which keys of a bucket type share a preference list.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Placement {
    /// Each key is placed by its own hash.
    #[default]
    Key,
    /// The keys of a bucket form one group.
    Bucket,
    /// The keys of a bucket that are equal before their first `/` form one group.
    Prefix,
}

impl Placement {
    /// Returns the number that stands for this placement in row keys and on the wire. It fits in four bits.
    #[must_use]
    pub fn number(self) -> u8 {
        match self {
            Self::Key => 0,
            Self::Bucket => 1,
            Self::Prefix => 2,
        }
    }

    /// Returns the placement with this [number](Self::number), or `None` if this version does not know it.
    #[must_use]
    pub fn from_number(number: u8) -> Option<Self> {
        [Self::Key, Self::Bucket, Self::Prefix].into_iter().find(|placement| placement.number() == number)
    }
}

/// Returns the ring position of `key` in `bucket` of the bucket type `kind`.
///
/// With [`Placement::Key`] it is the hash of the three names. Otherwise the top [`GROUP_BITS`] come from the hash of the
/// key's group, and the remaining bits keep the positions within a group distinct.
#[must_use]
pub fn key_position(kind: &[u8], bucket: &[u8], key: &[u8], placement: Placement) -> Position {
    let own = position_of(&[kind, bucket, key]);
    let group = match placement {
        Placement::Key => return own,
        Placement::Bucket => position_of(&[kind, bucket]),
        Placement::Prefix => position_of(&[kind, bucket, group_prefix(key)]),
    };
    Position(group.0 & GROUP_MASK | own.0 & !GROUP_MASK)
}

/// Returns the bytes of `key` before its first `/`, or the whole key if it has none.
#[must_use]
pub fn group_prefix(key: &[u8]) -> &[u8] {
    key.split(|&byte| byte == b'/').next().unwrap_or(key)
}

/// Returns the ring position of a key: the first 8 bytes, big-endian, of the BLAKE3 hash of its parts. Each part is
/// prefixed with its length as 8 big-endian bytes.
///
/// The lengths keep `["ab", "c"]` and `["a", "bc"]` apart.
#[must_use]
pub fn position_of(parts: &[&[u8]]) -> Position {
    let mut hasher = BufferedHasher::default();
    for part in parts {
        hasher.update(&(part.len() as u64).to_be_bytes());
        hasher.update(part);
    }
    Position(u64::from_be_bytes(hasher.finish()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn positions_of_known_keys_never_change() {
        let of = |key: &[u8], placement| key_position(b"default", b"bucket", key, placement).0;
        assert_eq!(of(b"key", Placement::Key), 0x5658_d90c_68b0_f927);
        assert_eq!(of(b"key", Placement::Bucket), 0x8a2c_d90c_68b0_f927);
        assert_eq!(of(b"key", Placement::Prefix), 0x5658_d90c_68b0_f927);
        assert_eq!(of(b"key/a/b", Placement::Prefix), 0x5659_58cc_79ca_1ea2);
        assert_eq!(of(b"/a", Placement::Prefix), 0xdd33_1cfe_2657_068f);
    }

    #[test]
    fn numbers_of_placements_never_change() {
        let known: Vec<_> = (0..=u8::MAX).filter_map(|n| Some((n, Placement::from_number(n)?))).collect();
        assert_eq!(known, [(0, Placement::Key), (1, Placement::Bucket), (2, Placement::Prefix)]);
    }

    proptest! {
        #[test]
        fn keys_of_a_group_share_only_the_top_bits(prefix in "[a-z]{0,8}", a in "[a-m/]{1,8}", b in "[n-z]{1,8}") {
            for placement in [Placement::Bucket, Placement::Prefix] {
                let [a, b] =
                    [&a, &b].map(|rest| key_position(b"t", b"b", format!("{prefix}/{rest}").as_bytes(), placement).0);
                prop_assert_eq!(a >> (64 - GROUP_BITS), b >> (64 - GROUP_BITS));
                prop_assert_ne!(a, b);
            }
        }
    }
}
