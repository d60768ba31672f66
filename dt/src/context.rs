//! Causal contexts of CRDTs: opaque bytes that a read returns and the next update sends back.
//!
//! A removal affects exactly what its context covers, so a malformed context is refused before anything changes. The
//! checksum detects corruption, not forgery.

use crate::facts::resets::totals;
use bytes::Bytes;
use rondel_core::{
    causal::{Entries, VersionVector},
    proto::{Msg, Wire},
};

/// The format version, stored in the first byte. It differs from that of object contexts.
const VERSION: u8 = 0x64;
const CHECKSUM_BYTES: usize = 4;

/// The causal context of a value: the updates that a client has read.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Context(pub(crate) VersionVector);

/// The bytes are not a valid causal context. Nothing was changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("not a causal context of a data type: pass the context from a read unchanged, or omit it")]
pub struct BadContext;

impl Context {
    /// Encodes the context for a client. The encoding omits the amounts of a map's counters if there are thousands.
    #[must_use]
    pub fn to_bytes(&self) -> Bytes {
        let shortened = totals::are_too_many(&self.0).then(|| totals::omit(&self.0));

        let mut bytes = vec![VERSION];
        bytes.extend_from_slice(&shortened.as_ref().unwrap_or(&self.0).encode());
        let checksum = checksum(&bytes);
        bytes.extend_from_slice(&checksum);
        bytes.into()
    }

    /// Decodes a context.
    ///
    /// # Errors
    /// [`BadContext`] unless the bytes come from [`Context::to_bytes`].
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, BadContext> {
        let (body, sum) = bytes.split_last_chunk::<CHECKSUM_BYTES>().ok_or(BadContext)?;
        let Some((&VERSION, vector)) = body.split_first().filter(|_| checksum(body) == *sum) else {
            return Err(BadContext);
        };
        let vector = Msg::<VersionVector>::from_bytes(Bytes::copy_from_slice(vector));
        let vector = vector.ok().filter(|vector| vector.is_well_formed()).ok_or(BadContext)?;
        Ok(Self(vector.to_vector()))
    }
}

fn checksum(bytes: &[u8]) -> [u8; CHECKSUM_BYTES] {
    *blake3::hash(bytes).as_bytes().first_chunk().expect("a BLAKE3 hash has 32 bytes")
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use rondel_core::causal::{Actor, Incarnation};

    fn any_context() -> impl Strategy<Value = Context> {
        let entry = (0u64..4, 0u64..4, 1u64..).prop_map(|(incarnation, birth, counter)| {
            (Actor { incarnation: Incarnation(incarnation), birth }, counter)
        });
        prop::collection::vec(entry, 0..5).prop_map(|entries| Context(entries.into_iter().collect()))
    }

    #[test]
    fn a_context_given_to_a_client_is_understood_for_ever() {
        let actor = Actor { incarnation: Incarnation(0x0102), birth: 3 };
        let context = Context([(actor, 4)].into_iter().collect());
        let hex: String = context.to_bytes().iter().map(|byte| format!("{byte:02x}")).collect();
        let golden = "64\
                      020100000000000003000000000000000400000000000000e8ffffff01000000\
                      753d1301";
        assert_eq!(hex, golden);
    }

    proptest! {
        #[test]
        fn what_was_given_is_understood_and_any_damage_is_seen(
            context in any_context(), place: prop::sample::Index, flip in 1u8..
        ) {
            let mut bytes = context.to_bytes().to_vec();
            prop_assert_eq!(Context::from_bytes(&bytes), Ok(context));
            let place = place.index(bytes.len());
            bytes[place] ^= flip;
            prop_assert_eq!(Context::from_bytes(&bytes), Err(BadContext));
            prop_assert_eq!(Context::from_bytes(&bytes[..place]), Err(BadContext));
        }
    }
}
