//! Three releases of a small application on core, which the nodes run beside the product's services.
//!
//! The second release adds a field to a register, to its operation and to a task. The third drops the conversions.

use super::workloads::Failure;
use parking_lot::Mutex;
use rondel_core::{
    node::Builder,
    prelude::*,
    proto::{Message, Msg},
    register::{Alter, Draft, Operations, Register, RegisterError},
    request::IndexQuery,
    task::{Next, Run, Task},
    transaction::TransactionError,
};
use std::sync::Arc;

const DEPOSITS: &str = "deposits";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Release {
    First,
    Second,
    Third,
}

/// A deposit or a mail. The first release has no teller, which the later ones read as 0.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Slip {
    pub(super) id: u64,
    pub(super) teller: u64,
}

/// The slips of the mails that any node has sent.
pub(super) type Outbox = Arc<Mutex<Vec<Slip>>>;

macro_rules! release {
    ($name:ident { $($teller:ident)? } $(was $earlier:ident)?) => {
        mod $name {
            use super::*;

            /// The operation, the task, and an element of the register.
            #[message(id = 1, reply = (), write)]
            pub(super) struct Deposit {
                pub(super) id: u64,
                $(pub(super) $teller: u64)?
            }

            #[wire]
            #[derive(Default)]
            pub(super) struct Account {
                pub(super) deposits: Vec<Deposit>,
            }

            impl Deposit {
                pub(super) fn of(slip: Slip) -> Self {
                    Self { id: slip.id, $($teller: slip.$teller)? }
                }

                pub(super) fn slip(self) -> Slip {
                    Slip { id: self.id, teller: 0 $(+ self.$teller)? }
                }
            }

            impl Register for Account {
                const NAME: &'static str = "app-accounts";

                fn operations(on: &mut Operations<Self>) {
                    on.add::<Deposit>();
                }

                fn index(_: &[u8], account: &Msg<Self>, out: &mut Index) {
                    for deposit in account.deposits.iter() {
                        out.add(DEPOSITS.as_bytes(), &deposit.id.to_native().to_be_bytes());
                    }
                }

                $(fn layouts(on: &mut Layouts<Self>) {
                    on.was::<$earlier::Account>(|old| Self {
                        deposits: old.deposits.into_iter().map(|old| Deposit::of(old.slip())).collect(),
                    })
                    .until_all_upgraded(|new| $earlier::Account {
                        deposits: new.deposits.into_iter().map(|new| $earlier::Deposit::of(new.slip())).collect(),
                    });
                })?
            }

            impl Alter<Account> for Deposit {
                fn alter(deposit: &Msg<Self>, draft: &mut Draft<'_, Account>) -> Result<(), Refusal> {
                    let mut account = draft.value().map(Msg::to_owned).unwrap_or_default();
                    account.deposits.push(deposit.to_owned());
                    draft.set(&account);
                    Ok(())
                }
            }

            impl Task for Deposit {
                const NAME: &'static str = "app-mails";

                async fn run(self, node: &Cluster, _: &Run) -> Result<Next<Self>, BoxError> {
                    node.context::<Outbox>().lock().push(self.slip());
                    Ok(Next::Done)
                }

                $(fn layouts(on: &mut Layouts<Self>) {
                    on.was::<$earlier::Deposit>(|old| Self::of(old.slip()))
                        .until_all_upgraded(|new| $earlier::Deposit::of(new.slip()));
                })?
            }
        }
    };
}

release!(first {});
release!(second { teller } was first);
release!(third { teller });

impl Release {
    pub(super) fn add_to(self, builder: Builder, outbox: &Outbox) -> Builder {
        let builder = builder.context(self).context(outbox.clone());
        match self {
            Self::First => builder.register::<first::Account>().task::<first::Deposit>(),
            Self::Second => builder.register::<second::Account>().task::<second::Deposit>(),
            Self::Third => builder.register::<third::Account>().task::<third::Deposit>(),
        }
    }
}

/// Deposits a slip into one account, or into several in a transaction. Without an account, mails it at `due_ms`.
pub(super) async fn submit(node: Cluster, slip: Slip, accounts: Vec<u8>, due_ms: u64) -> Result<(), Failure> {
    let name = slip.id.to_string();
    let outcome = match node.context() {
        Release::First => {
            send::<first::Account, _>(&node, &first::Deposit::of(slip), &accounts, &name, due_ms).await
        }
        Release::Third => {
            send::<third::Account, _>(&node, &third::Deposit::of(slip), &accounts, &name, due_ms).await
        }
        Release::Second => {
            send::<second::Account, _>(&node, &second::Deposit::of(slip), &accounts, &name, due_ms).await
        }
    };

    outcome.map_err(|error| match error {
        // No operation of the application refuses, and every release can hold a slip without a teller.
        TransactionError::Cancelled(_) | TransactionError::Register(RegisterError::Refused(_)) => {
            Failure::wrong(error)
        }
        TransactionError::Register(RegisterError::NotUpgraded(_)) if slip.teller == 0 => {
            Failure::wrong(error)
        }
        _ if error.nothing_was_done() => Failure::refused(error),
        _ => Failure::Unknown(error.to_string()),
    })
}

async fn send<R: Register, M: Alter<R> + Message<Reply = ()> + Task>(
    node: &Cluster,
    deposit: &M,
    accounts: &[u8],
    name: &str,
    due_ms: u64,
) -> Result<(), TransactionError> {
    let registers = node.registers::<R>();
    match accounts {
        [] => Ok(node.tasks().schedule_after_run(name, deposit, due_ms).await?),
        [account] => Ok(registers.alter([*account], deposit).await?),
        _ => {
            let mut transaction = node.transaction();
            for account in accounts {
                transaction.alter(&registers, [*account], deposit);
            }
            transaction.commit().await.map(drop)
        }
    }
}

/// Returns the id and the account of each deposit in the index.
pub(super) async fn query(node: Cluster) -> Result<Vec<(u64, u8)>, Failure> {
    let query = IndexQuery { field: DEPOSITS.into(), ..IndexQuery::default() };
    let page = node.registers::<first::Account>().query(&query).await?;

    let decoded = page
        .entries
        .iter()
        .map(|entry| Some((u64::from_be_bytes(*entry.term.first_chunk()?), *entry.key.first()?)));
    decoded.collect::<Option<_>>().ok_or_else(|| Failure::wrong("a malformed index entry"))
}

/// Reads an account as the third release does, which fails unless the value has been migrated.
pub(super) async fn read_migrated(node: &Cluster, account: u8) -> Result<Vec<Slip>, RegisterError> {
    let found = node.registers::<third::Account>().get([account]).await?;
    Ok(found.into_iter().flat_map(|found| found.value.deposits).map(third::Deposit::slip).collect())
}
