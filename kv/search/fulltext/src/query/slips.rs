//! Finds the syntax of other query languages in a query. It is valid as text, so the search runs and gives a warning.

use super::{
    comparison::is_number_or_time,
    syntax::{Leaf, Literal, Syntax},
};

/// Describes the first likely mistake in a query.
pub(super) fn first_in(syntax: &Syntax) -> Option<String> {
    match syntax {
        Syntax::Group(clauses) => {
            let names_field = clauses.iter().any(|(_, clause)| matches!(clause, Syntax::Leaf(Some(_), _)));
            let mut words = clauses.iter().filter_map(|(_, clause)| bare_word(clause));
            let operator = words.find(|word| names_field && matches!(*word, "and" | "or" | "not"));

            let advice = |word: &str| {
                format!("`{word}` is searched as a word; the operator is `{}`", word.to_uppercase())
            };
            operator.map(advice).or_else(|| clauses.iter().find_map(|(_, clause)| first_in(clause)))
        }
        Syntax::Boost(inner, _) | Syntax::Constant(inner, _) => first_in(inner),
        Syntax::Leaf(_, Leaf::Equal(Literal { text, is_quoted: false })) => {
            text.starts_with('\'').then(|| "single quotes are part of the value; use double quotes".into())
        }
        Syntax::Leaf(_, Leaf::Text(Literal { text, is_quoted: false }, _)) if is_foreign_range(text) => {
            Some(format!("`{text:.40}` is searched as text; write a range as `field:[30 TO 40]`"))
        }
        _ => {
            let (name, _) = bare_word(syntax)?.split_once('=')?;
            let name = if name.is_empty() { "FIELD" } else { name.trim_end_matches('!') };
            Some(format!("`=` is searched as text; to compare a field, write `{name:.40}:=VALUE`"))
        }
    }
}

fn is_foreign_range(text: &str) -> bool {
    text == "BETWEEN"
        || text.split_once("..").is_some_and(|(low, high)| is_number_or_time(low) && is_number_or_time(high))
}

/// The text of a term that has neither a field nor quotes.
fn bare_word(syntax: &Syntax) -> Option<&str> {
    match syntax {
        Syntax::Leaf(None, Leaf::Text(Literal { text, is_quoted: false }, _)) => Some(text),
        _ => None,
    }
}
