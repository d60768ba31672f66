//! The store's uptime clock, which measures the age of rows independently of the wall clock, and a conservative wall
//! clock for garbage collection.

use crate::env::Env;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use std::{
    sync::{Mutex, PoisonError},
    time::{Duration, Instant},
};

/// The most that a crash can set the clock back. It is far longer than the interval at which the clock is persisted.
const PUT_BACK_MAX_MS: u64 = 600_000;

/// The total time that a store has been open, in milliseconds, less what crashes have lost.
#[derive(Debug)]
pub(crate) struct Uptime {
    env: Env,
    before_ms: u64,
    opened: Instant,
    /// How long the wall clock must be consistent before it is trusted.
    believed_after: Duration,
    leads: Mutex<Leads>,
}

/// The minimum lead of the wall clock over the uptime, in the current span and the previous one. The lead grows while
/// the store is closed.
#[derive(Debug, Clone, Copy)]
struct Leads {
    /// The uptime at which the current span began.
    since_ms: u64,
    now_ms: u64,
    before_ms: u64,
}

impl Uptime {
    /// Resumes from the latest of the persisted states, which may differ.
    pub(crate) fn resume<'a>(
        env: &Env,
        believed_after: Duration,
        kept: impl Iterator<Item = &'a [u8]>,
    ) -> Self {
        let (before_ms, leads) = kept.filter_map(read).max_by_key(|(ms, _)| *ms).unwrap_or_default();
        // New stores, and those of earlier releases, have no persisted leads.
        let leads = leads.unwrap_or(Leads { since_ms: before_ms, now_ms: u64::MAX, before_ms: u64::MAX });
        Self { env: env.clone(), before_ms, opened: env.now(), believed_after, leads: Mutex::new(leads) }
    }

    pub(crate) fn now_ms(&self) -> u64 {
        let open = self.env.now().saturating_duration_since(self.opened).as_millis();
        self.before_ms.saturating_add(u64::try_from(open).unwrap_or(u64::MAX))
    }

    /// Returns whether `ms` is a plausible past reading of this clock. If not, the store has lost its uptime with a
    /// data file.
    pub(crate) fn has_seen(&self, ms: u64) -> bool {
        ms <= self.now_ms().saturating_add(PUT_BACK_MAX_MS)
    }

    /// Returns the wall clock time without recent forward jumps. Clocks may be far ahead for a while, even on all
    /// nodes, and that must not purge expired items. A lasting jump is trusted after at most two spans.
    pub(crate) fn cautious_unix_ms(&self) -> u64 {
        let uptime_ms = self.now_ms();
        let Leads { now_ms, before_ms, .. } = self.look_at_calendar(uptime_ms);
        uptime_ms.saturating_add(now_ms.min(before_ms))
    }

    fn look_at_calendar(&self, uptime_ms: u64) -> Leads {
        let lead_ms = self.env.unix_ms().saturating_sub(uptime_ms);
        let mut leads = self.leads.lock().unwrap_or_else(PoisonError::into_inner);
        let span_ms = u64::try_from(self.believed_after.as_millis()).unwrap_or(u64::MAX);
        if uptime_ms.saturating_sub(leads.since_ms) >= span_ms {
            *leads = Leads { since_ms: uptime_ms, now_ms: lead_ms, before_ms: leads.now_ms };
        }
        leads.now_ms = leads.now_ms.min(lead_ms);
        *leads
    }

    /// Encodes the state that the store persists periodically.
    pub(crate) fn to_bytes(&self) -> Bytes {
        let uptime_ms = self.now_ms();
        let leads = self.look_at_calendar(uptime_ms);
        let mut bytes = BytesMut::with_capacity(4 * size_of::<u64>());
        for ms in [uptime_ms, leads.since_ms, leads.now_ms, leads.before_ms] {
            bytes.put_u64_le(ms);
        }
        bytes.freeze()
    }
}

fn read(mut kept: &[u8]) -> Option<(u64, Option<Leads>)> {
    let ms = kept.try_get_u64_le().ok()?;
    let mut next = || kept.try_get_u64_le().ok();
    let leads = (|| Some(Leads { since_ms: next()?, now_ms: next()?, before_ms: next()? }))();
    Some((ms, leads))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Sim;

    const SPAN: Duration = Duration::from_secs(1_000);
    const YEAR: Duration = Duration::from_secs(365 * 24 * 3600);

    /// The wall clock is a year ahead for a while, including across a restart.
    #[test]
    fn a_calendar_is_believed_when_it_has_shown_the_same_for_long() {
        let sim = Sim::new(1);
        let (env, control) = (sim.control().node_env(0), sim.control());
        let right = || Duration::from_millis(env.unix_ms());
        let uptime = Uptime::resume(&env, SPAN, std::iter::empty());
        assert_eq!(uptime.cautious_unix_ms(), env.unix_ms(), "a new store has seen no other");
        let started = right();
        control.set_unix_time(0, started + YEAR);
        sim.run_until(control.sleep(SPAN / 2));
        let is_fooled =
            |uptime: &Uptime| Duration::from_millis(uptime.cautious_unix_ms()) > started + YEAR / 2;
        assert!(!is_fooled(&uptime));
        let kept = uptime.to_bytes();
        let uptime = Uptime::resume(&env, SPAN, [&kept[..], &5u64.to_le_bytes()].into_iter());
        assert!(!is_fooled(&uptime) && uptime.now_ms() >= 500_000);
        sim.run_until(control.sleep(SPAN));
        assert!(!is_fooled(&uptime), "the span before still counts");
        sim.run_until(control.sleep(SPAN));
        assert!(is_fooled(&uptime), "it has shown nothing else for a whole span");
    }

    #[test]
    fn what_an_earlier_release_kept_is_gone_on_from() {
        let sim = Sim::new(1);
        let env = sim.control().node_env(0);
        let uptime = Uptime::resume(&env, SPAN, [&7_000u64.to_le_bytes()[..]].into_iter());
        assert_eq!((uptime.now_ms(), uptime.cautious_unix_ms()), (7_000, env.unix_ms()));
        assert!(uptime.has_seen(60_000) && !uptime.has_seen(7_000_000));
    }
}
