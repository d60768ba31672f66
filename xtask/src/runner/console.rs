//! Prints the logs of concurrent steps one after the other, in the order in which the steps began.

use super::report::minutes;
use std::{
    collections::VecDeque,
    fs::File,
    io::{self, Read},
    time::{Duration, Instant},
};

/// After this long without output, the console says which steps are running. One crate can compile for minutes.
const SILENCE_MAX: Duration = Duration::from_secs(30);

/// The steps whose output has not been printed completely. The first one is followed while it runs.
pub(super) struct Console {
    logs: VecDeque<Log>,
    printed_at: Instant,
}

struct Log {
    step: String,
    heading: Option<String>,
    file: File,
    began: Instant,
    is_complete: bool,
}

impl Console {
    pub(super) fn new(now: Instant) -> Self {
        Self { logs: VecDeque::new(), printed_at: now }
    }

    pub(super) fn begin(&mut self, step: &str, heading: String, file: File, began: Instant) {
        self.logs.push_back(Log {
            step: step.to_owned(),
            heading: Some(heading),
            file,
            began,
            is_complete: false,
        });
    }

    pub(super) fn end(&mut self, step: &str) {
        self.logs.iter_mut().filter(|log| log.step == step).for_each(|log| log.is_complete = true);
    }

    pub(super) fn print_new_output(&mut self, now: Instant) {
        print!("{}", String::from_utf8_lossy(&self.take_new_output(now)));
        // The logs stay on disk, so a closed terminal loses nothing.
        let _ = io::Write::flush(&mut io::stdout());
    }

    fn take_new_output(&mut self, now: Instant) -> Vec<u8> {
        let mut output = Vec::new();
        while let Some(log) = self.logs.front_mut() {
            output.extend(log.heading.take().unwrap_or_default().bytes());
            if let Err(error) = log.file.read_to_end(&mut output) {
                output.extend(format!("cannot read the log: {error}\n").bytes());
            }
            if !log.is_complete {
                break;
            }
            self.logs.pop_front();
        }

        if output.is_empty() && now >= self.printed_at + SILENCE_MAX {
            output.extend(self.running_steps(now).bytes());
        }
        if !output.is_empty() {
            self.printed_at = now;
        }
        output
    }

    fn running_steps(&self, now: Instant) -> String {
        let running = self.logs.iter().filter(|log| !log.is_complete);
        running.map(|log| format!("--- {} has run for {}\n", log.step, minutes(now - log.began))).collect()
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
        let now = crate::runner::now();
        let mut console = Console::new(now);
        console.begin("a", "A\n".into(), first.reopen().unwrap(), now);
        console.begin("b", "B\n".into(), second.reopen().unwrap(), now);
        writeln!(first, "a1").unwrap();
        writeln!(second, "b1").unwrap();
        console.end("b");
        assert_eq!(console.take_new_output(now), b"A\na1\n");
        writeln!(first, "a2").unwrap();
        console.end("a");
        assert_eq!(console.take_new_output(now), b"a2\nB\nb1\n");
    }

    #[test]
    fn a_silent_step_is_named_once_in_each_interval() {
        let began = crate::runner::now();
        let mut console = Console::new(began);
        console.begin("build", String::new(), tempfile::tempfile().unwrap(), began);

        let output_at = |seconds| {
            String::from_utf8(console.take_new_output(began + Duration::from_secs(seconds))).unwrap()
        };
        assert_eq!(
            [29, 30, 59, 60].map(output_at),
            ["", "--- build has run for 0:30\n", "", "--- build has run for 1:00\n"]
        );
    }
}
