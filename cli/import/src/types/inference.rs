//! Type inference. A column gets a type only if every cell has it, so one `01067` keeps all postcodes strings.

use super::{ColumnType, is_missing, number, row_fields, string_of};
use crate::{ReadError, ReadOptions, Row, file, rows};
use std::{collections::BTreeMap, io::Read, ops::ControlFlow};

/// Parts of the name of a column in which `3.10` is not `3.1`.
const LABEL_WORDS: [&str; 7] = ["version", "release", "revision", "firmware", "chapter", "section", "code"];
/// Words that differ from the markers of missing values only in case: sodium, and two names.
const PROPER_NOUNS: [&str; 3] = ["Na", "Nan", "Null"];
/// From this length, a cell such as `+49.301234` is more likely a phone number than a gain.
const PHONE_BYTES_MIN: usize = 10;

/// Infers the types of columns from their cells.
#[derive(Debug, Default)]
pub struct TypeInference {
    columns: BTreeMap<String, CellCounts>,
    name_bytes: u64,
    is_comma_separated: bool,
}

/// What the cells of a column show about its type.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum InferredType {
    /// Every cell has this type.
    Uniform(ColumnType),
    /// Every cell is a number, but the decimal separator is unclear, as in `1,234`, or differs between cells. Or the
    /// cells may be lists, as `4,17` in a comma-separated file.
    Ambiguous,
    /// Most cells are numbers.
    Mixed {
        /// The first line whose cell is not a number.
        line: u64,
    },
    /// Every cell has the form of a number, but one may lose its meaning, as the version `1.10` or an id of 19 digits would.
    Lossy {
        /// The line of such a cell.
        line: u64,
        /// The type that would convert the column anyway.
        fitting: ColumnType,
    },
    /// No value of this JSON field is a string, so there is nothing to convert.
    NoStrings,
}

impl TypeInference {
    /// Observes every valid row of `file`, and its delimiter, which is evidence against decimal commas if it is a comma.
    ///
    /// # Errors
    /// As for [`read`](crate::read).
    pub fn of_file(file: impl Read, options: &ReadOptions) -> Result<Self, ReadError> {
        let mut inference = Self::default();
        let delimiter = rows::records(file::text(file, options.encoding)?, options, &mut |row: Row| {
            if let Ok(item) = row.item {
                inference.observe(row.line, &item.content.value);
            }
            ControlFlow::Continue(())
        })?;

        inference.is_comma_separated = delimiter == Some(b',');
        Ok(inference)
    }

    /// Takes account of the JSON object `row`. Columns beyond the limits of a table's header are ignored.
    pub fn observe(&mut self, line: u64, row: &[u8]) {
        for (column, value) in row_fields(row).unwrap_or_default() {
            if !self.columns.contains_key(&column) {
                if self.columns.len() >= ReadOptions::COLUMNS_MAX
                    || self.name_bytes > ReadOptions::HEADER_BYTES_MAX
                {
                    continue;
                }
                self.name_bytes += column.len() as u64;
            }

            let counts = self.columns.entry(column).or_default();
            if let Some(cell) = string_of(&value) {
                counts.add(line, cell.trim());
            }
        }
    }

    /// Returns the columns whose cells are mostly numbers, some of them with a comma, as in `1,5` or `1,234.5`.
    pub fn columns_with_commas(&self) -> impl Iterator<Item = &str> {
        let has_commas = |counts: &CellCounts| counts.contains_comma && counts.numeric > counts.all / 2;
        self.columns.iter().filter(move |(_, counts)| has_commas(counts)).map(|(name, _)| name.as_str())
    }

    /// Returns the result for each column that has been observed.
    pub fn finish(self) -> BTreeMap<String, InferredType> {
        let is_number = |inferred| inferred == InferredType::Uniform(ColumnType::Number);
        let file_uses_points = self
            .columns
            .iter()
            .any(|(name, counts)| counts.contains_point && is_number(counts.infer(name, false)));

        let infer = |name: &str, counts: &CellCounts| {
            // Locales with decimal commas usually separate cells with semicolons. But `1.234,5` is no list.
            let may_be_list = file_uses_points || (self.is_comma_separated && !counts.has_both_separators);
            counts.infer(name, may_be_list)
        };
        self.columns.iter().map(|(name, counts)| (name.clone(), infer(name, counts))).collect()
    }
}

/// How many cells of a column can be read in each way. Missing values are not counted.
#[derive(Debug, Default)]
struct CellCounts {
    all: u64,
    boolean: u64,
    integer: u64,
    /// Numbers if the decimal separator is a point.
    point: u64,
    /// Numbers if the decimal separator is a comma.
    comma: u64,
    /// Numbers with either separator.
    numeric: u64,
    contains_point: bool,
    contains_comma: bool,
    /// One cell has both a point and a comma.
    has_both_separators: bool,
    has_identifier: bool,
    has_strings: bool,
    first_text_line: Option<u64>,
    losses: LossEvidence,
}

impl CellCounts {
    fn add(&mut self, line: u64, cell: &str) {
        self.has_strings = true;
        if PROPER_NOUNS.contains(&cell) {
            self.all += 1;
            self.first_text_line.get_or_insert(line);
            return;
        }
        if is_missing(cell) {
            return;
        }

        let with_point = ColumnType::Number.to_json(cell);
        let with_comma = ColumnType::DecimalComma.to_json(cell);

        self.all += 1;
        self.boolean += u64::from(ColumnType::Boolean.to_json(cell).is_some());
        self.integer += u64::from(number::is_integer(cell));
        self.point += u64::from(with_point.is_some());
        self.comma += u64::from(with_comma.is_some());

        if let Some(json) = with_point.or(with_comma) {
            self.losses.add(line, cell, &json);
            self.numeric += 1;
            self.contains_point |= cell.contains('.');
            self.contains_comma |= cell.contains(',');
            self.has_both_separators |= cell.contains('.') && cell.contains(',');
            self.has_identifier |= number::is_identifier(cell);
        } else {
            self.first_text_line.get_or_insert(line);
        }
    }

    /// `may_be_list` says that the rest of the file speaks against decimal commas, so that `1,2` may be a list.
    fn infer(&self, name: &str, may_be_list: bool) -> InferredType {
        use InferredType::{Ambiguous, Lossy, Mixed, NoStrings, Uniform};

        if !self.has_strings {
            return NoStrings;
        }
        if self.all == 0 || self.has_identifier {
            return Uniform(ColumnType::String);
        }
        if self.boolean == self.all {
            return Uniform(ColumnType::Boolean);
        }
        if let Some(line) = self.first_text_line {
            return if self.numeric > self.all / 2 { Mixed { line } } else { Uniform(ColumnType::String) };
        }

        let fitting = match (self.point == self.all, self.comma == self.all) {
            _ if self.integer == self.all => ColumnType::Integer,
            (true, false) => ColumnType::Number,
            (false, true) if !may_be_list => ColumnType::DecimalComma,
            (true, true) if !self.contains_comma && !self.contains_point => ColumnType::Number,
            _ => return Ambiguous,
        };
        self.losses.line(name, fitting).map_or(Uniform(fitting), |line| Lossy { line, fitting })
    }
}

/// Signs that the cells of a column only look like quantities. Each line is the first of its kind.
#[derive(Debug, Default)]
struct LossEvidence {
    /// A phone number, or more digits than a float holds.
    long_line: Option<u64>,
    /// A cell such as `1.10`.
    trailing_zero_line: Option<u64>,
    fraction_digits: Option<usize>,
    has_uneven_fractions: bool,
    /// A cell such as `192.168.100.200` or `101,102,103`.
    groups_line: Option<u64>,
    has_other_than_groups: bool,
}

impl LossEvidence {
    fn add(&mut self, line: u64, cell: &str, json: &str) {
        if !number::survives_float(json) || (cell.starts_with('+') && cell.len() >= PHONE_BYTES_MIN) {
            self.long_line.get_or_insert(line);
        }

        if number::is_integer(json) && cell.matches(['.', ',']).count() > 1 {
            self.groups_line.get_or_insert(line);
        } else {
            self.has_other_than_groups = true;
        }

        if let Some((whole, fraction)) = cell.split_once('.')
            && number::is_integer(whole)
            && number::is_integer(fraction)
        {
            self.has_uneven_fractions |=
                *self.fraction_digits.get_or_insert(fraction.len()) != fraction.len();
            if fraction.ends_with('0') && fraction != "0" {
                self.trailing_zero_line.get_or_insert(line);
            }
        }
    }

    /// Returns the line of a cell whose meaning may change if the column `name` gets the type `fitting`.
    fn line(&self, name: &str, fitting: ColumnType) -> Option<u64> {
        // Prices are padded to one width. A zero that pads nothing, as in 1.10 beside 1.9, has a meaning.
        let name = name.to_lowercase();
        let is_label = self.has_uneven_fractions || LABEL_WORDS.iter().any(|word| name.contains(word));
        let label_line = self.trailing_zero_line.filter(|_| is_label && fitting == ColumnType::Number);

        self.long_line.or(label_line).or(self.groups_line.filter(|_| !self.has_other_than_groups))
    }
}
