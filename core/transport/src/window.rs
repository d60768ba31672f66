//! Flow control for cross-cluster replication: limits a node's row requests in flight on one link to as many as are
//! answered in time. On a slow network a few concurrent requests complete, whereas many would all time out.

use parking_lot::Mutex;
use tokio::sync::Notify;

const FIRST: u32 = 4;
const MOST: u32 = 16;

/// The requests that may be in flight.
pub struct Window {
    state: Mutex<State>,
    has_room: Notify,
}

// The released API is unwind safe, which the locks of `parking_lot` are not.
impl std::panic::RefUnwindSafe for Window {}

struct State {
    size: u32,
    under_way: u32,
    /// Timely replies since the size last changed.
    in_time: u32,
}

/// A permit for one request, released on drop.
pub struct Turn<'a>(&'a Window);

impl Default for Window {
    fn default() -> Self {
        Self { state: Mutex::new(State { size: FIRST, under_way: 0, in_time: 0 }), has_room: Notify::new() }
    }
}

impl Window {
    /// Waits until the window has room for another request.
    pub async fn enter(&self) -> Turn<'_> {
        loop {
            if let Some(turn) = self.try_enter() {
                return turn;
            }
            self.has_room.notified().await;
        }
    }

    fn try_enter(&self) -> Option<Turn<'_>> {
        let mut state = self.state.lock();
        let has_room = state.under_way < state.size;
        state.under_way += u32::from(has_room);
        has_room.then(|| Turn(self))
    }
}

impl Turn<'_> {
    /// Records a timely reply. A full window of them grows the window by one.
    pub fn was_in_time(self) {
        let mut state = self.0.state.lock();
        state.in_time += 1;
        if state.in_time >= state.size && state.size < MOST {
            (state.size, state.in_time) = (state.size + 1, 0);
            drop(state);
            self.0.has_room.notify_one();
        }
    }

    /// Records a timeout, which halves the window.
    pub fn was_late(self) {
        let mut state = self.0.state.lock();
        (state.size, state.in_time) = ((state.size / 2).max(1), 0);
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        self.0.state.lock().under_way -= 1;
        self.0.has_room.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn there_are_as_many_as_are_answered() {
        let window = Window::default();
        let enter_all = || std::iter::from_fn(|| window.try_enter()).collect::<Vec<_>>();
        let turns = enter_all();
        assert_eq!(turns.len(), 4);
        turns.into_iter().for_each(Turn::was_in_time);
        let turns = enter_all();
        assert_eq!(turns.len(), 5);
        turns.into_iter().for_each(Turn::was_late);
        assert_eq!(enter_all().len(), 1);
        for _ in 0..1_000 {
            enter_all().into_iter().for_each(Turn::was_in_time);
        }
        assert_eq!(enter_all().len(), 16);
    }
}
