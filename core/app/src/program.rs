//! The program's name, and messages that use it.
//!
//! Core's messages name commands of the `rondel` binary. A program offers the same commands under its own name, so all
//! output passes through [`Program::reword`].

use crate::log_queue::QueuedLines;
use std::{
    ffi::OsStr,
    fmt,
    io::{self, Write},
    path::Path,
    sync::Arc,
};
use tracing::Metadata;
use tracing_subscriber::fmt::MakeWriter;

/// Commands that core's messages name, each with the program's own spelling.
const COMMANDS: [(&str, &str); 2] =
    [("`rondel cluster ", "cluster "), ("`rondel repair set-aside", "cluster set-aside")];

/// The name by which the program was started.
#[derive(Debug, Clone)]
pub(crate) struct Program(Arc<str>);

impl Program {
    /// The program whose command line begins with `path`.
    pub(crate) fn at(path: Option<impl AsRef<OsStr>>) -> Self {
        let name = path.as_ref().and_then(|path| Path::new(path).file_stem());
        Self(name.map_or_else(|| "node".into(), |name| name.to_string_lossy().into()))
    }

    /// Replaces the commands of `rondel` in `text` with this program's.
    pub(crate) fn reword(&self, text: &str) -> String {
        let replace = |text: String, (theirs, own)| text.replace::<&str>(theirs, &format!("`{self} {own}"));
        COMMANDS.into_iter().fold(text.to_owned(), replace)
    }
}

impl fmt::Display for Program {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.0)
    }
}

impl MakeWriter<'_> for Program {
    type Writer = LogWriter;

    fn make_writer(&self) -> LogWriter {
        LogWriter(self.clone(), QueuedLines::default())
    }

    fn make_writer_for(&self, event: &Metadata<'_>) -> LogWriter {
        LogWriter(self.clone(), QueuedLines::for_event(event))
    }
}

/// Queues reworded log lines. The log formatter passes each line in one call.
pub(crate) struct LogWriter(Program, QueuedLines);

impl Write for LogWriter {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.1.write_all(self.0.reword(&String::from_utf8_lossy(line)).as_bytes())?;
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.1.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advice_from_core_names_the_commands_of_the_program() {
        let program = Program::at(Some("/usr/bin/tea-time"));
        assert_eq!(
            program.reword("`rondel cluster plan`, `rondel cluster commit`, `rondel repair set-aside`"),
            "`tea-time cluster plan`, `tea-time cluster commit`, `tea-time cluster set-aside`"
        );
    }
}
