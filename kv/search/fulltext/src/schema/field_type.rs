//! Maps a Solr `<fieldType>`, with its tokenizer and filters, to a [`Kind`].
//!
//! Solr's filters read word lists from files, which Yokozuna's API could not upload. So only the names of the files
//! that it shipped are accepted: `lang/stopwords_XX.txt` is tantivy's list for that language, and the samples
//! `stopwords.txt`, `synonyms.txt` and `protwords.txt` are empty.

use super::{Kind, SchemaError, language, parse::Element};
use crate::{
    PREVIOUS_FORMAT,
    analysis::{Analyzer, AsciiFolding, Case, LANGUAGES, Split, stop_word_filter},
};
use tantivy::tokenizer::Language;

/// The kind of the fields of this type.
pub(super) fn kind(field_type: Element<'_>, format: u32) -> Result<Kind, SchemaError> {
    let class = field_type.required("class")?;
    let kind = match short_name(class) {
        "TextField" => return text_analyzer(field_type, format).map(Kind::Text),
        "StrField" | "UUIDField" => Kind::String,
        "BoolField" => Kind::Boolean,
        "TrieIntField" | "TrieLongField" | "IntPointField" | "LongPointField" | "IntField" | "LongField" => {
            Kind::Integer
        }
        "TrieFloatField" | "TrieDoubleField" | "FloatPointField" | "DoublePointField" | "FloatField"
        | "DoubleField" => Kind::Float,
        "TrieDateField" | "DatePointField" | "DateField" => Kind::Date,
        "rondel.AutoField" => Kind::Auto,
        _ => return Err(field_type.unsupported(format!("the field class {class}"))),
    };
    match field_type.children().next() {
        Some(child) => Err(child.unsupported(format!("<{}> in a {class}", child.tag()))),
        None => Ok(kind),
    }
}

/// Whether the type is one that Riak's default schema uses and Rondel cannot index. Its fields are only stored.
pub(super) fn is_unsearchable(field_type: Element<'_>) -> bool {
    matches!(field_type.attribute("class").map(short_name), Some("LatLonType" | "RandomSortField"))
}

/// The one analyzer that a text field uses for both documents and queries.
fn text_analyzer(field_type: Element<'_>, format: u32) -> Result<Analyzer, SchemaError> {
    let mut common = None;
    for element in field_type.children() {
        if element.tag() != "analyzer" {
            return Err(element.unsupported(format!("<{}> in a field type", element.tag())));
        }
        let analyzer = analyzer(element, format)?;
        if *common.get_or_insert(analyzer) != analyzer {
            return Err(
                element.unsupported("a query analyzer that differs from the index analyzer".to_owned())
            );
        }
    }
    common.ok_or_else(|| field_type.invalid("a solr.TextField needs an <analyzer>".to_owned()))
}

fn analyzer(element: Element<'_>, format: u32) -> Result<Analyzer, SchemaError> {
    if let Some(class) = element.attribute("class") {
        return Err(element.unsupported(format!("the analyzer class {class}")));
    }
    let mut analyzer = None;
    for step in element.children() {
        if format != PREVIOUS_FORMAT && language::substitute(step, &mut analyzer)? {
            continue;
        }
        match (step.tag(), &mut analyzer) {
            ("tokenizer", None) => analyzer = Some(tokenizer(step)?),
            ("filter", Some(analyzer)) => add_filter(analyzer, step)?,
            ("tokenizer" | "filter", _) => {
                return Err(
                    step.invalid("an analyzer has one <tokenizer>, followed by its filters".to_owned())
                );
            }
            (tag, _) => {
                let class = step.attribute("class").map(|class| format!(" class=\"{class}\""));
                return Err(step.unsupported(format!("<{tag}{}>", class.unwrap_or_default())));
            }
        }
    }
    analyzer.ok_or_else(|| element.invalid("an analyzer needs a <tokenizer>".to_owned()))
}

fn tokenizer(element: Element<'_>) -> Result<Analyzer, SchemaError> {
    let class = element.required("class")?;
    Ok(Analyzer::new(match short_name(class) {
        "StandardTokenizerFactory" | "ClassicTokenizerFactory" => Split::Words,
        "WhitespaceTokenizerFactory" => Split::Whitespace,
        "KeywordTokenizerFactory" => Split::Whole { trims: false },
        _ => return Err(element.unsupported(format!("the tokenizer {class}"))),
    }))
}

fn add_filter(analyzer: &mut Analyzer, filter: Element<'_>) -> Result<(), SchemaError> {
    let class = filter.required("class")?;
    let splits_words = analyzer.split == Split::Words;
    match short_name(class) {
        "LowerCaseFilterFactory" | "GreekLowerCaseFilterFactory" => {
            if analyzer.case == Case::Keep {
                analyzer.case = Case::Lower;
            }
        }
        "TurkishLowerCaseFilterFactory" => analyzer.case = Case::Turkish,
        "ASCIIFoldingFilterFactory" => {
            if filter.flag("preserveOriginal")? == Some(true) {
                return Err(filter.unsupported(format!("`preserveOriginal` of {class}")));
            }
            let is_stemmed = analyzer.stemmer.is_some();
            let folding = if is_stemmed { AsciiFolding::AfterStemming } else { AsciiFolding::BeforeStemming };
            analyzer.ascii_folding.get_or_insert(folding);
        }
        "TrimFilterFactory" => {
            if let Split::Whole { trims } = &mut analyzer.split {
                *trims = true;
            }
        }
        "StopFilterFactory" => {
            if let Some(language) = stop_words(filter)? {
                set_once(&mut analyzer.stop_words, language, filter, "list of stop words")?;
            }
        }
        "PorterStemFilterFactory" => set_once(&mut analyzer.stemmer, Language::English, filter, "stemmer")?,
        "GreekStemFilterFactory" => set_once(&mut analyzer.stemmer, Language::Greek, filter, "stemmer")?,
        "SnowballPorterFilterFactory" => {
            require_sample_file(filter, "protected", "protwords.txt")?;
            set_once(&mut analyzer.stemmer, snowball_language(filter)?, filter, "stemmer")?;
        }
        "EnglishPossessiveFilterFactory" if splits_words => analyzer.drops_possessives = true,
        // The standard tokenizer already unifies character widths and forms bigrams.
        "CJKWidthFilterFactory" | "CJKBigramFilterFactory" if splits_words => {}
        "KeywordMarkerFilterFactory" if filter.attribute("pattern").is_none() => {
            require_sample_file(filter, "protected", "protwords.txt")?;
        }
        "SynonymFilterFactory" => require_sample_file(filter, "synonyms", "synonyms.txt")?,
        // These change no match: the first does nothing in Solr 4, no analyzer yields duplicates, and the last only
        // speeds up leading wildcards.
        "StandardFilterFactory" | "RemoveDuplicatesTokenFilterFactory" | "ReversedWildcardFilterFactory" => {}
        _ => return Err(filter.unsupported(format!("the filter {class}"))),
    }
    Ok(())
}

/// The language of a stop filter's list, or `None` for the empty list.
fn stop_words(filter: Element<'_>) -> Result<Option<Language>, SchemaError> {
    let Some(file) = filter.attribute("words") else { return Ok(Some(Language::English)) };
    if file == "stopwords.txt" {
        return Ok(None);
    }
    let name = file.strip_prefix("lang/").unwrap_or(file);
    let code = name.strip_prefix("stopwords_").and_then(|name| name.strip_suffix(".txt"));
    match LANGUAGES.iter().find(|(known, ..)| Some(*known) == code) {
        Some(&(.., language)) if stop_word_filter(language).is_some() => Ok(Some(language)),
        _ => Err(filter.unsupported(format!("the stop word file {file}"))),
    }
}

fn snowball_language(filter: Element<'_>) -> Result<Language, SchemaError> {
    let name = filter.attribute("language").unwrap_or("English");
    let known = LANGUAGES.iter().find(|(_, known, _)| known.eq_ignore_ascii_case(name));
    known.map(|&(.., language)| language).ok_or_else(|| filter.unsupported(format!("the stemmer for {name}")))
}

fn require_sample_file(filter: Element<'_>, attribute: &str, sample: &str) -> Result<(), SchemaError> {
    match filter.attribute(attribute) {
        Some(file) if file != sample => Err(filter.unsupported(format!("the word file {file}"))),
        _ => Ok(()),
    }
}

pub(super) fn set_once(
    setting: &mut Option<Language>,
    language: Language,
    filter: Element<'_>,
    noun: &str,
) -> Result<(), SchemaError> {
    match setting.replace(language) {
        Some(_) => Err(filter.unsupported(format!("a second {noun} in one analyzer"))),
        None => Ok(()),
    }
}

/// The name of a Solr or Lucene class without its package. Other classes keep their full names.
pub(super) fn short_name(class: &str) -> &str {
    let packages = ["solr.", "org.apache.solr.", "org.apache.lucene."];
    match class.rsplit_once('.') {
        Some((_, name)) if packages.iter().any(|package| class.starts_with(package)) => name,
        _ => class,
    }
}
