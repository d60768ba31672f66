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
fn numbers_sort_before_other_text_in_both_directions() {
    let index = index_of(r#""NA"|"9"|"10"|"unknown"|"""#);

    assert_eq!(sorted(&index, "*:*", "v asc"), "bcade");
    assert_eq!(sorted(&index, "*:*", "v desc"), "cbdae");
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
            ("v:[2024-01 TO 2024-02}", "c"),
            ("v:2024-01*", "b"),
        ],
    );
    assert_eq!(sorted(&index, "*:*", "v asc"), "cdab");
    index.assert_refused(&text("v:>2024-02-01+1FORTNIGHT"), "cannot apply");
    index.assert_refused(&text("v:[soon TO 2024-02-01+1DAY]"), "the other must be");
}

#[test]
fn days_with_slashes_years_and_months_compare_as_times() {
    let index = index_of(r#""2023/12/31"|"2024/01/01"|"2024-02-29 12:00"|"2025/01/01 08:00"|2030|"2024-03""#);

    index.assert_matches(
        false,
        &[
            ("v:[2024-01-01 TO 2024-12-31]", "bc"),
            ("v:>=2024/02/01", "cd"),
            ("v:=2024-01-01", "b"),
            ("v:>2024", "de"),
            ("v:>=2024", "bcde"),
            ("v:<2024", "a"),
            ("v:[2023 TO 2024]", "abc"),
            ("v:[2024 TO 2024-02-01+1DAY]", "b"),
            ("v:[2024-02 TO 2024-03]", "cf"),
            ("v:{2024-01 TO 2025-01}", "cf"),
        ],
    );
}

#[test]
fn now_is_a_time_in_any_letter_case() {
    let index = index_of(r#""1970-01-05"|"1970-01-10"|"now-playing""#);
    let options = QueryOptions { now_ms: Some(10 * 86_400_000), ..QueryOptions::default() };
    let view =
        View { segments: std::slice::from_ref(&index.1), partition_bits: 0, partitions: &[0], now_ms: 0 };
    let keys = |q: &str| {
        let query = Query::parse_with(&index.0, &text(q), &options).map_err(|error| error.to_string())?;
        let hits = query.search(&view, &Statistics::default(), 10, None).unwrap().hits;
        Ok::<String, String>(hits.iter().map(|hit| char::from(hit.key[0])).collect())
    };

    assert_eq!(keys("v:[now-2days TO now]").as_deref(), Ok("b"));
    assert_eq!(keys("v:>=now-playing").as_deref(), Ok("c"));
    assert!(keys("v:>now-1d").unwrap_err().contains("expected a step such as -7DAYS"));
}

#[test]
fn operators_of_other_languages_are_refused_or_named() {
    let index = index_of(r#"0.3|"open""#);

    for q in ["v:<>1", "v:=>1", "v:=<1", "v:<> 1", "v:>>1", "v:<>open"] {
        index.assert_refused(&text(q), "the comparisons are");
    }
    for q in ["v=0.3", "v = 0.3", "v==1", "v!=1", "v<>1"] {
        index.assert_refused(&text(q), "colon");
    }
    assert!(index.warnings("v=open").contains("`v:=VALUE`"));
    assert!(index.warnings("v:open and v:closed").contains("`AND`"));
    assert!(index.warnings("v:='open'").contains("double quotes"));
    for q in ["v:1..2", "v BETWEEN 1 AND 2"] {
        assert!(index.warnings(q).contains("[30 TO 40]"), "{q}");
    }
    assert_eq!(index.warnings(r#"rock and roll "v=1""#), "");
}

#[test]
fn range_warns_of_values_that_it_cannot_compare() {
    for (values, q, warning) in [
        (r#""7,5"|"2""#, "v:>1", "not numbers"),
        (r#""01/02/2024""#, "v:>2024-01-01", "not timestamps"),
        (r#""2024-01-02""#, "v:>yesterday", "compares text"),
        ("2", "v:>1,5", "compares text"),
    ] {
        assert!(index_of(values).warnings(q).contains(warning), "{q}");
    }
    for (values, q) in [(r#""2"|""|null"#, "v:>1"), (r#""2024-01-02""#, "v:>2023"), (r#""7""#, r#"v:>"1""#)] {
        assert_eq!(index_of(values).warnings(q), "", "{q}");
    }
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
