//! One rule for all kinds of data: each field is crossed with each kind of damage and of later write.

use crate::{
    backup_undo::{DEFINITION, Site, quiet_second},
    dynamodb::TableClient,
    harness::{Dev, Http, json},
    s3_client::{S3, elements},
};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

const GOOD: u8 = 1;
const BAD: u8 = 2;
const LATER: u8 = 4;
const BUCKETS: [&str; 9] =
    ["b", "strong/b", "counters/b", "sets/b", "maps/b", "hlls/b", "dynamodb/orders", "s3/plain", "s3/locked"];

/// A part of a key's state that a client can change by itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Field {
    /// A bucket type, and the header that differs. Without one, the value differs.
    Object(&'static str, Option<&'static str>),
    /// A bucket type, and an update in which `#` stands for the variant.
    Crdt(&'static str, &'static str),
    Attribute,
    /// The header of a put that differs. Without one, the data differs.
    S3Put(Option<&'static str>),
    S3Parts,
    S3Tags,
    /// The variant that is public.
    S3Acl(u8),
    S3LegalHold,
}

const FIELDS: [Field; 24] = [
    Field::Object("default", None),
    Field::Object("default", Some("content-type: text/v")),
    Field::Object("default", Some("x-riak-meta-note: v")),
    Field::Object("default", Some("x-riak-index-rank_int: ")),
    Field::Object("strong", None),
    Field::Object("strong", Some("content-type: text/v")),
    Field::Object("strong", Some("x-riak-meta-note: v")),
    Field::Object("strong", Some("x-riak-index-rank_int: ")),
    COUNTER,
    Field::Crdt("sets", r##"{"add": "#"}"##),
    Field::Crdt("maps", r##"{"update": {"name_register": "#"}}"##),
    Field::Crdt("maps", r#"{"update": {"visits_counter": #}}"#),
    Field::Crdt("maps", r#"{"update": {"is#_flag": "enable"}}"#),
    Field::Crdt("maps", r##"{"update": {"inner_map": {"update": {"roles_set": {"add": "#"}}}}}"##),
    Field::Crdt("hlls", r##"{"add": "#"}"##),
    Field::Attribute,
    Field::S3Put(None),
    Field::S3Put(Some("content-type")),
    Field::S3Put(Some("x-amz-meta-note")),
    Field::S3Parts,
    Field::S3Tags,
    Field::S3Acl(GOOD),
    Field::S3Acl(BAD),
    Field::S3LegalHold,
];
const COUNTER: Field = Field::Crdt("counters", r#"{"increment": #}"#);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Damage {
    Changed,
    Deleted,
    Created,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum LaterWrite {
    Other,
    /// The client writes the state that the key has.
    Same,
    Delete,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    Plan,
    Apply,
    Undo,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Case {
    field: Field,
    damage: Damage,
    /// The write, and the stage that it precedes.
    later: Option<(LaterWrite, Stage)>,
}

impl Case {
    fn all() -> BTreeMap<String, Self> {
        let writes = [LaterWrite::Other, LaterWrite::Same, LaterWrite::Delete];
        let later = writes
            .into_iter()
            .flat_map(|write| [Stage::Plan, Stage::Apply, Stage::Undo].map(|at| Some((write, at))));

        let mut cases = Vec::new();
        for field in FIELDS {
            for damage in [Damage::Changed, Damage::Deleted, Damage::Created] {
                cases.extend(later.clone().chain([None]).map(|later| Self { field, damage, later }));
            }
        }
        cases
            .into_iter()
            .filter(Self::is_a_change)
            .enumerate()
            .map(|(number, case)| (number.to_string(), case))
            .collect()
    }

    /// Whether the later write leaves a trace, and not the state that the next step would write anyway.
    fn is_a_change(&self) -> bool {
        let Some((write, stage)) = self.later else { return true };
        let [absent, to_be_absent] = if stage == Stage::Undo {
            [Damage::Created, Damage::Deleted]
        } else {
            [Damage::Deleted, Damage::Created]
        };
        let has_versions = match self.field {
            Field::Object(..) | Field::S3Put(_) | Field::S3Parts => true,
            Field::Crdt(_, update) => update.contains("register"),
            _ => false,
        };
        match write {
            LaterWrite::Other => true,
            LaterWrite::Same => has_versions && self.damage != absent,
            LaterWrite::Delete => self.damage != absent && self.damage != to_be_absent,
        }
    }

    /// Whether the write precedes a stage, and makes the key a conflict in it.
    fn conflicts_in(&self, stage: Stage) -> bool {
        let is_increment = |write| self.field == COUNTER && write == LaterWrite::Other;
        self.later
            .is_some_and(|(write, at)| !is_increment(write) && (at == Stage::Undo) == (stage == Stage::Undo))
    }
}

struct Clients {
    http: String,
    s3: S3,
    tables: TableClient,
}

impl Clients {
    fn http(&self, method: &str, path: &str, headers: &[&str], body: &str) -> crate::harness::Answer {
        let answer = Http::connect(&self.http).ask(method, path, headers, body.as_bytes());
        assert!(answer.status < 300 || answer.status == 404 && method == "GET", "{path}: {answer:?}");
        answer
    }

    fn s3(&self, method: &str, target: &str, headers: &[(&str, &str)], body: &str) -> crate::harness::Answer {
        let answer = self.s3.send(method, target, headers, body.as_bytes());
        assert!(
            answer.status < 300 || answer.status == 404 && method == "GET",
            "{target}: {}",
            answer.text()
        );
        answer
    }

    fn write(&self, field: Field, key: &str, variant: u8) {
        let text = variant.to_string();
        let object = s3_path(field, key);
        match field {
            Field::Object(kind, header) => {
                let header = header.map(|header| format!("{header}{variant}"));
                let mut headers = Vec::from_iter(header.as_deref());
                headers.extend(
                    headers.iter().all(|it| !it.starts_with("content")).then_some("content-type: text/plain"),
                );
                let path = format!("/types/{kind}/buckets/b/keys/{key}?replace=true");
                self.http("PUT", &path, &headers, if header.is_some() { "same" } else { &text });
            }
            Field::Crdt(kind, update) => {
                let path = format!("/types/{kind}/buckets/b/datatypes/{key}");
                self.http("POST", &path, &["content-type: application/json"], &update.replace('#', &text));
            }
            Field::Attribute => {
                let item = json!({ "id": { "N": key }, "state": { "S": text } });
                self.tables.ok("PutItem", json!({ "TableName": "orders", "Item": item }));
            }
            Field::S3Put(None) => _ = self.s3("PUT", &object, &[], &text),
            Field::S3Put(Some(header)) => {
                _ = self.s3("PUT", &object, &[(header, &format!("text/v{text}"))], "same")
            }
            Field::S3Parts => {
                let upload =
                    elements(&self.s3("POST", &format!("{object}?uploads="), &[], ""), "UploadId").remove(0);
                let part = self.s3("PUT", &format!("{object}?partNumber=1&uploadId={upload}"), &[], &text);
                let part =
                    format!("<Part><PartNumber>1</PartNumber><ETag>{}</ETag></Part>", part.header("etag"));
                let parts = format!("<CompleteMultipartUpload>{part}</CompleteMultipartUpload>");
                self.s3("POST", &format!("{object}?uploadId={upload}"), &[], &parts);
            }
            Field::S3Tags | Field::S3Acl(_) | Field::S3LegalHold => self.annotate(field, &object, variant),
        }
    }

    /// Changes an S3 object without writing it again, unless it is absent.
    fn annotate(&self, field: Field, object: &str, variant: u8) {
        if self.s3("GET", object, &[], "").status == 404 {
            self.s3("PUT", object, &[], "same");
        }
        match field {
            Field::S3Acl(public) if variant != LATER => {
                let acl = if variant == public { "public-read" } else { "private" };
                self.s3("PUT", &format!("{object}?acl="), &[("x-amz-acl", acl)], "");
            }
            Field::S3LegalHold if variant != LATER => {
                let status = if variant == GOOD { "ON" } else { "OFF" };
                let hold = format!("<LegalHold><Status>{status}</Status></LegalHold>");
                self.s3("PUT", &format!("{object}?legal-hold="), &[], &hold);
            }
            _ => {
                let tags = format!(
                    "<Tagging><TagSet><Tag><Key>v</Key><Value>{variant}</Value></Tag></TagSet></Tagging>"
                );
                self.s3("PUT", &format!("{object}?tagging="), &[], &tags);
            }
        }
    }

    fn delete(&self, field: Field, key: &str) {
        match field {
            Field::Object(kind, _) | Field::Crdt(kind, _) => {
                self.http("DELETE", &format!("/types/{kind}/buckets/b/keys/{key}"), &[], "");
            }
            Field::Attribute => {
                self.tables.ok("DeleteItem", json!({ "TableName": "orders", "Key": { "id": { "N": key } } }));
            }
            _ => _ = self.s3("DELETE", &s3_path(field, key), &[], ""),
        }
    }

    /// Returns all that a client can see of a key, except versions and times.
    fn read(&self, field: Field, key: &str) -> Value {
        let visible = |answer: &crate::harness::Answer, prefixes: &[&str]| {
            let headers =
                answer.headers.iter().map(|(name, value)| format!("{}: {value}", name.to_lowercase()));
            let headers = BTreeSet::from_iter(
                headers.filter(|it| prefixes.iter().any(|prefix| it.starts_with(prefix))),
            );
            if answer.status == 404 { Value::Null } else { json!([answer.text(), headers]) }
        };
        match field {
            Field::Object(kind, _) => {
                let answer = self.http("GET", &format!("/types/{kind}/buckets/b/keys/{key}"), &[], "");
                visible(&answer, &["content-type", "x-riak-meta", "x-riak-index"])
            }
            Field::Crdt(kind, _) => {
                match self.http("GET", &format!("/types/{kind}/buckets/b/datatypes/{key}"), &[], "") {
                    answer if answer.status == 404 => Value::Null,
                    answer => json(&answer.text())["value"].take(),
                }
            }
            Field::Attribute => {
                let get =
                    json!({ "TableName": "orders", "Key": { "id": { "N": key } }, "ConsistentRead": true });
                self.tables.ok("GetItem", get)["Item"].take()
            }
            _ => {
                let get = |query: &str| self.s3("GET", &format!("{}{query}", s3_path(field, key)), &[], "");
                match visible(
                    &get(""),
                    &["content-type", "etag", "x-amz-meta", "x-amz-object-lock-legal-hold: ON"],
                ) {
                    Value::Null => Value::Null,
                    object => {
                        json!([object, get("?tagging=").text(), get("?acl=").text().contains("AllUsers")])
                    }
                }
            }
        }
    }
}

fn s3_path(field: Field, key: &str) -> String {
    format!("/{}/{key}", if field == Field::S3LegalHold { "locked" } else { "plain" })
}

/// Returns the keys that a report lists as conflicts.
fn conflicts(report: &Value) -> BTreeSet<String> {
    let listed = report["keys"].as_array().unwrap().iter().filter(|key| key["change"] == "conflicts");
    // An item's key is in DynamoDB's JSON.
    listed
        .map(|key| key["key"].as_str().unwrap().replace(|letter: char| !letter.is_ascii_digit(), ""))
        .collect()
}

#[test]
fn each_field_is_rewound_and_undone_unless_a_client_has_written_its_key() {
    let site = Site::new(Dev::with_flags(1, &["--s3", "--dynamodb"], &[], Vec::new()));
    let (key_id, secret) = site.dev.s3_key();
    let clients = Clients {
        http: site.dev.address("node1", "http"),
        s3: S3::new(&site.dev.address("node1", "s3"), site.dev.s3_key()),
        tables: TableClient { address: site.dev.address("node1", "dynamodb"), key_id, secret },
    };
    for kind in ["counter", "set", "map", "hll"] {
        site.run(&format!("bucket-type create {kind}s datatype={kind} --activate")).ok();
    }
    site.run("bucket-type create strong consistent=true --activate").ok();
    clients.tables.ok("CreateTable", DEFINITION);
    clients.s3("PUT", "/plain", &[], "");
    clients.s3("PUT", "/locked", &[("x-amz-bucket-object-lock-enabled", "true")], "");

    let cases = Case::all();
    let read_all =
        || BTreeMap::from_iter(cases.iter().map(|(key, case)| (key, clients.read(case.field, key))));
    let write_before = |stage: Stage| {
        for (key, case) in &cases {
            match case.later.filter(|(_, at)| *at == stage) {
                Some((LaterWrite::Other, _)) => clients.write(case.field, key, LATER),
                Some((LaterWrite::Same, _)) => {
                    clients.write(case.field, key, if stage == Stage::Undo { GOOD } else { BAD })
                }
                Some((LaterWrite::Delete, _)) => clients.delete(case.field, key),
                None => {}
            }
        }
    };

    for (key, case) in cases.iter().filter(|(_, case)| case.damage != Damage::Created) {
        clients.write(case.field, key, GOOD);
    }
    let good = read_all();
    let target = site.create();
    for (key, case) in &cases {
        match case.damage {
            Damage::Deleted => clients.delete(case.field, key),
            Damage::Changed | Damage::Created => clients.write(case.field, key, BAD),
        }
    }
    let bad = read_all();
    let until = quiet_second();
    site.create();

    write_before(Stage::Plan);
    let plan = site.dev.scratch("plan").display().to_string();
    let buckets = BUCKETS.map(|bucket| format!("--bucket {bucket}")).join(" ");
    let flags = format!("{buckets} --to {target} --until {until} --revive-access --keys --format json");
    let planned = json(&site.run(&format!("backup rewind {} --plan {plan} {flags}", site.copies)).ok());
    let foreseen = cases
        .iter()
        .filter(|(_, case)| case.conflicts_in(Stage::Plan) && case.later.unwrap().1 == Stage::Plan);
    assert_eq!(conflicts(&planned), foreseen.map(|(key, _)| key.clone()).collect());

    for (stage, flag, [from, to]) in
        [(Stage::Apply, "", [&bad, &good]), (Stage::Undo, " --undo", [&good, &bad])]
    {
        write_before(stage);
        let before = read_all();
        let ended = site.run(&format!("backup apply {plan} --format json{flag}"));
        let listed = conflicts(&json(&ended.out));
        ended.fails(1, &["since"]);

        for (key, after) in read_all() {
            let case = cases[key];
            let number = |state: &Value| state.as_i64().unwrap_or(0);
            let expected = match case.later {
                _ if case.conflicts_in(stage) || case.conflicts_in(Stage::Apply) => before[key].clone(),
                Some(_) if case.field == COUNTER && before[key] != from[key] => {
                    json!(number(&before[key]) - number(&from[key]) + number(&to[key]))
                }
                _ => to[key].clone(),
            };
            assert_eq!(
                (after, listed.contains(key)),
                (expected, case.conflicts_in(stage)),
                "{stage:?} of {key}: {case:?}"
            );
        }
    }
}
