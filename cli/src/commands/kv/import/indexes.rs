//! `rondel kv import --index`: derives the entries of secondary indexes from the columns of each row.

use crate::{
    failure::{Kind, failure_of},
    output::{Output, one_line},
};
use rondel_import::row_fields;
use rondel_proto::riak::messages::RpbPair;
use serde_json::value::RawValue;
use std::collections::BTreeSet;

/// An index, and the column with its terms.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct IndexRule {
    field: String,
    /// The names that the column may have, in the order of preference.
    columns: Vec<String>,
}

impl IndexRule {
    /// Parses `COLUMN`, `COLUMN_bin`, `COLUMN_int` or `FIELD=COLUMN`.
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let (name, column) = text.split_once('=').map_or((text, None), |(name, column)| (name, Some(column)));
        let mut field = name.to_lowercase().replace(|letter: char| !letter.is_alphanumeric(), "_");
        let stem = if field.ends_with("_bin") || field.ends_with("_int") {
            name.rsplit_once(['_', '-', ' ']).map(|it| it.0)
        } else {
            None
        };
        if stem.unwrap_or(name).is_empty() || column == Some("") {
            return Err("give a column, such as city, age_int or town_bin=city".into());
        }

        if stem.is_none() {
            field += "_bin";
        }
        let columns = column.map_or_else(|| [name].into_iter().chain(stem).collect(), |column| vec![column]);
        Ok(Self { field, columns: columns.into_iter().map(Into::into).collect() })
    }

    fn cell_in<'a>(&self, fields: &'a [(String, Box<RawValue>)]) -> Option<&'a RawValue> {
        let named = |is_same: fn(&str, &str) -> bool| {
            self.columns.iter().find_map(|column| fields.iter().find(|(name, _)| is_same(name, column)))
        };
        named(|one, other| one == other).or_else(|| named(str::eq_ignore_ascii_case)).map(|(_, cell)| &**cell)
    }

    /// An empty cell has no term, and a list one for each element.
    fn terms(&self, cell: &RawValue) -> Result<Vec<String>, String> {
        let elements = serde_json::from_str::<Vec<&RawValue>>(cell.get()).unwrap_or_else(|_| vec![cell]);
        let mut terms = Vec::new();
        for json in elements.into_iter().map(RawValue::get) {
            let text = serde_json::from_str::<Option<String>>(json)
                .map_or_else(|_| json.to_owned(), Option::unwrap_or_default);
            match text.trim() {
                "" => {}
                _ if json.starts_with(['{', '[']) => {
                    return Err(format!("the cell for {} is neither text nor a number", self.field));
                }
                term if self.field.ends_with("_int") && term.parse::<i128>().is_err() => {
                    return Err(format!("the cell for {} is no integer", self.field));
                }
                term => terms.push(term.to_owned()),
            }
        }
        Ok(terms)
    }
}

/// Returns the index entries of a row, or why it has none.
pub(super) fn entries(rules: &[IndexRule], row: &[u8]) -> Result<Vec<RpbPair>, String> {
    if rules.is_empty() {
        return Ok(Vec::new());
    }

    let fields = row_fields(row).map_err(|error| error.to_string())?;
    let mut entries = BTreeSet::new();
    for rule in rules {
        let terms = rule.cell_in(&fields).map(|cell| rule.terms(cell)).transpose()?;
        entries.extend(terms.into_iter().flatten().map(|term| (rule.field.clone(), term)));
    }
    Ok(entries
        .into_iter()
        .map(|(field, term)| RpbPair { key: field.into(), value: Some(term.into()) })
        .collect())
}

/// Checks that some row has the column of each rule.
pub(super) struct ColumnCheck<'a> {
    rules: &'a [IndexRule],
    missing: Vec<&'a IndexRule>,
    first_columns: Option<Vec<String>>,
}

impl<'a> ColumnCheck<'a> {
    pub(super) fn new(rules: &'a [IndexRule]) -> Self {
        Self { rules, missing: rules.iter().collect(), first_columns: None }
    }

    /// Returns whether all columns have been seen.
    pub(super) fn observe(&mut self, row: &[u8]) -> bool {
        let fields = row_fields(row).unwrap_or_default();
        self.missing.retain(|rule| rule.cell_in(&fields).is_none());
        self.first_columns.get_or_insert_with(|| {
            fields.into_iter().take(20).map(|(name, _)| format!("`{}`", one_line(&name))).collect()
        });
        self.missing.is_empty()
    }

    pub(super) fn finish(self, output: Output) -> anyhow::Result<()> {
        if let Some((rule, columns)) = self.missing.first().zip(self.first_columns) {
            let message = format!(
                "no row has a column `{}` to index",
                one_line(rule.columns.last().unwrap_or(&rule.field))
            );
            return Err(failure_of(
                Kind::Usage,
                message,
                format!("--index takes one of {}", columns.join(", ")),
            ));
        }

        let fields = Vec::from_iter(self.rules.iter().map(|rule| &*rule.field));
        output.note(format!("indexes for `rondel kv query`: {}", fields.join(", ")));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn indexed(rules: &[&str], row: &str) -> Result<String, String> {
        let rules = Vec::from_iter(rules.iter().map(|rule| IndexRule::parse(rule).unwrap()));
        let pair =
            |it: &RpbPair| format!("{}={}", it.key.escape_ascii(), it.value.as_ref().unwrap().escape_ascii());
        Ok(Vec::from_iter(entries(&rules, row.as_bytes())?.iter().map(pair)).join(" "))
    }

    #[test]
    fn a_rule_finds_its_column_and_each_of_its_terms() {
        let row = r#"{"Home Town":" Oslo","age":"42","tags":["b","a","a",null],"gone":null,"deep":{}}"#;
        let rules = ["home town", "age_int", "t_bin=tags", "gone_int", "absent"];
        assert_eq!(indexed(&rules, row).unwrap(), "age_int=42 home_town_bin=Oslo t_bin=a t_bin=b");
        assert!(indexed(&["tags_int"], row).unwrap_err().contains("no integer"));
        assert!(indexed(&["deep"], row).unwrap_err().contains("neither text"));
    }
}
