//! Tests of word splitting, case folding and the languages of `_yz_default`.

use super::*;
use crate::schema::{Kind, Schema};

fn terms(analyzer: Analyzer, text: &str) -> Vec<String> {
    let mut visited = Vec::new();
    analyzer.for_each_token(text, |term, position| visited.push(Token { text: term.into(), position }));
    assert_eq!(visited, analyzer.tokens(text), "a document and a query get different terms");
    visited.into_iter().map(|token| token.text).collect()
}

fn language(code: &str) -> Analyzer {
    match Schema::builtin("_yz_default").unwrap().field(&format!("body_{code}")).unwrap().kind {
        Kind::Text(analyzer) => analyzer,
        other => panic!("{other:?} is not text"),
    }
}

/// Whether the terms of `phrase` occur in `text` at the same distances.
fn has_phrase(text: &str, phrase: &str) -> bool {
    let (text, phrase) = (Analyzer::STANDARD.tokens(text), Analyzer::STANDARD.tokens(phrase));
    let occurs = |start: u32, token: &Token| {
        text.contains(&Token { text: token.text.clone(), position: start + token.position })
    };
    !phrase.is_empty() && text.iter().any(|first| phrase.iter().all(|token| occurs(first.position, token)))
}

#[test]
fn ascii_splits_at_everything_but_letters_and_digits() {
    assert_eq!(
        terms(Analyzer::STANDARD, "The Runner's snake_case e-mail: 3.14, R2D2"),
        ["the", "runner", "s", "snake", "case", "e", "mail", "3", "14", "r2d2"]
    );
    for character in (0..128).map(char::from) {
        let words = terms(Analyzer::STANDARD, &format!("a{character}b")).len();
        assert_eq!(words, if character.is_ascii_alphanumeric() { 1 } else { 2 }, "{character:?}");
    }
}

#[test]
fn ascii_text_gives_the_same_tokens_as_text_with_other_characters() {
    let all: String = (0..128).flat_map(|byte| [char::from(byte), 'X']).collect();
    for text in ["", " ", "a", "  Two  Words. ", &all, &format!("{} end", "Long".repeat(70))] {
        assert_eq!(
            Analyzer::STANDARD.tokens(text),
            Analyzer::STANDARD.tokens(&format!("{text}…")),
            "{text:?}"
        );
    }
}

#[test]
fn spellings_that_read_the_same_give_the_same_term() {
    for (left, right) in [
        ("CAFÉ", "cafe\u{301}"),
        ("ΟΔΟΣ", "οδος"),
        ("İstanbul", "istanbul"),
        ("ﬁsh", "fish"),
        ("Ｒｉａｋ２", "riak2"),
        ("ｶﾞｽ", "ガス"),
        ("Rondel™", "rondel"),
    ] {
        assert_eq!(terms(Analyzer::STANDARD, left), terms(Analyzer::STANDARD, right));
    }
    assert_eq!(terms(Analyzer::STANDARD, "café हिन्दी"), ["café", "हिन्दी"]);
}

#[test]
fn any_substring_of_text_without_spaces_is_a_phrase() {
    let text = "私はハイビスカスを食べるのが 大好き。我用Rondel搜索 서울에서 ภาษาไทย";
    for phrase in ["大好き", "私", "き", "ハイビスカス", "べる", "rondel", "用Rondel搜", "서울", "ไทย"]
    {
        assert!(has_phrase(text, phrase), "{phrase}");
    }
    for phrase in ["好大", "大き", "き我", "울서"] {
        assert!(!has_phrase(text, phrase), "{phrase}");
    }
}

#[test]
fn each_language_joins_the_forms_of_a_word() {
    let forms = [
        ("ar", "الكتاب", "كتاب"),
        ("da", "hundene", "hund"),
        ("de", "Häuser", "Haus"),
        ("el", "ΑΝΘΡΩΠΟΣ", "άνθρωποι"),
        ("en", "Running", "runs"),
        ("es", "gatos", "gato"),
        ("fi", "talossa", "talo"),
        ("fr", "chevaux", "cheval"),
        ("hu", "házak", "ház"),
        ("it", "gatti", "gatto"),
        ("nl", "boeken", "boek"),
        ("no", "hundene", "hund"),
        ("pt", "gatos", "gato"),
        ("ro", "copiilor", "copii"),
        ("ru", "Книги", "книга"),
        ("sv", "hundarna", "hund"),
        ("ta", "மாணவர்கள்", "மாணவர்"),
        ("tr", "KIZLAR", "kız"),
    ];
    assert_eq!(forms.map(|(code, ..)| code), LANGUAGES.map(|(code, ..)| code));
    for (code, left, right) in forms {
        assert_eq!(terms(language(code), left).len(), 1, "{code}");
        assert_eq!(terms(language(code), left), terms(language(code), right), "{code}");
        assert_ne!(terms(Analyzer::STANDARD, left), terms(Analyzer::STANDARD, right), "{code}");
    }
}

#[test]
fn stop_words_leave_a_gap_and_possessives_do_not() {
    let tokens = language("en").tokens("The king’s horses of O'Shea");
    let tokens: Vec<_> = tokens.iter().map(|token| (token.text.as_str(), token.position)).collect();
    assert_eq!(tokens, [("king", 1), ("hors", 2), ("o", 4), ("shea", 5)]);
}

#[test]
fn normalize_folds_but_neither_splits_nor_stems() {
    assert_eq!(language("en").normalize("The RUNNING*"), "the running*");
    let folding = Analyzer { ascii_folding: Some(AsciiFolding::AfterStemming), ..Analyzer::STANDARD };
    assert_eq!(folding.normalize("CRÈ?e"), "cre?e");
    assert_eq!(terms(folding, "Crème"), ["creme"]);
    assert_eq!(Analyzer::new(Split::Whitespace).normalize("Ab"), "Ab");
}

#[test]
fn long_word_is_cut_at_a_character_boundary() {
    assert_eq!(terms(Analyzer::STANDARD, &format!("{} b", "É".repeat(500))), ["é".repeat(127), "b".into()]);
}

#[test]
fn random_text_gives_ordered_terms_that_are_not_empty() {
    let ranges =
        [' '..='~', ' '..='\u{6FF}', '\u{B80}'..='\u{BFF}', '\u{3000}'..='\u{30FF}', '\0'..=char::MAX];
    let analyzers = LANGUAGES.map(|(code, ..)| language(code));
    for seed in 0..3_000 {
        let mut random = fastrand::Rng::with_seed(seed);
        let range = random.choice(&ranges).unwrap();
        let text: String = (0..random.usize(..30)).map(|_| random.char(range.clone())).collect();
        let tokens = random.choice(analyzers).unwrap().tokens(&text);
        assert!(tokens.is_sorted_by_key(|token| token.position), "seed {seed}");
        assert!(tokens.iter().all(|token| !token.text.is_empty()), "seed {seed}");
    }
}
