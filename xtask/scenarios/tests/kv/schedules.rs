//! One schedule per protocol rule. Each keeps all acknowledged writes, and loses some if its rule is broken. The random
//! faults of `cargo xtask sim` hit these schedules only by chance.

use crate::kv::harness::{
    Nodes, all, all_texts, alone_texts, bucket, get, insist, put, texts, try_put, values_in_log, with_nodes,
    with_shape, with_stores,
};
use futures_util::future::join_all;
use rondel_core::{
    node::MemberState,
    proto::id::NodeId,
    ring::{Bits, Position, position_of},
    store::row::Body,
    testing::{CrashMode, Link, RowKind, Shape},
};
use rondel_kv::{Condition, Content, GetOptions, ListOptions, Need, PutError, PutOptions, RequestError};
use std::{cell::Cell, time::Duration};

/// Longer than failure detection takes.
const GIVEN_UP: Duration = Duration::from_secs(12);

/// Returns the values that a schedule leaves.
fn outcome<F: Future<Output = Vec<String>>>(nodes: u32, schedule: impl Fn(Nodes) -> F) -> Vec<String> {
    let mut left = Vec::new();
    with_nodes(51, nodes, |nodes| async { left = schedule(nodes).await });
    left
}

/// Where the key stands on the ring.
fn position() -> Position {
    let bucket = bucket();
    position_of(&[bucket.kind(), bucket.name(), b"k"])
}

/// Lets an isolated node write, as the fallback for all owners.
async fn write_alone(nodes: &Nodes, node: u32, text: &str) {
    nodes.isolate(node);
    nodes.control().sleep(GIVEN_UP).await;
    put(&nodes.client(node).await, text, None).await.unwrap();
    nodes.heal();
}

/// The node coordinates a write, hands off and drops its replica, and coordinates another. The new dot must not cover
/// the old one.
async fn a_stand_in_drains_and_writes_blindly(nodes: Nodes) -> Vec<String> {
    let outsider = nodes.outsiders_of(position())[0];
    for text in ["a", "b"] {
        write_alone(&nodes, outsider, text).await;
        nodes.come_to_rest().await;
    }
    all_texts(&nodes).await
}

#[test]
fn a_row_that_was_handed_back_begins_a_birth() {
    assert_eq!(outcome(4, a_stand_in_drains_and_writes_blindly), ["a", "b"]);
}

/// Power fails after the item was sent but before the local sync, so the others have acknowledged a write that this
/// store has lost.
#[test]
fn a_store_that_was_opened_anew_has_an_incarnation_of_its_own() {
    let kept = outcome(3, |nodes| async move {
        nodes.control().disk(0).set_ignore_sync(true);
        put(&nodes.client(0).await, "a", None).await.unwrap();
        nodes.crash(0, CrashMode::LoseAll);
        nodes.control().disk(0).set_ignore_sync(false);
        nodes.control().sleep(GIVEN_UP).await;
        nodes.isolate(0);
        nodes.start(0);
        // The node has not yet learned what it lost.
        let client = nodes.client(0).await;
        nodes.control().sleep(GIVEN_UP).await;
        put(&client, "b", None).await.unwrap();
        nodes.heal();
        nodes.come_to_rest().await;
        all_texts(&nodes).await
    });
    assert_eq!(kept, ["a", "b"]);
}

/// Two replicas that hold the same copy write without hearing of each other.
#[test]
fn an_absorbed_copy_does_not_bring_the_senders_mine() {
    let kept = outcome(3, |nodes| async move {
        let [one, two] = [nodes.client(0).await, nodes.client(1).await];
        // What else the second has written puts its numbers ahead of the first's.
        for number in 0..9 {
            let (key, content) = (format!("other-{number}"), Content::text("-"));
            two.put(&bucket(), Some(key.as_bytes()), content, PutOptions::default()).await.unwrap();
        }
        put(&one, "a", None).await.unwrap();
        nodes.isolate(0);
        let _ = try_put(&two, "c").await;
        insist(&nodes, &one, "b", None).await;
        nodes.heal();
        nodes.come_to_rest().await;
        all_texts(&nodes).await
    });
    assert_eq!(kept, ["a", "b", "c"]);
}

/// The coordinator has not seen what the client has: the client's context supersedes it all the same.
#[test]
fn what_a_client_has_seen_is_superseded_where_the_coordinator_has_not_seen_it() {
    with_nodes(52, 3, |nodes| async move {
        let [one, three] = [nodes.client(0).await, nodes.client(2).await];
        nodes.isolate(2);
        insist(&nodes, &one, "a", None).await;
        let read = get(&one).await.unwrap();
        insist(&nodes, &three, "b", Some(&read)).await;
        nodes.heal();
        nodes.come_to_rest().await;
        assert_eq!(all_texts(&nodes).await, ["b"]);
    });
}

/// In a new cluster with slow disks, every coordinator always has undelivered writes. Reads must still be able to
/// return "not found".
fn a_young_cluster_under_load_says_of_a_key_that_it_is_not_there(seed: u64, count: u32) {
    with_nodes(seed, count, |nodes| async move {
        for node in nodes.nodes() {
            nodes.control().disk(node).set_slowness(40.0);
        }
        let mut clients = Vec::new();
        for node in nodes.nodes() {
            clients.push(nodes.client(node).await);
        }
        for (writer, client) in clients.iter().cycle().take(24).enumerate() {
            let client = client.clone();
            nodes.control().spawn("writer", async move {
                for number in 0..u64::MAX {
                    let (key, content) = (format!("{writer}-{number}"), Content::text("-"));
                    let _ = client.put(&bucket(), Some(key.as_bytes()), content, PutOptions::default()).await;
                }
            });
        }
        let (mut round, mut all_behind) = (0, 0);
        while round < 40 || all_behind < 4 {
            assert!(round < 400, "it is another schedule: somebody always had all that there is");
            nodes.control().sleep(Duration::from_millis(100)).await;
            let statuses: Vec<_> = (0..count).map(|node| nodes.running(node).unwrap().status()).collect();
            let hints = || statuses.iter().flat_map(|status| &status.hints).filter(|(_, kept)| *kept > 0);
            let is_owed = |node| hints().any(|(owed, _)| *owed == node);
            all_behind += usize::from(statuses[0].members.iter().all(|member| is_owed(member.node)));
            let read = clients[round % clients.len()].get(&bucket(), b"k", GetOptions::default()).await;
            assert_eq!(read.unwrap(), None, "seed {seed}, round {round}");
            round += 1;
        }
    });
}

/// Only the owners hold hints.
#[test]
fn owners_that_owe_each_other_writes_can_say_of_a_key_that_it_is_not_there() {
    a_young_cluster_under_load_says_of_a_key_that_it_is_not_there(58, 3);
}

/// Other nodes hold hints too and are asked, including those that acquire hints during the read.
#[test]
fn owners_that_others_owe_writes_can_say_of_a_key_that_it_is_not_there() {
    for seed in [58, 5058] {
        a_young_cluster_under_load_says_of_a_key_that_it_is_not_there(seed, 6);
    }
}

/// A fallback that is no owner accepts a write, and `others`, while it is isolated. The partition then heals, which
/// leaves the owners possibly stale.
async fn a_stand_in_owes_the_owners(nodes: &Nodes, stand_in: u32, others: u32) {
    nodes.isolate(stand_in);
    nodes.control().sleep(GIVEN_UP).await;
    let alone = nodes.client(stand_in).await;
    put(&alone, "a", None).await.unwrap();
    for number in 0..others {
        let (key, content) = (format!("other-{number}"), Content::text("-".repeat(20_000)));
        alone.put(&bucket(), Some(key.as_bytes()), content, PutOptions::default()).await.unwrap();
    }
    // Its writes are complete, and need no further fallback.
    nodes.control().sleep(GIVEN_UP).await;
    nodes.heal();
    for owner in nodes.owners_of(position()) {
        nodes.restart(owner);
    }
}

/// Whether a node knows of another, which is up, that it keeps hints.
fn knows_of_hints(nodes: &Nodes, node: u32, of: NodeId) -> bool {
    let status = nodes.running(node).unwrap().status();
    let mut members = status.members.iter();
    members.any(|member| member.node == of && member.state == MemberState::Up && member.hints > 0)
}

/// Waits until a node knows that another keeps hints.
async fn learn_of_hints(nodes: &Nodes, node: u32, of: NodeId) {
    let began = nodes.control().now();
    while !knows_of_hints(nodes, node, of) {
        assert!(nodes.control().now() - began < GIVEN_UP, "it is not said who keeps hints");
        nodes.control().sleep(Duration::from_millis(5)).await;
    }
}

/// Even all owners together must not report "not found" for a key that a fallback may hold. The fallback's value
/// counts.
#[test]
fn owners_do_not_deny_what_a_stand_in_is_known_to_keep_for_them() {
    with_nodes(59, 4, |nodes| async move {
        let stand_in = nodes.outsiders_of(position())[0];
        let owner = nodes.owners_of(position())[0];
        let name = nodes.node(stand_in).await.node();
        a_stand_in_owes_the_owners(&nodes, stand_in, 100).await;
        // What it keeps takes seconds to deliver; that it keeps something is said at once.
        nodes.control().net().set_links(Link {
            bandwidth: Some(500_000),
            queue_max: Duration::from_secs(1),
            ..Link::perfect()
        });
        let client = nodes.client(owner).await;
        let mut found_early = 0;
        for _ in 0..2000 {
            let is_known = knows_of_hints(&nodes, owner, name);
            match client.get(&bucket(), b"k", GetOptions::default()).await {
                Ok(None) => assert!(!is_known, "it was acknowledged, and kept where everybody knew"),
                Ok(Some(_)) => found_early += usize::from(is_known),
                Err(error) => assert!(!is_known, "one more was to be asked: {error}"),
            }
            nodes.control().sleep(Duration::from_millis(5)).await;
        }
        assert!(found_early > 0, "it is another schedule: it was delivered before anybody knew of it");
        nodes.come_to_rest().await;
        assert_eq!(all_texts(&nodes).await, ["a"]);
    });
}

/// The request to the fallback is delayed. Meanwhile the fallback hands the item to the owners, which have already
/// responded, and drops it. An owner that started while it could not reach the fallback does not know about it, but the
/// coordinator does.
#[test]
fn owners_are_asked_once_more_after_those_that_kept_something_for_them() {
    let waited = Cell::new(0);
    for seed in 60..67 {
        with_nodes(seed, 5, |nodes| reads_after_a_mend(nodes, &waited));
    }
    assert!(waited.get() > 0, "these are other schedules: nobody had to ask the stand-in");
}

/// Counts the reads that had to wait for the fallback.
async fn reads_after_a_mend(nodes: Nodes, waited: &Cell<u32>) {
    let [stand_in, reader] = *nodes.outsiders_of(position()) else { panic!("two of five own nothing") };
    let (name, owners) = (nodes.node(stand_in).await.node(), nodes.owners_of(position()));
    a_stand_in_owes_the_owners(&nodes, stand_in, 0).await;
    let net = nodes.control().net();
    net.block_ephemeral_ports();
    owners.iter().for_each(|owner| net.cut(stand_in, *owner));
    for owner in &owners {
        until_it_answers(&nodes, *owner).await;
    }
    let client = nodes.client(reader).await;
    learn_of_hints(&nodes, reader, name).await;
    let late = Duration::from_secs(3);
    net.set_link(reader, stand_in, Link { latency_min: late, latency_max: late, ..Link::perfect() });
    owners.iter().for_each(|owner| net.mend(stand_in, *owner));
    // Once the reader has marked the only node with the write down, nobody who is up can know of it.
    let has_given_up = Cell::new(false);
    let reads = (0..200).map(|read| {
        let (client, nodes, has_given_up) = (&client, &nodes, &has_given_up);
        async move {
            let control = nodes.control();
            control.sleep(Duration::from_millis(10 * read)).await;
            let asked = control.now();
            let read = client.get(&bucket(), b"k", GetOptions::default()).await;
            let members = nodes.running(reader).unwrap().status().members;
            let is_down =
                members.iter().any(|member| member.node == name && member.state == MemberState::Down);
            has_given_up.set(has_given_up.get() || is_down);
            (!has_given_up.get()).then(|| (read, control.now() - asked))
        }
    });
    for (read, took) in join_all(reads).await.into_iter().flatten() {
        assert!(!matches!(read, Ok(None)), "it was acknowledged, and the owners have it by now");
        waited.set(waited.get() + u32::from(read.is_ok() && took >= late));
    }
}

/// Two fallbacks hold hints. The one with the item dies before the handoff, so neither the other one nor the owners may
/// report "not found".
#[test]
fn owners_do_not_deny_what_a_stand_in_took_with_it() {
    with_nodes(61, 6, |nodes| async move {
        let [gone, other, reader] = *nodes.outsiders_of(position()) else {
            panic!("three of six own nothing")
        };
        let (net, owners) = (nodes.control().net(), nodes.owners_of(position()));
        let names = [nodes.node(gone).await.node(), nodes.node(other).await.node()];
        nodes.partition(&[&[gone], &[other], &[&owners[..], &[reader]].concat()]);
        nodes.control().sleep(GIVEN_UP).await;
        put(&nodes.client(gone).await, "a", None).await.unwrap();
        let alone = nodes.client(other).await;
        for number in 0..50 {
            let (key, content) = (format!("other-{number}"), Content::text("-"));
            alone.put(&bucket(), Some(key.as_bytes()), content, PutOptions::default()).await.unwrap();
        }
        // Their writes are complete, and need no further fallback.
        nodes.control().sleep(GIVEN_UP).await;
        nodes.heal();
        net.block_ephemeral_ports();
        for owner in &owners {
            net.cut(gone, *owner);
            net.cut(other, *owner);
            nodes.restart(*owner);
        }
        for owner in &owners {
            nodes.client(*owner).await;
        }
        let client = nodes.client(reader).await;
        for name in names {
            learn_of_hints(&nodes, reader, name).await;
        }
        nodes.kill(gone);
        nodes.control().sleep(GIVEN_UP).await;
        assert!(!knows_of_hints(&nodes, reader, names[0]), "it is not known to be down");
        assert!(knows_of_hints(&nodes, reader, names[1]), "it is another schedule: nothing is owed any more");
        let read = client.get(&bucket(), b"k", GetOptions::default()).await;
        assert!(read.is_err(), "it was acknowledged, and nobody can know: {read:?}");
        nodes.heal();
        nodes.start(gone);
        nodes.come_to_rest().await;
        assert_eq!(all_texts(&nodes).await, ["a"]);
    });
}

/// An owner was down, and the node with most of its hints dies during the handoff. The third owner has those writes, so
/// every key is readable and "not found" is a valid answer.
#[test]
fn what_a_dead_owner_kept_for_another_alone_the_third_one_tells() {
    with_nodes(62, 3, |nodes| async move {
        nodes.isolate(2);
        nodes.control().sleep(GIVEN_UP).await;
        let client = nodes.client(0).await;
        let key = |number: u32| format!("missed-{number}").into_bytes();
        for number in 0..100 {
            let content = Content::text("-".repeat(60_000));
            client.put(&bucket(), Some(&key(number)), content, PutOptions::default()).await.unwrap();
        }
        let (net, slow) = (nodes.control().net(), Link { bandwidth: Some(1_000_000), ..Link::perfect() });
        net.set_link(0, 2, slow);
        nodes.heal();
        let keeper = nodes.node(0).await.node();
        learn_of_hints(&nodes, 2, keeper).await;
        nodes.control().sleep(Duration::from_secs(2)).await;
        assert!(knows_of_hints(&nodes, 2, keeper), "it is another schedule: nothing is owed any more");
        nodes.kill(0);
        nodes.control().sleep(GIVEN_UP).await;
        for node in [1, 2] {
            let client = nodes.client(node).await;
            for number in 0..200 {
                let read = client.get(&bucket(), &key(number), GetOptions::default()).await;
                let is_found = read.unwrap_or_else(|why| panic!("{number} through {node}: {why}")).is_some();
                assert_eq!(is_found, number < 100, "{number} through {node}");
            }
        }
    });
}

/// A coordinator and a fallback acknowledge a write, and the coordinator dies before it reaches the third owner. The
/// fallback announces its hints and dies too. No read may then return "not found".
#[test]
fn what_two_dead_nodes_had_is_not_denied_by_an_owner_that_it_was_on_its_way_to() {
    // So few partitions that no other has both of them as owners: else listings would be refused anyway.
    let shape = Shape { bits: Bits::of_count(8).unwrap(), ..Shape::of(12) };
    with_shape(64, shape, |nodes| async move {
        let [first, away, late] = *nodes.owners_of(position()) else { panic!("a key has three owners") };
        let outsiders = nodes.outsiders_of(position());
        nodes.isolate(away);
        nodes.control().sleep(GIVEN_UP).await;
        let client = nodes.client(first).await;
        nodes.control().net().block_ephemeral_ports();
        nodes.control().net().cut(first, late);
        put(&client, &"a".repeat(3_000_000), None).await.unwrap();
        nodes.kill(first);
        let keeps = |node: &u32| nodes.running(*node).is_some_and(|node| !node.hints().is_empty());
        let keepers: Vec<u32> = outsiders.iter().copied().filter(keeps).collect();
        let [keeper] = keepers[..] else { panic!("it is another schedule: {keepers:?} keep something") };
        let all_owners = (0..200u8).map(|key| nodes.owners_of(position_of(&[&[key]])));
        assert!(!all_owners.into_iter().any(|owners| owners.contains(&first) && owners.contains(&keeper)));
        // It says what it keeps, and is gone before it could bring it, directly or through a relay.
        for node in nodes.nodes() {
            nodes.control().net().set_link(node, away, Link { bandwidth: Some(300_000), ..Link::perfect() });
        }
        nodes.heal();
        learn_of_hints(&nodes, away, nodes.node(keeper).await.node()).await;
        nodes.control().sleep(Duration::from_millis(500)).await;
        nodes.kill(keeper);
        nodes.control().sleep(GIVEN_UP).await;
        let reader = nodes.client(*outsiders.iter().find(|node| **node != keeper).unwrap()).await;
        let read = reader.get(&bucket(), b"k", GetOptions::default()).await;
        assert!(!matches!(read, Ok(None)), "it was acknowledged");
        let listed = all(reader.list_keys(&bucket(), ListOptions::default())).await;
        assert!(listed.as_ref().map_or(true, |keys| !keys.is_empty()), "it was acknowledged: {listed:?}");
    });
}

/// The owner that is asked can't read its row: it may not write on it as if it were empty.
#[test]
fn a_row_that_rots_is_not_written_on_until_it_is_filled() {
    with_stores(53, 3, values_in_log, |nodes| async move {
        put(&nodes.client(0).await, "a", None).await.unwrap();
        nodes.come_to_rest().await;
        rot(&nodes, 0).await;
        for text in ["b", "c"] {
            insist(&nodes, &nodes.client(0).await, text, None).await;
        }
        nodes.come_to_rest().await;
        for node in nodes.nodes() {
            assert_eq!(alone_texts(&nodes, node).await, ["a", "b", "c"], "node {node}");
        }
    });
}

/// The item becomes corrupt on the only node with a hint for it. The hint's target gets the other replicas' item.
#[test]
fn a_hint_whose_item_rots_is_not_kept_for_ever() {
    with_stores(54, 3, values_in_log, |nodes| async move {
        nodes.kill(2);
        nodes.control().sleep(GIVEN_UP).await;
        put(&nodes.client(0).await, "a", None).await.unwrap();
        let mut holder = 0;
        for node in [0, 1] {
            let rows = nodes.rows(node).await.unwrap();
            if rows.iter().any(|row| matches!(row.kind, RowKind::Hint { .. })) {
                holder = node;
            }
        }
        rot(&nodes, holder).await;
        nodes.start(2);
        nodes.come_to_rest().await;
        assert_eq!(alone_texts(&nodes, 2).await, ["a"]);
    });
}

/// A stray replica becomes corrupt while it waits for an owner. Like an intact one, it is removed once all owners are
/// up.
#[test]
fn a_stray_copy_that_rots_is_not_kept_for_ever() {
    with_stores(55, 4, values_in_log, |nodes| async move {
        let (outsider, owners) = (nodes.outsiders_of(position())[0], nodes.owners_of(position()));
        nodes.kill(owners[0]);
        write_alone(&nodes, outsider, "a").await;
        nodes.control().sleep(Duration::from_secs(30)).await;
        rot(&nodes, outsider).await;
        nodes.start(owners[0]);
        nodes.come_to_rest().await;
        assert_eq!(nodes.rows(outsider).await.unwrap().len(), 0);
        assert_eq!(alone_texts(&nodes, owners[0]).await, ["a"]);
    });
}

/// Members are answered before clients are.
async fn until_it_answers(nodes: &Nodes, node: u32) {
    while !nodes.answers_members(node) {
        nodes.control().sleep(Duration::from_millis(1)).await;
    }
}

/// Corrupts the key's row on a node, so that neither the log nor a cache has an intact copy.
async fn rot(nodes: &Nodes, node: u32) {
    nodes.restart(node);
    nodes.client(node).await;
    let rows = nodes.rows(node).await.unwrap();
    let items = rows.into_iter().filter_map(|row| match row.kind {
        RowKind::Item { row: Ok(row), .. } => Some(row.body),
        _ => None,
    });
    nodes.kill(node);
    for body in items {
        let Body::Item(item) = body else { continue };
        let of_store = |path: &std::path::Path| path.components().any(|part| part.as_os_str() == "store");
        assert!(nodes.control().disk(node).flip_bits_of(&item, of_store) > 0, "the store has it");
    }
    nodes.start(node);
    nodes.client(node).await;
}

/// The owner comes back for a moment, and loses its power while it takes what it has missed.
#[test]
fn a_hint_stays_while_its_owner_has_not_made_its_item_durable() {
    let kept = outcome(3, |nodes| async move {
        // By then it has written what a new node notes of itself.
        nodes.control().sleep(GIVEN_UP).await;
        nodes.kill(2);
        nodes.control().sleep(GIVEN_UP).await;
        put(&nodes.client(0).await, "a", None).await.unwrap();
        nodes.start(2);
        until_it_answers(&nodes, 2).await;
        // What it writes next is the item that it has missed.
        nodes.control().cut_power_after(2, 0, CrashMode::LoseAll);
        nodes.control().sleep(GIVEN_UP).await;
        assert!(!nodes.control().is_running(2));
        nodes.start(2);
        nodes.come_to_rest().await;
        alone_texts(&nodes, 2).await
    });
    assert_eq!(kept, ["a"]);
}

/// A fallback wrote alone, and one owner is down. The fallback must keep its replica until that owner has it, since the
/// others may be down when it returns.
#[test]
fn a_stray_copy_stays_until_every_owner_has_it() {
    let kept = outcome(4, |nodes| async move {
        let (outsider, owners) = (nodes.outsiders_of(position())[0], nodes.owners_of(position()));
        let [first, second, last] = owners[..] else { unreachable!("three own the key") };
        nodes.isolate(outsider);
        nodes.control().sleep(GIVEN_UP).await;
        put(&nodes.client(outsider).await, "a", None).await.unwrap();
        nodes.kill(last);
        nodes.heal();
        nodes.control().sleep(Duration::from_secs(30)).await;
        assert_eq!(alone_texts(&nodes, first).await, ["a"]);
        nodes.kill(first);
        nodes.kill(second);
        nodes.start(last);
        nodes.client(last).await;
        nodes.control().sleep(Duration::from_secs(30)).await;
        alone_texts(&nodes, last).await
    });
    assert_eq!(kept, ["a"]);
}

/// The only copy of an acknowledged write is large and slow to come; its digest comes at once, and disagrees.
#[test]
fn a_read_waits_for_an_item_that_is_known_to_differ() {
    let kept = outcome(3, |nodes| async move {
        let all = GetOptions { r: Some(Need::All), pr: Some(Need::All), ..GetOptions::default() };
        put(&nodes.client(0).await, "a", None).await.unwrap();
        nodes.come_to_rest().await;
        // A connection that is made over the narrow link would come too late.
        for node in nodes.nodes() {
            nodes.client(node).await.get(&bucket(), b"k", all.clone()).await.unwrap();
        }
        let narrow = Link { bandwidth: Some(200_000), ..Link::default() };
        for other in [0, 2] {
            nodes.control().net().set_link(1, other, narrow.clone());
        }
        let one = Some(Need::Count(1));
        let one = PutOptions { w: one, dw: one, ..PutOptions::default() };
        let content = Content::text("b".repeat(1 << 20));
        nodes.client(1).await.put(&bucket(), Some(b"k"), content, one).await.unwrap();
        let client = nodes.client(0).await;
        // A connection that is lost comes back slowly, over the narrow link.
        let mut read = client.get(&bucket(), b"k", all.clone()).await;
        while read.is_err() {
            nodes.control().sleep(Duration::from_millis(100)).await;
            read = client.get(&bucket(), b"k", all.clone()).await;
        }
        let read = read.unwrap();
        texts(read.as_ref()).into_iter().map(|text| text[..1].to_owned()).collect()
    });
    assert_eq!(kept, ["a", "b"]);
}

/// The first coordinator writes and can't say so; the second has another's write by then, and refuses.
#[test]
fn a_refusal_after_a_coordinator_was_lost_does_not_say_that_nothing_was_done() {
    with_nodes(52, 4, |nodes| async move {
        let [first, second, ..] = nodes.owners_of(position())[..] else { unreachable!("three own the key") };
        let edge = nodes.outsiders_of(position())[0];
        // By then all nodes are connected.
        nodes.control().sleep(GIVEN_UP).await;
        for other in nodes.nodes().into_iter().filter(|other| *other != first) {
            nodes.control().net().cut(first, other);
        }
        let (asking, writing) = (nodes.client(edge).await, nodes.client(second).await);
        let put_if_absent = async {
            let absent = PutOptions { condition: Condition::Absent, ..PutOptions::default() };
            asking.put(&bucket(), Some(b"k"), Content::text("a"), absent).await
        };
        let meanwhile = async {
            // The condition holds when it is tried first.
            nodes.control().sleep(Duration::from_millis(100)).await;
            put(&writing, "b", None).await.unwrap();
        };
        let (told, ()) = futures_util::future::join(put_if_absent, meanwhile).await;
        assert_eq!(told, Err(PutError::Request(RequestError::Unknown)));
        nodes.heal();
        nodes.come_to_rest().await;
        assert_eq!(all_texts(&nodes).await, ["a", "b"], "the first did write");
    });
}
