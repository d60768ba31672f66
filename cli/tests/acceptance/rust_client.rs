//! `rondel-client` against a real cluster.

use crate::harness::{Dev, rondel};
use rondel_client::{Client, Context, Error, MapChange, Object, Terms, Value};
use std::{collections::BTreeSet, time::Duration};

fn client(dev: &Dev) -> Client {
    Client::new(["node1", "node2", "node3"].map(|name| dev.address(name, "pb")))
}

fn run(test: impl Future<Output = Result<(), Error>>) {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
    runtime.unwrap().block_on(test).unwrap();
}

#[test]
fn objects_are_written_found_merged_and_deleted() {
    let dev = Dev::start(3);
    run(async {
        let users = client(&dev).bucket("users");
        assert_eq!(users.get("ann").await?, None);
        let seen =
            users.set("ann", Value::from("Ann").indexed("city_bin", "Bergen").indexed("age_int", 7)).await?;
        let ann = users.get("ann").await?.unwrap();
        assert_eq!((ann.value().text(), &ann.context), (Some("Ann"), &seen));
        assert!(ann.value().written_at.is_some());

        // Two concurrent writes, and a third that merges both.
        users.put("labels", "red", &Context::default()).await?;
        users.put("labels", "blue", &Context::default()).await?;
        let labels = |object: &Object| -> BTreeSet<String> {
            let texts = object.values.iter().filter_map(Value::text);
            texts.flat_map(|text| text.split(' ').map(str::to_owned)).collect()
        };
        let merged = |object: Option<&Object>| {
            let all: Vec<_> = labels(object.unwrap()).into_iter().collect();
            Value::from(all.join(" "))
        };
        users.update("labels", merged).await?;
        let found = users.get("labels").await?.unwrap();
        assert_eq!((found.values.len(), found.value().text()), (1, Some("blue red")));

        users.set("bob", Value::from("Bob").indexed("age_int", 70)).await?;
        let keys =
            |found: Vec<rondel_client::Match>| found.into_iter().map(|found| found.key).collect::<Vec<_>>();
        assert_eq!(keys(users.query("city_bin", Terms::Is("Bergen".into())).collect().await?), ["ann"]);
        let range = Terms::Between("5".into(), "100".into());
        assert_eq!(keys(users.query("age_int", range).collect().await?), ["ann", "bob"]);
        users.delete("ann").await?;
        assert_eq!(users.get("ann").await?, None);
        assert_eq!(keys(users.keys().collect().await?), ["bob", "labels"]);

        users.set("guest", Value::from("new").expiring(Duration::from_hours(1))).await?;
        let expires_at = users.get("guest").await?.unwrap().value().expires_at.unwrap();
        users
            .update("guest", |found| Value { bytes: "seen".into(), ..found.unwrap().value().clone() })
            .await?;
        let found = users.get("guest").await?.unwrap();
        assert_eq!((found.value().text(), found.value().expires_at), (Some("seen"), Some(expires_at)));
        Ok(())
    });
}

#[test]
fn tasks_that_share_a_client_notice_nothing_when_a_node_dies() {
    let dev = Dev::start(3);
    dev.settle();
    run(async {
        let bucket = client(&dev).bucket("numbers");
        let write = async |from: usize| {
            for number in (from..800).step_by(8) {
                if number == 400 {
                    dev.steer("kill", "node2").ok();
                }
                bucket.put(number.to_string(), number.to_string(), &Context::default()).await?;
            }
            Ok::<_, Error>(())
        };
        futures_util::future::try_join_all((0..8).map(write)).await?;
        for number in 0..800 {
            let found = bucket.get(number.to_string()).await?.unwrap();
            // Once each, also where an answer was lost and the write was sent again.
            assert_eq!((found.values.len(), found.value().text()), (1, Some(&*number.to_string())));
        }
        Ok(())
    });
}

#[test]
fn data_types_have_handles() {
    let dev = Dev::start(3);
    for kind in ["counter", "set", "gset", "map", "hll"] {
        let (name, datatype) = (format!("{kind}s"), format!("datatype={kind}"));
        let admin = dev.address("node1", "admin");
        rondel(["bucket-type", "create", &name, &datatype, "--activate", "--admin", &admin]).ok();
    }
    run(async {
        let client = client(&dev);
        let visits = client.typed_bucket("counters", "pages").counter("home");
        assert_eq!(visits.get().await?, 0);
        visits.add(5).await?;
        visits.add(-2).await?;
        assert_eq!(visits.get().await?, 3);

        let cart = client.typed_bucket("sets", "carts").set_of("ann");
        cart.add(["milk", "eggs"]).await?;
        let (elements, seen) = cart.get().await?;
        assert_eq!(elements, ["eggs", "milk"]);
        cart.add(["milk"]).await?;
        cart.remove(elements, &seen).await?;
        assert_eq!(cart.get().await?.0, ["milk"], "it was added again after the read");

        let guests = client.typed_bucket("gsets", "b").growing_set("guests");
        guests.add(["ann", "bob"]).await?;
        assert_eq!(guests.get().await?, ["ann", "bob"]);
        let visitors = client.typed_bucket("hlls", "b").hyper_log_log("visitors");
        visitors.add(["ann", "bob", "ann"]).await?;
        assert_eq!(visitors.count().await?, 2);

        let ann = client.typed_bucket("maps", "users").map("ann");
        let address = MapChange::new().assign("city", "Bergen");
        let change = MapChange::new()
            .count("visits", 2)
            .flag("vip", true)
            .add("tags", "new")
            .within("address", address);
        ann.update(change, &Context::default()).await?;
        let (map, seen) = ann.get().await?;
        assert_eq!((map.counter("visits"), map.flag("vip"), map.set("tags")), (2, true, &["new".into()][..]));
        assert_eq!(map.map("address").register("city").unwrap(), "Bergen");
        ann.update(MapChange::new().take_out("tags", "new").flag("vip", false), &seen).await?;
        let (map, _) = ann.get().await?;
        assert_eq!((map.flag("vip"), map.set("tags").len(), map.counter("visits")), (false, 0, 2));

        // A set is no counter.
        let refused = client.typed_bucket("sets", "carts").counter("ann").add(1).await.unwrap_err();
        assert!(refused.is_refusal() && !refused.is_unknown(), "{refused}");
        Ok(())
    });
}
