//! Fits tables and sentences to the terminal's width, measured in display columns.
//!
//! A table that is too wide is written row by row or loses columns, and sentences wrap between words. Output to a pipe or
//! a file never wraps, since programs may parse it.

use crate::output::one_line;
use console::{Alignment, Term, measure_text_width, pad_str, truncate_str};
use std::io::{self, IsTerminal, Write};

/// The narrowest width that output is fitted to.
const WIDTH_MIN: usize = 20;

/// The terminal's width in columns, or `None` if standard output is not a terminal.
fn width() -> Option<usize> {
    if !io::stdout().is_terminal() {
        return None;
    }
    let (_, columns) = Term::stdout().size_checked()?;
    Some(usize::from(columns).max(WIDTH_MIN))
}

/// Escapes `text`, wraps it to the terminal's width, and prefixes each line with `indent`.
pub(crate) fn wrapped(text: &str, indent: &str) -> String {
    wrapped_to(width(), &one_line(text), indent)
}

fn wrapped_to(width: Option<usize>, text: &str, indent: &str) -> String {
    let room = width.map_or(usize::MAX, |width| width.saturating_sub(measure_text_width(indent)).max(1));
    let mut lines = vec![String::new()];
    let mut length = 0;
    for word in text.split(' ') {
        let added = measure_text_width(word);
        if length > 0 && length + 1 + added > room {
            lines.push(String::new());
            length = 0;
        } else if length > 0 || lines.last().is_some_and(|line| !line.is_empty()) {
            push(&mut lines, " ");
            length += 1;
        }
        push(&mut lines, word);
        length += added;
    }
    lines.iter().map(|line| format!("{indent}{line}")).collect::<Vec<_>>().join("\n")
}

fn push(lines: &mut [String], text: &str) {
    if let Some(last) = lines.last_mut() {
        last.push_str(text);
    }
}

/// A table whose columns are as wide as their widest cell. Numbers are right-aligned.
pub(crate) struct Table {
    headings: Vec<String>,
    rows: Vec<Vec<String>>,
}

impl Table {
    /// Creates an empty table.
    pub(crate) fn new(headings: impl IntoIterator<Item = &'static str>) -> Self {
        Self::with_headings(headings.into_iter().map(str::to_owned).collect())
    }

    /// Creates an empty table whose headings are known only at run time.
    pub(crate) fn with_headings(headings: Vec<String>) -> Self {
        Self { headings, rows: Vec::new() }
    }

    /// Appends a row, which must have one cell per heading. Control characters are escaped.
    pub(crate) fn row(&mut self, cells: impl IntoIterator<Item = String>) {
        self.rows.push(cells.into_iter().map(|cell| one_line(&cell)).collect());
    }

    /// Writes the rows; nothing if there are none.
    pub(crate) fn write(&self, out: &mut dyn Write) -> io::Result<()> {
        self.write_within(width(), out)
    }

    /// Writes one line for each row, however narrow the terminal is. Columns with the `optional` headings are left out, in
    /// that order, until the table fits. If that is not enough, the widest cells are truncated.
    pub(crate) fn write_compact(self, optional: &[&str], out: &mut dyn Write) -> io::Result<()> {
        self.write_compact_within(width(), optional, out)
    }

    fn write_compact_within(
        mut self,
        width: Option<usize>,
        optional: &[&str],
        out: &mut dyn Write,
    ) -> io::Result<()> {
        let fits = |widths: &[usize]| width.is_none_or(|width| line_width(widths) <= width);
        for heading in optional {
            if !fits(&self.widths()) {
                self.remove_columns(heading);
            }
        }
        let mut widths = self.widths();
        while !fits(&widths)
            && let Some(widest) = widths.iter_mut().max().filter(|widest| **widest > 1)
        {
            *widest -= 1;
        }
        self.write_columns(&widths, out)
    }

    fn remove_columns(&mut self, heading: &str) {
        while let Some(column) = self.headings.iter().position(|other| *other == heading) {
            self.headings.remove(column);
            for row in &mut self.rows {
                row.remove(column);
            }
        }
    }

    fn write_within(&self, width: Option<usize>, out: &mut dyn Write) -> io::Result<()> {
        if self.rows.is_empty() {
            return Ok(());
        }
        let widths = self.widths();
        if width.is_some_and(|width| width < line_width(&widths)) {
            return self.rows.iter().try_for_each(|row| self.write_apart(row, width, out));
        }
        self.write_columns(&widths, out)
    }

    fn write_columns(&self, widths: &[usize], out: &mut dyn Write) -> io::Result<()> {
        for row in std::iter::once(&self.headings).chain(&self.rows) {
            let cells = row.iter().zip(widths).map(|(cell, width)| align(cell, *width)).collect::<Vec<_>>();
            writeln!(out, "{}", cells.join("  ").trim_end())?;
        }
        Ok(())
    }

    /// Writes a row that is too wide: its first cell, and below it the other cells with their headings.
    fn write_apart(&self, row: &[String], width: Option<usize>, out: &mut dyn Write) -> io::Result<()> {
        let mut cells = row.iter().zip(&self.headings);
        if let Some((first, _)) = cells.next() {
            writeln!(out, "{}", wrapped_to(width, first, ""))?;
        }
        let told = cells.filter(|(cell, _)| !cell.is_empty());
        // Non-breaking spaces keep each heading on one line with its cell.
        let told =
            told.map(|(cell, heading)| format!("{} {cell}", in_sentence(heading)).replace(' ', "\u{a0}"));
        let line = wrapped_to(width, &told.collect::<Vec<_>>().join("; "), "  ");
        writeln!(out, "{}", line.replace('\u{a0}', " "))
    }

    fn widths(&self) -> Vec<usize> {
        let width = |column: usize| {
            let cells =
                self.rows.iter().filter_map(|row| row.get(column)).map(|cell| measure_text_width(cell));
            cells.max().unwrap_or(0).max(measure_text_width(&self.headings[column]))
        };
        (0..self.headings.len()).map(width).collect()
    }
}

/// Lowers a heading in capitals. Any other heading is a name, such as a field's, whose case matters.
fn in_sentence(heading: &str) -> String {
    if heading.chars().any(char::is_lowercase) { heading.to_owned() } else { heading.to_lowercase() }
}

fn line_width(widths: &[usize]) -> usize {
    widths.iter().sum::<usize>() + 2 * widths.len().saturating_sub(1)
}

fn align(cell: &str, width: usize) -> String {
    let is_number = cell.replace(',', "").parse::<f64>().is_ok();
    let cell = if measure_text_width(cell) > width { truncate_str(cell, width, "…") } else { cell.into() };
    pad_str(&cell, width, if is_number { Alignment::Right } else { Alignment::Left }, None).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(width: Option<usize>) -> String {
        let mut table = Table::new(["NAME", "HINTS", "AT"]);
        table.row(["a".into(), "12".into(), "here".into()]);
        table.row(["longer".into(), "7".into(), "a place far away".into()]);
        let mut out = Vec::new();
        table.write_within(width, &mut out).unwrap();
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn a_table_aligns_words_left_and_numbers_right() {
        let expected = "NAME    HINTS  AT\na          12  here\nlonger      7  a place far away\n";
        assert_eq!((written(None), written(Some(31))), (expected.to_owned(), expected.to_owned()));
    }

    #[test]
    fn a_table_that_is_too_wide_tells_its_rows_one_after_the_other() {
        let expected = "a\n  hints 12; at here\nlonger\n  hints 7;\n  at a place far away\n";
        assert_eq!(written(Some(24)), expected);
    }

    #[test]
    fn sentences_are_broken_between_words_and_only_for_terminals() {
        let text = "a node is down, and others stand in for it";
        assert_eq!(wrapped_to(None, text, "  "), format!("  {text}"));
        let broken = wrapped_to(Some(20), text, "  ");
        assert_eq!(broken, "  a node is down,\n  and others stand\n  in for it");
        assert_eq!(wrapped_to(Some(5), "unbreakable a", ""), "unbreakable\na");
    }

    #[test]
    fn wide_and_combining_characters_keep_columns_aligned() {
        let mut table = Table::new(["KEY", "N"]);
        table.row(["東京都".into(), "1".into()]);
        table.row(["cafe\u{301}".into(), "2".into()]);
        let written = |width| {
            let mut out = Vec::new();
            table.write_within(Some(width), &mut out).unwrap();
            String::from_utf8(out).unwrap()
        };
        assert_eq!(written(9), "KEY     N\n東京都  1\ncafe\u{301}    2\n");
        assert_eq!(written(8), "東京都\n  n 1\ncafe\u{301}\n  n 2\n");
    }

    #[test]
    fn sentences_wrap_by_display_width() {
        assert_eq!(wrapped_to(Some(9), "東京 大阪 京都", ""), "東京 大阪\n京都");
        let accents = "e\u{301}e\u{301} e\u{301}e\u{301}";
        assert_eq!(wrapped_to(Some(5), accents, ""), accents);
    }

    #[test]
    fn a_compact_table_drops_optional_columns_and_then_truncates_cells() {
        let written = |width| {
            let mut table = Table::new(["NAME", "P50", "N", "P50", "DISK"]);
            table.row(["a-long-name", "1", "2", "3", "4"].map(String::from));
            let mut out = Vec::new();
            table.write_compact_within(width, &["DISK", "P50"], &mut out).unwrap();
            String::from_utf8(out).unwrap()
        };
        assert_eq!(written(None), "NAME         P50  N  P50  DISK\na-long-name    1  2    3     4\n");
        assert_eq!(written(Some(29)), "NAME         P50  N  P50\na-long-name    1  2    3\n");
        assert_eq!(written(Some(23)), "NAME         N\na-long-name  2\n");
        assert_eq!(written(Some(10)), "NAME     N\na-long…  2\n");
    }
}
