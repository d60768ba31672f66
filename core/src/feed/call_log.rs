//! The call log of one shard of a pushed feed: a register with the calls that may still take effect.
//!
//! A node can pause between reading a key and calling the receiver, so its call may land after another node's newer
//! one. A check before the call fails if the node pauses after the check, and one after the call fails if it dies. The
//! duty to repair must therefore be durable before the call.
//!
//! So a node reads the log, then the keys, logs their versions by compare-and-set, and only then calls. A later call
//! with another version of the key marks the earlier one as *overtaken*, and an overtaken call stays in the log until
//! the key has been delivered again after its end. That delivery must have succeeded, since the repairing node may die.
//! While an overtaken call is still running, the repair is repeated, since its node may write late and never return.
//!
//! A call has ended once the receiver answers it, or a grace period after it has failed or its node has gone. Repairs
//! ignore marks and witnesses. `xtask/core-scenarios/tests/feeds/late_calls.rs` has a trace for each rule.

use super::{Feed, FeedError};
use crate::{
    feed::request::shard_range,
    node::Builder,
    register::{Alter, Draft, Operations, Register, Registers},
    vnode::{Refusal, service::CALL_LOGS},
};
use futures_util::future::join_all;
use rondel_proto::{
    Msg,
    id::{NodeId, Position},
    message, wire,
};
use std::{collections::BTreeMap, time::Duration};

/// The number of parts of the ring. The first live owner of a part's first position delivers its changes, and has its log.
pub(super) const SHARDS: u32 = 16;
/// A log of this size admits only the keys that it has overtaken calls for.
const LOG_BYTES_MAX: usize = 512 << 10;
/// The size of a logged call without its key.
const CALL_BYTES: usize = 56;
/// A log that does not answer holds up the node's other shards for this long.
const TIMEOUT: Duration = Duration::from_secs(5);

#[wire(crate = rondel_proto, released = none)]
#[derive(PartialEq, Eq, Default)]
pub(crate) struct CallLog {
    /// The token of the write that has last added calls, or has created the log.
    pub(super) sequence: u64,
    pub(super) calls: Vec<LoggedCall>,
}

/// The delivery of one version of one key.
#[wire(crate = rondel_proto, released = none)]
#[derive(PartialEq, Eq)]
pub(super) struct LoggedCall {
    pub(super) id: CallId,
    pub(super) key: Vec<u8>,
    version: u64,
    pub(super) caller: Caller,
    pub(super) state: CallState,
    pub(super) is_overtaken: bool,
}

#[wire(crate = rondel_proto, released = none)]
#[derive(Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct CallId {
    pub(super) sequence: u64,
    /// The position among the calls that were logged together.
    pub(super) index: u32,
}

/// One run of a feed's consumer on one node.
#[wire(crate = rondel_proto, released = none)]
#[derive(Copy, PartialEq, Eq)]
pub(super) struct Caller {
    pub(super) node: NodeId,
    pub(super) run: u64,
}

/// A call passes through these states in order, and may skip the second.
#[wire(crate = rondel_proto, released = none)]
#[derive(Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum CallState {
    Running,
    /// Its caller no longer waits for it, but it may take effect within the grace period.
    Abandoned,
    Ended,
}

/// Changes a log, and creates it if it is missing. It may be repeated.
#[message(crate = rondel_proto, id = 1, reply = LogReply, released = none)]
#[derive(Default)]
pub(super) struct LogUpdate {
    pub(super) states: Vec<(CallId, CallState)>,
    /// Overtaken calls that need no further repair.
    pub(super) repaired: Vec<CallId>,
    pub(super) new_calls: Option<NewCalls>,
}

#[wire(crate = rondel_proto, released = none)]
pub(super) struct NewCalls {
    /// The log's sequence before the caller read the keys. If that has changed, another caller may have read later states.
    pub(super) after: u64,
    pub(super) caller: Caller,
    /// The keys and their versions.
    pub(super) versions: Vec<(Vec<u8>, u64)>,
}

#[wire(crate = rondel_proto, released = none)]
pub(super) struct LogReply {
    pub(super) log: CallLog,
    /// The id of each new call, or `None` if the log is full. Empty if the sequence had changed.
    pub(super) ids: Vec<Option<CallId>>,
}

impl CallLog {
    /// Applies an update as the write with this token.
    pub(super) fn update(&mut self, update: LogUpdate, token: u64) -> Vec<Option<CallId>> {
        self.calls.retain(|call| !update.repaired.contains(&call.id));
        for (id, state) in update.states {
            self.advance(id, state);
        }

        match update.new_calls {
            Some(new_calls) if new_calls.after == self.sequence => self.add(new_calls, token),
            _ => Vec::new(),
        }
    }

    fn advance(&mut self, id: CallId, state: CallState) {
        let Some(at) = self.calls.iter().position(|call| call.id == id && call.state < state) else { return };
        let mut call = self.calls.remove(at);
        call.state = state;
        if state == CallState::Ended && !call.is_overtaken {
            return;
        }

        // The call reaches this state last, so it takes over the duties of the others. That bounds the calls of a key.
        for other in self.calls.extract_if(.., |other| other.key == call.key && other.state == state) {
            call.is_overtaken |= other.is_overtaken || other.version != call.version;
        }
        self.calls.push(call);
    }

    fn add(&mut self, NewCalls { caller, versions, .. }: NewCalls, token: u64) -> Vec<Option<CallId>> {
        let is_full =
            self.calls.iter().map(|call| CALL_BYTES + call.key.len()).sum::<usize>() >= LOG_BYTES_MAX;
        let mut earlier = BTreeMap::<Vec<u8>, Vec<usize>>::new();
        for (at, call) in self.calls.iter().enumerate() {
            earlier.entry(call.key.clone()).or_default().push(at);
        }

        let mut ids = Vec::with_capacity(versions.len());
        for (index, (key, version)) in (0..).zip(versions) {
            let earlier = earlier.get(&key).map(Vec::as_slice).unwrap_or_default();
            if is_full && !earlier.iter().any(|at| self.calls[*at].is_overtaken) {
                ids.push(None);
                continue;
            }

            for at in earlier {
                self.calls[*at].is_overtaken |= self.calls[*at].version != version;
            }
            let id = CallId { sequence: token, index };
            self.calls.push(LoggedCall {
                id,
                key,
                version,
                caller,
                state: CallState::Running,
                is_overtaken: false,
            });
            self.sequence = token;
            ids.push(Some(id));
        }
        ids
    }
}

impl Register for CallLog {
    const NAME: &'static str = CALL_LOGS;
    const IS_BUILT_IN: bool = true;

    fn operations(on: &mut Operations<Self>) {
        on.add::<LogUpdate>();
    }

    /// The node that delivers a shard also coordinates its log.
    fn position(key: &[u8]) -> Position {
        let shard = key.last().map_or(0, |shard| u32::from(*shard) % SHARDS);
        Position(shard_range(shard, SHARDS).0)
    }
}

impl Alter<CallLog> for LogUpdate {
    fn alter(update: &Msg<Self>, draft: &mut Draft<'_, CallLog>) -> Result<LogReply, Refusal> {
        let before = draft.value().map(Msg::to_owned);
        let token = draft.next_token();
        let mut log = before.clone().unwrap_or(CallLog { sequence: token, calls: Vec::new() });

        let ids = log.update(update.to_owned(), token);
        if before.as_ref() != Some(&log) {
            draft.set(&log);
        }
        Ok(LogReply { log, ids })
    }
}

impl Builder {
    /// Adds the registers in which [`Feed::deliver_to`] logs its calls, once the cluster has
    /// [enabled](crate::Cluster::enable_call_logs) them. [`Builder::on_change`] does this by itself.
    #[must_use]
    pub fn call_logs(self) -> Self {
        if self.has_service(CALL_LOGS) { self } else { self.register::<CallLog>() }
    }
}

impl Feed {
    /// Returns `None` unless the cluster uses call logs. They shrink by being written, so a full disk admits that.
    pub(super) fn call_logs(&self) -> Option<Registers<CallLog>> {
        let is_used = self.cluster.has_service(CALL_LOGS) && self.cluster.uses_call_logs();
        is_used.then(|| self.cluster.registers().timeout(TIMEOUT).frees_room())
    }

    pub(super) fn call_log_key(&self, shard: u32) -> Vec<u8> {
        [&self.id().to_be_bytes()[..], &shard.to_be_bytes()].concat()
    }

    pub(super) fn shard_of(&self, key: &[u8]) -> u32 {
        let master = &self.cluster.shared().master;
        let service = master.service(self.record.code).map(|service| &master.services[service]);
        let position = service.map_or(0, |service| (service.position)(key).0);
        u32::try_from(position >> (u64::BITS - SHARDS.ilog2())).expect("the shift leaves a shard's bits")
    }

    /// Gives up the repairs that are due for a key, and returns whether there were any.
    pub(super) async fn cancel_repairs(&self, key: &[u8]) -> Result<bool, FeedError> {
        let Some(logs) = self.call_logs() else { return Ok(false) };
        let log_key = self.call_log_key(self.shard_of(key));
        let unavailable = |error| FeedError::Unavailable(format!("its call log does not answer: {error}"));

        let calls =
            logs.get(&log_key).await.map_err(unavailable)?.into_iter().flat_map(|log| log.value.calls);
        let due = calls.filter(|call| call.key == key && call.state == CallState::Ended);
        let update = LogUpdate { repaired: due.map(|call| call.id).collect(), ..LogUpdate::default() };
        if update.repaired.is_empty() {
            return Ok(false);
        }
        logs.alter(&log_key, &update).await.map_err(unavailable)?;
        Ok(true)
    }

    /// Removes the logs of a deleted feed. One that does not answer stays, and takes one small row.
    pub(super) async fn remove_call_logs(&self) {
        let Some(logs) = self.call_logs() else { return };
        join_all((0..SHARDS).map(|shard| logs.delete(self.call_log_key(shard)))).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: &[u8] = b"key";

    /// A log with the tokens of its register.
    #[derive(Default)]
    struct Rig {
        log: CallLog,
        token: u64,
    }

    impl Rig {
        fn apply(&mut self, update: LogUpdate) -> Option<CallId> {
            self.token += 1;
            self.log.update(update, self.token).pop().flatten()
        }

        fn call_after(&mut self, after: u64, key: &[u8], version: u64) -> Option<CallId> {
            let caller = Caller { node: NodeId(1), run: 1 };
            let new_calls = Some(NewCalls { after, caller, versions: vec![(key.to_vec(), version)] });
            self.apply(LogUpdate { new_calls, ..LogUpdate::default() })
        }

        fn call(&mut self, version: u64) -> CallId {
            self.call_after(self.log.sequence, KEY, version).unwrap()
        }

        fn advance(&mut self, id: CallId, state: CallState) {
            self.apply(LogUpdate { states: vec![(id, state)], ..LogUpdate::default() });
        }

        fn calls(&self) -> Vec<(u64, CallState, bool)> {
            self.log.calls.iter().map(|call| (call.version, call.state, call.is_overtaken)).collect()
        }
    }

    #[test]
    fn a_caller_that_has_paused_after_its_read_cannot_log_the_old_version() {
        let mut rig = Rig::default();
        let seen = rig.log.sequence;
        let newer = rig.call(2);
        rig.advance(newer, CallState::Ended);

        assert_eq!(rig.call_after(seen, KEY, 1), None);
        assert_eq!(rig.calls(), []);
    }

    #[test]
    fn an_overtaken_call_outlives_its_end_until_it_is_repaired() {
        let mut rig = Rig::default();
        let late = rig.call(1);
        let newer = rig.call(2);
        rig.advance(newer, CallState::Ended);
        rig.advance(late, CallState::Ended);
        assert!(newer.sequence > late.sequence);

        let failed_repair = rig.call(2);
        rig.advance(failed_repair, CallState::Ended);
        assert_eq!(rig.calls(), [(1, CallState::Ended, true)]);

        rig.apply(LogUpdate { repaired: vec![late], ..LogUpdate::default() });
        assert_eq!(rig.calls(), []);
    }

    #[test]
    fn a_key_that_keeps_timing_out_has_one_abandoned_call_with_all_duties() {
        let mut rig = Rig::default();
        for version in [1, 1, 2, 3, 3] {
            let id = rig.call(version);
            rig.advance(id, CallState::Abandoned);
        }
        assert_eq!(rig.calls(), [(3, CallState::Abandoned, true)]);
    }

    #[test]
    fn a_full_log_admits_only_repairs() {
        let mut rig = Rig::default();
        rig.call(1);
        rig.call(2);
        assert!(rig.call_after(rig.log.sequence, &vec![0; LOG_BYTES_MAX], 1).is_some());

        assert_eq!(rig.call_after(rig.log.sequence, b"other", 1), None);
        assert!(rig.call_after(rig.log.sequence, KEY, 2).is_some());
    }
}
