//! Tests of the schema parser and the built-in schemas.

use super::*;
use crate::extract::tests::{extract_json, mutate};

fn parse(content: &str) -> Result<Schema, SchemaError> {
    let types =
        r#"<fieldType name="s" class="solr.StrField"/><fieldType name="i" class="solr.TrieIntField"/>"#;
    Schema::parse(format!("<schema>{types}\n{content}</schema>").as_bytes())
}

fn with_analyzer(steps: &str) -> String {
    format!(
        r#"<field name="f" type="t"/><fieldType name="t" class="solr.TextField"><analyzer>{steps}</analyzer></fieldType>"#
    )
}

fn with_filter(attributes: &str) -> String {
    with_analyzer(&format!(r#"<tokenizer class="solr.StandardTokenizerFactory"/><filter {attributes}/>"#))
}

fn terms(content: &str, text: &str) -> Vec<String> {
    let Kind::Text(analyzer) = parse(content).unwrap().field("f").unwrap().kind else { panic!("not text") };
    analyzer.tokens(text).into_iter().map(|token| token.text).collect()
}

#[test]
fn default_schema_types_fields_by_their_endings() {
    let schema = Schema::builtin("_yz_default").unwrap();
    for (name, kind, is_stored, is_multi_valued) in [
        ("name_s", Kind::String, true, false),
        ("groups_ss", Kind::String, true, true),
        ("a.age_i", Kind::Integer, true, false),
        ("price_d", Kind::Float, true, false),
        ("born_dts", Kind::Date, true, true),
        ("body_t", Kind::Text(Analyzer::STANDARD), false, false),
        ("text", Kind::Text(Analyzer::STANDARD), false, true),
        ("text_ja", Kind::Text(Analyzer::STANDARD), true, true),
        ("counter", Kind::Integer, true, false),
        ("set", Kind::String, true, true),
        ("a_map.on_flag", Kind::Boolean, true, false),
        ("name_register", Kind::String, true, false),
        ("_yz_rk", Kind::String, true, false),
    ] {
        assert_eq!(
            schema.field(name),
            Some(FieldDef { kind, is_indexed: true, is_stored, is_multi_valued }),
            "{name}"
        );
    }
    assert_eq!(schema.field("name"), None);
    assert_eq!(schema.field("_yz_name_s"), None);
    assert!(Schema::builtin("other").is_none());
}

#[test]
fn schema_in_the_form_that_riak_clients_upload_is_accepted() {
    let xml = br#"<?xml version="1.0" encoding="UTF-8" ?>
        <schema name="test" version="1.5">
        <fields>
           <field name="_yz_id" type="_yz_str" indexed="true" stored="true" multiValued="false" required="true" />
           <field name="_yz_err" type="_yz_str" indexed="true" multiValued="false" />
        </fields>
        <uniqueKey>_yz_id</uniqueKey>
        <types><fieldType name="_yz_str" class="solr.StrField" sortMissingLast="true" /></types>
        </schema>"#;
    let schema = Schema::parse(xml).unwrap();
    assert!(schema.field("_yz_rk").is_some());
    assert_eq!((schema.default_field(), schema.field("text")), ("text", None));
    assert!(matches!(Schema::parse(b"\n <derp nope nope, how do i computer?\n"), Err(SchemaError::Xml(_))));
}

#[test]
fn exact_name_wins_and_then_the_longest_pattern() {
    let schema = parse(
        r#"<dynamicField name="*" type="s"/><dynamicField name="n_*" type="i"/><field name="n_a" type="s"/>
           <dynamicField name="*_skip" type="s" indexed="false" stored="false"/>
           <defaultSearchField>n_a</defaultSearchField>"#,
    )
    .unwrap();
    let kinds = ["x", "n_b", "n_a", "n_skip"].map(|name| schema.field(name).map(|field| field.kind));
    assert_eq!(kinds, [Some(Kind::String), Some(Kind::Integer), Some(Kind::String), None]);
    assert_eq!(schema.default_field(), "n_a");
}

#[test]
fn field_inherits_flags_from_its_type_and_unused_types_are_not_checked() {
    let schema = parse(
        r#"<fieldType name="m" class="solr.StrField" multiValued="true" stored="false"/>
           <fieldType name="place" class="solr.LatLonType"/><field name="f" type="m" stored="TRUE"/>"#,
    );
    let field = FieldDef { kind: Kind::String, is_indexed: true, is_stored: true, is_multi_valued: true };
    assert_eq!(schema.unwrap().field("f"), Some(field));
}

#[test]
fn analyzer_does_only_what_the_schema_asks_for() {
    let whitespace = with_analyzer(r#"<tokenizer class="solr.WhitespaceTokenizerFactory"/>"#);
    assert_eq!(terms(&whitespace, "The e-mail"), ["The", "e-mail"]);
    let keyword = with_analyzer(
        r#"<tokenizer class="solr.KeywordTokenizerFactory"/><filter class="solr.LowerCaseFilterFactory"/>
           <filter class="solr.TrimFilterFactory"/>"#,
    );
    assert_eq!(terms(&keyword, " New York "), ["new york"]);
    for (filter, expected) in [
        (r#"class="solr.StopFilterFactory""#, "die cafés"),
        (r#"class="solr.StopFilterFactory" words="stopwords.txt""#, "the die cafés"),
        (r#"class="solr.StopFilterFactory" words="lang/stopwords_de.txt""#, "the cafés"),
        (r#"class="solr.ASCIIFoldingFilterFactory""#, "the die cafes"),
        (r#"class="org.apache.lucene.analysis.en.PorterStemFilterFactory""#, "the die café"),
    ] {
        assert_eq!(terms(&with_filter(filter), "the die cafés").join(" "), expected);
    }
}

#[test]
fn refusal_names_the_line_and_the_cause() {
    let two_analyzers = with_analyzer(
        r#"<tokenizer class="solr.StandardTokenizerFactory"/></analyzer>
           <analyzer type="query"><tokenizer class="solr.KeywordTokenizerFactory"/>"#
            .replace('\n', "")
            .as_str(),
    );
    let many_patterns: String =
        (0..257).map(|n| format!(r#"<dynamicField name="*_{n}" type="s"/>"#)).collect();
    for (content, cause) in [
        (r#"<fieldType name="p" class="solr.PointType"/><field name="f" type="p"/>"#, "solr.PointType"),
        (r#"<fieldType name="p" class="com.example.StrField"/><field name="f" type="p"/>"#, "com.example"),
        (r#"<field name="f" type="nope"/>"#, "`nope` is not defined"),
        (r#"<field name="f"/>"#, "needs the attribute `type`"),
        (r#"<field name="f" type="s" stored="yes"/>"#, "`stored` is `yes`"),
        (r#"<field name="f" type="s" default="x"/>"#, "`default` is not supported"),
        (r#"<field name="f" type="s"/><field name="f" type="i"/>"#, "`f` is defined twice"),
        (r#"<field name="f*" type="s"/>"#, "must be a <dynamicField>"),
        (r#"<dynamicField name="a*b" type="s"/>"#, "only one `*`"),
        (r#"<copyField source="*" dest="all"/>"#, "`all`, which is not defined"),
        (r#"<copyField source="*_a" dest="*_b"/>"#, "`dest`"),
        (r#"<solrQueryParser defaultOperator="AND"/>"#, "q.op"),
        (r#"<similarity class="solr.DFRSimilarityFactory"/>"#, "<similarity>"),
        ("<uniqueKey>id</uniqueKey>", "_yz_id"),
        ("<defaultSearchField>f</defaultSearchField>", "not an indexed field"),
        (&with_analyzer(r#"<tokenizer class="solr.NGramTokenizerFactory"/>"#), "solr.NGramTokenizerFactory"),
        (&with_analyzer(r#"<charFilter class="solr.HTMLStripCharFilterFactory"/>"#), "HTMLStrip"),
        (&with_analyzer(""), "needs a <tokenizer>"),
        (&with_filter(r#"class="solr.PhoneticFilterFactory""#), "solr.PhoneticFilterFactory"),
        (&with_filter(r#"class="solr.SnowballPorterFilterFactory" language="Lovins""#), "Lovins"),
        (&with_filter(r#"class="solr.StopFilterFactory" words="lang/stopwords_xx.txt""#), "stopwords_xx.txt"),
        (&with_filter(r#"class="solr.SynonymFilterFactory" synonyms="mine.txt""#), "mine.txt"),
        (&two_analyzers, "query analyzer"),
        (&many_patterns, "at most 256 dynamic fields"),
    ] {
        let message = parse(content).unwrap_err().to_string();
        assert!(message.starts_with("line 2 ") && message.contains(cause), "{message}");
    }
    assert!(parse(&" ".repeat(1 << 20)).unwrap_err().to_string().contains("larger than"));
}

#[test]
fn mutated_schema_is_refused_or_usable() {
    let custom = format!(
        r#"<schema>{}<dynamicField name="*_i" type="t"/><copyField source="*" dest="f" maxChars="1"/></schema>"#,
        with_filter(r#"class="solr.StopFilterFactory" words="lang/stopwords_de.txt""#)
    );
    let mut accepted = 0;
    for seed in 0..5_000 {
        let mut random = fastrand::Rng::with_seed(seed);
        let original = random.choice([custom.as_str(), Schema::builtin_xml("_auto").unwrap()]).unwrap();
        if let Ok(schema) = Schema::parse(&mutate(original.as_bytes(), &mut random)) {
            accepted += 1;
            let document = extract_json(&schema, r#"{"f": "été", "a_i": [1, "é"], "text": true}"#);
            assert!(document.fields.iter().all(|(name, _)| schema.field(name).is_some()), "seed {seed}");
            assert!(document.stored(&schema, &[]).len() >= 4, "seed {seed}");
        }
    }
    assert!((100..4_900).contains(&accepted), "{accepted} schemas were accepted");
}

#[test]
fn language_filters_of_riak_have_substitutes() {
    for (filter, expected) in [
        (r#"class="solr.GermanNormalizationFilterFactory""#, "l gatos grun"),
        (r#"class="solr.SpanishLightStemFilterFactory""#, "l gat grün"),
        (r#"class="solr.ElisionFilterFactory""#, "l gatos grün"),
        (r#"class="solr.HindiStemFilterFactory""#, "l gatos grün"),
        (r#"class="solr.StopFilterFactory" words="lang/stopwords_ar.txt""#, "l gatos grün"),
    ] {
        assert_eq!(terms(&with_filter(filter), "l'gatos grün").join(" "), expected);
    }

    let schema = parse(r#"<fieldType name="p" class="solr.LatLonType"/><field name="f" type="p"/>"#);
    assert!(schema.unwrap().field("f").is_some_and(|field| field.is_stored && !field.is_indexed));
}

#[test]
fn only_the_current_default_schema_has_all_fields_of_riak() {
    for name in ["gset", "user_id", "title_hi"] {
        assert!(Schema::builtin("_yz_default").unwrap().field(name).is_some());
        assert!(Schema::builtin_in("_yz_default", PREVIOUS_FORMAT).unwrap().field(name).is_none());
    }
}

#[test]
fn fingerprint_ignores_only_layout_and_comments() {
    let fingerprint = |content| parse(content).unwrap().fingerprint();
    let original = fingerprint(r#"<field name="f" type="s"/>"#);

    assert_eq!(original, fingerprint("<!-- note -->\n <field type='s'  name='f'> </field>"));
    assert_ne!(original, fingerprint(r#"<field name="f" type="i"/>"#));
}
