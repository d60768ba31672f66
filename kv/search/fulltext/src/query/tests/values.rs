//! Numbers, timestamps, exact values and prefixes in `_auto`, in both formats.

use super::{language::Index, *};
use crate::{cell::Cell, number::Number};

/// An index whose objects have the given JSON values, separated by `|`, in the field `v`.
fn index_of(values: &str) -> Index {
    let objects: Vec<_> = values.split('|').map(|value| format!(r#"{{"v":{value}}}"#)).collect();
    Index::new("_auto", &objects.iter().map(String::as_str).collect::<Vec<_>>())
}

fn sorted(index: &Index, q: &str, sort: &str) -> String {
    index.ranked(&QueryText { sort: Some(sort.into()), ..text(q) })
}

#[test]
fn text_that_is_a_number_compares_and_sorts_as_one() {
    let index = index_of(r#""35.6"|9.4|"1.1"|"-1.1"|""|"007"|"7"|7"#);

    index.assert_matches(
        false,
        &[
            ("v:[30 TO *]", "a"),
            ("v:>7", "ab"),
            ("v: >= 9.4", "ab"),
            ("v:(>0 AND <7)", "c"),
            ("v:<=7", "cdfgh"),
            ("v:-1.1", "d"),
            ("v:1.1", "c"),
            ("v:1", ""),
            ("v:-7", ""),
            ("v:.7", ""),
            ("v:7", "gh"),
            ("v:007", "f"),
            ("v:=7.0", "gh"),
            ("v:=007", "f"),
            (r#"v:="7""#, "gh"),
            (r#"v:="1.10""#, ""),
            (r#"v:="""#, "e"),
            ("v:35.*", "a"),
            ("35.6", "a"),
        ],
    );
    assert_eq!(sorted(&index, "*:*", "v desc"), "abfghcde");

    for (q, cause) in [("v>7", "colon"), ("v >= 7", "colon"), ("v:!=7", "exclude"), ("v:=7*", "one value")] {
        index.assert_refused(&text(q), cause);
    }
}

#[test]
fn integers_are_exact_beyond_64_bits() {
    let huge = "9".repeat(400);
    let index = index_of(&format!(r#"18446744073709551617|"18446744073709551616"|{huge}|-{huge}|1e30"#));

    index.assert_matches(false, &[("v:18446744073709551617", "a"), ("v:>18446744073709551616", "ace")]);
    assert_eq!(sorted(&index, "*:*", "v asc"), "dbaec");

    let mut rng = fastrand::Rng::with_seed(1);
    for _ in 0..2000 {
        let integer = rng.i128(..) >> rng.u32(1..128);
        let key = number::parse(&integer.to_string()).unwrap();
        let expected =
            i64::try_from(integer).map_or(Number::BigInteger(integer.to_string()), Number::Integer);
        assert_eq!(number::decode(&key), Some(expected));
        assert!(key < number::parse(&(integer + 1).to_string()).unwrap(), "{integer}");
    }
}

#[test]
fn odd_value_does_not_hide_its_object() {
    let index = index_of(r#"[1,"cut \ud83d"]|[1,1e999]|[1,{"\ud83d":2}]|["NaN",1]"#);
    index.assert_matches(false, &[("v:1", "abcd"), ("cut", "a"), ("v:>1", "")]);
}

#[test]
fn timestamps_compare_and_sort_by_time() {
    let index = index_of(
        r#""2024-02-01T00:00:00.0005Z"|"2024-01-31T23:30:00-05:00"|"2024-02-01 01:00+0900"|"2024-02-01""#,
    );

    index.assert_matches(
        false,
        &[
            ("v:[2024-02-01T00:00:00Z TO *]", "abd"),
            ("v:>2024-02-01", "ab"),
            ("v:<2024-02-08T00:00:00Z-7DAYS", "c"),
            ("v:=2024-02-01T04:30:00Z", "b"),
            ("v:[2024-01 TO 2024-02}", "b"),
            ("v:2024-01*", "b"),
        ],
    );
    assert_eq!(sorted(&index, "*:*", "v asc"), "cdab");
    index.assert_refused(&text("v:>2024-02-01+1FORTNIGHT"), "cannot apply");
    index.assert_refused(&text("v:[2023 TO 2024-02-01+1DAY]"), "the other must be");
}

#[test]
fn date_arithmetic_follows_the_calendar() {
    let now_ms = u64::try_from(date::to_ms(date::parse("2024-01-31T12:34:56Z").unwrap())).ok();
    for (expression, expected) in [
        ("NOW/DAY+1MONTH", "2024-02-29"),
        ("NOW-2MONTHS/YEAR", "2023-01-01"),
        ("NOW/HOUR-90MINUTES", "2024-01-31T10:30"),
        ("2024-03-01T01:00:00+09:00/MONTH", "2024-02-01"),
        ("1969-12-31T12:00:00-10DAYS/DAY", "1969-12-21"),
    ] {
        assert_eq!(
            date::evaluate(expression, now_ms),
            Ok(Some(date::parse(expected).unwrap())),
            "{expression}"
        );
    }
    for expression in ["NOW+", "NOW+DAY", "NOW/2DAYS", "NOW+9999YEARS", "NOW-9223372036854775808MILLIS"] {
        assert!(date::evaluate(expression, now_ms).is_err(), "{expression}");
    }
}

#[test]
fn equality_compares_the_whole_value_with_its_case() {
    let long = "word ".repeat(100);
    let index =
        index_of(&format!(r#""acme"|"acme-labs"|"Acme"|"A+"|"A-"|"{long}x"|"{long}y"|"<id@host>"|">""#));

    index.assert_matches(
        false,
        &[
            (r#"v:"acme""#, "abc"),
            (r#"v:="acme""#, "a"),
            ("v:(=Acme =A+)", "cd"),
            (&format!(r#"v:="{long}y""#), "g"),
            ("v:<id@host>", "h"),
            ("v:> OR v:labs", "bi"),
        ],
    );
}

#[test]
fn symbol_is_matched_or_refused_unless_it_stands_between_words() {
    let index = index_of(r#""👍"|"$$$"|"rock paper""#);

    index.assert_matches(
        true,
        &[
            ("v:* AND v:👍", "a"),
            ("v:* v:$$$", "b"),
            ("-v:👍", "bc"),
            ("v:(rock - paper)", "c"),
            ("rock & paper", "c"),
        ],
    );
    index.assert_matches(false, &[("rock 👍", "c"), ("v:(rock $$$)", "bc")]);
    index.assert_refused(&text("rock AND 👍"), "only words");
}

#[test]
fn prefix_finds_at_least_what_the_word_finds() {
    let index = index_of(r#""私は東京都庁に行く"|"나는 대한민국 사람"|"free wi-fi here"|"fi wi""#);
    index.assert_matches(
        false,
        &[("東京都*", "a"), ("*京都庁*", "a"), ("대한민*", "b"), ("wi-fi*", "c"), ("v:wi-f*", "c")],
    );

    let stemmed = Index::new("_yz_default", &[r#"{"v_en":"long-running theory"}"#]);
    stemmed.assert_matches(false, &[("v_en:running*", "a"), ("v_en:running-the*", "a")]);
}

#[test]
fn fields_named_text_and_score_are_the_objects_own() {
    let index =
        Index::new("_auto", &[r#"{"user":"bob","score":10}"#, r#"{"text":"bob is here","score":99}"#]);

    index.assert_matches(false, &[("text:bob", "b"), ("-text:bob", "a"), ("bob", "ab")]);
    assert_eq!(index.ranked(&QueryText { default_field: Some("text".into()), ..text("bob") }), "ab");
    assert_eq!(sorted(&index, "*:*", "score desc"), "ba");
    assert_eq!(sorted(&index, "bob", "score desc"), "ab");
    assert_eq!(sorted(&index, "bob", "field(score) desc"), "ba");
}

#[test]
fn cell_gives_back_the_spelling_and_the_value() {
    for (text, number, time_ms) in [
        ("", None, None),
        ("Köln", None, None),
        ("01.50", Some(Number::Float(1.5)), None),
        ("1970-01-02", None, Some(86_400_000)),
    ] {
        let entry = cell::encode(FORMAT, Kind::Auto, &Value::Text(text.into()));
        let cell = Cell::decode(FORMAT, &entry);
        assert_eq!(
            (cell.text(), cell.number(), cell.time_ms(), cell.boolean()),
            (Some(text), number, time_ms, None)
        );
    }
}

#[test]
fn previous_format_keeps_its_meaning_and_refuses_new_syntax() {
    let schema = Schema::builtin_in("_auto", PREVIOUS_FORMAT).unwrap();
    let built = open(build_json(&schema, &[r#"{"v":"35.6"}"#, r#"{"v":"9.4"}"#, r#"{"v":40}"#]));
    let index = Index(schema, open(merge(&[built]).unwrap()));

    assert_eq!(index.1.segment.format(), PREVIOUS_FORMAT);
    index.assert_matches(false, &[("v:[30 TO *]", "c"), ("text:35", "a"), ("v:040 AND v:👍", "c")]);
    assert_eq!(sorted(&index, "*:*", "v desc"), "bac");
    for q in ["v:>1", "v:=1", "v:[NOW TO *]"] {
        index.assert_refused(&text(q), "being upgraded");
    }
}
