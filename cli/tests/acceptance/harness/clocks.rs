//! Runs processes with a skewed wall clock.

use super::preload;
use std::fs;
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
pub(crate) struct Clocks {
    folder: TempDir,
    preload: (String, String),
}

impl Clocks {
    pub(crate) fn new() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let preload = preload::compile(folder.path(), LIBRARY);
        Self { folder, preload }
    }

    pub(crate) fn environment(&self) -> Vec<(String, String)> {
        vec![self.preload.clone(), ("CLOCKS".to_owned(), self.folder.path().display().to_string())]
    }

    /// Puts the clock of a process wrong by so many seconds, or right again.
    pub(crate) fn set(&self, process: u32, off_s: i64) {
        let new = self.folder.path().join("new");
        let file = self.folder.path().join(process.to_string());
        fs::write(&new, off_s.to_string()).unwrap();
        fs::rename(new, file).unwrap();
    }
}
