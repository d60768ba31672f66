//! An application with every kind of data. Transfers keep the sum of its accounts, and delete those that they empty.

use rondel_core::{
    node::Builder,
    prelude::*,
    proto::Msg,
    register::{Alter, Draft, Operations, Register, RegisterError},
    task::{Next, Run, Task},
};
use std::time::Duration;

/// The sum of all accounts.
pub(crate) const TOTAL: u64 = 12;
/// About half of the accounts are empty at any time.
const ACCOUNTS: u64 = 16;

pub(crate) fn add_services(node: Builder) -> Builder {
    node.register::<Account>().table::<Visits>(Durable).transactions().task::<Job>()
}

#[wire]
pub(crate) struct Account {
    pub(crate) balance: u64,
}

impl Register for Account {
    const NAME: &'static str = "accounts";

    fn operations(on: &mut Operations<Self>) {
        on.add::<Add>();
    }
}

#[message(id = 1, reply = (), write)]
struct Add {
    amount: i64,
}

impl Alter<Account> for Add {
    fn alter(add: &Msg<Self>, draft: &mut Draft<'_, Account>) -> Result<(), Refusal> {
        let before = draft.value().map_or(0, |account| account.balance.to_native());
        match before.checked_add_signed(add.amount.to_native()) {
            None => draft.cancel(),
            Some(0) => draft.delete(),
            Some(balance) => draft.set(&Account { balance }),
        }
        Ok(())
    }
}

pub(crate) async fn open_accounts(node: &Cluster) -> Result<(), BoxError> {
    for account in 0..TOTAL {
        node.registers().set(account.to_string(), &Account { balance: 1 }).await?;
    }
    Ok(node.enable_transactions().await?)
}

/// Moves one unit, and returns whether that is known to have happened.
pub(crate) async fn transfer(node: &Cluster, from: u64, to: u64) -> bool {
    let accounts = node.registers::<Account>();
    let mut transaction = node.transaction();
    transaction.alter(&accounts, from.to_string(), &Add { amount: -1 });
    transaction.alter(&accounts, to.to_string(), &Add { amount: 1 });
    transaction.commit().await.is_ok()
}

pub(crate) async fn transfer_at_random(node: &Cluster) -> bool {
    let from = node.env().rng().below(ACCOUNTS);
    let step = 1 + node.env().rng().below(ACCOUNTS - 1);
    transfer(node, from, (from + step) % ACCOUNTS).await
}

pub(crate) async fn total(node: &Cluster) -> Result<u64, RegisterError> {
    let mut scan = node.registers::<Account>().scan();
    let mut total = 0;
    while let Some((_, account)) = scan.next().await? {
        total += account.value.balance;
    }
    Ok(total)
}

#[wire]
#[derive(Default, Mergeable)]
pub(crate) struct Visits {
    pub(crate) count: Counter,
}

#[table("visits")]
impl Visits {
    #[update(1)]
    pub(crate) fn add(&mut self, amount: u64, ctx: &mut Ctx<Self>) -> Result<u64, Refusal> {
        self.count.add(amount, ctx)
    }

    #[read]
    pub(crate) fn count(&self) -> u64 {
        self.count.get()
    }
}

/// Each run counts a visit under the task's name.
#[wire]
#[derive(PartialEq, Eq)]
pub(crate) enum Job {
    Fails,
    TakesAnHour,
}

impl Task for Job {
    const NAME: &'static str = "jobs";
    const ATTEMPTS: u32 = 1;

    async fn run(self, node: &Cluster, run: &Run) -> Result<Next<Self>, BoxError> {
        node.table::<Visits>().add(&run.name, 1).await?;
        if self == Self::Fails {
            return Err("the card was\x1b[2J declined".into());
        }
        node.env().sleep(Duration::from_hours(1)).await;
        Ok(Next::Done)
    }
}
