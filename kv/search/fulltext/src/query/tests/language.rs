//! The query language by example: what matches, in which order, and what is refused.

use super::*;

pub(super) struct Index(pub(super) Schema, pub(super) LiveSegment);

impl Index {
    pub(super) fn new(schema_name: &str, objects: &[&str]) -> Self {
        let schema = schema(schema_name);
        let segment = open(build_json(&schema, objects));
        Self(schema, segment)
    }

    fn run(&self, text: &QueryText) -> Result<Matches, SearchError> {
        search(&self.0, std::slice::from_ref(&self.1), text)
    }

    /// The keys of the hits, in the query's order.
    pub(super) fn ranked(&self, text: &QueryText) -> String {
        let matches = self.run(text).unwrap_or_else(|error| panic!("{text:?}: {error}"));
        matches.hits.iter().map(|hit| char::from(hit.key[0])).collect()
    }

    pub(super) fn assert_matches(&self, all_terms: bool, cases: &[(&str, &str)]) {
        for (q, keys) in cases {
            let text = QueryText { all_terms, sort: Some("_yz_rk asc".into()), ..text(q) };
            assert_eq!(self.ranked(&text), *keys, "{q}");
        }
    }

    /// The warnings of a search, one on each line.
    pub(super) fn warnings(&self, q: &str) -> String {
        let query = Query::parse(&self.0, &text(q)).unwrap();
        let segments = std::slice::from_ref(&self.1);
        let view = View { segments, partition_bits: 0, partitions: &[0], now_ms: 0 };

        query.search(&view, &query.statistics(&view).unwrap()[0].1, 10, None).unwrap();
        Vec::from_iter(query.warnings()).join("\n")
    }

    pub(super) fn assert_refused(&self, text: &QueryText, cause: &str) {
        let Err(SearchError::Query(error)) = self.run(text) else { panic!("{text:?} was not refused") };
        assert!(error.to_string().contains(cause), "expected `{cause}` in: {error}");
    }
}

fn typed() -> Index {
    Index::new(
        "_yz_default",
        &[
            r#"{"user_s":"Z","name_s":"ryan","age_i":30,"text":"The quick brown fox","on_b":true,"tag_ss":["m","z"]}"#,
            r#"{"user_s":"R","name_s":"rusty","age_i":34,"text":"brown quick dogs","bio_en":"the running dogs"}"#,
            r#"{"user_s":"F","name_s":"bryan fink","age_i":-32,"text_ja":"私はハイビスカスを食べるのが 大好き"}"#,
            r#"{"user_s":"H","name_s":"brett","age_i":14,"at_dt":"2020-05-01T10:00:00Z","x_d":-0.5,"tag_ss":["n"]}"#,
            r#"{"name_s":"a/b:c","id_l":9007199254740993,"lines_ts":["one two","three four"],"empty_s":""}"#,
        ],
    )
}

fn untyped() -> Index {
    Index::new(
        "_auto",
        &[
            r#"{"name":"Ann Lee","born":1984,"admin":true,"mail":"ann@x.org","day":"2020-03-01"}"#,
            r#"{"name":"bob","born":1990.5,"admin":false,"mail":"org@ann.x","op":"++","day":"2021-01-01"}"#,
            r#"{"name":"Cy","born":"1984","address":{"city":"New York"}}"#,
        ],
    )
}

#[test]
fn clauses_match_typed_fields() {
    typed().assert_matches(
        false,
        &[
            ("*:*", "abcde"),
            ("*", "abcde"),
            ("user_s:*", "abcd"),
            ("user_s:[* TO *]", "abcd"),
            ("user_s:Z", "a"),
            ("user_s : z", ""),
            ("user_s:(F OR H)", "cd"),
            (r#"name_s:"bryan fink""#, "c"),
            (r"name_s:bryan\ fink", "c"),
            (r"name_s:a/b\:c", "e"),
            (r"name_s:\u0072yan", "a"),
            (r#"empty_s:"""#, "e"),
            ("name_s:*ryan*", "ac"),
            ("name_s:r*", "ab"),
            ("name_s:r?an", "a"),
            (r"name_s:r\*", ""),
            ("name_s:/br.*/", "cd"),
            ("name_s:/br/", ""),
            (r"name_s:/\w\/b:./", "e"),
            ("name_s:rayn~1", "a"),
            ("name_s:rust~0", ""),
            ("name_s:rsty1~", "b"),
            ("age_i:[30 TO 34]", "ab"),
            ("age_i:{30 TO 34]", "b"),
            ("age_i:[* TO 30}", "cd"),
            ("age_i:[34 TO 30]", ""),
            ("age_i:-32", "c"),
            (r"age_i:\-32", "c"),
            ("id_l:9007199254740993", "e"),
            ("id_l:[* TO 9007199254740992]", ""),
            ("x_d:[-1 TO 0]", "d"),
            ("on_b:true", "a"),
            ("at_dt:[2020-05-01T10:00:00Z TO *]", "d"),
            ("at_dt:{2020-05-01T10:00:00Z TO *]", ""),
            (r#"name_s:["bryan fink" TO s}"#, "abc"),
            ("QUICK", "ab"),
            ("Qui*", "ab"),
            ("/QU.CK/", "ab"),
            ("text:[Dogs TO e]", "b"),
            ("text:[z TO a]", ""),
            (r#""quick brown""#, "a"),
            ("quick-brown", "a"),
            (r#""quick brown"~1"#, "a"),
            (r#""quick brown"~2"#, "ab"),
            (r#""fox fox"~5"#, ""),
            (r#"lines_ts:"two three"~50"#, ""),
            ("bio_en:(+the +runs)", "b"),
            ("bio_en:the", ""),
            ("text_ja:大好き AND  _yz_rk:c", "c"),
            ("text_ja:好大", ""),
        ],
    );
}

#[test]
fn operators_combine_clauses_as_in_lucene() {
    let cases = [
        ("quick AND fox", "a"),
        ("quick && fox", "a"),
        ("fox OR dogs", "ab"),
        ("fox || dogs", "ab"),
        ("quick NOT fox", "b"),
        ("quick AND NOT fox", "b"),
        ("quick !fox", "b"),
        ("+quick -dogs", "a"),
        ("-quick", "cde"),
        ("quick AND (-fox)", "b"),
        ("fox OR (NOT quick)", "acde"),
        ("quick - fox AND fox", "a"),
        ("filter(fox) OR dogs", "ab"),
    ];
    typed().assert_matches(false, &cases);
    typed().assert_matches(true, &cases);
    typed().assert_matches(false, &[("fox dogs", "ab"), ("+fox dogs", "a"), ("quick AND fox OR dogs", "a")]);
    typed().assert_matches(true, &[("fox dogs", ""), ("fox quick", "a")]);
}

#[test]
fn untyped_fields_match_by_the_type_of_each_value() {
    untyped().assert_matches(
        false,
        &[
            ("ann", "ab"),
            ("name:ann AND born:[1980 TO 1990]", "a"),
            ("born:1984", "ac"),
            ("born:1984.0", "ac"),
            ("born:{1984 TO *]", "b"),
            (r#"born:["1900" TO "2000"]"#, "c"),
            ("admin:false", "b"),
            ("mail:ann@x.org", "a"),
            ("mail:*@x.org", "a"),
            ("name:LE*", "a"),
            ("name:[a TO C}", "ab"),
            ("day:[2020-01-01 TO 2020-12-31]", "a"),
            (r#"op:"++""#, "b"),
            (r#"address.city:"new york""#, "c"),
            ("nowhere:*", ""),
        ],
    );
}

#[test]
fn long_strings_are_still_found() {
    let long = "word ".repeat(8000);
    let objects = ["x", "y"].map(|end| format!(r#"{{"v_s":"{long}{end}"}}"#));
    let objects = objects.each_ref().map(String::as_str);
    let exact = format!(r#"v_s:"{long}y""#);
    Index::new("_yz_default", &objects).assert_matches(false, &[(&exact, "b"), ("v_s:wo*", "ab")]);
    Index::new("_auto", &objects).assert_matches(false, &[("v_s:y", "b"), ("v_s:[w TO x]", "ab")]);
}

#[test]
fn sort_orders_by_each_criterion_with_missing_values_last() {
    let index = typed();
    for (sort, keys) in [
        ("age_i asc", "cdabe"),
        ("age_i DESC", "badce"),
        ("on_b desc, name_s desc", "abcde"),
        ("tag_ss asc", "adbce"),
        ("tag_ss desc", "adbce"),
        ("score asc, _yz_rk desc", "edcba"),
        (" ", "abcde"),
    ] {
        assert_eq!(index.ranked(&QueryText { sort: Some(sort.into()), ..text("*:*") }), keys, "{sort}");
    }
}

#[test]
fn boosts_change_the_order_and_filters_leave_scores_alone() {
    let index = typed();
    assert_eq!(index.ranked(&text("fox dogs")), "ba");
    assert_eq!(index.ranked(&text("fox^2 dogs")), "ab");
    assert_eq!(index.run(&text("(fox^=1.5 age_i:30)^2")).unwrap().max_score, 5.0);
    let filtered =
        index.run(&QueryText { filters: vec!["fox".into(), " ".into()], ..text("quick") }).unwrap();
    assert_eq!(filtered.hits, index.run(&text("quick")).unwrap().hits[1..]);
    assert_eq!(index.ranked(&QueryText { default_field: Some("name_s".into()), ..text("ryan") }), "a");
}

#[test]
fn invalid_query_is_refused_with_its_cause() {
    let index = typed();
    for (q, cause) in [
        ("", "the query ends"),
        ("fox AND", "character 8"),
        ("OR fox", "found `OR`"),
        ("(fox", "expected `)`"),
        ("fox)", "no matching `(`"),
        ("()", "found `)`"),
        ("\"fox", "closing"),
        ("/fox", "end the regular expression"),
        ("/a)|(b/", "invalid regular expression"),
        ("/(a{999}){999}/", "automaton exceeds"),
        ("fox\\", "after `\\`"),
        (r"\ud800", "hexadecimal"),
        ("fox~3", "0, 1 or 2"),
        ("fox~0.5", "0, 1 or 2"),
        ("fox^-1", "not negative"),
        ("(fox^99999)^99999", "boosts"),
        ("age_i:[1 2]", "expected `TO`"),
        ("age_i:[1 TO 2", "end the range"),
        ("name_s:a:b", "colon"),
        ("nothing:1", "undefined field nothing"),
        ("age_i:old", "field age_i"),
        ("age_i:3*", "need a string or text"),
        ("*_s:x", "wildcards in field names"),
        ("{!geofilt d=5}", "local parameters"),
        ("_val_:1", "function queries"),
        ("at_dt:[NOW-1DAY TO *]", "`NOW`"),
        (&"a".repeat(65_537), "65536 bytes"),
        (&"(".repeat(60_000), "32 levels"),
        (&"a ".repeat(1025), "1024 clauses"),
        (&"a-".repeat(257), "256 words"),
        (&"a-b-c ".repeat(700), "2048 words"),
        (&"*a ".repeat(65), "64 wildcards"),
        (&"?".repeat(1001), "1000 bytes"),
    ] {
        index.assert_refused(&text(q), cause);
    }
    index.assert_matches(false, &[(&"fox ".repeat(1024), "a")]);
    for (sort, cause) in [
        ("age_i", "invalid sort"),
        ("age_i up", "invalid sort"),
        ("sum(age_i,1) asc", "by function"),
        ("text asc", "cannot be sorted"),
        ("nothing asc", "undefined field nothing"),
    ] {
        index.assert_refused(&QueryText { sort: Some(sort.into()), ..text("*:*") }, cause);
    }
}

#[test]
fn wildcards_that_select_too_many_terms_are_refused_but_prefixes_are_not() {
    let words: Vec<_> = (0..2000).map(|number| format!("w{number}")).collect();
    let index = Index::new("_yz_default", &[&format!(r#"{{"text":"{}"}}"#, words.join(" "))]);
    index.assert_refused(&text(&"w?* ".repeat(51)), "100000 terms");
    index.assert_matches(false, &[(&"w* ".repeat(51), "a")]);
}

#[test]
fn random_query_gives_hits_or_a_query_error() {
    let fragments: Vec<&str> =
        r#"( ) [ ] { } " / \ \u d83d * ? ~ ^ ^= : + - ! && || AND OR NOT TO 0 1 2 .5 1e999 fox
        ann é 大 好 *:* filter( {! name: name_s: age_i: text: at_dt: born: NOW true , desc"#
            .split_whitespace()
            .chain([" "; 8])
            .collect();
    let mut rng = fastrand::Rng::with_seed(1);
    let mut with_hits = 0;
    for index in [typed(), untyped()] {
        for _ in 0..5000 {
            let mut random =
                |max| (0..rng.usize(1..max)).map(|_| fragments[rng.usize(..fragments.len())]).collect();
            let (q, sort): (String, String) = (random(9), random(4));
            let text =
                QueryText { q, all_terms: rng.bool(), sort: (rng.u8(..10) == 0).then_some(sort), ..text("") };
            match index.run(&text) {
                Ok(matches) => with_hits += usize::from(!matches.hits.is_empty()),
                Err(SearchError::Query(_)) => {}
                Err(error) => panic!("{text:?}: {error}"),
            }
        }
    }
    assert!(with_hits > 100, "{with_hits}");
}
