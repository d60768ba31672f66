//! Loss of most owners of a key: the results of reads and writes before and after it is detected.

use crate::kv::harness::{Nodes, alone_texts, bucket, get, put, read, texts, with_nodes};
use futures_util::future::join;
use rondel_core::ring::{Position, position_of};
use rondel_kv::{GetError, GetOptions, RequestError, Requirement};
use std::time::Duration;

/// Longer than failure detection takes.
const GIVEN_UP: Duration = Duration::from_secs(12);

fn position() -> Position {
    let bucket = bucket();
    position_of(&[bucket.kind(), bucket.name(), b"k"])
}

/// Leaves one of the three owners of a key that is there, or none; gives it, and a node that owns nothing of the key.
async fn leave_one_owner(nodes: &Nodes) -> (u32, u32) {
    put(&nodes.client(0).await, "a", None).await.unwrap();
    nodes.come_to_rest().await;
    let [first, second, last] = nodes.owners_of(position())[..] else { unreachable!("three own the key") };
    let outsider = nodes.outsiders_of(position())[0];
    nodes.kill(first);
    nodes.kill(second);
    nodes.control().sleep(GIVEN_UP).await;
    (last, outsider)
}

/// The fallbacks have no earlier data, and respond first.
#[test]
fn what_a_slow_owner_has_is_found() {
    with_nodes(81, 5, |nodes| async move {
        let (owner, outsider) = leave_one_owner(&nodes).await;
        let client = nodes.client(outsider).await;
        nodes.pause(owner);
        let slow = async {
            nodes.control().sleep(Duration::from_millis(300)).await;
            nodes.resume(owner);
        };
        let (read, ()) = join(get(&client), slow).await;
        assert_eq!(texts(read.as_ref()), ["a"]);
    });
}

#[test]
fn without_its_owners_nobody_says_of_a_key_that_it_is_not_there() {
    with_nodes(82, 5, |nodes| async move {
        let (owner, outsider) = leave_one_owner(&nodes).await;
        let client = nodes.client(outsider).await;
        // The failure is not yet detected.
        nodes.kill(owner);
        for _ in 0..2 {
            let read = client.get(&bucket(), b"k", GetOptions::default()).await;
            let Err(GetError::Request(error)) = read else { panic!("{read:?}") };
            let owners = Requirement::Owners;
            assert!(
                matches!(&error, RequestError::Unmet { requirement, need: 1, have: 0, .. } if *requirement == owners),
                "{error:?}"
            );
            assert!(error.to_string().contains("is down"), "{error}");
        }
        // Fallbacks store new writes, and reads find them there.
        put(&client, "b", None).await.unwrap();
        assert_eq!(texts(get(&client).await.as_ref()), ["b"]);
    });
}

#[test]
fn a_key_that_is_not_there_is_missing_while_one_owner_says_so() {
    with_nodes(83, 5, |nodes| async move {
        let [first, second, _] = nodes.owners_of(position())[..] else { unreachable!("three own the key") };
        let client = nodes.client(nodes.outsiders_of(position())[0]).await;
        assert_eq!(get(&client).await, None);
        nodes.kill(first);
        nodes.kill(second);
        assert_eq!(get(&client).await, None, "once it is known who is up");
    });
}

/// A write to dead owners waits until they are marked down, and then succeeds. None is refused meanwhile.
#[test]
fn the_last_of_three_takes_writes_as_soon_as_the_others_are_given_up() {
    for seed in 84..94 {
        with_nodes(seed, 3, |nodes| async move {
            let client = nodes.client(0).await;
            put(&client, "a", None).await.unwrap();
            nodes.come_to_rest().await;
            let killed = nodes.control().elapsed();
            nodes.kill(1);
            nodes.kill(2);
            put(&client, "b", None).await.unwrap();
            let waited = nodes.control().elapsed() - killed;
            assert!(waited < Duration::from_millis(2_800), "{waited:?}, seed {seed}");
            assert_eq!(alone_texts(&nodes, 0).await, ["a", "b"]);
        });
    }
}

/// An isolated node has accepted x alone. One member reaches it again while the owners of x still mark it as down, so
/// they report no holder of hints.
async fn read_by_the_first_who_sees_it(nodes: &Nodes, before: Option<&str>) -> Vec<String> {
    let [back, reader] = nodes.outsiders_of(position())[..] else {
        unreachable!("three of five own the key")
    };
    let client = nodes.client(reader).await;
    if let Some(text) = before {
        put(&client, text, None).await.unwrap();
        nodes.come_to_rest().await;
    }
    let seen = get(&client).await;
    nodes.isolate(back);
    nodes.control().sleep(GIVEN_UP).await;
    put(&nodes.client(back).await, "new", seen.as_ref()).await.unwrap();
    nodes.heal();
    nodes.control().net().block_ephemeral_ports();
    for owner in nodes.owners_of(position()) {
        nodes.control().net().cut(owner, back);
        nodes.control().net().cut(back, owner);
    }
    while !nodes.seen_up_by(reader).contains(&back) {
        nodes.control().sleep(Duration::from_millis(5)).await;
    }
    texts(read(nodes, &client).await.as_ref())
}

#[test]
fn who_is_back_is_asked_before_the_owners_have_seen_it() {
    for before in [None, Some("old")] {
        with_nodes(62, 5, |nodes| async move {
            assert_eq!(read_by_the_first_who_sees_it(&nodes, before).await, ["new"], "after {before:?}");
        });
    }
}
