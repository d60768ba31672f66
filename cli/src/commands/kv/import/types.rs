//! `--types`: combines the column types that the user names with the inferred ones, and reports the result.

use crate::{
    failure::{Kind, failure_of},
    output::{Output, shell_word},
};
use rondel_import::{ColumnType, FieldNames, InferredType, TypeInference};
use std::collections::BTreeMap;

/// One entry of `--types`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum TypeRule {
    Auto,
    Column(String, ColumnType),
}

impl TypeRule {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        if text.trim() == "auto" {
            return Ok(Self::Auto);
        }

        let rule = text.rsplit_once('=').and_then(|(column, name)| {
            let known = ColumnType::ALL.iter().find(|known| known.name() == name.trim())?;
            Some(Self::Column(column.trim().to_owned(), *known))
        });
        rule.ok_or_else(|| {
            let names: Vec<_> = ColumnType::ALL.iter().map(|known| known.name()).collect();
            format!("give auto or COLUMN=TYPE, where TYPE is one of {}", names.join(", "))
        })
    }
}

/// Returns the type of each column to convert. Fails if a rule names a column that the file lacks.
pub(super) fn resolve(
    rules: &[TypeRule],
    mut inferred: BTreeMap<String, InferredType>,
    key_column: &str,
    output: Output,
) -> anyhow::Result<BTreeMap<String, ColumnType>> {
    let mut types = BTreeMap::new();
    if inferred.is_empty() {
        return Ok(types);
    }

    for rule in rules {
        let TypeRule::Column(wanted, column_type) = rule else { continue };
        let column = find_column(&inferred, wanted).ok_or_else(|| {
            let advice =
                format!("--types takes the columns {}", FieldNames::from_iter(inferred.keys().cloned()));
            failure_of(Kind::Usage, format!("there is no column `{wanted}`"), advice)
        })?;
        types.insert(column, *column_type);
    }

    if rules.contains(&TypeRule::Auto) {
        let key = find_column(&inferred, key_column);
        inferred.retain(|column, _| Some(column) != key.as_ref() && !types.contains_key(column));
        inferred.retain(|_, inferred| *inferred != InferredType::NoStrings);
        for (column, inferred) in inferred {
            let column_type = type_or_warn(&column, inferred, output);
            types.insert(column, column_type);
        }
    }

    for known in ColumnType::ALL {
        let columns: FieldNames =
            types.iter().filter(|(_, found)| *found == known).map(|(name, _)| name.clone()).collect();
        if !columns.as_slice().is_empty() {
            output.note(format!("{} columns: {columns}", known.name()));
        }
    }
    Ok(types)
}

/// Tells the user of an import without `--types` about the numbers in a sample of its rows.
pub(super) fn advise(sample: TypeInference, key_column: &str, output: Output) {
    if let Some(warning) = comma_warning(&sample, key_column) {
        output.warn(warning);
    }
    if let Some(hint) = hint(sample.finish(), key_column) {
        output.note(hint);
    }
}

/// Returns the hint for an import without `--types`, if any column looks numeric.
pub(super) fn hint(mut inferred: BTreeMap<String, InferredType>, key_column: &str) -> Option<String> {
    let key = find_column(&inferred, key_column)?;
    inferred.retain(|column, inferred| {
        *column != key
            && !matches!(
                inferred,
                InferredType::Uniform(ColumnType::String | ColumnType::Boolean)
                    | InferredType::Lossy { .. }
                    | InferredType::NoStrings
            )
    });

    (!inferred.is_empty()).then(|| {
        let columns = FieldNames::from_iter(inferred.into_keys());
        format!(
            "hint: numbers in {columns} were stored as strings; --types auto --replace stores JSON numbers"
        )
    })
}

/// Returns the warning for an import without `--types`, if any column has numbers with commas. Searches and jobs read those
/// as text.
pub(super) fn comma_warning(inference: &TypeInference, key_column: &str) -> Option<String> {
    let columns: FieldNames = inference
        .columns_with_commas()
        .filter(|column| !column.eq_ignore_ascii_case(key_column))
        .map(str::to_owned)
        .collect();

    let first = columns.as_slice().first()?;
    Some(format!(
        "numbers in {columns} have commas, so searches and jobs read them as text; import again with --replace, and with {} \
         for 1.234,5 or {} for 1,234.5",
        flag(first, ColumnType::DecimalComma),
        flag(first, ColumnType::Number),
    ))
}

fn flag(column: &str, chosen: ColumnType) -> String {
    format!("--types {}", shell_word(&format!("{column}={}", chosen.name())))
}

fn type_or_warn(column: &str, inferred: InferredType, output: Output) -> ColumnType {
    match inferred {
        InferredType::Uniform(column_type) => return column_type,
        InferredType::Mixed { line } => {
            output.warn(format!("the column `{column}` stays text, because its cell in line {line} is not a number"));
        }
        InferredType::Lossy { line, fitting } => output.warn(format!(
            "the column `{column}` stays text, because its cell in line {line} may be a code or a version, or has too many \
             digits for a float: add {} if it holds numbers",
            flag(column, fitting),
        )),
        _ => output.warn(format!(
            "the column `{column}` stays text, because its decimal separator is ambiguous: if it holds numbers, add {} for 1,234.5 or {} for 1.234,5",
            flag(column, ColumnType::Number),
            flag(column, ColumnType::DecimalComma),
        )),
    }
    ColumnType::String
}

/// As for `--key-column`, case is ignored if no name matches exactly.
fn find_column(columns: &BTreeMap<String, InferredType>, wanted: &str) -> Option<String> {
    let exact = columns.keys().find(|name| *name == wanted);
    exact.or_else(|| columns.keys().find(|name| name.eq_ignore_ascii_case(wanted))).cloned()
}
