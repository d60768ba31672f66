//! A saga: an order takes its items and then its price, one send at a time, and gives them back if it fails.

use rondel_app::prelude::*;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, time::Duration};

/// The price of one unit of any item.
const PRICE: u64 = 3;

/// An amount that never falls below zero: `stock/ITEM`, `sold/ITEM` or `accounts/CUSTOMER`.
#[wire]
#[derive(Default)]
pub(super) struct Balance(pub(super) u64);

#[entity("balances")]
impl Balance {
    #[call(1)]
    pub(super) fn set(&mut self, amount: u64) {
        self.0 = amount;
    }

    #[call(2)]
    fn give(&mut self, amount: u64) {
        self.0 = self.0.saturating_add(amount);
    }

    /// Answers with a send, because an `Err` would be retried.
    #[call(3)]
    fn take(&mut self, amount: u64, order: String, cx: &mut Turn<Self>) {
        cx.send::<Order>(order).answer(amount <= self.0);
        self.0 = self.0.checked_sub(amount).unwrap_or(self.0);
    }

    fn index(&self, key: &str, out: &mut Index) {
        if key.starts_with("sold/") {
            out.add(b"sold", &self.0.to_be_bytes());
        }
    }
}

#[wire]
#[derive(Default, Copy, PartialEq, Serialize)]
pub(super) enum State {
    #[default]
    Absent,
    Reserved,
    Paid,
    Shipped,
    Expired,
    Refunded,
}

#[wire]
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Cart {
    pub(super) customer: String,
    pub(super) address: String,
    pub(super) items: BTreeMap<String, u16>,
    pub(super) pay_within_ms: u32,
    pub(super) note: Option<String>,
}

#[wire]
#[derive(Default, Serialize)]
pub(super) struct Order {
    #[serde(flatten)]
    cart: Cart,
    state: State,
    pay_by_ms: u64,
    /// The amounts that balances have granted, and the one that is asked for.
    held: Vec<(String, u64)>,
    asked: Option<(String, u64)>,
}

#[entity("orders")]
impl Order {
    #[call(1)]
    pub(super) fn place(&mut self, cart: Cart, cx: &mut Turn<Self>) {
        if self.settled() == Some(State::Absent) {
            self.pay_by_ms = cx.node().env().unix_ms() + u64::from(cart.pay_within_ms);
            self.cart = cart;
            self.reserve_next(cx);
        }
    }

    #[call(2)]
    pub(super) fn pay(&mut self, cx: &mut Turn<Self>) {
        if self.settled() == Some(State::Reserved) {
            let price = self.held.iter().map(|(_, units)| units * PRICE).sum();
            self.ask(format!("accounts/{}", self.cart.customer), price, cx);
            cx.cancel_wake();
        }
    }

    #[call(3)]
    fn answer(&mut self, is_granted: bool, cx: &mut Turn<Self>) {
        self.held.extend(self.asked.take().filter(|_| is_granted));
        match (self.state, is_granted) {
            (State::Absent, true) => self.reserve_next(cx),
            (State::Absent, false) => {
                self.give_back(State::Absent, cx);
                cx.delete();
            }
            (_, true) => {
                self.state = State::Paid;
                cx.wake_in(Duration::ZERO);
            }
            (_, false) => cx.wake_at(self.pay_by_ms),
        }
    }

    #[wake]
    async fn ship_or_expire(&mut self, cx: &mut Turn<Self>) -> Result<(), BoxError> {
        if self.state == State::Reserved {
            self.give_back(State::Expired, cx);
        } else if hand_to_carrier(cx.node(), &self.cart.address).await? {
            self.state = State::Shipped;
            for (item, units) in &self.cart.items {
                cx.send::<Balance>(format!("sold/{item}")).give((*units).into());
            }
        } else {
            self.give_back(State::Refunded, cx);
        }
        Ok(())
    }

    /// The state, unless the order waits for a balance.
    #[read]
    pub(super) fn settled(&self) -> Option<State> {
        self.asked.is_none().then_some(self.state)
    }

    fn index(&self, _key: &str, out: &mut Index) {
        if matches!(self.state, State::Reserved | State::Paid) {
            out.add(b"open", &self.pay_by_ms.to_be_bytes());
        }
    }

    fn reserve_next(&mut self, cx: &mut Turn<Self>) {
        if let Some((item, &units)) = self.cart.items.iter().nth(self.held.len()) {
            return self.ask(format!("stock/{item}"), units.into(), cx);
        }
        self.state = State::Reserved;
        cx.wake_at(self.pay_by_ms);
    }

    fn ask(&mut self, balance: String, amount: u64, cx: &mut Turn<Self>) {
        let order = cx.key().to_owned();
        cx.send::<Balance>(&balance).take(amount, order);
        self.asked = Some((balance, amount));
    }

    fn give_back(&mut self, state: State, cx: &mut Turn<Self>) {
        self.state = state;
        self.held.drain(..).for_each(|(balance, amount)| cx.send::<Balance>(balance).give(amount));
    }
}

/// Stands for a carrier that takes one parcel at a time for each address, and refuses those to `nowhere`.
async fn hand_to_carrier(node: &Cluster, address: &str) -> Result<bool> {
    let dock = node.lease(format!("dock/{address}")).acquire().await?;
    dock.hold(|_token| node.env().sleep(Duration::from_millis(100))).await?;
    Ok(address != "nowhere")
}
