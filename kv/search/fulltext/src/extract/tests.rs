//! Tests of the extractors, of the conversion of values, and of stored fields.

use super::*;
use crate::schema::Kind;
use serde_json::json;

fn yz_default() -> Schema {
    Schema::builtin("_yz_default").unwrap()
}

fn auto() -> Schema {
    Schema::builtin("_auto").unwrap()
}

fn source(body: Body<'_>) -> Source<'_> {
    Source { bucket_type: b"default", bucket: b"b", key: b"k", vtag: None, body, metadata: &[] }
}

fn body<'a>(content_type: &'a str, bytes: &'a [u8]) -> Body<'a> {
    Body::Value { content_type, charset: None, content_encoding: None, bytes }
}

pub(crate) fn extract_json(schema: &Schema, json: &str) -> Document {
    schema.extract(&source(body("application/json", json.as_bytes())))
}

fn extract_auto(content_type: &str, bytes: &[u8]) -> Document {
    auto().extract(&source(body(content_type, bytes)))
}

/// The stored fields without the `_yz_` fields, as one object.
fn content(schema: &Schema, document: &Document) -> serde_json::Value {
    document.stored(schema, &[]).into_iter().filter(|(name, _)| !name.starts_with("_yz_")).collect()
}

fn values(document: &Document, field: &str) -> Vec<String> {
    document.fields.iter().filter(|(name, _)| name == field).map(|(_, value)| value.to_string()).collect()
}

#[track_caller]
fn assert_problem(document: &Document, cause: &str) {
    assert_eq!(values(document, "_yz_err"), ["1"], "{cause}");
    let message = values(document, "_yz_err_msg").concat();
    assert!(message.contains(cause), "{message}");
}

/// Overwrites, removes or repeats a few short ranges.
pub(crate) fn mutate(original: &[u8], random: &mut fastrand::Rng) -> Vec<u8> {
    let mut bytes = original.to_vec();
    for _ in 0..random.usize(1..3) {
        let start = random.usize(..bytes.len());
        let range = start..bytes.len().min(start + random.usize(1..12));
        match random.u8(..4) {
            0 => bytes[start] = random.u8(..),
            1 => bytes[start] = *random.choice(b"<>\"'=*&{}[]\\:,.-0e ").unwrap(),
            2 => drop(bytes.drain(range)),
            _ => drop(bytes.splice(start..start, bytes[range].to_vec())),
        }
    }
    bytes
}

#[test]
fn json_is_flattened_and_converted_to_the_types_of_the_schema() {
    let document = extract_json(
        &yz_default(),
        r#"{"name_s": "A \"b\"", "a": {"age_i": "30", "n_l": 7.0}, "groups_ss": ["x"], "other": 1, "none_s": null,
            "pets": [{"kind_ss": "cat"}, {"kind_ss": ["dog", 1.50]}], "id_s": 123456789012345678901234567890,
            "on_b": "T", "price_f": 2, "at_dt": "2024-02-29T13:00:00.250+01:00", "body_t": "not stored"}"#,
    );
    let expected = json!({"name_s": "A \"b\"", "a.age_i": 30, "a.n_l": 7, "groups_ss": ["x"],
        "pets.kind_ss": ["cat", "dog", "1.50"], "id_s": "123456789012345678901234567890", "on_b": true,
        "price_f": 2.0, "at_dt": "2024-02-29T12:00:00.25Z"});
    assert_eq!(content(&yz_default(), &document), expected);
    assert_eq!(values(&document, "body_t"), ["not stored"]);
    assert!(values(&document, "_yz_err").is_empty());
}

#[test]
fn auto_keeps_json_types_and_copies_strings_to_the_default_field() {
    let object =
        json!({"name": "Ann", "text": "own", "zip": "01234", "born": 1984, "m": 1.7, "l": [true, "x"]});
    let document = extract_json(&auto(), &object.to_string());
    assert_eq!(values(&document, auto().default_field()), ["Ann", "own", "01234", "x"]);
    assert_eq!(content(&auto(), &document), object);
    assert_eq!(content(&auto(), &extract_json(&auto(), r#"{"a": "b"}"#)), json!({"a": "b"}));
    assert_eq!(content(&auto(), &extract_json(&auto(), r#" ["a", "b"] "#)), json!({"text": ["a", "b"]}));
}

#[test]
fn value_that_does_not_fit_is_reported_and_the_others_are_kept() {
    for (json, cause) in [
        (r#"{"age_i": "old", "a_s": "x"}"#, r#"field `age_i`: "old" is not a 64-bit integer"#),
        (r#"{"age_i": 1.5, "a_s": "x"}"#, "integer"),
        (r#"{"n_d": 1e999, "a_s": "x"}"#, "finite"),
        (r#"{"at_dt": "2023-02-29", "a_s": "x"}"#, "date"),
        (r#"{"a_s": ["x", "y"]}"#, "`a_s` has several values"),
        (r#"{"a\u0000_s": "y", "a_s": "x"}"#, "control characters"),
    ] {
        let document = extract_json(&yz_default(), json);
        assert_problem(&document, cause);
        assert_eq!(content(&yz_default(), &document), json!({"a_s": "x"}));
    }
}

#[test]
fn unreadable_value_has_only_reserved_fields() {
    let gzip = Body::Value {
        content_type: "text/plain",
        charset: None,
        content_encoding: Some("gzip"),
        bytes: b"a",
    };
    let large = vec![b'a'; VALUE_BYTES_MAX + 1];
    let attributes = format!("<a {}/>", (0..257).map(|n| format!("b{n}='>' ")).collect::<String>());
    let prefixes =
        format!("<a>{}</a>", (0..65).map(|n| format!("<b xmlns:p{n} = 'u'/>")).collect::<String>());
    let nodes = format!("<a>{}</a>", "<b/>".repeat(200_000));
    for (body, cause) in [
        (body("application/json", br#"{"a": "b", "#), "malformed JSON"),
        (body("text/xml", b"<a>b</c>"), "malformed XML"),
        (body("text/xml", b"<!DOCTYPE a [<!ENTITY e 'b'>]><a>&e;</a>"), "DOCTYPE"),
        (body("text/xml", attributes.as_bytes()), "256 attributes"),
        (body("text/xml", prefixes.as_bytes()), "64 namespace prefixes"),
        (body("text/xml", nodes.as_bytes()), "200000 nodes"),
        (body("text/plain", b"K\xf6ln"), "not valid UTF-8"),
        (body("text/plain; charset=klingon", b"a"), "klingon"),
        (body("text/plain", &large), "larger than"),
        (gzip, "gzip"),
        (Body::Unreadable, "cannot be decoded"),
    ] {
        let document = auto().extract(&source(body));
        assert_problem(&document, cause);
        assert!(document.fields.iter().all(|(name, _)| name.starts_with("_yz_")), "{cause}");
    }
}

#[test]
fn document_over_a_limit_keeps_what_is_within_it() {
    let nested = |depth| format!(r#"{{"a": 1, "b": {}2{}}}"#, "[".repeat(depth), "]".repeat(depth));
    assert_eq!(values(&extract_json(&auto(), &nested(31)), "b"), ["2"]);
    let names: String = (0..1_000).map(|n| format!(r#", "f{n}": 1"#)).collect();
    for (json, cause) in [
        (nested(32), "32 levels"),
        (nested(20_000), "32 levels"),
        (format!(r#"{{"a": 1{names}}}"#), "1000 fields"),
        (format!(r#"{{"a": 1, "b": [{}1]}}"#, "1,".repeat(99_999)), "100000 values"),
        (format!(r#"{{"a": 1, "{}": 1}}"#, "n".repeat(256)), "255 bytes"),
    ] {
        let document = extract_json(&auto(), &json);
        assert_problem(&document, cause);
        assert_eq!(values(&document, "a"), ["1"]);
    }
    let xml = format!("<a>1{}{}</a>", "<b>".repeat(50_000), "</b>".repeat(50_000));
    let document = extract_auto("text/xml", xml.as_bytes());
    assert_problem(&document, "32 levels");
    assert_eq!(values(&document, "a"), ["1"]);
}

#[test]
fn media_type_and_charset_choose_the_extractor() {
    let cases: [(&str, &[u8], _); 8] = [
        ("Application/JSON ; Charset=UTF-8", br#"{"a": 1}"#, json!({"a": 1})),
        ("application/ld+json", b"\xEF\xBB\xBF{\"a\": 1}", json!({"a": 1})),
        ("text/plain; x=y; charset=\"ISO-8859-1\"", b"K\xf6ln", json!({"text": "Köln"})),
        ("text/plain", b"\xFF\xFEh\0i\0", json!({"text": "hi"})),
        ("application/atom+xml", b"<?xml version='1.0' encoding='latin1'?><a>\xf6</a>", json!({"a": "ö"})),
        ("text/xml", b"\n<?xml version='1.0' encoding='utf-16'?><a>b</a>", json!({"a": "b"})),
        ("image/png", b"\x89PNG", json!({})),
        ("", b"a", json!({})),
    ];
    for (content_type, bytes, expected) in cases {
        let document = extract_auto(content_type, bytes);
        assert_eq!(content(&auto(), &document), expected, "{content_type}");
        assert!(values(&document, "_yz_err").is_empty(), "{content_type}");
    }
    let (charset, content_encoding) = (Some("shift_jis"), Some("identity"));
    let body = Body::Value {
        content_type: "text/plain; charset=utf-8",
        charset,
        content_encoding,
        bytes: b"\x94\x4c",
    };
    assert_eq!(values(&auto().extract(&source(body)), "text"), ["猫"]);
}

#[test]
fn xml_names_are_paths_of_elements_and_attributes() {
    let xml = br#"<p xmlns:n="u" id="7"> <n:pet kind="cat">Tom &amp; <![CDATA[<co>]]></n:pet><!-- no --><pet> Rex </pet></p>"#;
    let expected = json!({"p@id": "7", "p.pet@kind": "cat", "p.pet": ["Tom & <co>", "Rex"]});
    assert_eq!(content(&auto(), &extract_auto("application/xml", xml)), expected);
}

#[test]
fn only_listed_metadata_becomes_fields() {
    let metadata: [(&[u8], &[u8]); 4] = [
        (b"YZ-Tags", b"X-Riak-Meta-Owner_s, size_i,absent_s, owner_s"),
        (b"OWNER_s", b"Ann"),
        (b"x-riak-meta-size_i", b"3"),
        (b"secret_s", b"x"),
    ];
    let document = yz_default().extract(&Source { metadata: &metadata, ..source(body("image/png", b"")) });
    assert_eq!(content(&yz_default(), &document), json!({"owner_s": "Ann", "size_i": 3}));
    assert!(values(&document, "_yz_err").is_empty());
}

#[test]
fn crdt_fields_are_converted_and_filtered_like_others() {
    let fields = vec![
        ("visits_counter".to_owned(), Value::Integer(-3)),
        ("on_flag".to_owned(), Value::Boolean(true)),
        text_field("tags_set", "a"),
        text_field("age_i", "4"),
        text_field("unknown", "x"),
    ];
    let document = yz_default().extract(&source(Body::Fields(fields)));
    let expected = json!({"visits_counter": -3, "on_flag": true, "tags_set": ["a"], "age_i": 4});
    assert_eq!(content(&yz_default(), &document), expected);
}

#[test]
fn identity_is_unambiguous_and_the_object_cannot_set_it() {
    let object = source(body("application/json", br#"{"_yz_rk": "other", "_yz_err": 1}"#));
    let document = auto().extract(&Source { key: b"a*%\xff", vtag: Some("v"), ..object });
    let expected = json!({"_yz_rt": "default", "_yz_rb": "b", "_yz_rk": "a*%\u{fffd}",
        "_yz_id": "1*default*b*a%1%2%xFF*v", "_yz_vtag": "v"});
    assert_eq!(document.stored(&auto(), &[]).into_iter().collect::<serde_json::Value>(), expected);
}

#[test]
fn copies_come_from_ignored_fields_too_and_are_not_copied_again() {
    let xml = br#"<schema><fieldType name="s" class="solr.StrField" multiValued="true"/>
        <field name="all" type="s"/><field name="short" type="s"/><field name="again" type="s"/>
        <copyField source="a*" dest="all"/><copyField source="*b" dest="short" maxChars="2"/>
        <copyField source="all" dest="again"/></schema>"#;
    let schema = Schema::parse(xml).unwrap();
    let document = extract_json(&schema, r#"{"ab": "été", "ac": 5, "d": "x"}"#);
    assert_eq!(content(&schema, &document), json!({"all": ["été", "5"], "short": ["ét"]}));
}

#[test]
fn stored_fields_are_selected_by_names_and_globs() {
    let document = extract_json(&auto(), r#"{"a": 1, "aba": 2, "a.b.c": 3}"#);
    for (wanted, expected) in
        [("a", "a"), ("a*a", "aba"), ("a*", "a aba a.b.c"), ("*.*.*", "a.b.c"), ("*_rk", "_yz_rk"), ("b", "")]
    {
        let stored = document.stored(&auto(), &[wanted.to_owned()]);
        assert_eq!(stored.into_iter().map(|(name, _)| name).collect::<Vec<_>>().join(" "), expected);
    }
}

#[test]
fn dates_round_trip_through_their_text() {
    for (text, ms) in
        [("1970-01-02", 86_400_000), ("1969-12-31T23:59:59.9995Z", -1), ("0001-01-01", -62_135_596_800_000)]
    {
        assert_eq!(Value::parse(Kind::Date, text), Ok(Value::Date(ms)));
        assert_eq!(Value::parse(Kind::Date, &Value::Date(ms).to_string()), Ok(Value::Date(ms)));
    }
    assert_eq!(Value::Date(i64::MAX).to_string(), i64::MAX.to_string());
}

#[test]
fn mutated_value_gives_fields_that_fit_the_schema() {
    let originals = [
        (
            "application/json",
            r#"{"a_i": -12, "b": [{"c_ss": "é\n\u00e9"}, 1.5e3], "d_dt": "2024-02-29T12:00:00Z"}"#,
        ),
        (
            "text/xml",
            r#"<?xml version="1.0" encoding="utf-8"?><a xmlns:n='u' b_i="1">é&amp;<n:c_b>true</n:c_b></a>"#,
        ),
    ];
    let mut complete = 0;
    for seed in 0..10_000 {
        let mut random = fastrand::Rng::with_seed(seed);
        let (content_type, original) = random.choice(originals).unwrap();
        let schema = if random.bool() { auto() } else { yz_default() };
        let bytes = mutate(original.as_bytes(), &mut random);
        let document = schema.extract(&source(body(content_type, &bytes)));
        for (name, value) in &document.fields {
            let field = schema.field(name).unwrap();
            if field.kind != Kind::Auto {
                assert_eq!(Value::parse(field.kind, &value.to_string()).as_ref(), Ok(value), "seed {seed}");
            }
            assert!(field.is_multi_valued || values(&document, name).len() == 1, "seed {seed}");
        }
        let is_complete = values(&document, "_yz_err").is_empty();
        if content_type == "application/json" && is_complete {
            assert!(serde_json::from_slice::<serde::de::IgnoredAny>(&bytes).is_ok(), "seed {seed}");
        }
        complete += usize::from(is_complete);
    }
    assert!((500..9_500).contains(&complete), "{complete} documents were complete");
}
