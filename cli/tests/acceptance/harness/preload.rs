//! Libraries that replace functions of the C library in the processes of a test.

use std::{fs, path::Path, process::Command};

/// Compiles `source` in `folder`, with the C compiler that links this test. Returns the variable that loads the result.
pub(super) fn compile(folder: &Path, source: &str) -> (String, String) {
    let source_file = folder.join("preload.c");
    let library = folder.join("preload.so");
    fs::write(&source_file, source).unwrap();

    let compiled =
        Command::new("cc").args(["-shared", "-fPIC", "-o"]).arg(&library).arg(&source_file).output().unwrap();
    assert!(compiled.status.success(), "{}", String::from_utf8_lossy(&compiled.stderr));
    ("LD_PRELOAD".to_owned(), library.display().to_string())
}
