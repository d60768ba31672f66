//! Change feeds over Protocol Buffers.

use super::contents::contents;
use crate::{
    data_types,
    feeds::{BucketFeed, Change, ChangedValue, DeadLetters, FeedSpec, FeedTarget, FeedUpdate},
    operations::{Error, FailedChanges, Principal, RetryScope, Server},
    riak::bucket,
    services::kind_of,
};
use rondel_core::feed::{Deferral, FailingKey, FeedStatus, Poll, Start};
use rondel_proto::riak::{feed::*, messages::RpbGetResp};
use std::time::Duration;

pub(super) async fn manage(
    server: &Server,
    who: &Principal,
    request: RondelFeedReq,
) -> Result<RondelFeedResp, Error> {
    let name = &request.name;
    let mut response = RondelFeedResp::default();

    match FeedAction::try_from(request.action) {
        Ok(FeedAction::List) => {
            response.feeds = server.list_feeds(who).await?.into_iter().map(status).collect()
        }
        Ok(FeedAction::Status) => {
            let (feed, backlog, failing) = server.feed_status(who, name).await?;
            let mut status = status((feed, backlog));
            status.failing = failing.into_iter().map(failing_key).collect();
            response.feeds.push(status);
        }
        Ok(FeedAction::Create | FeedAction::CreateWithOptions) => {
            let spec = spec(server, request.definition.unwrap_or_default())?;
            (_, response.created) = server.create_feed(who, name, spec).await?;
        }
        Ok(FeedAction::Update) => {
            let RondelFeedUpdate { retention_s, owner, webhook, hook, dead_letters, attempts_max, .. } =
                request.update.unwrap_or_default();
            let retention = retention_s.map(Duration::from_secs);
            let target = FeedTarget::of(webhook, hook)?;
            let update = FeedUpdate { retention, owner, target, dead_letters, attempts_max };
            response.feeds.push(status(server.update_feed(who, name, update).await?.with_status().await));
        }
        Ok(FeedAction::Delete) => server.delete_feed(who, name).await?,
        Ok(FeedAction::Skip) => response.skipped = server.skip_change(who, name, &request.key).await?,
        Ok(FeedAction::PutBack) => {
            let failed =
                FailedChanges { deferred: deferrals(request.defer)?, rejected: deferrals(request.reject)? };
            let mut poll = Poll::default();
            poll.limit = 0;
            server.poll_feed(who, name, poll, failed).await?;
        }
        Ok(action @ (FeedAction::Retry | FeedAction::RetryDeadLetters)) => {
            let scope = match action {
                FeedAction::Retry => RetryScope::Key(request.key),
                _ => RetryScope::DeadLetters { after: request.after },
            };
            let outcome = server.retry_changes(who, name, scope).await?;
            response.retried = outcome.retried;
            response.gone = outcome.gone;
            response.next = outcome.next;
        }
        _ => return Err(Error::Bad(format!("there is no feed action {}", request.action))),
    }
    Ok(response)
}

pub(super) async fn poll(
    server: &Server,
    who: &Principal,
    request: RondelPollReq,
) -> Result<RondelPollResp, Error> {
    let mut poll = Poll::default();
    poll.cursor = request.cursor.as_deref().map(str::parse).transpose()?;
    poll.receipts = request.ack.iter().map(|receipt| receipt.parse()).collect::<Result<_, _>>()?;
    poll.limit = request.limit.map_or(poll.limit, |limit| limit as usize);
    poll.wait = Duration::from_millis(request.wait_ms.into());
    poll.shard = (request.shard, request.shards.unwrap_or(1));

    let page = server.poll_feed(who, &request.name, poll, FailedChanges::default()).await?;

    let mut response = RondelPollResp::default();
    response.changes = page.changes.into_iter().map(change).collect();
    response.cursor = page.cursor.to_string();
    response.caught_up = page.is_caught_up;
    Ok(response)
}

fn spec(server: &Server, definition: RondelFeedDefinition) -> Result<FeedSpec, Error> {
    Ok(FeedSpec {
        bucket: bucket(definition.r#type, definition.bucket)?,
        prefix: definition.prefix,
        start: if definition.from_now { Start::Now } else { Start::Beginning },
        retention: server.feed_retention(definition.retention_s),
        target: FeedTarget::of(definition.webhook, definition.hook)?,
        owner: None,
        expiries: definition.expiries,
        dead_letters: DeadLetters::of(definition.dead_letters, definition.attempts_max)?,
    })
}

fn deferrals(messages: Vec<RondelDeferral>) -> Result<Vec<Deferral>, Error> {
    let parse = |message: RondelDeferral| {
        let mut deferral = Deferral::new(message.receipt.parse()?);
        deferral.delay = message.ms.map(Duration::from_millis);
        deferral.error = message.error;
        Ok(deferral)
    };
    messages.into_iter().map(parse).collect()
}

fn failing_key(failing: FailingKey) -> RondelFailingKey {
    let mut message = RondelFailingKey::default();
    message.key = failing.key;
    message.attempts = failing.attempts;
    message.error = failing.error;
    message.due_in_s = failing.due_in.as_secs();
    message
}

fn status((feed, backlog): (BucketFeed, FeedStatus)) -> RondelFeedStatus {
    let mut status = RondelFeedStatus::default();
    status.name = feed.feed.name().into();
    status.state = feed.state_name().into();
    status.owner = feed.spec.owner.as_ref().map(|owner| owner.name.clone());
    status.pending = backlog.pending;
    status.oldest_s = backlog.oldest.as_secs();
    status.last_error = backlog.last_error;

    let definition = &mut status.definition;
    definition.r#type = Some(feed.spec.bucket.kind().clone());
    definition.bucket = feed.spec.bucket.name().clone();
    definition.from_now = feed.spec.start == Start::Now;
    definition.retention_s = Some(feed.spec.retention.as_secs());
    definition.webhook = feed.spec.webhook().map(str::to_owned);
    definition.hook = feed.spec.hook().map(str::to_owned);
    definition.expiries = feed.spec.expiries;
    definition.dead_letters = feed.spec.dead_letters.as_ref().map(|to| to.bucket.name().clone());
    definition.attempts_max = feed.spec.dead_letters.as_ref().map(|to| to.attempts_max);
    definition.prefix = feed.spec.prefix;
    status
}

fn change(change: Change) -> RondelChange {
    let mut message = RondelChange::default();
    message.key = change.key;
    message.version = change.version;
    message.receipt = change.receipt.to_string();
    message.attempts = change.attempts;

    match change.value {
        ChangedValue::Object(Some(object)) if !object.is_deleted() => {
            let vclock = Some(object.context.to_bytes());
            message.object = Some(RpbGetResp { content: contents(object), vclock, unchanged: None });
        }
        ChangedValue::DataType(datatype, value @ Some(_)) => {
            message.crdt = Some(data_types::fetched(kind_of(datatype), value, true));
        }
        ChangedValue::Object(_) | ChangedValue::DataType(_, None) => {}
    }
    message
}
