//! Writes the trace of one run to a file: simulator events interleaved with the nodes' logs.

use anyhow::Context;
use parking_lot::Mutex;
use std::{
    fs::File,
    io::{self, BufWriter, Write},
    path::Path,
    sync::Arc,
};
use tracing_subscriber::{EnvFilter, fmt::MakeWriter};

#[derive(Clone)]
struct SharedWriter(Arc<Mutex<BufWriter<File>>>);

impl Write for SharedWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.lock().flush()
    }
}

impl Drop for SharedWriter {
    fn drop(&mut self) {
        // Flush even if the run failed. An error here cannot be reported.
        let _ = self.flush();
    }
}

impl<'a> MakeWriter<'a> for SharedWriter {
    type Writer = Self;

    fn make_writer(&'a self) -> Self {
        self.clone()
    }
}

/// Opens a file for the trace and the nodes' logs. `RUST_LOG` sets the log level, by default warnings.
pub(super) fn to_file(path: &Path) -> anyhow::Result<Box<dyn Write + Send>> {
    let file = File::create(path).with_context(|| format!("can't write {}", path.display()))?;
    let shared = SharedWriter(Arc::new(Mutex::new(BufWriter::new(file))));
    tracing_subscriber::fmt()
        .with_env_filter(EnvFilter::from_default_env())
        .without_time()
        .with_ansi(false)
        .with_writer(shared.clone())
        .init();
    Ok(Box::new(shared))
}
