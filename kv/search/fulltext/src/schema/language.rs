//! Substitutes for the language-specific tokenizers and filters of Riak's default schema.
//!
//! Most custom schemas began as a copy of that schema, so refusing one language would refuse them all. A step
//! becomes the closest one that Rondel has, or has no effect. Either way, a word still finds itself.
//!
//! Stemmers become their language's Snowball stemmer, `GermanNormalization` becomes `ASCIIFolding`, and the `Classic`,
//! `Japanese` and `Thai` tokenizers become `Standard`.

use super::{
    SchemaError,
    field_type::{set_once, short_name},
    parse::Element,
};
use crate::analysis::{Analyzer, AsciiFolding, LANGUAGES, Split};

/// Applies the substitute for `step`, and returns whether it has one. `analyzer` is `None` before the tokenizer.
pub(super) fn substitute(step: Element<'_>, analyzer: &mut Option<Analyzer>) -> Result<bool, SchemaError> {
    let class = short_name(step.attribute("class").unwrap_or_default());
    match (step.tag(), class, analyzer.as_mut()) {
        // The standard tokenizer already splits at the zero-width non-joiner.
        ("charFilter", "PersianCharFilterFactory", _) => Ok(true),
        ("tokenizer", "JapaneseTokenizerFactory" | "ThaiTokenizerFactory", None) => {
            *analyzer = Some(Analyzer::new(Split::Words));
            Ok(true)
        }
        ("filter", _, Some(analyzer)) => {
            substitute_filter(step, class.strip_suffix("FilterFactory").unwrap_or_default(), analyzer)
        }
        _ => Ok(false),
    }
}

fn substitute_filter(filter: Element<'_>, name: &str, analyzer: &mut Analyzer) -> Result<bool, SchemaError> {
    let stemmed = ["LightStem", "MinimalStem", "Stem"].iter().find_map(|suffix| name.strip_suffix(suffix));
    if let Some(&(.., language)) = LANGUAGES.iter().find(|(_, known, _)| Some(*known) == stemmed) {
        set_once(&mut analyzer.stemmer, language, filter, "stemmer")?;
        return Ok(true);
    }

    let attribute = |name| filter.attribute(name).unwrap_or_default();
    Ok(match name {
        "GermanNormalization" => {
            analyzer.ascii_folding.get_or_insert(AsciiFolding::AfterStemming);
            true
        }
        "IrishLowerCase" => {
            analyzer.case = Analyzer::STANDARD.case;
            true
        }
        // The standard tokenizer already splits at apostrophes and within Thai.
        "Elision" | "ThaiWord" => analyzer.split == Split::Words,
        "SnowballPorter" => matches!(attribute("language"), "Armenian" | "Basque" | "Catalan" | "Irish"),
        "StemmerOverride" => attribute("dictionary") == "lang/stemdict_nl.txt",
        "Stop" => {
            let is_list_of = |code| attribute("words") == format!("lang/stopwords_{code}.txt");
            attribute("words") == "lang/hyphenations_ga.txt" || WITHOUT_STOP_WORDS.iter().any(is_list_of)
        }
        _ => WITHOUT_EFFECT.contains(&name),
    })
}

/// The languages for which Riak has a list of stop words and Rondel has none.
const WITHOUT_STOP_WORDS: [&str; 18] = [
    "ar", "bg", "ca", "ckb", "cz", "el", "eu", "fa", "ga", "gl", "hi", "hy", "id", "ja", "lv", "ro", "th",
    "tr",
];

/// Filters that join the forms of a word by rules that Rondel lacks.
const WITHOUT_EFFECT: [&str; 15] = [
    "ArabicNormalization",
    "BulgarianStem",
    "CzechStem",
    "GalicianStem",
    "HindiNormalization",
    "HindiStem",
    "IndicNormalization",
    "IndonesianStem",
    "JapaneseBaseForm",
    "JapaneseKatakanaStem",
    "JapanesePartOfSpeechStop",
    "LatvianStem",
    "PersianNormalization",
    "SoraniNormalization",
    "SoraniStem",
];
