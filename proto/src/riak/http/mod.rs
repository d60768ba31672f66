//! Parsing for Riak's HTTP interface: resource paths and object links.
//!
//! Names are bytes. In a path and in a link they are percent-encoded, and `+` stands for a space, as Riak's clients
//! write it.
//!
//! Reference: riak_kv_web.erl, riak_kv_wm_utils.erl, riak_kv_wm_object.erl, riak_kv_wm_link_walker.erl.

pub mod link;
pub mod path;

pub use link::{BadLink, BadStep, Link, Step};
pub use path::{BucketPath, Form, Resource};

use bytes::Bytes;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, PercentEncode, percent_decode, percent_encode};
use std::borrow::Cow;

/// The default port of Riak's HTTP interface.
pub const PORT: u16 = 8098;

/// The characters to percent-encode: all but RFC 3986's unreserved ones.
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');

/// Percent-encodes a name for a path.
#[must_use]
pub fn encoded(name: &[u8]) -> PercentEncode<'_> {
    percent_encode(name, RESERVED)
}

/// Decodes a path segment, with `+` as a space. A `%` without two hexadecimal digits is literal.
#[must_use]
pub fn decoded(text: &str) -> Bytes {
    if text.contains('+') { unescaped(&text.replace('+', " ")) } else { unescaped(text) }
}

/// As `decoded`, but `+` is literal.
#[must_use]
pub fn unescaped(text: &str) -> Bytes {
    Bytes::copy_from_slice(&Cow::from(percent_decode(text.as_bytes())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_read_as_riaks_clients_write_it() {
        assert_eq!(decoded("a+b%20c%2Bd%2fe"), "a b c+d/e");
        assert_eq!(decoded("100%"), "100%");
        assert_eq!(unescaped("a+b%20c"), "a+b c");
        assert_eq!(decoded("%ff%00"), &b"\xff\0"[..]);
        assert_eq!(encoded(b"a b/\xff+-_.~").to_string(), "a%20b%2F%FF%2B-_.~");
    }
}
