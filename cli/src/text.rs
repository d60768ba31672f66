//! Reads text files in any Unicode encoding.

#[path = "../../client/import/src/encoding.rs"]
mod encoding;

pub(crate) use encoding::{Utf8, peek, read};
