//! Secondary index queries stay correct across updates and node failures.

use crate::kv::{
    harness::{all, bucket, with_nodes},
    lost_files::stop,
};
use bytes::Bytes;
use futures_util::future::join_all;
use rondel_core::{
    request::{IndexPage, IndexQuery},
    testing::{Link, Spoil},
};
use rondel_kv::{
    BUCKET_INDEX, Bucket, Client, Content, DeleteOptions, GetOptions, Indexed, KEY_INDEX, ListOptions,
    Matches, PutOptions, QueryError, QueryOptions, RequestError, Terms,
};
use std::{
    path::Path,
    sync::atomic::{AtomicUsize, Ordering},
    time::Duration,
};

async fn write(client: &Client, key: &str, indexes: &[(&str, &str)]) {
    let pair = |(field, term): &(&str, &str)| (field.as_bytes().to_vec(), Some(term.as_bytes().to_vec()));
    let content = Content { indexes: indexes.iter().map(pair).collect(), ..Content::text(key) };
    let read = client.get(&bucket(), key.as_bytes(), GetOptions::default()).await.unwrap();
    let context = read.map(|read| read.context).unwrap_or_default();
    let options = PutOptions { context, ..PutOptions::default() };
    client.put(&bucket(), Some(key.as_bytes()), content, options).await.unwrap();
}

fn between(from: &'static str, to: &'static str) -> Terms {
    Terms::Between(Bytes::from_static(from.as_bytes()), Bytes::from_static(to.as_bytes()))
}

fn text(Matches { matches, .. }: &Matches) -> String {
    let utf8 = |bytes: &Bytes| String::from_utf8(bytes.to_vec()).unwrap();
    let each = matches.iter().map(|found| format!("{}:{}", utf8(&found.term), utf8(&found.key)));
    each.collect::<Vec<_>>().join(" ")
}

async fn find(client: &Client, index: &[u8], terms: Terms) -> String {
    text(&client.query(&bucket(), index, &terms, QueryOptions::default()).await.unwrap())
}

#[test]
fn objects_are_found_under_their_terms_by_their_keys_and_in_pages() {
    with_nodes(51, 3, |nodes| async move {
        let client = nodes.client(0).await;
        write(&client, "ada", &[("born_int", "1815"), ("City_bin", "London")]).await;
        write(&client, "alan", &[("born_int", "1912"), ("city_bin", "London"), ("city_bin", "Wilmslow")])
            .await;
        write(&client, "kurt", &[("born_int", "1906"), ("city_bin", "Brno")]).await;
        write(&client, "zeno", &[("born_int", "-490")]).await;
        let other = Bucket::new("other").unwrap();
        client.put(&other, Some(b"x"), Content::text("x"), PutOptions::default()).await.unwrap();

        let client = nodes.client(1).await;
        assert_eq!(find(&client, b"born_int", between("-500", "1906")).await, "-490:zeno 1815:ada 1906:kurt");
        let london = Terms::Is(Bytes::from_static(b"London"));
        assert_eq!(find(&client, b"CITY_bin", london.clone()).await, "London:ada London:alan");
        assert_eq!(find(&client, KEY_INDEX, between("al", "kurt")).await, "alan:alan kurt:kurt");
        let all = find(&client, BUCKET_INDEX, Terms::Is(Bytes::new())).await;
        assert_eq!(all, "ada:ada alan:alan kurt:kurt zeno:zeno");

        let mut options = QueryOptions { limit: Some(3), ..QueryOptions::default() };
        let page = client.keys_from(&bucket(), b"ad", options.clone()).await.unwrap();
        assert_eq!(text(&page), "ada:ada alan:alan kurt:kurt");
        let page = client.keys_from(&bucket(), b"kurt\0", options.clone()).await.unwrap();
        assert_eq!((text(&page), page.continuation), ("zeno:zeno".to_owned(), None));
        let page = client.query(&bucket(), b"city_bin", &between("A", "Z"), options.clone()).await.unwrap();
        assert_eq!(text(&page), "Brno:kurt London:ada London:alan");
        options.continuation = page.continuation;
        let page = client.query(&bucket(), b"city_bin", &between("A", "Z"), options).await.unwrap();
        assert_eq!((text(&page), page.continuation), ("Wilmslow:alan".to_owned(), None));
        let pattern = QueryOptions { pattern: Some("^.o".into()), ..QueryOptions::default() };
        let page = client.query(&bucket(), b"city_bin", &between("A", "Z"), pattern.clone()).await.unwrap();
        assert_eq!(text(&page), "London:ada London:alan");

        // What moves on leaves its term, and what is deleted is found no more.
        write(&client, "ada", &[("born_int", "1815")]).await;
        client.delete(&bucket(), b"alan", DeleteOptions::default()).await.unwrap();
        assert_eq!(find(&client, b"city_bin", london).await, "");
        assert_eq!(find(&client, KEY_INDEX, between("a", "b")).await, "ada:ada");

        let refused = |terms, index: &'static [u8], options| {
            let client = client.clone();
            async move { client.query(&bucket(), index, &terms, options).await.unwrap_err() }
        };
        let none = QueryOptions::default;
        assert!(matches!(refused(between("a", "b"), b"born_int", none()).await, QueryError::NoInteger(_)));
        assert!(matches!(refused(between("a", "b"), b"born", none()).await, QueryError::Field(_)));
        assert!(matches!(refused(between("1", "2"), b"born_int", pattern).await, QueryError::Pattern(_)));
        let bad = QueryOptions { continuation: Some(Bytes::from_static(b"x")), ..none() };
        assert!(matches!(refused(between("a", "b"), b"city_bin", bad).await, QueryError::Continuation));
        let content =
            Content { indexes: vec![(b"born_int".to_vec(), Some(b"soon".to_vec()))], ..Content::text("x") };
        let refused = client.put(&bucket(), Some(b"x"), content, PutOptions::default()).await.unwrap_err();
        assert!(refused.to_string().contains("takes integers"), "{refused}");
    });
}

/// The entries of a client, which counts how often it is asked, and gives so many pages before it falls silent.
struct Counted {
    client: Client,
    asked: AtomicUsize,
    pages_max: usize,
    entries_max: usize,
}

impl Indexed for Counted {
    async fn page(&self, query: &IndexQuery) -> Result<IndexPage, RequestError> {
        if self.asked.fetch_add(1, Ordering::Relaxed) >= self.pages_max {
            std::future::pending::<()>().await;
        }
        self.client.page(&IndexQuery { limit: query.limit.min(self.entries_max), ..query.clone() }).await
    }
}

#[test]
fn a_few_matches_among_many_terms_take_few_questions_and_what_is_found_in_time_is_given() {
    with_nodes(55, 3, |nodes| async move {
        let client = nodes.client(0).await;
        for number in 100..300 {
            let city = if number % 10 == 5 { "x" } else { "y" };
            write(&client, &format!("k{number}"), &[("city_bin", &format!("{number}{city}"))]).await;
        }
        let counted = |pages_max, entries_max| Counted {
            client: client.clone(),
            asked: AtomicUsize::new(0),
            pages_max,
            entries_max,
        };
        let options = QueryOptions { limit: Some(19), pattern: Some("x$".into()), ..QueryOptions::default() };
        let all = between("1", "3");
        let patient = counted(usize::MAX, usize::MAX);
        let page = client.query_in(&patient, &bucket(), b"city_bin", &all, options.clone()).await.unwrap();
        assert_eq!((page.matches.len(), patient.asked.into_inner()), (19, 1));
        let rest = QueryOptions { continuation: page.continuation, ..options.clone() };
        let page = client.query(&bucket(), b"city_bin", &all, rest).await.unwrap();
        assert_eq!((text(&page), page.continuation), ("295x:k295".to_owned(), None));

        let slow = counted(3, 30);
        let page = client.query_in(&slow, &bucket(), b"city_bin", &all, options.clone()).await.unwrap();
        assert_eq!(page.matches.len(), 9, "the time was over");
        let rest = QueryOptions { continuation: page.continuation, ..options.clone() };
        let page = client.query(&bucket(), b"city_bin", &all, rest).await.unwrap();
        assert_eq!((page.matches.len(), &page.matches[0].key[..]), (11, &b"k195"[..]));
        let silent = client.query_in(&counted(0, 30), &bucket(), b"city_bin", &all, options).await;
        assert!(matches!(silent, Err(QueryError::Request(RequestError::Timeout { .. }))), "{silent:?}");
    });
}

#[test]
fn all_siblings_count_and_what_has_expired_does_not() {
    with_nodes(52, 3, |nodes| async move {
        let client = nodes.client(0).await;
        for city in ["Oslo", "Rome"] {
            let indexes = vec![(b"city_bin".to_vec(), Some(city.as_bytes().to_vec()))];
            let content = Content { indexes, ..Content::text(city) };
            client.put(&bucket(), Some(b"both"), content, PutOptions::default()).await.unwrap();
        }
        assert_eq!(find(&client, b"city_bin", between("A", "Z")).await, "Oslo:both Rome:both");
        let brief = PutOptions { ttl: Some(Duration::from_secs(5)), ..PutOptions::default() };
        client.put(&bucket(), Some(b"brief"), Content::text("x"), brief).await.unwrap();
        assert_eq!(find(&client, KEY_INDEX, between("a", "z")).await, "both:both brief:brief");
        nodes.control().sleep(Duration::from_secs(6)).await;
        assert_eq!(find(&client, KEY_INDEX, between("a", "z")).await, "both:both");
    });
}

#[test]
fn what_is_acknowledged_is_found_though_an_owner_has_not_heard_of_it_yet() {
    with_nodes(53, 3, |nodes| async move {
        let client = nodes.client(0).await;
        let late = Duration::from_millis(40);
        let slow = Link { latency_min: late, latency_max: late, ..Link::perfect() };
        nodes.control().net().set_link(0, 1, slow);
        let all = || Terms::Is(Bytes::new());
        let (mut keys, other) = (Vec::new(), nodes.client(2).await);
        for number in 10..30 {
            let key = format!("k{number}");
            write(&client, &key, &[]).await;
            keys.push(format!("{key}:{key}"));
            assert_eq!(find(&other, BUCKET_INDEX, all()).await, keys.join(" "));
        }
        while let Some(last) = keys.pop() {
            let (key, _) = last.split_once(':').unwrap();
            client.delete(&bucket(), key.as_bytes(), DeleteOptions::default()).await.unwrap();
            assert_eq!(find(&other, BUCKET_INDEX, all()).await, keys.join(" "));
        }
    });
}

/// The log is lost, and with it the items of rows whose index entries are in the data files. The rebuilt rows replace
/// unreadable ones, whose entries are unknown.
#[test]
fn entries_whose_items_were_lost_are_not_found_once_newer_ones_have_come_back() {
    with_nodes(54, 3, |nodes| async move {
        let keys: Vec<String> = (10..40).map(|number| format!("k{number}")).collect();
        let client = nodes.client(1).await;
        for key in &keys {
            write(&client, key, &[("city_bin", "Oslo")]).await;
        }
        nodes.come_to_rest().await;
        stop(&nodes, 0).await;
        for key in &keys {
            write(&client, key, &[("city_bin", "Rome")]).await;
        }
        let is_of_the_log = |path: &Path| path.parent().is_some_and(|parent| parent.ends_with("store/log"));
        assert!(!nodes.control().disk(0).spoil(Spoil::Remove, is_of_the_log).is_empty());
        nodes.start(0);
        let client = nodes.client(0).await;
        let (all, mut answered) = (Terms::Between(Bytes::new(), Bytes::from_static(b"Z")), 0);
        for _ in 0..200 {
            nodes.control().sleep(Duration::from_millis(100)).await;
            // Until the others have brought enough, it says that it can't tell.
            if let Ok(found) = client.query(&bucket(), b"city_bin", &all, QueryOptions::default()).await {
                answered += 1;
                assert!(!text(&found).contains("Oslo"), "{}", text(&found));
            }
        }
        assert!(answered > 0);
        assert_eq!(
            text(&client.query(&bucket(), b"city_bin", &all, QueryOptions::default()).await.unwrap())
                .split(' ')
                .count(),
            keys.len()
        );
    });
}

/// A node restarts immediately, and no hint records the writes that it had not yet delivered to an owner.
#[test]
fn a_listing_has_what_was_on_its_way_when_its_coordinator_was_restarted() {
    with_nodes(227, 3, |nodes| async move {
        let (net, written) = (nodes.control().net(), 0..60);
        nodes.come_to_rest().await;
        nodes.control().sleep(Duration::from_secs(20)).await;
        let client = nodes.client(0).await;
        net.cut(0, 2);
        net.cut(2, 0);
        join_all(written.clone().map(|key| put_text(&client, key))).await;
        nodes.kill(0);
        net.heal();
        nodes.start(0);
        nodes.client(0).await;
        let keys = written.map(|key| format!("{key:02}").into_bytes()).collect::<Vec<_>>();
        for node in [1, 2, 0] {
            let listed = all(nodes.client(node).await.list_keys(&bucket(), ListOptions::default())).await;
            assert_eq!(listed.unwrap(), keys, "as node {node} lists them");
        }
    });
}

async fn put_text(client: &Client, key: u32) {
    let key = format!("{key:02}");
    client.put(&bucket(), Some(key.as_bytes()), Content::text("v"), PutOptions::default()).await.unwrap();
}

#[test]
fn more_pattern_queries_than_run_at_once_all_finish() {
    with_nodes(59, 1, |nodes| async move {
        let client = nodes.client(0).await;
        for key in ["a1", "a2", "b1"] {
            write(&client, key, &[("f_bin", key)]).await;
        }
        let options = QueryOptions { pattern: Some("1$".into()), ..QueryOptions::default() };
        let (bucket, terms) = (bucket(), between("a", "z"));
        for found in
            join_all((0..100).map(|_| client.query(&bucket, b"f_bin", &terms, options.clone()))).await
        {
            assert_eq!(text(&found.unwrap()), "a1:a1 b1:b1");
        }
    });
}
