//! What searches return: ranks, pages, siblings, expired values and CRDTs.

use super::*;
use futures_util::TryStreamExt as _;
use rondel_dt::{Change, Key, MapChange, UpdateOptions};

/// Stores books whose words have different frequencies.
async fn store_books(node: &Node) {
    let mut rng = fastrand::Rng::with_seed(1);
    for number in 0..60 {
        let words: Vec<String> =
            (0..rng.usize(1..20)).map(|_| format!("w{}", rng.u8(..4) * rng.u8(..4))).collect();
        node.put(BOOKS, &format!("b{number:02}"), json!({ "body_t": words.join(" "), "year_i": number % 7 }))
            .await;
    }
}

#[test]
fn ranks_and_scores_do_not_depend_on_the_cluster() {
    let ranked = |count| {
        simulate(0, count, async |_, nodes| {
            store_books(&nodes[0]).await;
            nodes[0].search.query(&request("body_t:(w1 w6 w9)")).await.unwrap()
        })
    };
    let alone = ranked(1);
    assert!(alone.found > 30 && alone.is_exact, "{alone:?}");
    assert_ne!(alone.documents.first().unwrap()[1], alone.documents.last().unwrap()[1]);
    assert_eq!(ranked(5), alone);
}

#[test]
fn pages_cover_all_hits_once_also_while_a_node_is_down() {
    simulate(0, 4, async |cluster, nodes| {
        store_books(&nodes[0]).await;
        let mut all = request("body_t:w0");
        all.text.sort = Some("year_i desc".into());
        let expected = keys_of(&nodes[0].search.query(&all).await.unwrap());
        assert!(expected.len() > 40);
        for is_down in [false, true] {
            if is_down {
                cluster.kill(3);
            }
            let (mut by_start, mut by_cursor, mut cursor) = (Vec::new(), Vec::new(), Some("*".to_owned()));
            for (page, start) in (0..70).step_by(7).enumerate() {
                let search = &nodes[page % 3].search;
                let response = search.query(&Request { start, rows: 7, ..all.clone() }).await.unwrap();
                assert_eq!(response.found, expected.len() as u64);
                assert!(response.is_exact || is_down);
                by_start.extend(keys_of(&response));
                let response = search.query(&Request { cursor, rows: 7, ..all.clone() }).await.unwrap();
                by_cursor.extend(keys_of(&response));
                cursor = response.next_cursor;
            }
            assert_eq!((&by_start, &by_cursor), (&expected, &expected));
            let keys = nodes[0].search.keys(INDEX.into(), all.text.clone()).try_concat().await.unwrap();
            assert_eq!(keys.len(), expected.len());
        }
    });
}

#[test]
fn a_replica_that_missed_writes_causes_no_wrong_hit() {
    simulate(0, 3, async |cluster, nodes| {
        for key in ["changed", "deleted"] {
            nodes[0].put(BOOKS, key, json!({ "state_s": "old" })).await;
        }
        cluster.control().sleep(QUIET).await;
        cluster.isolate(2);
        cluster.control().sleep(Duration::from_secs(10)).await;
        nodes[0].put(BOOKS, "changed", json!({ "state_s": "new" })).await;
        nodes[0].client.delete(&bucket(BOOKS), b"deleted", DeleteOptions::default()).await.unwrap();
        let alone = nodes[2].search.query(&request("state_s:old")).await;
        assert!(matches!(alone, Err(Error::Unavailable(_))), "{alone:?}");
        cluster.heal();
        let mut attempts = 0..1_000;
        let first = loop {
            match nodes[2].search.query(&request("state_s:old")).await {
                Ok(response) => break response,
                Err(error) => assert!(attempts.next().is_some(), "{error}"),
            }
            cluster.control().sleep(Duration::from_millis(10)).await;
        };
        assert_eq!((keys_of(&first), first.found), (Vec::new(), 0));
        assert_eq!(nodes[2].find("state_s:new").await, ["changed"]);
    });
}

#[test]
fn a_search_without_enough_owners_fails_unless_it_is_tolerant() {
    simulate(0, 5, async |cluster, nodes| {
        store_books(&nodes[0]).await;
        cluster.control().sleep(QUIET).await;
        cluster.kill(3);
        cluster.kill(4);
        let error = nodes[0].search.query(&request("*:*")).await.unwrap_err();
        assert!(matches!(&error, Error::Unavailable(why) if why.contains("partition")), "{error}");
        let partial = nodes[0].search.query(&Request { is_tolerant: true, ..request("*:*") }).await.unwrap();
        assert!(partial.is_partial && !partial.is_exact && (1..60).contains(&partial.found), "{partial:?}");
    });
}

#[test]
fn siblings_are_documents_and_expired_values_are_not() {
    simulate(0, 3, async |cluster, nodes| {
        let node = &nodes[0];
        node.set_props(BOOKS, json!({ "allow_mult": true })).await;
        node.put(BOOKS, "twice", json!({ "by_s": "ada" })).await;
        node.put(BOOKS, "twice", json!({ "by_s": "bob" })).await;
        let options = PutOptions { ttl: Some(Duration::from_secs(20)), ..PutOptions::default() };
        node.client
            .put(&bucket(BOOKS), Some(b"brief"), json_content(&json!({ "by_s": "cy" })), options)
            .await
            .unwrap();
        assert_eq!(node.find("by_s:*").await, ["brief", "twice", "twice"]);
        cluster.control().sleep(Duration::from_secs(21)).await;
        assert_eq!(node.find("by_s:*").await, ["twice", "twice"]);
        // A get now shows only the newest sibling, and so does a search.
        node.set_props(BOOKS, json!({ "allow_mult": false })).await;
        assert_eq!((node.find("by_s:ada").await.len(), node.find("by_s:bob").await.len()), (0, 1));
    });
}

#[test]
fn objects_and_crdts_share_an_index() {
    simulate(0, 3, async |_, nodes| {
        let node = &nodes[0];
        let props = PropsChange::from_json(&json!({ "datatype": "map", "search_index": INDEX })).unwrap();
        node.buckets.create_type(b"maps", &props).await.unwrap();
        node.buckets.activate_type(b"maps").await.unwrap();
        let address =
            MapChange { update: vec![("city".into(), Change::Register("Ghent".into()))], ..MapChange::new() };
        let update = vec![("address".into(), Change::Map(address)), ("visits".into(), Change::Counter(3))];
        let (key, change) = (
            Key::new("maps", "people", "ada").unwrap(),
            Change::Map(MapChange { update, ..MapChange::new() }),
        );
        let crdts = rondel_dt::Client::new(&node.cluster, rondel_dt::Config::default());
        crdts.update(&key, &change, UpdateOptions::default()).await.unwrap();
        node.put(BOOKS, "atlas", json!({ "title_s": "Atlas" })).await;
        assert_eq!(node.find("address_map.city_register:Ghent AND visits_counter:[2 TO 3]").await, ["ada"]);
        assert_eq!(node.find("*:*").await, ["ada", "atlas"]);
    });
}

#[test]
fn bad_requests_name_their_cause() {
    simulate(0, 1, async |_, nodes| {
        let refusal = async |request: Request| nodes[0].search.query(&request).await.unwrap_err().to_string();
        assert!(
            refusal(Request { index: "none".into(), ..request("*:*") })
                .await
                .contains("no search index `none`")
        );
        assert!(refusal(Request { start: 1, ..request("*:*") }).await.contains("at most 10000"));
        assert!(
            refusal(Request { cursor: Some("x".into()), ..request("*:*") }).await.contains("nextCursorMark")
        );
        assert!(matches!(nodes[0].search.query(&request("title_s:(")).await, Err(Error::Invalid(_))));
    });
}
