//! Change feeds on real nodes: `rondel feed`, the Rust client and HTTP. `admission` checks their routes under security.

use crate::harness::{Dev, Ended, Http, RONDEL, Running, eventually, json};
use nix::sys::signal::Signal;
use rondel_client::{Client, Crdt, Error, FeedOptions};
use std::{io, process::Command};

#[test]
fn feeds_are_read_through_every_interface_and_survive_a_node_failure() {
    let dev = Dev::start(3);
    run(&dev, "feed create mail orders").warns(&["`orders`", "is empty"]);
    run(&dev, "feed create mail other").fails(1, &["another definition"]);
    run(&dev, "feed create other orders --type misspelt").fails(1, &["misspelt"]);
    run(&dev, "feed read missing").fails(4, &["no feed `missing`"]);
    run(&dev, "bucket-type create sets datatype=set --activate").ok();
    run(&dev, "kv set orders first 1").ok();
    run(&dev, "kv set sessions ann 1 --ttl 1h").ok();
    run(&dev, "feed create logins sessions").warns(&["values in this bucket expire", "--expiries"]);
    run(&dev, "feed delete logins").ok();
    run(&dev, "feed create abandoned orders --retention 1s").ok();

    http_names_the_invalid_field(&dev);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(the_rust_client_acknowledges_on_close(&dev)).unwrap();
    the_command_acknowledges_only_what_it_has_printed(&dev);

    eventually("the expiry", || run(&dev, "feed list").ok().contains("expired").then_some(()));
    run(&dev, "feed read abandoned").fails(7, &["has expired"]);
    let gone = Http::connect(&dev.address("node2", "http")).ask("POST", "/feeds/abandoned/next", &[], b"{}");
    assert_eq!((gone.status, &json(&gone.text())["error"]), (410, &"cursor_expired".into()));
}

fn http_names_the_invalid_field(dev: &Dev) {
    let mut http = Http::connect(&dev.address("node1", "http"));
    for (method, path, body, field) in [
        ("PUT", "/feeds/f", r#"{"buckit":"b"}"#, "`buckit`"),
        ("PUT", "/feeds/f", r#"{"bucket":"b","retention_s":604801}"#, "`retention_s`"),
        ("POST", "/feeds/mail/next", r#"{"limit":257}"#, "`limit`"),
        ("POST", "/feeds/mail/next", r#"{"cursor":null,"wait_ms":-1}"#, "`wait_ms`"),
        ("POST", "/feeds/mail/next", r#"{"shard":[2,2]}"#, "shard 2 of 2"),
        ("POST", "/feeds/mail/skip", "{}", "`key`"),
    ] {
        let answer = http.ask(method, path, &[], body.as_bytes());
        assert!(answer.status == 400 && answer.text().contains(field), "{body}: {}", answer.text());
    }

    let page = json(&http.ask("POST", "/feeds/mail/next", &[], br#"{"wait_ms":60000}"#).text());
    assert_eq!(page["changes"][0]["values"][0]["value"], "1");
}

async fn the_rust_client_acknowledges_on_close(dev: &Dev) -> Result<(), Error> {
    let client = Client::new([dev.address("node1", "pb")]);
    let carts = client.typed_bucket("sets", "carts");
    let mut feed = client.feed("carts");
    assert!(feed.create(&carts, FeedOptions::default()).await?);
    carts.set_of("ann").add(["milk"]).await?;

    let changes = feed.next().await?;
    assert_eq!(changes[0].crdt(), Some(Crdt::Set(vec!["milk".into()])));
    assert_eq!(feed.next().await?[0].version(), changes[0].version());
    feed.ack(&changes[0]);
    feed.close().await?;

    assert!(!client.feed("carts").skip("ann").await?);
    client.feed("carts").delete().await
}

fn the_command_acknowledges_only_what_it_has_printed(dev: &Dev) {
    let (reader, closed_pipe) = io::pipe().unwrap();
    drop(reader);
    assert!(command(dev, "feed read mail").stdout(closed_pipe).status().unwrap().success());

    let reader = Running::spawn(&mut command(dev, "feed read mail"));
    eventually("the first line", || reader.out().contains("put\tfirst\t1\n").then_some(()));
    dev.steer("kill", "node1").ok();
    dev.kv_at("node2", &["delete", "orders", "first"]).ok();
    eventually("the second line", || reader.out().contains("delete\tfirst\n").then_some(()));
    eventually("the acknowledgement", || {
        (json(&run(dev, "feed status mail --format json").ok())["pending"] == 0).then_some(())
    });

    reader.ended_by(Signal::SIGINT).ok();
    assert_eq!(run(dev, "feed read mail --idle 0").ok(), "");
}

fn run(dev: &Dev, line: &str) -> Ended {
    Running::spawn(&mut command(dev, line)).ended()
}

fn command(dev: &Dev, line: &str) -> Command {
    let mut command = Command::new(RONDEL);
    command.args(line.split(' ')).arg("--dir").arg(dev.dir());
    command
}
