//! The entity of the combined runs. Its state is a log of its own turns, so a read shows what has committed.

use rondel_core::prelude::*;
use std::time::Duration;

#[wire]
#[derive(Default)]
pub(in crate::sim::combined) struct Journal {
    pub(super) lines: Vec<Line>,
}

#[wire]
#[derive(PartialEq, Eq)]
pub(in crate::sim::combined) struct Line {
    pub(super) event: Event,
    pub(super) token: u64,
    /// The random id of the instance that has written the line.
    pub(super) instance: u64,
}

#[wire]
#[derive(PartialEq, Eq)]
pub(in crate::sim::combined) enum Event {
    Appended(u64),
    /// The receiver's key, and a random number.
    Sent(String, u64),
    /// The sender's key, and its number.
    Received(String, u64),
    TimerSet,
    Woke,
}

/// A unique value, and what else its turn does.
#[wire]
#[derive(Default)]
pub(in crate::sim::combined) struct Append {
    pub(super) value: u64,
    pub(super) receivers: Vec<String>,
    pub(super) wake_in_ms: Option<u64>,
}

pub(super) const KEYS: [&str; 3] = ["a", "b", "c"];

#[entity("journals")]
impl Journal {
    /// About the time between two calls, so that some find an instance and others don't.
    const IDLE: Duration = Duration::from_secs(3);

    fn activate(&self, cx: &mut Turn<Self>) -> u64 {
        cx.node().env().random_u64()
    }

    /// Returns the earlier `head`.
    #[call(1)]
    pub(super) fn append(&mut self, append: Append, cx: &mut Turn<Self>) -> Option<(u64, u64)> {
        let previous = self.head();
        self.log(Event::Appended(append.value), cx);
        for receiver in &append.receivers {
            self.send(receiver, cx);
        }

        if let Some(delay_ms) = append.wake_in_ms {
            self.log(Event::TimerSet, cx);
            cx.wake_in(Duration::from_millis(delay_ms));
        }
        previous
    }

    /// Leaves time for a fault between the load and the commit.
    #[call(2)]
    pub(super) async fn append_slowly(&mut self, append: Append, cx: &mut Turn<Self>) -> Option<(u64, u64)> {
        cx.node().env().sleep(Duration::from_secs(1)).await;
        self.append(append, cx)
    }

    #[call(3)]
    pub(super) fn receive(&mut self, sender: String, number: u64, cx: &mut Turn<Self>) {
        self.log(Event::Received(sender, number), cx);
    }

    /// Deletes only lines that the caller has seen, so that none escapes the checker.
    #[call(4)]
    pub(super) fn delete_if(&mut self, seen: Vec<Line>, cx: &mut Turn<Self>) -> bool {
        let is_unchanged = self.lines == seen;
        if is_unchanged {
            cx.delete();
        }
        is_unchanged
    }

    #[call(5)]
    pub(super) fn lines_of_instance(&self) -> Vec<Line> {
        self.lines.clone()
    }

    #[read]
    pub(super) fn stored_lines(&self) -> Vec<Line> {
        self.lines.clone()
    }

    #[wake]
    fn wake(&mut self, cx: &mut Turn<Self>) {
        self.log(Event::Woke, cx);
        self.send(KEYS[0], cx);
    }
}

impl Journal {
    /// Returns the last value and the number of values.
    pub(super) fn head(&self) -> Option<(u64, u64)> {
        let values = self.lines.iter().filter_map(|line| match line.event {
            Event::Appended(value) => Some(value),
            _ => None,
        });
        values.zip(1..).last()
    }

    fn send(&mut self, receiver: &str, cx: &mut Turn<Self>) {
        let sender = cx.key().to_owned();
        let number = cx.node().env().random_u64();
        self.log(Event::Sent(receiver.into(), number), cx);
        cx.send::<Self>(receiver).receive(sender, number);
    }

    fn log(&mut self, event: Event, cx: &mut Turn<Self>) {
        self.lines.push(Line { event, token: cx.token(), instance: *cx.live() });
    }
}
