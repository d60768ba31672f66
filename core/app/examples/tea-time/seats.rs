//! The shop's seats. Each has at most one guest.

use rondel_app::prelude::*;
use std::time::Duration;

#[wire]
#[derive(Default)]
pub(super) struct Seat {
    guest: Option<String>,
}

#[entity("seats")]
impl Seat {
    /// Books the seat for a minute. Returns false if another guest has it.
    #[call(1)]
    pub(super) fn book(&mut self, guest: String, cx: &mut Turn<Self>) -> bool {
        if let Some(seated) = &self.guest {
            return *seated == guest;
        }
        self.guest = Some(guest);
        cx.wake_in(Duration::from_secs(60));
        true
    }

    #[wake]
    fn vacate(&mut self) {
        self.guest = None;
    }

    #[read]
    pub(super) fn guest(&self) -> Option<String> {
        self.guest.clone()
    }
}
