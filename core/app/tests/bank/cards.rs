//! An entity whose sends get stuck, for the tests of an operator's commands.

use rondel_app::prelude::*;
use std::time::Duration;

#[wire]
#[derive(Default)]
pub(crate) struct Card {
    cents: u64,
}

#[entity("cards")]
impl Card {
    /// Sends three payments to `bob`, who refuses the first.
    #[call(1)]
    pub(crate) fn pay_bob(&mut self, cx: &mut Turn<Self>) {
        for cents in [13, 20, 300] {
            cx.send::<Self>("bob").credit(cents);
        }
        cx.set_timer_in("statement", Duration::from_hours(1));
    }

    #[call(2)]
    fn credit(&mut self, cents: u64) -> Result<(), String> {
        if cents == 13 {
            return Err("unlucky".into());
        }
        self.cents += cents;
        Ok(())
    }

    #[read]
    pub(crate) fn cents(&self) -> u64 {
        self.cents
    }

    #[wake]
    fn close(&mut self) {
        self.cents = 0;
    }
}
