//! The search API over both protocols, and its permissions, in a simulated cluster.

use super::{TestNode, in_a_cluster, in_a_cluster_with};
use crate::{NodeServices, Principal, pbc::PbService as _};
use futures_util::StreamExt as _;
use metrics::NoopRecorder;
use rondel_access::{Month, Permission, Target};
use rondel_core::testing::TestCluster;
use rondel_kv::{Client, PropsChange};
use rondel_mapreduce::{MapReduce, Scripts};
use rondel_proto::riak::{RiakError, messages::*};
use rondel_search::{Config, Search};
use serde_json::{Value, json};
use std::{pin::pin, sync::Arc, time::Duration};

const FORM: &str = "Content-Type: application/x-www-form-urlencoded";
const ATTACH: &str = r#"{"props":{"search_index":"people"}}"#;

pub(super) async fn with_search(cluster: &TestCluster, services: &mut NodeServices) {
    for number in cluster.nodes() {
        let node = cluster.node(number).await;
        let search = Search::start(&node, Config { recorder: Arc::new(NoopRecorder), disk_reserve_bytes: 0 });
        let scripts = Scripts::new(node.env(), None, 1, &NoopRecorder);
        let engine = MapReduce::new(&node, Client::new(&node, rondel_kv::Config::default()), scripts);
        if number == 0 {
            services.map_reduce = Some(Arc::new(engine.with_search(search.clone())));
            services.search = Some(search);
        }
    }
}

impl TestNode {
    /// Indexes three objects of the bucket `users` in the index `people`.
    async fn index_people(&self) {
        self.expect(("PUT", "/search/index/people", "", ""), 204, "").await;
        self.expect(("PUT", "/buckets/users/props", "", ATTACH), 204, "").await;
        for (name, age) in [("ann", 30), ("bob", 20), ("cy", 10)] {
            let person = json!({ "name_s": name, "age_i": age, "tags_ss": ["a", "b"] }).to_string();
            self.expect(("PUT", &format!("/buckets/users/keys/{name}"), "", &person), 204, "").await;
        }
        // Until every owner has built the index.
        self.node.env().sleep(Duration::from_secs(30)).await;
    }

    async fn solr(&self, form: &str) -> Value {
        let answer = self.expect(("POST", "/search/query/people", FORM, form), 200, "").await;
        serde_json::from_str(answer.split_once("\r\n\r\n").unwrap().1).unwrap()
    }

    async fn grant_guests(&self, permission: Permission, kind: &str, bucket: &str) {
        let on = Target::of(kind, Some(bucket)).unwrap();
        self.access.grant(&[permission], &on, &["guest".to_owned()]).await.unwrap();
    }

    /// Runs a job that returns the matches of a search, and returns them as sorted text.
    async fn job(&self, query: &str) -> Result<Vec<String>, RiakError> {
        let job = json!({ "inputs": { "index": "people", "query": query }, "query": [] }).to_string();
        let request = RpbMapRedReq { request: job.into(), content_type: "application/json".into() };
        let (pb, who, mut keys) = (self.pb(), Principal::default(), Vec::new());
        let mut frames = pin!(pb.map_reduce(&who, request));
        while let Some(frame) = frames.next().await {
            let values: Vec<Value> = serde_json::from_slice(&frame?.response.unwrap()).unwrap();
            keys.extend(values.iter().map(Value::to_string));
        }
        keys.sort();
        Ok(keys)
    }
}

fn query(q: &'static str) -> RpbSearchQueryReq {
    RpbSearchQueryReq { index: "people".into(), q: q.into(), ..RpbSearchQueryReq::default() }
}

#[test]
fn both_protocols_and_a_job_find_the_same_objects() {
    in_a_cluster_with(with_search, async |served| {
        served.index_people().await;
        let found = served.solr("q=age_i:[15+TO+*]&sort=age_i+asc&fl=name_s,tags_ss&rows=1").await;
        let response = &found["response"];
        assert_eq!((&response["numFound"], &response["numFoundExact"]), (&json!(2), &json!(true)));
        assert_eq!(response["docs"], json!([{ "name_s": "bob", "tags_ss": ["a", "b"] }]));
        served
            .expect(("GET", "/solr/people/select?q=name_s:cy&wt=json", "", ""), 200, r#""_yz_rk":"cy""#)
            .await;

        let request = RpbSearchQueryReq {
            fl: vec!["age_i tags_ss".into()],
            filter: Some("age_i:30".into()),
            ..query("*:*")
        };
        let found = served.pb().search(&Principal::default(), request).await.unwrap();
        let pair =
            |key: &'static str, value: &'static str| RpbPair { key: key.into(), value: Some(value.into()) };
        let fields = vec![pair("age_i", "30"), pair("tags_ss", "a"), pair("tags_ss", "b")];
        assert_eq!((found.num_found, found.docs), (Some(1), vec![RpbSearchDoc { fields }]));

        assert_eq!(
            served.job("age_i:[15 TO *]").await.unwrap(),
            [r#"["users","ann"]"#, r#"["users","bob"]"#]
        );

        let lines = served.guard.usage_of(Month::at(served.node.env().unix_ms()).0).await.unwrap();
        let index = Target::of("index", Some("people")).unwrap();
        let usage = lines.iter().find(|line| line.on == index).unwrap().asked;
        // The job counts once more for each of its two keys.
        assert!(usage.requests == 5 + 2 && usage.bytes_out > 0, "{usage:?}");
    });
}

#[test]
fn a_cursor_visits_each_document_once() {
    in_a_cluster_with(with_search, async |served| {
        served.index_people().await;
        let (mut cursor, mut names) = ("*".to_owned(), Vec::new());
        for _ in 0..3 {
            let mark = rondel_proto::riak::http::encoded(cursor.as_bytes());
            let page = served.solr(&format!("q=*:*&sort=age_i+desc&rows=2&cursorMark={mark}")).await;
            let documents = page["response"]["docs"].as_array().unwrap();
            names.extend(documents.iter().map(|document| document["name_s"].clone()));
            assert_eq!(page["nextCursorMark"] == cursor, documents.is_empty(), "{page}");
            cursor = page["nextCursorMark"].as_str().unwrap().to_owned();
        }
        assert_eq!(names, ["ann", "bob", "cy"]);
    });
}

#[test]
fn responses_have_solrs_sections_for_facets_statistics_and_highlights() {
    in_a_cluster_with(with_search, async |served| {
        served.index_people().await;
        served
            .expect(("PUT", "/buckets/users/keys/di", "", r#"{"bio_en":"<i>Brews</i> beer"}"#), 204, "")
            .await;

        let facets =
            "facet=on&facet.field=tags_ss&f.tags_ss.facet.limit=1&facet.missing=on&facet.query=age_i:10";
        let range = "facet.range=age_i&facet.range.start=0&facet.range.end=30&facet.range.gap=20";
        let found = served
            .solr(&format!("q=*:*&{facets}&{range}&stats=on&stats.field=age_i&stats.field=aeg_i"))
            .await;
        let counts = &found["facet_counts"];
        assert_eq!(counts["facet_fields"], json!({ "tags_ss": ["a", 3, null, 1] }));
        assert_eq!(counts["facet_queries"], json!({ "age_i:10": 1 }));
        assert_eq!(
            counts["facet_ranges"]["age_i"],
            json!({ "counts": ["0", 1, "20", 2], "gap": 20, "start": 0, "end": 40 })
        );
        assert_eq!(found["stats"]["stats_fields"]["age_i"]["sum"], 60);
        assert_eq!(found["responseHeader"]["facetsExact"], true);
        assert_eq!(
            found["responseHeader"]["warnings"],
            json!(["no document of the index has the field `aeg_i`"])
        );

        let found = served.solr("q=brews&defType=edismax&qf=bio_en^2+name_s&hl=true").await;
        let id = found["response"]["docs"][0]["_yz_id"].as_str().unwrap();
        assert_eq!(
            found["highlighting"],
            json!({ id: { "bio_en": ["&lt;i&gt;<em>Brews</em>&lt;/i&gt; beer"] } })
        );
    });
}

#[test]
fn a_cursor_keeps_its_scores_and_its_time_while_other_objects_are_written() {
    in_a_cluster_with(with_search, async |served| {
        served.index_people().await;
        let put = async |key: &str, json: &str| {
            served.expect(("PUT", &format!("/buckets/users/keys/{key}"), "", json), 204, "").await;
        };
        for key in ["x", "y", "z"] {
            put(key, r#"{"bio_en":"beer","seen_dt":"1970-01-02"}"#).await;
        }

        let mut cursor = "*&NOW=0".to_owned();
        for key in ["x", "y", "z"] {
            let page =
                served.solr(&format!("q=bio_en:beer&fq=seen_dt:[NOW+TO+*]&rows=1&cursorMark={cursor}")).await;
            assert_eq!(page["response"]["docs"][0]["_yz_rk"], key, "{page}");
            cursor = page["nextCursorMark"].as_str().unwrap().to_owned();
            put(&format!("after-{key}"), r#"{"bio_en":"wine"}"#).await;
        }
    });
}

#[test]
fn errors_have_a_status_and_name_their_cause() {
    in_a_cluster_with(with_search, async |served| {
        served.expect(("PUT", "/buckets/users/props", "", ATTACH), 400, "no search index `people`").await;
        served.index_people().await;
        for (request, status, part) in [
            (("GET", "/search/query/none?q=a", "", ""), 404, r#""msg":"there is no search index `none`""#),
            (("GET", "/search/query/people?q=name_s:(a", "", ""), 400, r#""code":400"#),
            (("GET", "/search/query/people?q=*:*&group=true", "", ""), 400, "group is not supported"),
            (("POST", "/search/query/people", "", r#"{"query":"a"}"#), 415, "x-www-form-urlencoded"),
            (("DELETE", "/search/query/people", "", ""), 405, "GET, HEAD, POST"),
            (("DELETE", "/search/index/people", "", ""), 409, "`default/users`"),
            (("PUT", "/search/index/people", "", r#"{"schema":"_auto"}"#), 409, "exists with the schema"),
            (("PUT", "/search/index/other", "", r#"{"schema":"none"}"#), 400, "no search schema `none`"),
            (("PUT", "/search/index/other", "", r#"{"shema":"_auto"}"#), 400, "unknown field `shema`"),
            (("PUT", "/search/index/other", "", r#"{"n_val":259}"#), 400, "1 to 16"),
            (("PUT", "/search/index/a%2Fb", "", ""), 400, "can't be the name"),
            (("PUT", "/search/schema/bad", "", "<derp nope"), 400, "the schema is invalid"),
            (("GET", "/search/schema/bad", "", ""), 404, "no search schema"),
        ] {
            served.expect(request, status, part).await;
        }
        let (pb, who) = (served.pb(), Principal::default());
        let error = async |request| pb.search(&who, request).await.unwrap_err().to_string();
        assert_eq!(
            error(RpbSearchQueryReq { index: "none".into(), ..query("a") }).await,
            r#"No index <<"none">> found."#
        );
        let presorted = error(RpbSearchQueryReq { presort: Some("key".into()), ..query("a") }).await;
        assert!(presorted.starts_with("search_refused: presort"), "{presorted}");
        let missing = pb.search_indexes(&who, RpbYokozunaIndexGetReq { name: Some("none".into()) }).await;
        assert_eq!(missing.unwrap_err().to_string(), "notfound");
        let props = pb.bucket_props(&who, RpbGetBucketReq { bucket: "users".into(), r#type: None }).await;
        assert_eq!(props.unwrap().search_index.unwrap(), "people");
    });
}

#[test]
fn a_node_without_search_refuses_it() {
    in_a_cluster(async |served| {
        served.expect(("PUT", "/search/index/people", "", ""), 403, "not enabled").await;
        served.expect(("PUT", "/buckets/users/props", "", ATTACH), 400, "this node has no search").await;
    });
}

#[test]
fn permissive_mode_does_not_let_guests_search_or_administer() {
    in_a_cluster_with(with_search, async |served| {
        served.index_people().await;
        served.access.enable(false).await.unwrap();
        let (pb, who) = (served.pb(), Principal::default());
        let create = |name: &'static str| RpbYokozunaIndexPutReq {
            index: RpbYokozunaIndex { name: name.into(), schema: None, n_val: None },
            timeout: None,
        };
        let search = async || pb.search(&who, query("*:*")).await.map(|found| found.num_found);
        assert!(search().await.is_err());
        assert!(pb.create_search_index(&who, create("mine")).await.is_err());

        served.grant_guests(Permission::SearchQuery, "index", "other").await;
        served.grant_guests(Permission::SearchAdmin, "index", "mine").await;
        served.grant_guests(Permission::MapReduce, "index", "people").await;
        served.grant_guests(Permission::MapReduce, "default", "other").await;
        assert!(search().await.is_err() && served.job("name_s:none").await.is_err());
        pb.create_search_index(&who, create("mine")).await.unwrap();
        assert!(pb.search_indexes(&who, RpbYokozunaIndexGetReq { name: None }).await.is_err());

        served.grant_guests(Permission::SearchQuery, "index", "people").await;
        assert_eq!(search().await.unwrap(), Some(3));
        assert_eq!(served.job("name_s:none").await.unwrap(), [""; 0]);
        assert!(served.job("*:*").await.is_err());
        served.grant_guests(Permission::MapReduce, "default", "users").await;
        assert_eq!(served.job("*:*").await.unwrap().len(), 3);
    });
}

#[test]
fn attaching_needs_the_index_and_the_right_to_read_the_bucket_also_through_a_reset() {
    in_a_cluster_with(with_search, async |served| {
        served.create_maps().await;
        served.expect(("PUT", "/search/index/people", "", ""), 204, "").await;
        let of_type = PropsChange::from_json(&serde_json::from_str(ATTACH).unwrap()).unwrap();
        served.client.set_type_props(b"maps", &of_type).await.unwrap();
        let (pb, who) = (served.pb(), Principal::default());
        let set = async |bucket: &'static str, index: &'static str| {
            let props = RpbBucketProps { search_index: Some(index.into()), ..RpbBucketProps::default() };
            pb.set_bucket_props(
                &who,
                RpbSetBucketReq { bucket: bucket.into(), props, r#type: Some("maps".into()) },
            )
            .await
        };
        let attempts = async |bucket: &'static str| {
            set(bucket, "_dont_index_").await.unwrap();
            let reset = RpbResetBucketReq { bucket: bucket.into(), r#type: Some("maps".into()) };
            [pb.reset_bucket_props(&who, reset).await.is_ok(), set(bucket, "people").await.is_ok()]
        };
        for bucket in ["open", "secret"] {
            served.grant_guests(Permission::SetBucket, "maps", bucket).await;
        }
        served.grant_guests(Permission::Get, "maps", "open").await;
        served.access.enable(true).await.unwrap();
        assert_eq!(attempts("open").await, [false; 2]);
        served.grant_guests(Permission::SearchAdmin, "index", "people").await;
        assert_eq!((attempts("open").await, attempts("secret").await), ([true; 2], [false; 2]));
    });
}
