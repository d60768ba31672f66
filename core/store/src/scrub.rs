//! The scrubber: periodically verifies the checksums of all rows in the data files, at a limited rate.
//!
//! Without it, a row that is never read could be corrupted on every replica unnoticed. Corrupt rows are counted, logged
//! and queued for repair from other owners ([`Findings`]). A file with corrupt pages is replaced if the store can
//! continue without it. Otherwise it is only reported, and the store stops when a request needs it.
//!
//! redb does not verify page checksums on reads, so in a B-tree the scrubber also looks up the keys. One corrupt key can hide
//! others, which would then appear absent.

mod checkpoint;
mod segments;

use super::{
    RowKey, StoreError, Write,
    files::Snapshots,
    key,
    patch::patched,
    row::Row,
    scaled_rate,
    serving::Serving,
    stored::{self, Stored},
    tables::Layout,
    view::Taking,
};
use bytes::Bytes;
use checkpoint::Checkpoint;
use futures_util::future::join;
use parking_lot::Mutex;
use rondel_env::give_way;
pub(super) use segments::VerifiedSegments;
use std::{
    collections::BTreeSet,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

pub(super) const WORKER: &str = "scrubber";

/// Bytes verified per slice, which occupies a reader for a few milliseconds.
const SLICE_BYTES: u64 = 256 << 10;
/// The least that a random read takes from the disk.
const PAGE_BYTES: u64 = 4096;
const SLICE_ROWS_MAX: usize = 4096;
/// Rows verified before yielding the CPU; some tens of microseconds of work.
const ROWS_PER_TURN: usize = 16;
/// Maximum corrupt rows logged per pass. Further ones are only counted.
const LOGGED_MAX: u64 = 100;
/// The scrubber pauses while this many corrupt rows await repair.
const WAITING_MAX: usize = 4096;
/// Corrupt rows tracked by key per pass. Further ones are only counted.
const TRACKED_MAX: usize = 4 * WAITING_MAX;
/// Polling interval while the scrubber is paused.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// The known corrupt rows.
#[derive(Default)]
pub(super) struct Findings {
    known: Mutex<KnownDamage>,
    /// Whether the current or the previous pass has findings. It spares writers the lock.
    is_any: AtomicBool,
}

#[derive(Default)]
struct KnownDamage {
    /// Unrepaired rows from the previous pass or the current one, whichever found more.
    damaged: u64,
    /// Rows found in the current pass. `repaired` counts those repaired during it.
    in_round: u64,
    repaired: u64,
    waiting: Vec<RowKey>,
    /// The rows found in the current pass.
    current: DistinctRows,
    /// The rows found in the previous pass, and not again since.
    previous: DistinctRows,
}

/// Corrupt rows that have not been replaced.
#[derive(Default)]
struct DistinctRows {
    keys: BTreeSet<RowKey>,
    /// Findings without a key, or beyond [`TRACKED_MAX`].
    untracked: u64,
}

impl DistinctRows {
    fn count(&self) -> u64 {
        self.keys.len() as u64 + self.untracked
    }
}

impl Findings {
    /// Records a corrupt row found outside the scrubber.
    pub(super) fn note(&self, at: RowKey) {
        if !self.known.lock().waiting.contains(&at) {
            self.add((!self.are_many()).then_some(at));
        }
    }

    /// Returns whether the repair queue is full.
    fn are_many(&self) -> bool {
        self.known.lock().waiting.len() >= WAITING_MAX
    }

    /// Returns the number of unrepaired corrupt rows.
    pub(super) fn damaged(&self) -> u64 {
        // Either count can be too high: a row may be reported many times, and may be repaired without a write.
        let known = self.known.lock();
        known.damaged.min(known.current.count() + known.previous.count())
    }

    /// Returns the corrupt rows that `batch` removes, or replaces with complete ones.
    pub(super) fn replaced_by(&self, batch: &[Write]) -> Vec<RowKey> {
        if !self.is_any.load(Relaxed) {
            return Vec::new();
        }

        let known = self.known.lock();
        batch
            .iter()
            .filter(|write| known.current.keys.contains(&write.at) || known.previous.keys.contains(&write.at))
            .filter(|write| write.value.as_ref().is_none_or(|row| is_sound_at(&write.at, row)))
            .map(|write| write.at.clone())
            .collect()
    }

    /// Stops counting `rows`. They stay queued, since a repair also reconciles their index entries.
    pub(super) fn forget(&self, rows: &[RowKey]) {
        for at in rows {
            let mut known = self.known.lock();
            known.current.keys.remove(at);
            known.previous.keys.remove(at);
        }
    }

    /// Takes the rows found since the last call.
    pub(super) fn take(&self) -> Vec<RowKey> {
        std::mem::take(&mut self.known.lock().waiting)
    }

    /// Records that one row has been repaired.
    pub(super) fn repaired(&self) {
        let mut known = self.known.lock();
        known.repaired += 1;
        known.damaged = known.damaged.saturating_sub(1);
    }

    /// Records a finding, and returns the count for this pass. A finding without a key is counted but not queued.
    fn add(&self, at: Option<RowKey>) -> u64 {
        let mut known = self.known.lock();
        self.is_any.store(true, Relaxed);
        match &at {
            Some(at) if known.current.keys.len() < TRACKED_MAX => {
                known.previous.keys.remove(at);
                known.current.keys.insert(at.clone());
            }
            _ => known.current.untracked += 1,
        }

        known.in_round += 1;
        known.damaged = known.damaged.max(known.in_round.saturating_sub(known.repaired));
        known.waiting.extend(at);
        known.in_round
    }

    /// Resets the count to this pass's findings, since older ones may have been repaired.
    fn round_ends(&self) {
        let mut known = self.known.lock();
        known.damaged = known.in_round.saturating_sub(known.repaired);
        (known.in_round, known.repaired) = (0, 0);

        known.previous = std::mem::take(&mut known.current);
        self.is_any.store(known.previous.count() > 0, Relaxed);
    }
}

/// The scrubber's cursor.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct ScrubPlace {
    /// The number of the data file.
    file: usize,
    /// The last key verified in that file.
    after: Option<Bytes>,
}

impl ScrubPlace {
    /// The beginning of a file.
    pub(super) fn of_file(file: usize) -> Self {
        Self { file, after: None }
    }

    pub(super) fn file(&self) -> usize {
        self.file
    }
}

/// The result of scrubbing one slice.
pub(super) struct Scrubbed {
    rows: u64,
    bytes: u64,
    /// Keys of rows that fail verification or are missing from the Bloom filter.
    pub(super) damaged: Vec<Bytes>,
    /// Where to resume, or `None` at the end of the pass.
    pub(super) next: Option<ScrubPlace>,
}

/// Returns whether a row passes its checksum and is not partial. Values of non-row tables have no checksum, and pass.
pub(super) fn is_sound(key: &Bytes, row: &[u8]) -> bool {
    key::decode(key).is_some_and(|at| is_sound_at(&at, row))
}

fn is_sound_at(at: &RowKey, row: &[u8]) -> bool {
    !at.table.holds_rows() || (Row::is_sound(at, row) && !Row::is_partial(row))
}

/// Resolves a value pointer, or returns `None` if the value is unreadable.
type ValueAt<'a> = &'a dyn Fn(&[u8], stored::Place) -> Result<Option<Bytes>, StoreError>;

/// Verifies one slice of rows, and reads the values that `verified` does not cover with `value_at`. Blocks.
pub(super) fn scrub(
    tables: &Snapshots,
    place: ScrubPlace,
    verified: Option<&VerifiedSegments>,
    value_at: ValueAt<'_>,
) -> Result<Scrubbed, StoreError> {
    let mut scrubbed = Scrubbed { rows: 0, bytes: 0, damaged: Vec::new(), next: None };
    let Some(mut rows) = tables.rows_of_file(place.file, place.after.as_deref())? else {
        return Ok(scrubbed);
    };
    let layout = tables.layout(place.file);
    // Without a block's checksum, a pointer may be corrupt although all segments are intact.
    let verified = verified.filter(|_| layout != Layout::Plain);
    let mut after = place.after.clone();
    let mut starts_entry = true;
    for number in 0..SLICE_ROWS_MAX {
        if number % ROWS_PER_TURN == ROWS_PER_TURN - 1 {
            give_way();
        }
        let Some((key, value)) = rows.next()? else {
            after = None;
            break;
        };

        // A lookup that finds the first and the last row of a block finds the others too.
        let entry_bytes = value.entry_bytes(&key).unsigned_abs();
        let is_btree = layout != Layout::Runs;
        if is_btree && (starts_entry || entry_bytes > 0) {
            tables.check_order(place.file, after.as_deref(), &key)?;
        }
        starts_entry = entry_bytes > 0;

        let stored = value.into_stored(&key);
        let sound = match &stored {
            Stored::Here(row) => is_sound(&key, row),
            Stored::There(place, ..) if verified.is_some_and(|verified| verified.covers(*place)) => true,
            Stored::There(place, ..) | Stored::Patched(place, _) => {
                scrubbed.bytes += u64::from(place.bytes).max(PAGE_BYTES);
                value_at(&key, *place)?.is_some_and(|value| is_sound(&key, &patched(value, stored.patch())))
            }
        };
        if !sound || (is_btree && tables.deny(&key)) {
            scrubbed.damaged.push(key.clone());
        }

        scrubbed.rows += 1;
        scrubbed.bytes += entry_bytes;
        after = Some(key);
        if scrubbed.bytes + rows.run_bytes() >= SLICE_BYTES {
            break;
        }
    }

    scrubbed.bytes += rows.run_bytes();
    scrubbed.next = Some(ScrubPlace { file: place.file + usize::from(after.is_none()), after });
    Ok(scrubbed)
}

/// Delay before the first pass, to stay out of the way of node startup.
const FIRST_PAUSE: Duration = Duration::from_secs(10);

/// Scrubs until the store closes. The first pass starts early, to find corruption from while the node was down. With
/// `at_once`, when corruption is already known, it starts immediately.
pub(super) async fn run(serving: Arc<Serving>, directory: PathBuf, mut at_once: bool) {
    let (bytes_per_s, pause) = (serving.config.scrub_bytes_per_s, serving.config.scrub_pause);
    if bytes_per_s == 0 {
        return;
    }
    let mut rest = if at_once { Duration::ZERO } else { pause.min(FIRST_PAUSE) };
    let mut checkpoint = Checkpoint::new(&serving.env, &directory);
    loop {
        serving.env.sleep(rest).await;

        // A resumed pass skips rows that may have been corrupted while the node was down, so the next follows at once.
        let resumed = checkpoint.load().await;
        let mut verified = checkpoint.load_segments().await;
        rest = if at_once || resumed.is_some() || !verified.0.is_empty() {
            pause.min(FIRST_PAUSE)
        } else {
            pause
        };
        let bytes_per_s = scaled_rate(bytes_per_s, serving.counts.flushed_data_bytes.load(Relaxed));
        let outcome = async {
            if std::mem::take(&mut at_once) {
                verified = VerifiedSegments::all_but_missing(&serving);
            } else {
                verified.complete(&serving, bytes_per_s, &mut checkpoint).await?;
            }
            round(&serving, bytes_per_s, resumed.unwrap_or_default(), &Arc::new(verified), &mut checkpoint)
                .await
        };
        let outcome = serving.env.worker(WORKER).watch(outcome).await;
        if serving.view.taking() != Taking::Yes {
            return;
        }
        serving.env.worker(WORKER).report(&outcome);
    }
}

/// How long the scrubber waits for a corrupt file to be replaced, before it reports the file and skips it.
const REPLACEMENT_WAIT_MAX: Duration = Duration::from_secs(600);

/// Verifies one slice. If its file is corrupt, verifies the slice again in the file's replacement.
async fn scrub_past_corruption(
    serving: &Serving,
    at: ScrubPlace,
    verified: &Arc<VerifiedSegments>,
) -> Result<Scrubbed, StoreError> {
    match serving.scrub(at.clone(), Some(Arc::clone(verified))).await {
        Err(StoreError::Damaged(_)) => {}
        result => return result,
    }

    let deadline = serving.env.now() + REPLACEMENT_WAIT_MAX;
    while serving.view.has_corrupt_file() && serving.env.now() < deadline {
        serving.env.sleep(LOOK_EVERY).await;
    }
    serving.scrub(at, Some(Arc::clone(verified))).await
}

/// Counts `bytes` of disk reads, and waits for the scrubber's own and the shared rate limit.
async fn pace(serving: &Serving, bytes: u64, bytes_per_s: u64) {
    serving.counts.scrubbed_bytes.fetch_add(bytes, Relaxed);
    let own = serving.env.sleep(Duration::from_secs_f64(bytes as f64 / bytes_per_s as f64));
    join(own, serving.config.background.take(&serving.env, bytes)).await;
}

async fn round(
    serving: &Arc<Serving>,
    bytes_per_s: u64,
    start: ScrubPlace,
    verified: &Arc<VerifiedSegments>,
    checkpoint: &mut Checkpoint,
) -> Result<(), StoreError> {
    let (counts, findings) = (&serving.counts, &serving.findings);
    let mut place = Some(start);
    while let Some(at) = place.take() {
        let file = at.file;
        let Scrubbed { rows, bytes, damaged: found, next } =
            match scrub_past_corruption(serving, at, verified).await {
                Ok(scrubbed) => scrubbed,
                Err(StoreError::Damaged(detail)) => {
                    tracing::error!(file, %detail, "cannot read the rest of a data file");
                    findings.add(None);
                    place = Some(ScrubPlace { file: file + 1, after: None });
                    continue;
                }
                Err(error) => return Err(error),
            };
        for key in found {
            let at = key::decode(&key);
            if findings.add(at.clone()) <= LOGGED_MAX {
                tracing::error!(file, ?at, "a row is corrupt on disk; requesting it from the other owners");
            }
        }
        while findings.are_many() {
            serving.env.sleep(LOOK_EVERY).await;
        }
        if let Some(next) = &next {
            checkpoint.advance(next).await;
        }
        counts.scrubbed_rows.fetch_add(rows, Relaxed);
        pace(serving, bytes, bytes_per_s).await;
        place = next;
    }
    checkpoint.clear().await;
    findings.round_ends();
    serving.recount();
    counts.scrub_rounds.fetch_add(1, Relaxed);
    Ok(())
}
