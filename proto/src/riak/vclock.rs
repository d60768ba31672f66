//! Detection of Riak's encoded version vectors (vclocks).
//!
//! Tools that copy objects from a Riak cluster send its vclocks along. These name Riak's actors and mean nothing to
//! Rondel, but must be distinguished from corrupt contexts.
//!
//! Reference: riak_object:encode_vclock/2.

use flate2::read::DeflateDecoder;
use std::io::Read;

/// The first bytes of an external term, of a list, and of a tuple of two.
const TERM: u8 = 131;
const NIL: u8 = 106;
const LIST: u8 = 108;
const PAIR: [u8; 2] = [104, 2];
/// What is read of a list: its head, its length, and the beginning of its first entry.
const HEAD_BYTES: usize = 8;

/// Whether the bytes are a Riak vclock: a deflated list of `{Actor, {Count, Time}}` or, depending on Riak's
/// configuration, a term that names its encoding.
#[must_use]
pub fn is_riak_vclock(bytes: &[u8]) -> bool {
    if let [TERM, rest @ ..] = bytes {
        let method = rest.strip_prefix(&PAIR).and_then(atom);
        return matches!(method, Some(b"encode_raw" | b"encode_zlib"));
    }
    let mut head = Vec::with_capacity(HEAD_BYTES);
    // Inflate only the head, which bounds the work however far the rest would expand.
    if DeflateDecoder::new(bytes).take(HEAD_BYTES as u64).read_to_end(&mut head).is_err() {
        return false;
    }
    match head[..] {
        [TERM, NIL] => true,
        [TERM, LIST, _, _, _, _, ref entry @ ..] => entry == PAIR,
        _ => false,
    }
}

/// The name at the front of a term that begins with an atom, in any of its encodings.
fn atom(term: &[u8]) -> Option<&[u8]> {
    let (len, name) = match *term {
        [100 | 118, high, low, ref name @ ..] => (usize::from(u16::from_be_bytes([high, low])), name),
        [115 | 119, len, ref name @ ..] => (usize::from(len), name),
        _ => return None,
    };
    name.get(..len)
}

#[cfg(test)]
mod tests {
    use super::*;
    use flate2::{Compression, write::DeflateEncoder};
    use proptest::prelude::*;
    use std::io::Write as _;

    /// `[{<<3,"cl",206>>, {1, Time}}]`, deflated.
    const DEFLATED: [u8; 31] = [
        0x6B, 0xCE, 0x61, 0x60, 0x60, 0x60, 0xCC, 0x60, 0xCA, 0x05, 0x52, 0x2C, 0xCC, 0xC9, 0x39, 0xE7, 0x32,
        0x98, 0x12, 0x19, 0xF3, 0x58, 0x19, 0x4A, 0x22, 0x78, 0x8E, 0xF2, 0x65, 0x01, 0x00,
    ];
    /// `[]`, deflated.
    const EMPTY: [u8; 4] = [0x6B, 0xCE, 0x02, 0x00];

    #[test]
    fn what_a_riak_cluster_gives_is_known() {
        assert!(is_riak_vclock(&DEFLATED) && is_riak_vclock(&EMPTY));
        assert!(is_riak_vclock(b"\x83h\x02d\x00\x0aencode_rawl\x00\x00\x00\x01"));
        assert!(is_riak_vclock(b"\x83h\x02w\x0bencode_zlibm\x00\x00\x00\x01"));
    }

    #[test]
    fn anything_else_is_not() {
        for bytes in [
            &b""[..],
            b"\x83",
            b"\x83h\x02d\xFF\xFFencode_raw",
            b"\x83h\x02w\x03fun",
            b"vclock",
            &DEFLATED[1..],
        ] {
            assert!(!is_riak_vclock(bytes), "{bytes:?}");
        }
    }

    /// `[{Actor, {1, 1}}]` with an entry for each actor, as Erlang writes it.
    fn deflated(actors: &[Vec<u8>]) -> Vec<u8> {
        let mut term = vec![TERM];
        if let Ok(count @ 1..) = u32::try_from(actors.len()) {
            term.push(LIST);
            term.extend(count.to_be_bytes());
        }
        for actor in actors {
            term.extend(PAIR);
            term.push(109);
            term.extend(u32::try_from(actor.len()).unwrap().to_be_bytes());
            term.extend(actor);
            term.extend([104, 2, 97, 1, 97, 1]);
        }
        term.push(NIL);
        let mut out = DeflateEncoder::new(Vec::new(), Compression::default());
        out.write_all(&term).unwrap();
        out.finish().unwrap()
    }

    proptest! {
        #[test]
        fn a_vector_of_any_actors_is_known(
            actors in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..40), 0..20),
        ) {
            prop_assert!(is_riak_vclock(&deflated(&actors)));
        }

        #[test]
        fn no_bytes_make_it_panic(bytes in prop::collection::vec(any::<u8>(), 0..40)) {
            let _ = is_riak_vclock(&bytes);
            prop_assert!(!is_riak_vclock(&[&[TERM][..], &PAIR, &[100, 0, 40], &bytes].concat()), "no such name");
        }
    }
}
