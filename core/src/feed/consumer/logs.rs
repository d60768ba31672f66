//! One consumer's requests to the call logs of a feed.
//!
//! The consumer sends none of them while it reads keys. So its view of a log always precedes the read of the next calls.

use super::shard_log::{CallEnd, ShardLog};
use crate::{
    consensus::FORMAT_OF_DELIVERY,
    feed::{
        CallLog, Feed, RawChange,
        call_log::{CallId, Caller, LogReply, LogUpdate, NewCalls, SHARDS},
    },
    register::{RegisterError, Registers},
    vnode::service::CALL_LOGS,
};
use bytes::Bytes;
use futures_util::future::join_all;
use rondel_proto::{boxed, id::NodeId};
use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

/// The pause between attempts to enable call logs.
const ENABLE_PAUSE: Duration = Duration::from_secs(10);
/// How long a shard is left alone after its log has failed or was full.
const FAILURE_PAUSE: Duration = Duration::from_secs(2);

pub(super) struct CallLogs<'a> {
    feed: &'a Feed,
    me: Caller,
    /// `None` until the cluster uses call logs. Calls are then made without them.
    registers: Option<Registers<CallLog>>,
    next_enabling: Instant,
    shards: Vec<Shard>,
}

struct Shard {
    index: u32,
    log: ShardLog,
    is_own: bool,
    /// Why the shard gets no calls, and until when.
    pause: Option<(String, Instant)>,
}

impl<'a> CallLogs<'a> {
    pub(super) fn new(feed: &'a Feed) -> Self {
        let env = feed.cluster.env();
        let me = Caller { node: feed.cluster.node(), run: env.random_u64() };
        let shard = |index| Shard { index, log: ShardLog::new(me), is_own: false, pause: None };
        Self { feed, me, registers: None, next_enabling: env.now(), shards: (0..SHARDS).map(shard).collect() }
    }

    /// Records the ends of calls, and reads the logs that are due. `own` has the shards that this node delivers.
    #[boxed]
    pub(super) async fn tend(&mut self, own: &[u32]) {
        self.enable().await;
        let Some(registers) = &self.registers else { return };
        let feed = self.feed;
        let now = feed.cluster.env().now();

        let mut requests = Vec::new();
        for shard in &mut self.shards {
            let is_own = own.contains(&shard.index);
            // The previous node may have left duties.
            if is_own && !shard.is_own {
                shard.log.forget_view();
            }
            shard.is_own = is_own;

            let update = shard.log.update(&|node| is_member(feed, node), now);
            if !shard.is_paused(now) && shard.log.needs_request(&update, is_own, now) {
                requests.push(shard.synchronize(feed, registers, update));
            }
        }
        join_all(requests).await;
    }

    /// Returns those of the shards `own` whose keys may be read for calls.
    pub(super) fn ready(&self, mut own: Vec<u32>) -> Vec<u32> {
        let now = self.feed.cluster.env().now();
        let is_ready = |shard: &Shard| shard.log.sequence().is_some() && !shard.is_paused(now);
        own.retain(|index| self.registers.is_none() || is_ready(&self.shards[*index as usize]));
        own
    }

    /// Logs the calls for these changes, and returns those that may be made, with their sequences.
    #[boxed]
    pub(super) async fn begin(&mut self, changes: Vec<RawChange>) -> Vec<RawChange> {
        let Some(registers) = &self.registers else { return changes };
        let mut by_shard = BTreeMap::<u32, Vec<RawChange>>::new();
        for change in changes {
            by_shard.entry(self.feed.shard_of(&change.key)).or_default().push(change);
        }

        let requests = self.shards.iter_mut().filter_map(|shard| {
            let changes = by_shard.remove(&shard.index)?;
            Some(shard.begin(self.feed, registers, self.me, changes))
        });
        join_all(requests.collect::<Vec<_>>()).await.into_iter().flatten().collect()
    }

    pub(super) fn finish(&mut self, key: &[u8], end: CallEnd) {
        self.shards[self.feed.shard_of(key) as usize].log.finish(key, end);
    }

    /// See [`ShardLog::due_repairs`].
    pub(super) fn due_repairs(&self, now: Instant) -> impl Iterator<Item = (Bytes, u32)> {
        let own = self.shards.iter().filter(|shard| shard.is_own);
        own.flat_map(move |shard| shard.log.due_repairs(now))
    }

    pub(super) fn awaits_repair(&self) -> bool {
        self.shards.iter().any(|shard| shard.is_own && shard.log.awaits_repair())
    }

    /// Returns why one of this node's shards gets no calls.
    pub(super) fn error(&self) -> Option<&str> {
        let own = self.shards.iter().filter(|shard| shard.is_own);
        own.filter_map(|shard| shard.pause.as_ref()).map(|(reason, _)| reason.as_str()).next()
    }

    /// Finishes the enabling of call logs once the cluster has excluded earlier releases. A mere upgrade must not do that.
    async fn enable(&mut self) {
        let cluster = &self.feed.cluster;
        if self.registers.is_some()
            || !cluster.has_service(CALL_LOGS)
            || !cluster.has_format(FORMAT_OF_DELIVERY)
        {
            return;
        }

        if !cluster.uses_call_logs() && cluster.env().now() >= self.next_enabling {
            if let Err(error) = cluster.enable_call_logs().await {
                tracing::debug!(%error, "cannot enable call logs yet");
            }
            self.next_enabling = cluster.env().now() + ENABLE_PAUSE;
        }
        self.registers = self.feed.call_logs();
    }
}

impl Shard {
    fn is_paused(&self, now: Instant) -> bool {
        self.pause.as_ref().is_some_and(|(_, until)| now < *until)
    }

    async fn synchronize(&mut self, feed: &Feed, registers: &Registers<CallLog>, update: LogUpdate) {
        let key = feed.call_log_key(self.index);
        let is_read = update.states.is_empty() && update.repaired.is_empty();
        let found = if is_read { registers.get(&key).await } else { Ok(None) };

        let reply = match found {
            Ok(Some(found)) => Ok(LogReply { log: found.value, ids: Vec::new() }),
            Ok(None) => registers.alter(&key, &update).await,
            Err(error) => Err(error),
        };
        self.adopt(feed, reply);
    }

    async fn begin(
        &mut self,
        feed: &Feed,
        registers: &Registers<CallLog>,
        caller: Caller,
        changes: Vec<RawChange>,
    ) -> Vec<RawChange> {
        let Some(after) = self.log.sequence() else { return Vec::new() };
        let env = feed.cluster.env();
        let repairs: Vec<_> = changes.iter().map(|change| self.log.ended_calls(&change.key)).collect();

        let versions = changes.iter().map(|change| (change.key.to_vec(), change.version)).collect();
        let mut update = self.log.update(&|node| is_member(feed, node), env.now());
        update.new_calls = Some(NewCalls { after, caller, versions });
        let ids = self.adopt(feed, registers.alter(feed.call_log_key(self.index), &update).await);

        let mut logged = Vec::new();
        for ((change, repairs), id) in changes.into_iter().zip(repairs).zip(ids) {
            let Some(id) = id else {
                let reason = "too many calls have had no answer, or wait for their repair".to_owned();
                self.pause = Some((reason, env.now() + FAILURE_PAUSE));
                continue;
            };
            self.log.begin(change.key.clone(), id, repairs, env.now());
            logged.push(RawChange { sequence: Some(id.sequence), ..change });
        }
        logged
    }

    /// Takes in the outcome of a request, and returns the ids of its new calls.
    fn adopt(&mut self, feed: &Feed, reply: Result<LogReply, RegisterError>) -> Vec<Option<CallId>> {
        let now = feed.cluster.env().now();
        match reply {
            Ok(LogReply { log, ids }) => {
                self.log.observe(log, now);
                self.pause = None;
                ids
            }
            Err(error) => {
                self.log.forget_view();
                self.pause =
                    Some((format!("the feed's call log is unavailable: {error}"), now + FAILURE_PAUSE));
                Vec::new()
            }
        }
    }
}

fn is_member(feed: &Feed, node: NodeId) -> bool {
    feed.cluster.shared().topology().is_none_or(|topology| topology.members.contains_key(&node))
}
