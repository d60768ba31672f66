//! Cursors: the last hit of a page, with all that fixes its place in the order. They name no node.
//!
//! Every write changes the term statistics, and so all scores. Later pages therefore score with the statistics of the
//! first, and use its `NOW`. A document that has not changed then keeps its place, and is returned once.

use crate::{Error, Request};
use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use rondel_fulltext::{Hit, QueryText, Statistics};
use serde::{Deserialize, Serialize};

/// Earlier releases read this as a [`Hit`], and write only that.
#[derive(Serialize, Deserialize)]
pub(super) struct Cursor {
    #[serde(flatten)]
    pub(super) hit: Hit,
    pub(super) statistics: Option<Statistics>,
    pub(super) now_ms: Option<u64>,
    /// The fingerprint of the schema, if the order depends on it.
    pub(super) schema: Option<u64>,
}

impl Cursor {
    /// Returns the request's cursor, unless it asks for a first page.
    pub(super) fn of(request: &Request) -> Result<Option<Self>, Error> {
        let Some(cursor) = request.cursor.as_ref().filter(|cursor| *cursor != FIRST) else { return Ok(None) };
        let json = (cursor.len() <= BYTES_MAX).then(|| BASE64_URL_SAFE_NO_PAD.decode(cursor).ok()).flatten();

        match json.and_then(|json| serde_json::from_slice::<(Option<String>, Self)>(&json).ok()) {
            Some((sort, cursor)) if sort == request.text.sort => Ok(Some(cursor)),
            Some(_) => {
                Err(Error::Invalid("this cursorMark belongs to a search with another sort order".into()))
            }
            None => Err(Error::Invalid(
                "cursorMark must be `*`, or the nextCursorMark of the previous page".into(),
            )),
        }
    }

    pub(super) fn encode(&self, text: &QueryText) -> String {
        BASE64_URL_SAFE_NO_PAD.encode(serde_json::to_vec(&(&text.sort, self)).unwrap_or_default())
    }
}

const FIRST: &str = "*";
const BYTES_MAX: usize = 512 << 10;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cursors_pass_between_this_release_and_the_previous_one() {
        let hit = Hit { key: vec![1], ordinal: 0, digest: 0, partition: 0, score: 1.5, sort: Vec::new() };
        let previous = BASE64_URL_SAFE_NO_PAD.encode(serde_json::to_vec(&((), &hit)).unwrap());
        let cursor = Cursor::of(&Request { cursor: Some(previous), ..Request::default() }).unwrap().unwrap();

        let current = Cursor { now_ms: Some(1), ..cursor }.encode(&QueryText::default());
        let json = BASE64_URL_SAFE_NO_PAD.decode(current).unwrap();
        assert_eq!(serde_json::from_slice::<((), Hit)>(&json).unwrap().1, hit);
    }
}
