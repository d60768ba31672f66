//! The table of orders.

use rondel_app::prelude::*;

#[wire]
#[derive(Default, Mergeable)]
pub(super) struct Order {
    cups: Latest<u8>,
    served: Greatest<u8>,
}

#[table("orders")]
impl Order {
    #[update(1)]
    pub(super) fn place(&mut self, cups: u8, ctx: &mut Ctx<Self>) -> Result<(), Refusal> {
        if cups == 0 {
            return Err(Refusal::Because("order at least one cup".into()));
        }
        self.cups.set(cups, ctx)
    }

    #[update(2)]
    pub(super) fn serve_up_to(&mut self, cups: u8) -> bool {
        self.served.put(cups)
    }

    #[read]
    pub(super) fn current(&self) -> Order {
        self.clone()
    }

    pub(super) fn ordered(&self) -> u8 {
        self.cups.get().copied().unwrap_or(0)
    }

    /// The cups that the customer still waits for.
    #[read]
    pub(super) fn waiting(&self) -> u8 {
        self.ordered().saturating_sub(*self.served.get())
    }

    fn entries(&self, key: &[u8], out: &mut Index) {
        if self.waiting() > 0 {
            out.add(b"waiting", key);
        }
    }
}
