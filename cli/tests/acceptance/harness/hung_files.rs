//! Makes the writes and syncs of chosen files hang, as on a detached volume.

use super::preload;
use std::{fs, path::PathBuf};
use tempfile::TempDir;

/// A preloaded library. A call hangs while its path contains a line of the file named after the process id. The call
/// first adds its path to the file `waiting`.
const LIBRARY: &str = r#"
#define _GNU_SOURCE
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <unistd.h>

static int hangs(const char *path) {
    char name[4096], patterns[4096] = "", *rest = patterns, *pattern;
    snprintf(name, sizeof name, "%s/%d", getenv("HUNG_FILES"), getpid());
    int file = open(name, O_RDONLY | O_CLOEXEC);
    if (file < 0) return 0;
    ssize_t length = read(file, patterns, sizeof patterns - 1);
    close(file);
    while (length > 0 && (pattern = strsep(&rest, "\n")))
        if (strstr(path, pattern)) return 1;
    return 0;
}

static void wait_for_path(const char *path) {
    if (!hangs(path)) return;
    char text[4096];
    snprintf(text, sizeof text, "%s/waiting", getenv("HUNG_FILES"));
    int file = open(text, O_WRONLY | O_APPEND | O_CLOEXEC);
    snprintf(text, sizeof text, "%s\n", path);
    syscall(SYS_write, file, text, strlen(text));
    close(file);
    while (hangs(path)) usleep(50000);
}

static void wait_for_file(int file) {
    char link[64], path[4000] = "";
    snprintf(link, sizeof link, "/proc/self/fd/%d", file);
    if (readlink(link, path, sizeof path - 1) > 0 && path[0] == '/') wait_for_path(path);
}

ssize_t write(int file, const void *bytes, size_t length) {
    wait_for_file(file);
    return syscall(SYS_write, file, bytes, length);
}

ssize_t pwrite64(int file, const void *bytes, size_t length, off64_t offset) {
    wait_for_file(file);
    return syscall(SYS_pwrite64, file, bytes, length, offset);
}

int fsync(int file) { wait_for_file(file); return syscall(SYS_fsync, file); }
int fdatasync(int file) { wait_for_file(file); return syscall(SYS_fdatasync, file); }
int rename(const char *from, const char *to) { wait_for_path(to); return renameat(AT_FDCWD, from, AT_FDCWD, to); }
int unlink(const char *path) { wait_for_path(path); return unlinkat(AT_FDCWD, path, 0); }
"#;

/// The files of the processes that have this environment.
pub(crate) struct HungFiles {
    folder: TempDir,
    preload: (String, String),
}

impl HungFiles {
    pub(crate) fn new() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let preload = preload::compile(folder.path(), LIBRARY);
        Self { folder, preload }
    }

    pub(crate) fn environment(&self) -> Vec<(String, String)> {
        vec![self.preload.clone(), ("HUNG_FILES".to_owned(), self.folder.path().display().to_string())]
    }

    /// Hangs the files of a process whose paths contain one of `patterns`, and resumes all others.
    pub(crate) fn hang(&self, process: u32, patterns: &[&str]) {
        fs::write(self.file("waiting"), "").unwrap();
        fs::write(self.file("new"), patterns.join("\n")).unwrap();
        fs::rename(self.file("new"), self.file(&process.to_string())).unwrap();
    }

    /// Returns whether a thread has begun to wait for such a file since the last call of [`hang`](Self::hang).
    pub(crate) fn has_waiter(&self, pattern: &str) -> bool {
        fs::read_to_string(self.file("waiting")).unwrap().contains(pattern)
    }

    fn file(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }
}
