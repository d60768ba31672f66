//! The admin routes behind the console's data browser.

use crate::{
    harness::{Dev, Http, eventually, json, rondel},
    s3_client::S3,
};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};

#[test]
fn pages_list_each_name_once_and_in_order() {
    let dev = Dev::start(1);
    for key in ["b", "a 2", "a1", "a3", "gone"] {
        run(&dev, &["kv", "set", "letters", key, "x"]);
    }
    run(&dev, &["kv", "delete", "letters", "gone"]);
    run(&dev, &["kv", "set", "digits", "1", "x"]);
    let mut http = Http::connect(&dev.address("node1", "http"));
    assert_eq!(http.ask("POST", "/buckets/letters/counters/a1", &[], b"7").status, 204);
    assert_eq!(http.put("/buckets/letters/keys/%FF", &[], "x").status, 204);

    let mut admin = Http::connect(&dev.address("node1", "admin"));
    let mut names = |path: &str, field: &str| -> Vec<Value> {
        let entries = all_pages(|path| get(&mut admin, path), path, &[field]);
        entries.iter().map(|name| name["text"].clone()).collect()
    };
    assert_eq!(names("/v1/data/buckets?type=default", "buckets"), ["digits", "letters"]);
    assert_eq!(names("/v1/data/keys?bucket=letters", "keys"), ["a 2", "a1", "a3", "b", "\\xff"]);
    assert_eq!(names("/v1/data/keys?bucket=letters&prefix=a", "keys"), ["a 2", "a1", "a3"]);

    let both = get(&mut admin, "/v1/object?bucket=letters&key=a1");
    assert_eq!((&both["siblings"][0]["value"], &both["value"]), (&json!("x"), &json!(7)));
    for wrong in ["bucket=letters&limit=0", "bucket=letters&after=*", "bucket=letters&type=nope", "limit=x"] {
        assert_eq!(admin.get(&format!("/v1/data/keys?{wrong}")).status, 400, "{wrong}");
        assert_eq!(admin.get(&format!("/v1/data/range?{wrong}")).status, 400, "{wrong}");
    }

    let range = "/v1/data/range?bucket=letters&gte=a1&lt=b&reverse=true";
    let results = all_pages(|path| get(&mut admin, path), &format!("{range}&select=values"), &["results"]);
    assert_eq!(Vec::from_iter(results.iter().map(|result| result["key"]["text"].clone())), ["a3", "a1"]);
    assert_eq!(results[0]["siblings"][0]["value"], "x");
    assert_eq!(get(&mut admin, &format!("{range}&select=count"))["count"], 2);
}

#[test]
fn crdts_and_consistent_keys_show_their_values_and_replicas() {
    let dev = Dev::start(3);
    run(&dev, &["bucket-type", "create", "counters", "datatype=counter", "--activate"]);
    run(&dev, &["bucket-type", "create", "strong", "consistent=true", "--activate"]);
    run(&dev, &["dt", "counter", "add", "hits", "home", "9007199254740993"]);
    run(&dev, &["kv", "set", "seats", "1a", "ann", "--type", "strong"]);
    dev.steer("kill", "node3").ok();

    let mut admin = Http::connect(&dev.address("node1", "admin"));
    let mut look_up = |query: &str| {
        eventually("a replica that is down", || {
            let answer = admin.get(&format!("/v1/object?{query}"));
            let object = json(&answer.text());
            let copies = object["copies"].as_array()?;
            let owners = copies.iter().filter(|copy| copy["is_owner"] == true);
            let mut states: Vec<String> =
                owners.map(|copy| format!("{} {}", copy["node"], copy["state"])).collect();
            states.sort();
            (states == [r#""node1" "up""#, r#""node2" "up""#, r#""node3" "down""#]).then_some(object)
        })
    };

    let counter = look_up("type=counters&bucket=hits&key=home");
    assert_eq!((&counter["kind"], &counter["value"]), (&json!("counter"), &json!(9_007_199_254_740_993_u64)));
    let seat = look_up("type=strong&bucket=seats&key=1a");
    assert_eq!((&seat["kind"], &seat["siblings"][0]["value"]), (&json!("consistent"), &json!("ann")));
}

#[test]
fn a_user_browses_only_what_grants_and_policies_allow() {
    let dev = Dev::with_s3(1, &[]);
    let owner = S3::new(&dev.address("node1", "s3"), dev.s3_key());
    let versioning = b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";
    assert_eq!(["/docs", "/private"].map(|bucket| owner.put(bucket, b"").status), [200; 2]);
    assert_eq!(owner.put("/docs?versioning", versioning).status, 200);
    for key in ["a", "a", "ab", "secret/plan"] {
        assert_eq!(owner.put(&format!("/docs/{key}"), b"text").status, 200);
    }
    assert_eq!(owner.send("DELETE", "/docs/a", &[], b"").status, 204);

    for command in [
        "bucket-type create shop --activate",
        "bucket-type create payroll --activate",
        "security add-user bob password=kane",
        "security grant riak_kv.list_keys on shop carts to bob",
        "security grant riak_kv.list_keys on s3 docs to bob",
        "security enable --closed",
    ] {
        run(&dev, &Vec::from_iter(command.split(' ')));
    }
    let deny = json!({"Statement": [{
        "Effect": "Deny", "Principal": {"AWS": "arn:aws:iam:::user/bob"}, "Action": "s3:ListBucket",
        "Resource": "arn:aws:s3:::docs", "Condition": {"StringLike": {"s3:prefix": "secret/*"}},
    }]});
    assert_eq!(owner.put("/docs?policy", deny.to_string().as_bytes()).status, 204);

    let mut admin = Http::secure(&dev.address("node1", "admin"), &run(&dev, &["security", "ca"]));
    let login = format!("Authorization: Basic {}", BASE64_STANDARD.encode("bob:kane"));
    for (path, status) in [
        ("keys?type=shop&bucket=carts", 200),
        ("keys?type=shop&bucket=orders", 403),
        ("range?type=shop&bucket=carts", 200),
        ("range?type=shop&bucket=carts&select=values", 403),
        ("range?type=shop&bucket=carts&index=a_bin", 403),
        ("range?type=shop&bucket=orders", 403),
        ("buckets?type=shop", 403),
        ("s3/objects?bucket=private", 403),
        ("s3/versions?bucket=private&key=a", 403),
        ("s3/objects?bucket=docs&prefix=secret/", 403),
    ] {
        assert_eq!(admin.ask("GET", &format!("/v1/data/{path}"), &[&login], b"").status, status, "{path}");
    }
    assert_eq!(admin.get("/v1/data/s3/objects?bucket=docs").status, 401);

    let mut as_bob = |path: &str| json(&admin.ask("GET", path, &[&login], b"").text());
    let column =
        |rows: &[Value], field: &str| -> Vec<Value> { rows.iter().map(|row| row[field].clone()).collect() };
    assert_eq!(column(as_bob("/v1/data/types")["types"].as_array().unwrap(), "name"), ["default", "shop"]);
    assert_eq!(column(as_bob("/v1/data/s3/buckets")["buckets"].as_array().unwrap(), "name"), ["docs"]);

    let top = all_pages(&mut as_bob, "/v1/data/s3/objects?bucket=docs", &["objects", "folders"]);
    assert_eq!((top.len(), &top[0]["key"], &top[1]), (2, &json!("ab"), &json!("secret/")));
    let versions = all_pages(&mut as_bob, "/v1/data/s3/versions?bucket=docs&key=a", &["versions"]);
    assert_eq!(column(&versions, "is_delete_marker"), [true, false, false]);
    assert_eq!(column(&versions, "is_latest"), [true, false, false]);

    assert!(versions[1].get("has_legal_hold").is_none(), "a listing does not reveal locks");
    assert_eq!(as_bob("/v1/data/s3/settings?bucket=docs"), json!({ "settings": null, "backlogs": [] }));
}

#[track_caller]
fn run(dev: &Dev, words: &[&str]) -> String {
    rondel(words.iter().copied().chain(["--dir", dev.dir().to_str().unwrap()])).ok()
}

#[track_caller]
fn get(admin: &mut Http, path: &str) -> Value {
    let answer = admin.get(path);
    assert_eq!(answer.status, 200, "{path}: {}", answer.text());
    json(&answer.text())
}

/// Follows a listing in pages of one entry, and returns the entries of these fields.
fn all_pages(mut get: impl FnMut(&str) -> Value, path: &str, fields: &[&str]) -> Vec<Value> {
    let mut entries = Vec::new();
    let mut after = String::new();
    loop {
        let page = get(&format!("{path}&limit=1&after={after}"));
        entries.extend(fields.iter().flat_map(|field| page[field].as_array().unwrap().clone()));

        let Some(next) = page["next"].as_str() else { return entries };
        after = utf8_percent_encode(next, NON_ALPHANUMERIC).to_string();
        assert!(entries.len() < 100, "the listing does not end");
    }
}
