//! What a query marks in stored text, and how that is cut into snippets.

use super::*;

fn snippets(schema: &Schema, query: &Query, field: &str, stored: &str, options: &HighlightOptions) -> String {
    let document = Document { fields: vec![(field.into(), Value::Text(stored.into()))] };
    let snippets = query.highlight(schema, &document, options).fields.into_values().flatten();
    snippets.map(|snippet| snippet.render("[", "]", str::to_owned)).collect::<Vec<_>>().join("|")
}

#[test]
fn a_query_marks_what_its_positive_clauses_match() {
    for (name, field, parser, q, expected) in [
        ("_auto", "a", Parser::Standard, "wine -red b:old", "Old red <b>[Wine]</b>"),
        ("_auto", "a", Parser::Standard, "\"red wine\"", "red ale, [red] [wine]"),
        ("_auto", "a", Parser::Standard, "\"red wine\"~1", "[red] dry [wine]"),
        ("_auto", "a", Parser::Standard, "a:bre* wien~1", "[Brews] no [wine]"),
        ("_auto", "a", Parser::Standard, "東京", "京都と[東京]都"),
        ("_auto", "a", Parser::Standard, "e-ma*", "many an [e]-[mail]"),
        ("_auto", "a", Parser::Edismax, "red wine", "[red] or [wine]"),
        ("_auto", "a", Parser::SearchBox, "cafe resturant zur", "[Café] and [restaurant] in [Zürich]"),
        ("_yz_default", "a_s", Parser::Standard, "a_s:\"Ann Lee\"", "[Ann Lee]"),
        ("_yz_default", "a_en", Parser::Standard, "a_en:\"dog run\"", "The [dog]'s [running]"),
    ] {
        let schema = schema(name);
        let query = Query::parse_with(&schema, &text(q), &QueryOptions { parser, ..QueryOptions::default() })
            .unwrap();
        let stored = expected.replace(['[', ']'], "");
        assert_eq!(snippets(&schema, &query, field, &stored, &HighlightOptions::default()), expected, "{q}");
    }
}

#[test]
fn long_text_is_cut_between_words_and_the_best_snippet_is_first() {
    let schema = schema("_auto");
    let query = Query::parse(&schema, &text("red wine")).unwrap();
    let stored = format!("red {0}red wine {0}", "été ".repeat(20));
    let cut = |snippet_chars| {
        let options = HighlightOptions { snippets: 9, snippet_chars, ..HighlightOptions::default() };
        snippets(&schema, &query, "a", &stored, &options)
    };

    assert_eq!(cut(18), "été [red] [wine] été|[red] été été été");
    assert!((0..200).all(|chars| cut(chars).matches('[').count() == 3));
}
