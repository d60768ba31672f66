//! Ends register values on time although their timers are late. A timer runs on the uptime clock, which stands still during an
//! outage, and which a crash sets back by up to a minute.

use super::due::{self, TURN_MS};
use crate::{
    caspaxos::Item,
    dispatch::Shared,
    request::register,
    store::row::{Body, Row},
    vnode::entries::DueRow,
};
use futures_util::{StreamExt as _, stream};
use rondel_proto::Msg;
use std::{pin::pin, sync::Arc, time::Duration};

/// A value that ends later than this after a start is long enough to bear the delay of a crash.
const INHERITED_WITHIN_MS: u64 = 300_000;
/// The values with the shortest lives are kept, because locks are among them.
const INHERITED_MAX: usize = 4_096;
/// A timer that is late by less is left alone. This is far above the error of cluster time.
pub(super) const LATE_MIN_MS: u64 = 10_000;
const SWEEP_PAUSE_MIN: Duration = Duration::from_secs(5);
/// The pause after a sweep is at least this many times as long as the sweep.
const SWEEP_PAUSE_FACTOR: u32 = 20;
const EXPIRED_AT_ONCE: usize = 16;

/// A value with a time to live, as the local row has it.
struct TimedValue {
    row: DueRow,
    /// The id of the write that has stored it.
    write: u64,
    ttl_ms: u64,
    /// When it expires in cluster time, if its type tells.
    expires_at_ms: Option<u64>,
}

/// What remains after a sweep.
#[derive(Default)]
struct LateValues {
    /// The most that a timer is late.
    late_ms: u64,
    /// The latest expiry of such a value, in cluster time.
    last_expiry_ms: Option<u64>,
}

/// Expires the short-lived values of earlier processes one time to live from now, which is never early.
pub(super) async fn expire_inherited(shared: Arc<Shared>) {
    let mut values = Vec::new();
    for service in expiring_services(&shared) {
        let until_ms = shared.gc.uptime.now_ms() + INHERITED_WITHIN_MS;
        let mut timed = pin!(timed_values(&shared, service, until_ms));

        while let Some(value) = timed.next().await {
            let ends_ms = shared.gc.uptime.now_ms().saturating_add(value.ttl_ms);
            if ends_ms.saturating_add(TURN_MS) < value.row.after_ms {
                values.push((ends_ms, service, value));
            }
            if values.len() >= 2 * INHERITED_MAX {
                values.sort_by_key(|(ends_ms, ..)| *ends_ms);
                values.truncate(INHERITED_MAX);
            }
        }
    }

    let expiries = values.into_iter().map(|(ends_ms, service, value)| {
        let shared = shared.clone();
        async move {
            shared.env.sleep(Duration::from_millis(ends_ms.saturating_sub(shared.gc.uptime.now_ms()))).await;
            while shared.gc.uptime.now_ms() < value.row.after_ms && is_held(&shared, service, &value).await {
                expire(&shared, service, &value).await;
                shared.env.sleep(Duration::from_millis(TURN_MS)).await;
            }
        }
    });
    expiries.collect::<stream::FuturesUnordered<_>>().count().await;
}

/// Expires values with late timers once their expiry time has certainly passed. Returns when no such value is left.
pub(super) async fn sweep(shared: Arc<Shared>) {
    let env = &shared.env;
    let mut began = env.now();
    let all = sweep_until(&shared, u64::MAX).await;
    let Some(last_expiry_ms) = all.last_expiry_ms else { return };

    loop {
        env.sleep(SWEEP_PAUSE_MIN.max((env.now() - began) * SWEEP_PAUSE_FACTOR)).await;
        began = env.now();
        let is_last = env.passed_ms() > last_expiry_ms;

        // No value that is due later can have expired.
        let left = sweep_until(&shared, shared.gc.uptime.now_ms().saturating_add(all.late_ms)).await;
        if is_last && left.last_expiry_ms.is_none() {
            return;
        }
    }
}

async fn sweep_until(shared: &Arc<Shared>, until_ms: u64) -> LateValues {
    let mut left = LateValues::default();
    for service in expiring_services(shared) {
        if shared.master.services[service].register_expiry.is_none() {
            continue;
        }

        let outcomes =
            timed_values(shared, service, until_ms).map(|value| sweep_value(shared, service, value));
        let mut outcomes = pin!(outcomes.buffer_unordered(EXPIRED_AT_ONCE));
        while let Some(outcome) = outcomes.next().await {
            left.late_ms = left.late_ms.max(outcome.late_ms);
            left.last_expiry_ms = left.last_expiry_ms.max(outcome.last_expiry_ms);
        }
    }
    left
}

async fn sweep_value(shared: &Arc<Shared>, service: usize, value: TimedValue) -> LateValues {
    let Some(expires_at_ms) = value.expires_at_ms else { return LateValues::default() };
    let passed_ms = shared.env.passed_ms();

    let timer_left_ms = value.row.after_ms.saturating_sub(shared.gc.uptime.now_ms());
    let late_ms = passed_ms.saturating_add(timer_left_ms).saturating_sub(expires_at_ms);
    // The margin covers the writer's error of cluster time.
    let has_expired = expires_at_ms.saturating_add(2 * TURN_MS) <= passed_ms;

    if late_ms < LATE_MIN_MS || has_expired && expire(shared, service, &value).await {
        return LateValues::default();
    }
    LateValues { late_ms, last_expiry_ms: Some(expires_at_ms) }
}

/// Returns the services whose timers delete values.
fn expiring_services(shared: &Shared) -> Vec<usize> {
    shared
        .master
        .register_services()
        .filter(|service| !shared.master.services[*service].schedules_work())
        .collect()
}

/// Returns the values whose timers are due by `until_ms`. The ordinary timers cover any that can't be read now.
fn timed_values(shared: &Shared, service: usize, until_ms: u64) -> impl stream::Stream<Item = TimedValue> {
    due::all(shared, service, until_ms).filter_map(move |row| async move {
        let item = local_item(shared, service, &row).await?;
        let expiry = shared.master.services[service].register_expiry;
        let expires_at_ms = expiry.and_then(|expiry| expiry(&item));

        let item = item.to_owned();
        let is_same_timer = item.due_ms == Some(row.after_ms);
        let value =
            TimedValue { row, write: item.recent.last()?.id, ttl_ms: item.payload?.ttl_ms?, expires_at_ms };
        is_same_timer.then_some(value)
    })
}

async fn is_held(shared: &Shared, service: usize, value: &TimedValue) -> bool {
    let item = local_item(shared, service, &value.row).await;
    item.is_some_and(|item| item.recent.last().is_some_and(|write| write.id == value.write))
}

/// Has the value deleted, unless it was replaced. Returns whether a majority has decided.
async fn expire(shared: &Arc<Shared>, service: usize, value: &TimedValue) -> bool {
    register::expire(shared, &due::target(shared, service, &value.row), Some(value.write)).await.is_ok()
}

pub(super) async fn local_item(shared: &Shared, service: usize, row: &DueRow) -> Option<Msg<Item>> {
    let at = shared.master.row(service, row.position, row.key.clone());
    let bytes = shared.durable.read(vec![at.clone()]).await.ok()?.pop()??;
    let Ok(Row { body: Body::Item(item), .. }) = shared.master.services[service].row(&at, &bytes, false)
    else {
        return None;
    };
    Msg::from_bytes(item).ok()
}
