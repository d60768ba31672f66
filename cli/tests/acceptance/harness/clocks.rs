//! Runs processes with a skewed wall clock.

use std::{fs, path::PathBuf, process::Command};
use tempfile::TempDir;

/// A preloaded library that shifts each process's clock by the seconds in the file named after its process id.
const LIBRARY: &str = r#"
#define _GNU_SOURCE
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

int clock_gettime(clockid_t clock, struct timespec *now) {
    int result = syscall(SYS_clock_gettime, clock, now);
    const char *folder = getenv("CLOCKS");
    if (result == 0 && clock == CLOCK_REALTIME && folder) {
        char path[4096], text[24] = "";
        snprintf(path, sizeof path, "%s/%d", folder, getpid());
        int file = open(path, O_RDONLY | O_CLOEXEC);
        if (file >= 0) {
            if (read(file, text, sizeof text - 1) > 0) now->tv_sec += atol(text);
            close(file);
        }
    }
    return result;
}
"#;

/// The clocks of the processes that have this environment.
pub(crate) struct Clocks(TempDir);

impl Clocks {
    /// Takes the C compiler that links this test.
    pub(crate) fn new() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let source = folder.path().join("clocks.c");
        fs::write(&source, LIBRARY).unwrap();
        let library = folder.path().join("clocks.so");
        let compiled =
            Command::new("cc").args(["-shared", "-fPIC", "-o"]).arg(&library).arg(&source).output();
        let compiled = compiled.unwrap();
        assert!(compiled.status.success(), "{}", String::from_utf8_lossy(&compiled.stderr));
        Self(folder)
    }

    pub(crate) fn environment(&self) -> Vec<(String, String)> {
        let text = |path: PathBuf| path.display().to_string();
        let library = text(self.0.path().join("clocks.so"));
        vec![("LD_PRELOAD".to_owned(), library), ("CLOCKS".to_owned(), text(self.0.path().to_owned()))]
    }

    /// Puts the clock of a process wrong by so many seconds, or right again.
    pub(crate) fn set(&self, process: u32, off_s: i64) {
        let (new, file) = (self.0.path().join("new"), self.0.path().join(process.to_string()));
        fs::write(&new, off_s.to_string()).unwrap();
        fs::rename(new, file).unwrap();
    }
}
