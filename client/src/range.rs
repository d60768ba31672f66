//! Range reads: the keys, objects or count of a range, in either direction.

use crate::{
    Bucket, Client, Error, Match, Object, batch::invalid, line::Expected, refusal::explain_unsupported,
};
use bytes::{Bytes, BytesMut};
use rondel_proto::riak::{
    QuorumArg,
    range::{RangeSelect, RondelRangeReq, RondelRangeResp, RondelRangeResult},
};

/// A range of a bucket's keys, or of the terms of a secondary index. The bounds of an `_int` index are decimal text.
#[derive(Debug, Clone)]
#[must_use]
pub struct Range {
    client: Client,
    request: RondelRangeReq,
}

/// A page of a range.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Page<T> {
    /// The results in order.
    pub items: Vec<T>,
    /// The URL-safe argument of [`Range::after`] for the next page, or `None` if this one is the last.
    pub cursor: Option<String>,
}

impl Bucket {
    /// Returns the range of all keys, to be narrowed and read.
    ///
    /// ```no_run
    /// # async fn run(posts: rondel_client::Bucket) -> Result<(), rondel_client::Error> {
    /// let timeline = posts.range().prefix("ann/").reverse();
    /// let latest = timeline.objects(20).await?;
    /// for (found, post) in &latest.items {
    ///     println!("{:?}: {:?}", found.key, post.value().text());
    /// }
    /// if let Some(cursor) = latest.cursor {
    ///     let older = timeline.after(cursor).objects(20).await?;
    /// }
    /// # Ok(()) }
    /// ```
    pub fn range(&self) -> Range {
        let mut request = RondelRangeReq::default();
        request.bucket = self.name.clone();
        request.r#type = self.kind.clone();
        request.r = self.quorums.r.map(QuorumArg::to_wire);
        request.pr = self.quorums.pr.map(QuorumArg::to_wire);
        request.timeout = Some(self.client.timeout_ms());
        Range { client: self.client.clone(), request }
    }
}

impl Range {
    /// Uses the terms of a secondary index, such as `score_int`, instead of the keys.
    pub fn index(mut self, field: impl Into<Bytes>) -> Self {
        self.request.index = Some(field.into());
        self
    }

    /// Keeps the terms that start with `term`.
    pub fn prefix(mut self, term: impl AsRef<[u8]>) -> Self {
        self.request.prefix = Some(Bytes::copy_from_slice(term.as_ref()));
        self
    }

    /// Keeps the terms equal to `term`.
    pub fn equal_to(mut self, term: impl AsRef<[u8]>) -> Self {
        self.request.eq = Some(Bytes::copy_from_slice(term.as_ref()));
        self
    }

    /// Keeps the terms above `term`.
    pub fn gt(mut self, term: impl AsRef<[u8]>) -> Self {
        self.request.gt = Some(Bytes::copy_from_slice(term.as_ref()));
        self
    }

    /// Keeps the terms from `term` on.
    pub fn gte(mut self, term: impl AsRef<[u8]>) -> Self {
        self.request.gte = Some(Bytes::copy_from_slice(term.as_ref()));
        self
    }

    /// Keeps the terms below `term`.
    pub fn lt(mut self, term: impl AsRef<[u8]>) -> Self {
        self.request.lt = Some(Bytes::copy_from_slice(term.as_ref()));
        self
    }

    /// Keeps the terms up to `term`.
    pub fn lte(mut self, term: impl AsRef<[u8]>) -> Self {
        self.request.lte = Some(Bytes::copy_from_slice(term.as_ref()));
        self
    }

    /// Reads from the highest term to the lowest. The bounds keep their meaning.
    pub fn reverse(mut self) -> Self {
        self.request.reverse = true;
        self
    }

    /// Continues after the [cursor](Page::cursor) of a page.
    pub fn after(mut self, cursor: impl Into<String>) -> Self {
        self.request.cursor = Some(cursor.into());
        self
    }

    /// Returns the first `limit` keys with their terms.
    ///
    /// # Errors
    /// [`Error`], also if `limit` is 0.
    pub async fn keys(&self, limit: u32) -> Result<Page<Match>, Error> {
        let page = self.read(RangeSelect::Keys, Some(limit)).await?;
        Ok(Page { items: page.results.iter().map(match_of).collect(), cursor: page.cursor })
    }

    /// Returns the first `limit` objects. They are read one by one, and are no snapshot.
    ///
    /// # Errors
    /// As [`Range::keys`] and [`Bucket::get`].
    pub async fn objects(&self, limit: u32) -> Result<Page<(Match, Object)>, Error> {
        let page = self.read(RangeSelect::Values, Some(limit)).await?;
        let items = page
            .results
            .into_iter()
            .filter_map(|result| Some((match_of(&result), Object::of(result.object?)?)));
        Ok(Page { items: items.collect(), cursor: page.cursor })
    }

    /// Counts the matches, at a cost proportional to their number.
    ///
    /// # Errors
    /// [`Error`].
    pub async fn count(&self) -> Result<u64, Error> {
        Ok(self.read(RangeSelect::Count, None).await?.count)
    }

    /// Joins the server's pages, which may be short.
    async fn read(&self, select: RangeSelect, limit: Option<u32>) -> Result<RondelRangeResp, Error> {
        let mut request = self.request.clone();
        request.set_select(select);
        request.limit = limit;

        let mut whole = RondelRangeResp::default();
        loop {
            let page = self.client.read_range(&request).await?;
            whole.results.extend(page.results);
            whole.count += page.count;

            request.limit =
                limit.map(|limit| limit.saturating_sub(whole.count.try_into().unwrap_or(u32::MAX)));
            if page.cursor.is_none() || request.limit == Some(0) {
                whole.cursor = page.cursor;
                return Ok(whole);
            }
            request.cursor = page.cursor;
        }
    }
}

impl Client {
    /// Sends one request for a page of a range, with retries. [`Bucket::range`] is simpler to use.
    ///
    /// # Errors
    /// [`Error`].
    pub async fn read_range(&self, request: &RondelRangeReq) -> Result<RondelRangeResp, Error> {
        let mut frame = BytesMut::new();
        request.put(&mut frame);
        let frame = frame.freeze();

        let mut attempts = self.attempts();
        loop {
            let payload = attempts.ask(frame.clone(), Expected::Range).await;
            match payload.and_then(|payload| RondelRangeResp::read(payload).map_err(invalid)) {
                Ok(page) => return Ok(page),
                Err(cause) if attempts.skips_earlier_release(&cause) => {}
                Err(cause) => attempts.failed(explain_unsupported(cause, "range reads")).await?,
            }
        }
    }
}

fn match_of(result: &RondelRangeResult) -> Match {
    Match { term: result.term.as_ref().unwrap_or(&result.key).clone(), key: result.key.clone() }
}
