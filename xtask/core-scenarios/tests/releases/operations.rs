//! Operations and updates that a release changes or adds.

use super::{assert_says, run, upgrade};
use rondel_core::{prelude::*, proto::Msg, register::*};

macro_rules! release {
    ($name:ident, $id:literal, $($field:ident)?) => {
        mod $name {
            use super::*;

            #[wire]
            pub(super) struct Account {
                pub(super) balance: u64,
            }

            #[message(id = $id, reply = (), write)]
            pub(super) struct Deposit {
                amount: u64,
                $($field: u64)?
            }

            impl Register for Account {
                const NAME: &'static str = "accounts";

                fn operations(on: &mut Operations<Self>) {
                    on.add::<Deposit>();
                }
            }

            impl Alter<Account> for Deposit {
                fn alter(deposit: &Msg<Self>, draft: &mut Draft<'_, Account>) -> Result<(), Refusal> {
                    let before = draft.value().map_or(0, |account| account.balance.to_native());
                    draft.set(&Account { balance: before + deposit.amount.to_native() });
                    Ok(())
                }
            }

            pub(super) async fn deposit_five(node: Cluster, key: &str) {
                let mut transaction = node.transaction();
                transaction.alter(&node.registers::<Account>(), key, &Deposit { amount: 5, $($field: 9000)? });
                transaction.commit().await.unwrap();
            }
        }
    };
}

release!(first, 1,);
release!(changed, 1, teller);
release!(renumbered, 2,);

#[test]
fn a_transaction_runs_each_operation_on_a_node_that_has_its_shape() {
    run(
        |node| node.register::<first::Account>().transactions(),
        async |cluster| {
            upgrade(cluster, &[1], |node| node.register::<changed::Account>().transactions()).await;
            upgrade(cluster, &[2], |node| node.register::<renumbered::Account>().transactions()).await;

            for key in ["a", "b", "c", "d", "e", "f"] {
                first::deposit_five(cluster.node(0).await, key).await;
                changed::deposit_five(cluster.node(1).await, key).await;
                renumbered::deposit_five(cluster.node(2).await, key).await;

                let found = cluster.node(0).await.registers::<first::Account>().get(key).await.unwrap();
                assert_eq!(found.unwrap().value.balance, 15, "account {key}");
            }
        },
    );
}

#[wire]
#[derive(Default, Mergeable)]
struct Cups {
    cups: Counter,
}

#[table("orders")]
impl Cups {
    #[update(1)]
    fn add_cups(&mut self, cups: u64, ctx: &mut Ctx<Self>) -> Result<u64, Refusal> {
        self.cups.add(cups, ctx)
    }
}

#[wire]
#[derive(Default, Mergeable)]
struct Order {
    cups: Counter,
    cakes: Counter,
}

#[table("orders")]
impl Order {
    fn layouts(on: &mut Layouts<Self>) {
        on.was::<Cups>(|old| Self { cups: old.cups, cakes: Counter::default() })
            .until_all_upgraded(|new| Cups { cups: new.cups })
            .refuse_loss();
    }

    #[update(1)]
    fn add(&mut self, cups: u64, cakes: u64, ctx: &mut Ctx<Self>) -> Result<u64, Refusal> {
        if cakes > 0 {
            self.cakes.add(cakes, ctx)?;
        }
        self.cups.add(cups, ctx)
    }
}

#[test]
fn a_table_refuses_an_update_that_its_earlier_type_would_lose() {
    run(
        |node| node.table::<Cups>(Durable),
        async |cluster| {
            upgrade(cluster, &[0], |node| node.table::<Order>(Durable)).await;
            let node = cluster.node(0).await;

            for key in ["a", "b", "c", "d"] {
                cluster.node(1).await.table::<Cups>().add_cups(key, 1).need(Need::All).await.unwrap();
                assert_says(
                    &node.table::<Order>().add(key, 1, 9000).await.unwrap_err(),
                    "the new shape of `orders`",
                );
                assert_eq!(node.table::<Order>().add(key, 1, 0).by_first_owner().await, Ok(2));
            }

            upgrade(cluster, &[1, 2], |node| node.table::<Order>(Durable)).await;
            node.operator().use_new_layouts().await.unwrap();
            assert_eq!(node.table::<Order>().add("a", 1, 9000).await, Ok(3));
        },
    );
}
