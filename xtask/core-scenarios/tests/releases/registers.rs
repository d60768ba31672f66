//! A register type that gains a field.

use super::{assert_says, run, upgrade, wait};
use rondel_core::{prelude::*, proto::Msg, register::*, request::IndexQuery, transaction::TransactionError};

#[wire]
struct First {
    city: String,
}

impl Register for First {
    const NAME: &'static str = "users";
    const INDEX_VERSION: u32 = 1;

    fn index(_: &[u8], user: &Msg<Self>, out: &mut Index) {
        out.add(b"city", user.city.as_bytes());
    }
}

/// Declares the second type, with the given conversions.
macro_rules! second {
    ($name:ident { $($conversions:tt)* }) => {
        #[wire]
        struct $name {
            city: String,
            phone: Option<u64>,
        }

        impl Register for $name {
            const NAME: &'static str = "users";
            const INDEX_VERSION: u32 = 1;

            fn index(_: &[u8], user: &Msg<Self>, out: &mut Index) {
                out.add(b"city", user.city.as_bytes());
            }

            $($conversions)*
        }
    };
}

second!(Unconverted {});

second!(Second {
    fn layouts(on: &mut Layouts<Self>) {
        on.was::<First>(|old| Self { city: old.city, phone: None }).until_all_upgraded(|new| First { city: new.city });
    }

    fn operations(on: &mut Operations<Self>) {
        on.add::<SetPhone>();
    }
});

second!(Migrating {
    fn migrate(earlier: &EarlierValue<'_>) -> Option<Self> {
        earlier.decode::<First>().map(|old| Self { city: old.city, phone: None })
    }

    fn downgrade(&self) -> Option<DowngradedValue> {
        self.phone.is_none().then(|| DowngradedValue::new(&First { city: self.city.clone() }))
    }
});

/// Replies whether all members are upgraded.
#[message(id = 1, reply = bool, write)]
struct SetPhone {
    phone: Option<u64>,
}

impl Alter<Second> for SetPhone {
    fn alter(message: &Msg<Self>, draft: &mut Draft<'_, Second>) -> Result<bool, Refusal> {
        draft.set(&Second { city: oslo(), phone: message.to_owned().phone });
        Ok(draft.all_upgraded())
    }
}

fn oslo() -> String {
    "Oslo".into()
}

#[test]
fn a_changed_type_without_a_conversion_refuses_to_start_and_says_what_to_write() {
    run(
        |node| node.register::<First>(),
        async |cluster| {
            cluster.node(0).await.registers().set("ada", &First { city: oslo() }).await.unwrap();

            for _ in 0..2 {
                let refusal = cluster.upgrade(0, |node| node.register::<Unconverted>()).await.unwrap_err();
                assert_says(&refusal, "`users`, such as that of `ada`");
                assert_says(&refusal, "on.was::<Earlier>");
            }
            upgrade(cluster, &[0], |node| node.register::<First>()).await;
        },
    );
}

#[test]
fn a_new_field_is_refused_until_the_commit_so_a_node_can_roll_back() {
    run(
        |node| node.register::<First>().transactions(),
        async |cluster| {
            upgrade(cluster, &[0], |node| node.register::<Second>().transactions()).await;
            let node = cluster.node(0).await;
            let users = node.registers::<Second>();
            let with_phone = Second { city: oslo(), phone: Some(1) };

            assert_eq!(users.alter("ada", &SetPhone { phone: None }).await, Ok(false));
            let error = users.set("ada", &with_phone).await.unwrap_err();
            assert!(matches!(error, RegisterError::NotUpgraded(_)));
            assert_says(&error, "node-1, node-2");
            assert_eq!(users.alter("ada", &SetPhone { phone: Some(1) }).await, Err(error.clone()));
            assert_eq!(node.operator().upgrades()[0].lacking.len(), 2);

            let mut set = node.transaction();
            set.set(&users, "ada", &with_phone);
            let mut alter = node.transaction();
            alter.alter(&users, "ada", &SetPhone { phone: Some(1) });
            for transaction in [set, alter] {
                assert_eq!(transaction.commit().await, Err(TransactionError::Register(error.clone())));
            }

            upgrade(cluster, &[0], |node| node.register::<First>().transactions()).await;
            assert_eq!(
                cluster.node(0).await.registers::<First>().get("ada").await.unwrap().unwrap().value.city,
                "Oslo"
            );
        },
    );
}

#[test]
fn after_the_commit_values_are_rewritten_with_their_tokens_and_the_old_type_can_go() {
    run(
        |node| node.register::<First>(),
        async |cluster| {
            let token = cluster.node(0).await.registers().set("ada", &First { city: oslo() }).await.unwrap();
            upgrade(cluster, &[0, 1, 2], |node| node.register::<Second>()).await;

            let node = cluster.node(0).await;
            let set_phone =
                async || node.registers::<Second>().alter("bob", &SetPhone { phone: Some(1) }).await;
            assert_says(&set_phone().await.unwrap_err(), "which the cluster commits");
            node.operator().use_new_layouts().await.unwrap();
            assert_eq!(set_phone().await, Ok(true));

            assert_says(
                &cluster.upgrade(2, |node| node.register::<First>()).await.unwrap_err(),
                "has committed",
            );
            assert_says(
                &cluster.upgrade(2, |node| node.register::<Unconverted>()).await.unwrap_err(),
                "`ada`",
            );
            upgrade(cluster, &[2], |node| node.register::<Second>()).await;

            wait(cluster, 140).await;
            for number in 0..3 {
                assert_eq!(cluster.node(number).await.operator().upgrades(), []);
            }
            upgrade(cluster, &[0, 1, 2], |node| node.register::<Unconverted>()).await;
            let found = cluster.node(0).await.registers::<Unconverted>().get("ada").await.unwrap().unwrap();
            assert_eq!((found.token, found.value.city), (token, oslo()));
        },
    );
}

#[test]
fn migrate_and_downgrade_use_the_new_shape_once_no_member_lacks_it() {
    run(
        |node| node.register::<First>(),
        async |cluster| {
            upgrade(cluster, &[0, 1], |node| node.register::<Migrating>()).await;
            let node = cluster.node(0).await;
            let set = async |phone| node.registers().set("ada", &Migrating { city: oslo(), phone }).await;

            set(None).await.unwrap();
            cluster.stop(2).await;
            assert_says(&set(Some(1)).await.unwrap_err(), "node-2");
            assert!(!node.operator().upgrades()[0].is_decided);

            upgrade(cluster, &[2], |node| node.register::<Migrating>()).await;
            set(Some(1)).await.unwrap();
            assert_eq!(node.operator().upgrades(), []);
        },
    );
}

#[test]
fn a_replica_that_could_not_index_a_value_refuses_queries_and_indexes_it_after_its_upgrade() {
    run(
        |node| node.register::<First>(),
        async |cluster| {
            cluster.node(0).await.enable_registers(3).await.unwrap();

            // The writer has never met the member that lacks the shape.
            cluster.stop(2).await;
            upgrade(cluster, &[0, 1], |node| node.register::<Migrating>()).await;
            let users = cluster.node(0).await.registers();
            users.set("ada", &Migrating { city: oslo(), phone: Some(1) }).await.unwrap();

            // The read brings the old replica up to date.
            upgrade(cluster, &[2], |node| node.register::<First>()).await;
            cluster.stop(1).await;
            users.get("ada").await.unwrap();
            upgrade(cluster, &[2], |node| node.register::<First>()).await;

            let query = IndexQuery { field: "city".into(), ..IndexQuery::default() };
            assert_says(&users.query(&query).await.unwrap_err(), "node-2");
            assert_says(
                &cluster.node(2).await.registers::<First>().query(&query).await.unwrap_err(),
                "key `ada`",
            );

            upgrade(cluster, &[2], |node| node.register::<Migrating>()).await;
            let candidates = users.query_candidates(&query).await.unwrap().candidates;
            assert!(matches!(&candidates[..], [found] if !found.is_disputed), "{candidates:?}");
        },
    );
}

#[test]
fn a_write_of_a_new_type_names_the_members_that_lack_it() {
    run(
        |node| node.leases(),
        async |cluster| {
            upgrade(cluster, &[0], |node| node.leases().register::<First>()).await;
            let error =
                cluster.node(0).await.registers().set("ada", &First { city: oslo() }).await.unwrap_err();
            assert_says(&error, "without `users`, and must be upgraded first: node-1, node-2");
        },
    );
}

#[test]
#[should_panic(expected = "add `.register::<…>()`")]
fn a_type_that_the_builder_lacks_names_the_call_to_add() {
    run(|node| node.leases(), async |cluster| drop(cluster.node(0).await.registers::<First>()));
}
