//! Command output as text or JSON: reports on standard output, errors on standard error.
//!
//! In JSON, a report is one line, so that every command can be piped into another program. An error is `{"error":
//! {"code", "message", "advice"}}` with its [`Kind`].

pub(crate) use crate::width::{Table, wrapped};
pub(crate) use rondel_admin::escape::{shell_word, visible as visible_lines};

use crate::failure::{Kind, advice, kind};
use clap::ValueEnum;
use rondel_app::escape::EscapedLines;
use rondel_client::RateLimitWaiter;
use serde::Serialize;
use serde_json::json;
use std::{
    fmt,
    io::{self, BufWriter, IsTerminal, Write},
};

/// Formats a count with its noun, which must have a regular plural: "1 row", "1,200 rows".
pub(crate) fn counted(count: u64, noun: &str) -> String {
    format!("{} {noun}{}", indicatif::HumanCount(count), if count == 1 { "" } else { "s" })
}

/// Escapes all control characters, so that stored text can neither steer a terminal nor forge a line or a column.
pub(crate) fn visible(bytes: &[u8]) -> String {
    visible_lines(bytes).replace('\n', "\\n").replace('\t', "\\t")
}

/// As [`visible`], for a string.
pub(crate) fn one_line(text: &str) -> String {
    visible(text.as_bytes())
}

/// Returns standard output for lines of JSON or CSV. A file or a pipe gets them exactly, and a terminal escaped.
pub(crate) fn record_output() -> Box<dyn Write> {
    if io::stdout().is_terminal() {
        Box::new(EscapedLines::new(io::stdout()))
    } else {
        Box::new(io::stdout())
    }
}

/// Escapes a message, and indents its further lines so that none can pass for another message.
fn indented(message: &str) -> String {
    visible_lines(message.as_bytes()).replace('\n', "\n    ")
}

/// How to write.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, ValueEnum)]
pub(crate) enum Format {
    /// Human-readable text
    #[default]
    Text,
    /// One JSON value per line
    Json,
}

/// A command's result, printable as text or JSON.
pub(crate) trait Report: Serialize {
    /// Whether the text form is written as it is, because it pipes stored bytes or clears the screen. Such a report
    /// must escape users' text for a terminal itself.
    const IS_VERBATIM: bool = false;

    /// Writes the text form, ending each line with a newline.
    fn text(&self, out: &mut dyn Write) -> io::Result<()>;
}

/// Standard output and standard error in the user's format.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Output {
    format: Format,
    /// Whether `--yes` has answered all questions.
    has_consent: bool,
}

impl Output {
    /// Writes in this format.
    pub(crate) fn new(format: Format) -> Self {
        Self { format, has_consent: false }
    }

    /// With `has_consent`, the command asks no question.
    pub(crate) fn with_consent(self, has_consent: bool) -> Self {
        Self { has_consent, ..self }
    }

    /// Whether the flags allow a question. JSON is for programs, which answer none.
    pub(crate) fn may_ask(&self) -> bool {
        !self.has_consent && !self.is_json()
    }

    /// Whether the format is JSON.
    pub(crate) fn is_json(&self) -> bool {
        self.format == Format::Json
    }

    /// Writes a report to standard output.
    pub(crate) fn report(&self, report: &impl Report) -> io::Result<()> {
        self.write(report, &mut io::stdout().lock())
    }

    /// As [`report`](Self::report), for a command that may still fail afterwards. A closed pipe is no error here: it would
    /// end the command with exit code 0, and hide that failure.
    pub(crate) fn report_outcome(&self, report: &impl Report) -> io::Result<()> {
        match self.report(report) {
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
            written => written,
        }
    }

    /// Writes several reports to standard output, together.
    pub(crate) fn report_all(&self, reports: impl IntoIterator<Item = impl Report>) -> io::Result<()> {
        let mut out = BufWriter::new(io::stdout().lock());
        reports.into_iter().try_for_each(|report| self.write_one(&report, &mut out))?;
        out.flush()
    }

    /// Writes a progress note to standard error, except in JSON mode.
    pub(crate) fn note(&self, text: impl fmt::Display) {
        if !self.is_json() {
            // A failure to write to standard error cannot be reported.
            let _ = writeln!(io::stderr().lock(), "{}", visible_lines(text.to_string().as_bytes()));
        }
    }

    /// As [`note`](Self::note), but only to a terminal. It is for remarks on an ordinary outcome, which cron would mail.
    pub(crate) fn hint(&self, text: impl fmt::Display) {
        if io::stderr().is_terminal() {
            self.note(text);
        }
    }

    /// Writes a warning to standard error. In JSON mode it is one line, `{"warning": text}`.
    pub(crate) fn warn(&self, text: impl fmt::Display) {
        let text = text.to_string();
        let line = match self.format {
            Format::Text => format!("warning: {}", indented(&text)),
            Format::Json => json!({ "warning": text }).to_string(),
        };

        // A failure to write to standard error cannot be reported.
        let _ = writeln!(EscapedLines::new(io::stderr().lock()), "{line}");
    }

    /// Returns a waiter for a bulk command, which warns the user that the command is held back.
    pub(crate) fn rate_limit_waiter(self) -> RateLimitWaiter {
        RateLimitWaiter::new(move |message| {
            self.warn(format!("waiting for a rate limit: {}", message.trim_end_matches("; try again later")));
        })
    }

    /// Writes an error to standard error.
    pub(crate) fn error(&self, error: &anyhow::Error) {
        let mut text = Vec::new();
        self.write_error(kind(error), &message(error), advice(error), &mut text);
        rondel_app::log_queue::write_error(&String::from_utf8_lossy(&text));
    }

    /// Writes an error of the command line itself to standard error. `advice` replaces clap's suggestions.
    pub(crate) fn usage_error(&self, error: &clap::Error, advice: Option<&str>) {
        if !self.is_json() && advice.is_none() {
            let _ = error.print();
            return;
        }

        let text = error.render().to_string();
        let end = if self.is_json() { "\n" } else { "\n\n" };
        let message = text.split(end).next().unwrap_or_default().trim_start_matches("error: ");
        let mut line = Vec::new();
        self.write_error(Kind::Usage, message, advice.or(Some("run the command with --help")), &mut line);
        let _ = io::stderr().lock().write_all(&line);
    }

    fn write(&self, report: &impl Report, out: &mut dyn Write) -> io::Result<()> {
        self.write_one(report, out)?;
        out.flush()
    }

    fn write_one<R: Report>(&self, report: &R, out: &mut dyn Write) -> io::Result<()> {
        match self.format {
            Format::Text if R::IS_VERBATIM => report.text(out),
            Format::Text => {
                let mut text = Vec::new();
                report.text(&mut text)?;
                out.write_all(visible_lines(&text).as_bytes())
            }
            Format::Json => writeln!(EscapedLines::new(out), "{}", serde_json::to_string(report)?),
        }
    }

    fn write_error(&self, kind: Kind, message: &str, advice: Option<&str>, out: &mut Vec<u8>) {
        let written = match (self.format, advice) {
            (Format::Json, _) => {
                let error = json!({ "code": kind, "message": message, "advice": advice });
                writeln!(EscapedLines::new(out), "{}", json!({ "error": error }))
            }
            (Format::Text, Some(advice)) => {
                writeln!(
                    out,
                    "error: {}\n  what to do: {}",
                    indented(message),
                    visible_lines(advice.as_bytes())
                )
            }
            (Format::Text, None) => writeln!(out, "error: {}", indented(message)),
        };
        debug_assert!(written.is_ok(), "a vector takes every byte");
    }
}

/// Formats an error and its causes, skipping causes that an outer message already quotes.
pub(crate) fn message(error: &anyhow::Error) -> String {
    let mut message = String::new();
    for cause in error.chain().map(ToString::to_string) {
        if message.is_empty() {
            message = cause;
        } else if !message.contains(&cause) {
            message = format!("{message}: {cause}");
        }
    }
    message
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::failure::failure_of;

    #[derive(Serialize)]
    struct Sample {
        count: u8,
    }

    impl Report for Sample {
        fn text(&self, out: &mut dyn Write) -> io::Result<()> {
            writeln!(out, "{} things", self.count)
        }
    }

    fn written(format: Format) -> String {
        let mut out = Vec::new();
        Output::new(format).write(&Sample { count: 3 }, &mut out).unwrap();
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn a_report_is_text_or_one_line_of_json() {
        assert_eq!(written(Format::Text), "3 things\n");
        assert_eq!(written(Format::Json), "{\"count\":3}\n");
    }

    #[test]
    fn an_error_carries_its_advice_in_both_formats() {
        let error = failure_of(Kind::NotFound, "no such node", "run `rondel status`");
        for (format, expected) in [
            (Format::Text, "error: no such node\n  what to do: run `rondel status`\n"),
            (
                Format::Json,
                "{\"error\":{\"code\":\"not_found\",\"message\":\"no such node\",\"advice\":\"run `rondel status`\"}}\n",
            ),
        ] {
            let mut out = Vec::new();
            Output::new(format).write_error(kind(&error), &message(&error), advice(&error), &mut out);
            assert_eq!(String::from_utf8(out).unwrap(), expected);
        }
    }

    #[test]
    fn a_cause_that_an_error_quotes_itself_is_said_once() {
        let io = || io::Error::other("disk on fire");
        let quoted = anyhow::Error::from(io()).context("cannot open: disk on fire").context("cannot start");
        assert_eq!(message(&quoted), "cannot start: cannot open: disk on fire");
        assert_eq!(message(&anyhow::Error::from(io()).context("cannot open")), "cannot open: disk on fire");
    }

    #[test]
    fn reports_tables_and_errors_escape_users_text() {
        #[derive(Serialize)]
        struct Careless(&'static str);

        impl Report for Careless {
            fn text(&self, out: &mut dyn Write) -> io::Result<()> {
                let mut table = Table::new(["NAME"]);
                table.row([self.0.to_owned()]);
                table.write(out)?;
                writeln!(out, "\u{1b} {}", wrapped(self.0, ""))
            }
        }

        let name = "\u{1b}\u{9b}\u{202e}\nforged";
        for output in [Format::Text, Format::Json].map(Output::new) {
            let mut out = Vec::new();
            output.write(&Careless(name), &mut out).unwrap();
            output.write_error(Kind::Failed, name, None, &mut out);

            let text = String::from_utf8(out).unwrap();
            assert!(
                !text.contains(['\u{1b}', '\u{9b}', '\u{202e}']) && !text.contains("\nforged"),
                "{text:?}"
            );
        }
    }
}
