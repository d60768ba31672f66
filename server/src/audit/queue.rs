//! The lines that wait for the audit log's writer, and the counts of repeated events. It does no I/O.
//!
//! Each class of events has its own bound, so a flood in one class displaces nothing in another. A line stands for
//! `1 + times_before` events, and the lines of refusals add up to their exact number.

use super::{Event, line};
use serde_json::{Value, json};
use std::{
    collections::BTreeMap,
    mem,
    time::{Duration, Instant},
};

/// The most bytes of waiting lines in each [`Class`].
const CLASS_BYTES_MAX: usize = 8 << 20;
/// The least time between two lines for the same repeated event.
pub(super) const REPEAT_INTERVAL: Duration = Duration::from_secs(60);
/// The most entries in a table of [`Repeats`], so that a client that varies its requests can't fill the disk.
const KINDS_MAX: usize = 1_000;

#[derive(Default)]
pub(super) struct Queue {
    lines: Vec<String>,
    bytes_by_class: [usize; 3],
    lost: u64,
    lost_at: Option<Instant>,
    routine: Repeats,
    /// Refusals by kind; once that table is full, by client; and once that is full, all together. Only the writer frees
    /// entries, so the tables also bound the waiting lines of refusals.
    refusals: [Repeats; 3],
}

#[derive(Clone, Copy)]
enum Class {
    Change,
    FailedChange,
    /// A login or a read.
    Routine,
}

impl Queue {
    /// Adds an event. Returns false if it is lost.
    pub(super) fn push(&mut self, event: &Event<'_>, now: Instant, time_ms: u64) -> bool {
        let class = match (event.result, event.what) {
            ("denied", _) => return self.push_refusal(event, now, time_ms),
            (_, "login" | "read") => Class::Routine,
            ("ok", _) => Class::Change,
            _ => Class::FailedChange,
        };
        let fields = || line::fields(event, time_ms);
        if matches!(class, Class::Routine)
            && self.routine.count(line::kind(event), now, time_ms, fields, &mut self.lines)
        {
            return true;
        }

        let bytes = &mut self.bytes_by_class[class as usize];
        if *bytes >= CLASS_BYTES_MAX {
            self.lost += 1;
            self.lost_at = Some(now);
            return false;
        }
        let line = fields().to_string();
        *bytes += line.len();
        self.lines.push(line);
        true
    }

    /// Returns when an event was last lost.
    pub(super) fn lost_at(&self) -> Option<Instant> {
        self.lost_at
    }

    /// Removes the lines that are due at `now`. With `is_flush`, all counts are due.
    pub(super) fn take(&mut self, now: Instant, time_ms: u64, is_flush: bool) -> Vec<String> {
        let mut lines = mem::take(&mut self.lines);
        self.bytes_by_class = Default::default();

        for repeats in self.refusals.iter_mut().chain([&mut self.routine]) {
            repeats.summarize(now, is_flush, &mut lines);
        }
        if let Some(times_before) = mem::take(&mut self.lost).checked_sub(1) {
            let mut fields = unattributed("lost", "failed", time_ms);
            fields["times_before"] = times_before.into();
            lines.push(fields.to_string());
        }
        lines
    }

    pub(super) fn has_lines(&self) -> bool {
        !self.lines.is_empty()
    }

    /// Returns when the next count is due.
    pub(super) fn deadline(&self) -> Option<Instant> {
        let entries = self.refusals.iter().chain([&self.routine]).flat_map(|repeats| repeats.0.values());
        entries.map(|entry| entry.due).min()
    }

    fn push_refusal(&mut self, event: &Event<'_>, now: Instant, time_ms: u64) -> bool {
        let [by_kind, by_client, together] = &mut self.refusals;
        let of_client = Event { who: event.who, what: "other", on: None, result: "denied", more: None };
        let lines = &mut self.lines;

        by_kind.count(line::kind(event), now, time_ms, || line::fields(event, time_ms), lines)
            || by_client.count(
                line::kind(&of_client),
                now,
                time_ms,
                || line::fields(&of_client, time_ms),
                lines,
            )
            || together.count(
                line::Kind::default(),
                now,
                time_ms,
                || unattributed("other", "denied", time_ms),
                lines,
            )
    }
}

fn unattributed(what: &str, result: &str, time_ms: u64) -> Value {
    json!({ "time_ms": time_ms, "user": "", "what": what, "result": result })
}

/// The events that were written within the last interval.
#[derive(Default)]
struct Repeats(BTreeMap<line::Kind, Repeat>);

struct Repeat {
    fields: Value,
    due: Instant,
    unwritten: u64,
    last_ms: u64,
}

impl Repeats {
    /// Counts a known event, or adds a new one to `lines`. Returns false if the table has no room for it.
    fn count(
        &mut self,
        kind: line::Kind,
        now: Instant,
        time_ms: u64,
        fields: impl FnOnce() -> Value,
        lines: &mut Vec<String>,
    ) -> bool {
        if let Some(repeat) = self.0.get_mut(&kind) {
            repeat.unwritten += 1;
            repeat.last_ms = time_ms;
            return true;
        }
        if self.0.len() >= KINDS_MAX {
            return false;
        }

        let fields = fields();
        lines.push(fields.to_string());
        self.0.insert(kind, Repeat { fields, due: now + REPEAT_INTERVAL, unwritten: 0, last_ms: time_ms });
        true
    }

    /// Adds the counts that are due to `lines`, and forgets the events that have not recurred.
    fn summarize(&mut self, now: Instant, is_flush: bool, lines: &mut Vec<String>) {
        self.0.retain(|_, repeat| {
            if now < repeat.due && !is_flush {
                return true;
            }
            let Some(times_before) = mem::take(&mut repeat.unwritten).checked_sub(1) else { return false };

            let mut fields = repeat.fields.clone();
            fields["time_ms"] = repeat.last_ms.into();
            if times_before > 0 {
                fields["times_before"] = times_before.into();
            }
            lines.push(fields.to_string());
            repeat.due = now + REPEAT_INTERVAL;
            true
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rondel_access::Principal;
    use rondel_core::testing::Sim;

    fn event<'a>(who: &'a Principal, result: &'static str, on: &str) -> Event<'a> {
        Event { who, what: "riak_kv.get", on: Some(on.to_owned()), result, more: None }
    }

    fn events_in(lines: &[String]) -> u64 {
        let parsed = lines.iter().map(|line| serde_json::from_str::<Value>(line).unwrap());
        parsed.map(|line| 1 + line["times_before"].as_u64().unwrap_or(0)).sum()
    }

    #[test]
    fn a_refusal_that_does_not_recur_gets_its_count_after_a_minute() {
        let now = Sim::new(1).node_env(0).now();
        let mut queue = Queue::default();
        for _ in 0..200 {
            queue.push(&event(&Principal::default(), "denied", "payroll"), now, 0);
        }
        assert_eq!(events_in(&queue.take(now, 0, false)), 1);

        assert_eq!(queue.deadline(), Some(now + REPEAT_INTERVAL));
        let summary = queue.take(now + REPEAT_INTERVAL, 0, false);
        assert_eq!((summary.len(), events_in(&summary)), (1, 199));

        assert!(queue.take(now + 2 * REPEAT_INTERVAL, 0, false).is_empty());
        assert_eq!(queue.deadline(), None);
    }

    #[test]
    fn a_flood_of_distinct_refusals_is_counted_in_bounded_space_and_displaces_no_change() {
        let now = Sim::new(1).node_env(0).now();
        let mut queue = Queue::default();
        let bucket = "b".repeat(3_000);
        for id in 0..12_000 {
            queue.push(&event(&Principal::on_behalf_of("ann", id), "denied", &bucket), now, 0);
        }
        assert!(queue.push(&event(&Principal::default(), "ok", "change"), now, 0));

        let lines = queue.take(now, 0, true);
        assert_eq!((lines.len(), events_in(&lines)), (2 * KINDS_MAX + 3, 12_001));
        assert!(lines.concat().len() < 2_000_000);
    }

    #[test]
    fn lost_failures_are_counted_and_displace_no_change() {
        let now = Sim::new(1).node_env(0).now();
        let mut queue = Queue::default();
        let guest = Principal::default();
        let large = event(&guest, "failed", &"b".repeat(CLASS_BYTES_MAX));

        assert_eq!([(); 3].map(|()| queue.push(&large, now, 0)), [true, false, false]);
        assert!(queue.push(&event(&guest, "ok", "change"), now, 0));

        let lines = queue.take(now, 0, false);
        assert_eq!(queue.lost_at(), Some(now));
        assert_eq!(lines[2], r#"{"time_ms":0,"user":"","what":"lost","result":"failed","times_before":1}"#);
        assert!(queue.push(&event(&guest, "failed", "later"), now, 0));
    }
}
