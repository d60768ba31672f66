//! Relays the output of commands to a pipe or file, so that each command's output starts on a new line.
//!
//! A newline is added only between outputs. A script that reads one value therefore still yields its exact bytes.

use std::{
    cell::Cell,
    io::{self, BufRead, BufReader, IsTerminal, Read, Write},
    process::{Command, ExitStatus, Stdio},
};

/// The shell's standard output.
#[derive(Clone, Default)]
pub(super) struct OutputRelay {
    is_mid_line: Cell<bool>,
}

impl OutputRelay {
    /// Runs a command to its end.
    pub(super) fn run(&self, mut command: Command) -> io::Result<ExitStatus> {
        // At a terminal, commands end their own lines.
        if io::stdout().is_terminal() {
            return command.status();
        }

        let mut child = command.stdout(Stdio::piped()).spawn()?;
        let copied = self.copy(child.stdout.take().expect("the output is piped"));
        let status = child.wait();

        match copied {
            Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(error),
            _ => status,
        }
    }

    fn copy(&self, source: impl Read) -> io::Result<()> {
        let mut source = BufReader::new(source);
        let mut out = io::stdout().lock();
        if !source.fill_buf()?.is_empty() && self.is_mid_line.get() {
            writeln!(out)?;
        }

        while let chunk @ [.., last] = source.fill_buf()? {
            self.is_mid_line.set(*last != b'\n');
            out.write_all(chunk)?;
            out.flush()?;
            source.consume(source.buffer().len());
        }
        Ok(())
    }
}
