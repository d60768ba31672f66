//! Change feeds over HTTP: `/feeds`, `/feeds/NAME`, and its `next`, `skip`, `retry` and `update`. Not in Riak.

use super::{
    asked::{ParsedRequest, done, json},
    body::Upload,
    error_code,
    refusal::Refusal,
    route::check_method,
};
use crate::{
    admission::RequestMemory,
    feeds::{ATTEMPTS_MAX_RANGE, DeadLetters, FeedSpec, FeedTarget, FeedUpdate},
    operations::{Error, FailedChanges, FeedPage, REJECTIONS_MAX, RetryScope},
    riak,
    riak_json::{Fields, batch::text},
};
use axum::{
    http::{Method, StatusCode},
    response::{IntoResponse as _, Response},
};
use rondel_core::feed::{
    CHANGES_MAX, DEFERRAL_MAX, Deferral, FailingKey, FeedError, Poll, RECEIPTS_MAX, Start, WAIT_MAX,
};
use rondel_proto::riak::{ErrorCode, batch::REQUEST_BYTES_MAX, http::decoded};
use serde_json::{Value, json};
use std::time::Duration;

/// A resource below `/feeds`, with the name of its feed.
pub(super) enum FeedResource {
    List,
    Feed(String),
    Next(String),
    Skip(String),
    Retry(String),
    Update(String),
}

impl FeedResource {
    /// Parses a path without its query string, skipping empty segments.
    pub(super) fn of(path: &str) -> Option<Self> {
        let pieces: Vec<&str> = path.split('/').filter(|piece| !piece.is_empty()).collect();
        let name = |piece| String::from_utf8_lossy(&decoded(piece)).into_owned();
        match pieces[..] {
            ["feeds"] => Some(Self::List),
            ["feeds", feed] => Some(Self::Feed(name(feed))),
            ["feeds", feed, "next"] => Some(Self::Next(name(feed))),
            ["feeds", feed, "skip"] => Some(Self::Skip(name(feed))),
            ["feeds", feed, "retry"] => Some(Self::Retry(name(feed))),
            ["feeds", feed, "update"] => Some(Self::Update(name(feed))),
            _ => None,
        }
    }

    pub(super) async fn serve(
        self,
        asked: &ParsedRequest<'_>,
        upload: &mut Upload,
    ) -> Result<Response, Refusal> {
        check_method(asked, self.methods())?;
        let server = &asked.http.server;

        match self {
            Self::List => {
                let feeds = server.list_feeds(&asked.who).await?;
                let feeds: Value = feeds.iter().map(|(feed, status)| feed.to_json(status)).collect();
                Ok(json(&json!({ "feeds": feeds })))
            }
            Self::Feed(name) if asked.method == Method::PUT => {
                let body = upload.receive_up_to(asked, RequestMemory::SMALL_BYTES).await?;
                Ok(create(asked, &name, &body).await?)
            }
            Self::Feed(name) if asked.method == Method::DELETE => {
                server.delete_feed(&asked.who, &name).await?;
                Ok(done(asked))
            }
            Self::Feed(name) => {
                let (feed, status, failing) = server.feed_status(&asked.who, &name).await?;
                let mut description = feed.to_json(&status);
                if !failing.is_empty() {
                    description["failing"] = failing.iter().map(failing_key).collect();
                }
                Ok(json(&description))
            }
            Self::Next(name) => {
                let body = upload.receive_up_to(asked, REQUEST_BYTES_MAX).await?;
                Ok(next(asked, &name, &body).await?)
            }
            Self::Skip(name) => {
                let body = upload.receive_up_to(asked, RequestMemory::SMALL_BYTES).await?;
                let key = Fields::parse(&body, &["key"])?.required_bytes("key")?;
                let skipped = server.skip_change(&asked.who, &name, &key).await?;
                Ok(json(&json!({ "skipped": skipped })))
            }
            Self::Retry(name) => {
                let body = upload.receive_up_to(asked, RequestMemory::SMALL_BYTES).await?;
                Ok(retry(asked, &name, &body).await?)
            }
            Self::Update(name) => {
                let body = upload.receive_up_to(asked, RequestMemory::SMALL_BYTES).await?;
                Ok(update(asked, &name, &body).await?)
            }
        }
    }

    fn methods(&self) -> &'static str {
        match self {
            Self::List => "GET",
            Self::Feed(_) => "GET, PUT, DELETE",
            Self::Next(_) | Self::Skip(_) | Self::Retry(_) | Self::Update(_) => "POST",
        }
    }
}

pub(super) fn refusal(error: &FeedError) -> Refusal {
    let status = match error {
        FeedError::Expired { .. } => {
            let mut body = error_code::json(ErrorCode::CursorExpired, ErrorCode::CursorExpired);
            body["message"] = error.to_string().into();
            return Refusal::new(StatusCode::GONE, body.to_string()).in_json();
        }
        FeedError::NotFound(_) => StatusCode::NOT_FOUND,
        FeedError::Conflict(_) => StatusCode::CONFLICT,
        FeedError::Invalid(_) => StatusCode::BAD_REQUEST,
        FeedError::Unavailable(_) => StatusCode::SERVICE_UNAVAILABLE,
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    };
    Refusal::new(status, format!("{error}\n"))
}

async fn create(asked: &ParsedRequest<'_>, name: &str, body: &[u8]) -> Result<Response, Error> {
    let server = &asked.http.server;
    let mut fields = Fields::parse(
        body,
        &[
            "type",
            "bucket",
            "prefix",
            "from",
            "retention_s",
            "webhook",
            "hook",
            "expiries",
            "dead_letters",
            "attempts_max",
        ],
    )?;
    let spec = FeedSpec {
        bucket: riak::bucket(fields.bytes("type")?, fields.required_bytes("bucket")?)?,
        prefix: fields.bytes("prefix")?.unwrap_or_default(),
        start: match fields.text("from")?.as_deref() {
            None | Some("start") => Start::Beginning,
            Some("now") => Start::Now,
            Some(_) => return Err(Error::Bad("`from` must be `start` or `now`".into())),
        },
        retention: server.feed_retention(fields.number("retention_s", 1..=u64::from(u32::MAX))?),
        target: FeedTarget::of(fields.text("webhook")?, fields.text("hook")?)?,
        owner: None,
        expiries: fields.boolean("expiries")?.unwrap_or(false),
        dead_letters: DeadLetters::of(
            fields.bytes("dead_letters")?,
            fields.number("attempts_max", ATTEMPTS_MAX_RANGE)?,
        )?,
    };

    let (feed, is_new) = server.create_feed(&asked.who, name, spec).await?;
    let (feed, status) = feed.with_status().await;
    let code = if is_new { StatusCode::CREATED } else { StatusCode::OK };
    Ok((code, json(&feed.to_json(&status))).into_response())
}

async fn update(asked: &ParsedRequest<'_>, name: &str, body: &[u8]) -> Result<Response, Error> {
    let mut fields =
        Fields::parse(body, &["retention_s", "owner", "webhook", "hook", "dead_letters", "attempts_max"])?;
    let update = FeedUpdate {
        retention: fields.number("retention_s", 1..=u64::from(u32::MAX))?.map(Duration::from_secs),
        owner: fields.text("owner")?,
        target: FeedTarget::of(fields.text("webhook")?, fields.text("hook")?)?,
        dead_letters: fields.bytes("dead_letters")?,
        attempts_max: fields.number("attempts_max", ATTEMPTS_MAX_RANGE)?,
    };

    let feed = asked.http.server.update_feed(&asked.who, name, update).await?;
    let (feed, status) = feed.with_status().await;
    Ok(json(&feed.to_json(&status)))
}

async fn retry(asked: &ParsedRequest<'_>, name: &str, body: &[u8]) -> Result<Response, Error> {
    let mut fields = Fields::parse(body, &["key", "after"])?;
    let scope = match (fields.bytes("key")?, fields.bytes("after")?) {
        (Some(_), Some(_)) => return Err(Error::Bad("give `key` or `after`, but not both".into())),
        (Some(key), None) => RetryScope::Key(key),
        (None, after) => RetryScope::DeadLetters { after },
    };

    let outcome = asked.http.server.retry_changes(&asked.who, name, scope).await?;
    let mut counts = json!({ "retried": outcome.retried, "gone": outcome.gone });
    if let Some(next) = &outcome.next {
        counts["next"] = text(next);
    }
    Ok(json(&counts))
}

async fn next(asked: &ParsedRequest<'_>, name: &str, body: &[u8]) -> Result<Response, Error> {
    let (mut poll, failed) = parse_poll(body)?;
    // A large request has reserved memory, which it must not hold while it waits.
    if asked.memory.reserved_bytes() > 0 {
        poll.wait = Duration::ZERO;
    }

    let may_wait = !poll.wait.is_zero();
    let mut stop = asked.http.stop.clone();
    let FeedPage { bucket, changes, cursor, is_caught_up } = tokio::select! {
        biased;
        page = asked.http.server.poll_feed(&asked.who, name, poll, failed) => page?,
        _ = stop.wait_for(|&stop| stop), if may_wait => {
            return Err(FeedError::Unavailable("the node is stopping".into()).into());
        }
    };

    let mut page = json!({ "cursor": cursor.to_string(), "caught_up": is_caught_up });
    page["changes"] = changes.into_iter().map(|change| change.into_json(&bucket)).collect();
    Ok(json(&page))
}

fn parse_poll(body: &[u8]) -> Result<(Poll, FailedChanges), Error> {
    let mut fields = Fields::parse(body, &["cursor", "ack", "defer", "reject", "limit", "wait_ms", "shard"])?;
    let receipts = fields.texts("ack", RECEIPTS_MAX)?.unwrap_or_default();
    let wait_ms = fields.number("wait_ms", 0..=WAIT_MAX.as_secs() * 1_000)?;

    let mut poll = Poll::default();
    poll.cursor = fields.text("cursor")?.map(|cursor| cursor.parse()).transpose()?;
    poll.receipts = receipts.iter().map(|receipt| receipt.parse()).collect::<Result<_, _>>()?;
    poll.limit = fields.number("limit", 0..=CHANGES_MAX)?.unwrap_or(poll.limit);
    poll.wait = Duration::from_millis(wait_ms.unwrap_or(0));
    poll.shard = fields.pair("shard")?.unwrap_or(poll.shard);

    let deferred = fields.objects("defer", &["receipt", "ms", "error"], RECEIPTS_MAX)?;
    let rejected = fields.objects("reject", &["receipt", "error"], REJECTIONS_MAX)?;
    let parse = |objects: Vec<Fields>| objects.into_iter().map(parse_deferral).collect::<Result<_, _>>();
    Ok((poll, FailedChanges { deferred: parse(deferred)?, rejected: parse(rejected)? }))
}

fn parse_deferral(mut fields: Fields) -> Result<Deferral, Error> {
    let receipt = fields.text("receipt")?.ok_or_else(|| Error::Bad("`receipt` is missing".into()))?;

    let mut deferral = Deferral::new(receipt.parse()?);
    deferral.delay = fields.number("ms", 0..=DEFERRAL_MAX.as_secs() * 1_000)?.map(Duration::from_millis);
    deferral.error = fields.text("error")?.unwrap_or_default();
    Ok(deferral)
}

fn failing_key(failing: &FailingKey) -> Value {
    let FailingKey { key, attempts, error, due_in, .. } = failing;
    json!({ "key": text(key), "attempts": attempts, "error": error, "due_in_s": due_in.as_secs() })
}
