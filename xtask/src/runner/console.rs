//! Prints the logs of concurrent steps one after the other, in the order in which the steps began.

use std::{
    collections::VecDeque,
    fs::File,
    io::{self, Read},
};

/// The steps whose output has not been printed completely. The first one is followed while it runs.
#[derive(Default)]
pub(super) struct Console(VecDeque<Log>);

struct Log {
    step: String,
    heading: Option<String>,
    file: File,
    is_complete: bool,
}

impl Console {
    pub(super) fn begin(&mut self, step: &str, command: &str, file: File) {
        let heading = Some(format!("\n=== {step}\n$ {command}\n"));
        self.0.push_back(Log { step: step.to_owned(), heading, file, is_complete: false });
    }

    pub(super) fn end(&mut self, step: &str) {
        self.0.iter_mut().filter(|log| log.step == step).for_each(|log| log.is_complete = true);
    }

    pub(super) fn print_new_output(&mut self) {
        print!("{}", String::from_utf8_lossy(&self.take_new_output()));
        // The logs stay on disk, so a closed terminal loses nothing.
        let _ = io::Write::flush(&mut io::stdout());
    }

    fn take_new_output(&mut self) -> Vec<u8> {
        let mut output = Vec::new();
        while let Some(log) = self.0.front_mut() {
            output.extend(log.heading.take().unwrap_or_default().bytes());
            if let Err(error) = log.file.read_to_end(&mut output) {
                output.extend(format!("cannot read the log: {error}\n").bytes());
            }
            if !log.is_complete {
                break;
            }
            self.0.pop_front();
        }
        output
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write;
    use tempfile::NamedTempFile;

    #[test]
    fn a_later_step_is_printed_only_after_the_earlier_one_has_ended() {
        let [mut first, mut second] = [(); 2].map(|()| NamedTempFile::new().unwrap());
        let mut console = Console::default();
        console.begin("a", "one", first.reopen().unwrap());
        console.begin("b", "two", second.reopen().unwrap());
        writeln!(first, "a1").unwrap();
        writeln!(second, "b1").unwrap();
        console.end("b");
        assert_eq!(console.take_new_output(), b"\n=== a\n$ one\na1\n");
        writeln!(first, "a2").unwrap();
        console.end("a");
        assert_eq!(console.take_new_output(), b"a2\n\n=== b\n$ two\nb1\n");
    }
}
