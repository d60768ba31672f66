//! Tells by its write times whether a key has changed within the window.

use rondel_server::backup::Row;

/// The times of a rewind with `--until`, in milliseconds since 1970.
#[derive(Debug, Clone, Copy)]
pub(super) struct Window {
    /// When the target began.
    pub(super) target_ms: u64,
    pub(super) since_ms: u64,
    pub(super) until_ms: u64,
}

/// When a key that differs from the target was written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Written {
    Within,
    /// No client's write has left a time.
    Untimed,
    Outside,
    /// After the window, but perhaps by an undo. Only the cluster can tell that of an S3 object.
    AfterUnlessUndone,
    /// Outside the window, but the key may have damage too, for this reason.
    Doubtful(&'static str),
}

impl Window {
    pub(super) fn place(self, row: &Row) -> Written {
        // A change of tags, or the removal of a newer version, leaves an S3 object with its earlier time.
        let last_ms = row.written_ms().filter(|at_ms| !row.is_s3_key() || *at_ms >= self.target_ms);
        let Some(last_ms) = last_ms.filter(|_| !row.is_written_by_restore()) else { return Written::Untimed };
        if (self.since_ms..=self.until_ms).contains(&last_ms) {
            return Written::Within;
        }

        let is_after = last_ms > self.until_ms;
        let damaging = self.since_ms.max(self.target_ms)..=self.until_ms;
        match row.s3_record() {
            Some(_) if is_after => Written::AfterUnlessUndone,
            Some(record) if record.is_public() => Written::Doubtful(
                "it was uploaded just before the window, and may have become public within it",
            ),
            None if row.sibling_times_ms().iter().any(|at_ms| damaging.contains(at_ms)) => {
                Written::Doubtful("it has a sibling of the window beside a later one")
            }
            _ => Written::Outside,
        }
    }
}
