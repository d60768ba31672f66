//! The edismax and search-box parsers.

use super::{language::Index, *};

/// Options from `name=value` pairs that are separated by `&`.
fn options(parser: Parser, parameters: &str) -> QueryOptions {
    let get = |name| parameters.split('&').find_map(|pair| pair.strip_prefix(name)).map(str::to_owned);
    QueryOptions {
        parser,
        query_fields: get("qf="),
        phrase_fields: get("pf="),
        minimum_match: get("mm="),
        tie: get("tie=").map_or(0.0, |tie| tie.parse().unwrap()),
        boost_queries: get("bq=").into_iter().collect(),
        now_ms: Some(0),
    }
}

fn ranked(index: &Index, q: &str, options: &QueryOptions) -> Result<String, QueryError> {
    let query = Query::parse_with(&index.0, &text(q), options)?;
    let view =
        View { segments: std::slice::from_ref(&index.1), partition_bits: 0, partitions: &[0], now_ms: 0 };
    let hits = query.search(&view, &query.statistics(&view).unwrap()[0].1, 100, None).expect(q).hits;

    assert!(hits.iter().all(|hit| hit.score.is_finite() && hit.score.is_sign_positive()), "{q}");
    Ok(hits.iter().map(|hit| char::from(hit.key[0])).collect())
}

fn animals(schema: &str) -> Index {
    Index::new(
        schema,
        &[
            r#"{"a_t":"fox red","b_en":"old dog","n_i":1,"at_dt":"1969-12-31"}"#,
            r#"{"a_t":"old dog","b_en":"red fox","n_i":2,"id_s":"AB-12"}"#,
            r#"{"a_t":"red fox","b_en":"red cat","n_i":3}"#,
        ],
    )
}

#[test]
fn edismax_applies_its_parameters() {
    let index = animals("_yz_default");
    for (q, parameters, keys) in [
        ("dog", "qf=a_t^3 b_en", "ba"),
        ("dog", "qf=a_t b_en^3 n_i", "ab"),
        ("2", "qf=a_t n_i", "b"),
        ("red", "qf=a_t b_en", "abc"),
        ("red", "qf=a_t b_en&tie=0.5", "cab"),
        ("red fox", "qf=a_t", "ac"),
        ("red fox", "qf=a_t&pf=a_t", "ca"),
        ("red", "qf=a_t&bq=n_i:>1", "ca"),
        ("red - cat", "qf=a_t b_en&mm=100%", "c"),
        ("red fox dog", "qf=a_t&mm=-1", "ac"),
        ("red fox dog", "qf=a_t&mm=3<50%", ""),
        ("red fox dog cow", "qf=a_t&mm=1<-1 3 < 50%", "ac"),
        ("red -cat", "qf=a_t b_en", "ab"),
        ("(red -cat", "qf=a_t b_en", "ab"),
        ("red AND at_dt:>=NOW-1DAY", "qf=a_t", "a"),
    ] {
        assert_eq!(
            ranked(&index, q, &options(Parser::Edismax, parameters)).unwrap(),
            keys,
            "{q} {parameters}"
        );
    }
    for parameters in ["qf=a_t^x", "qf=a_t^inf", "pf=a_t^NaN", "qf=nothing", "mm=most", "tie=2", "bq=("] {
        assert!(ranked(&index, "red", &options(Parser::Edismax, parameters)).is_err(), "{parameters}");
    }
}

#[test]
fn search_box_ranks_exact_above_accents_above_prefix_above_typo() {
    let index = Index::new(
        "_auto",
        &[
            r#"{"a":"cake"}"#,
            r#"{"a":"Cafétéria"}"#,
            r#"{"a":"Café"}"#,
            r#"{"b":"a cafe in Αθήνα, 東京都 1984"}"#,
        ],
    );
    for parameters in ["", "qf=a^1000 b"] {
        for (q, keys) in [
            ("cafe", "dcba"),
            ("CAFÉ", "cdba"),
            ("kafeteira", "b"),
            ("\"cafe: (αθην", "d"),
            ("東京都", "d"),
            ("1985", ""),
            ("?!", ""),
            (" ", "abcd"),
        ] {
            assert_eq!(
                ranked(&index, q, &options(Parser::SearchBox, parameters)).unwrap(),
                keys,
                "{q} {parameters}"
            );
        }
    }
}

#[test]
fn search_box_follows_the_type_of_each_field() {
    let index = animals("_yz_default");
    let options = options(Parser::SearchBox, "qf=b_en n_i id_s");
    for (q, keys) in
        [("the cats", "c"), ("dog's", "a"), ("red 2", "b"), ("AB-1", "b"), (&"cat ".repeat(20_000), "c")]
    {
        assert_eq!(ranked(&index, q, &options).unwrap(), keys, "{q:.40}");
    }
}

#[test]
fn field_names_lists_what_the_user_named() {
    let text =
        QueryText { filters: vec!["b:1 x".into()], sort: Some("c asc, score desc".into()), ..text("a:1 x") };
    let query = Query::parse_with(&schema("_auto"), &text, &options(Parser::Edismax, "qf=d a")).unwrap();
    assert_eq!(query.field_names(), ["a", "b", "c", "d"]);
}

#[test]
fn random_text_breaks_no_parser_and_is_never_refused_by_the_search_box() {
    let fragments = r#"( ) [ ] " / \ * ? ~ ^ : + - > < = AND TO 0 1 .5 1e999 red foxes the é ﷺ 大 👍 's a_t: n_i: at_dt:
        at_dt:> a_t:= NOW DAY MONTHS 9999-12-31 T23:59 Z 99999999999999999999"#;
    let fragments: Vec<&str> = fragments.split_whitespace().chain([" "; 6]).collect();
    let indexes = [animals("_auto"), animals("_yz_default")];

    for seed in 0..1500 {
        let mut rng = fastrand::Rng::with_seed(seed);
        let q: String = (0..rng.usize(1..8)).map(|_| *rng.choice(&fragments).unwrap()).collect();
        let q = q.repeat(if seed % 100 == 0 { 300 } else { 1 });
        let index = rng.choice(&indexes).unwrap();
        let parameters = rng.choice(["", "qf=a_t^2 b_en n_i id_s at_dt&pf=a_t&mm=50%&tie=0.1"]).unwrap();

        for parser in [Parser::Standard, Parser::Edismax, Parser::SearchBox] {
            match (parser, ranked(index, &q, &options(parser, parameters))) {
                (Parser::SearchBox, Err(error))
                | (Parser::Edismax, Err(error @ QueryError::Syntax { .. })) => panic!("seed {seed}: {error}"),
                _ => {}
            }
        }
    }
}
