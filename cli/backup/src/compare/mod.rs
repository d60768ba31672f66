//! Looks into backups without a cluster: what one holds for a key, and how two differ.

mod changes;
mod state;

pub(crate) use state::{BackupState, s3_object, s3_row};

use crate::{
    Moment, RestoreError, Selection, choose,
    directory::{Directory, DirectoryError, Packs},
};
use rondel_server::backup::{Row, RowContent};
use std::{
    cmp::Ordering,
    io::{self, Write},
};

/// How a key differs between an earlier and a later backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[expect(clippy::exhaustive_enums, reason = "a report must account for every key")]
pub enum KeyChange {
    /// Only the later backup has it.
    Added,
    /// Its content differs.
    Changed,
    /// Only the earlier backup has it.
    Removed,
    /// A backup has a gap there, or has skipped it as damaged.
    Unreadable,
}

/// The result of [`diff`].
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct DiffReport {
    /// The name of the earlier backup.
    pub from: String,
    /// The name of the later backup.
    pub to: String,
    /// The number of keys with the same content in both.
    pub unchanged: u64,
    /// Messages for the operator.
    pub warnings: Vec<String>,
}

/// Compares the selected keys of two backups by their content, and calls `on_key` with the bucket type, bucket and key of
/// each that differs. Without `to`, the later backup is the newest. Large backups take 50 bytes of temporary files for each row.
///
/// # Errors
/// [`RestoreError`], also if neither backup has the selected bucket or type.
pub fn diff(
    directory: &Directory,
    selection: &Selection,
    (from, to): (&Moment, Option<&Moment>),
    mut on_key: impl FnMut([&[u8]; 3], KeyChange),
) -> Result<DiffReport, RestoreError> {
    let from = choose(directory, Some(from))?;
    let to = choose(directory, to)?;
    let later = BackupState::open_resolved(directory, to.name.clone(), selection)?;
    let earlier = BackupState::open(directory, from.name.clone(), &later.selection)?;
    if earlier.options.selected_type().is_some()
        && !earlier.has_selected_bucket()?
        && !later.has_selected_bucket()?
    {
        return Err(nothing_selected(&later));
    }

    let unchanged = compare(&earlier, &later, |row, change, _| {
        on_key(row.names().unwrap_or([&row.row, b"", b""]), change)
    })?;
    let order = match from.name.cmp(&to.name) {
        Ordering::Less => None,
        Ordering::Equal => Some(format!("both times select the backup {}, so nothing can differ", to.name)),
        Ordering::Greater => {
            Some("--from is later than --to, so the changes are shown in reverse".to_owned())
        }
    };
    let warnings = [from.warning, to.warning, order]
        .into_iter()
        .flatten()
        .chain(gap_warnings([&earlier, &later]))
        .collect();
    Ok(DiffReport { from: from.name, to: to.name, unchanged, warnings })
}

/// Calls `on_key` for each key that differs, with its row in `later` if that has one, and the size of both its rows. Returns
/// the number of equal keys.
pub(crate) fn compare(
    earlier: &BackupState<'_>,
    later: &BackupState<'_>,
    mut on_key: impl FnMut(&Row, KeyChange, usize),
) -> Result<u64, DirectoryError> {
    let mut unreported: Vec<_> =
        earlier.skipped().chain(later.skipped()).map(|skipped| skipped.names()).collect();
    unreported.sort_unstable();
    unreported.dedup();
    let report = |row: &Row, change: KeyChange, bytes: usize| {
        let is_readable = !earlier.may_lack(row, change == KeyChange::Added)
            && !later.may_lack(row, change == KeyChange::Removed);
        unreported.retain(|names| row.names() != Some(names.each_ref().map(|name| &name[..])));
        on_key(row, if is_readable { change } else { KeyChange::Unreadable }, bytes);
    };

    let unchanged = changes::visit_changes(earlier, later, report)?;

    for [kind, bucket, key] in unreported {
        on_key(&Row::named([&kind, &bucket, &key]), KeyChange::Unreadable, 0);
    }
    Ok(unchanged)
}

pub(crate) fn gap_warnings(backups: [&BackupState<'_>; 2]) -> Vec<String> {
    let mut warnings = Vec::new();
    for BackupState { name, chain, options, .. } in backups {
        let gaps = chain[0]
            .gaps
            .iter()
            .filter(|gap| gap.overlaps(options.selected_type(), options.bucket.as_deref()));
        warnings.extend(gaps.map(|gap| format!("{name} lacks {gap}")));
    }
    warnings
}

pub(crate) fn nothing_selected(backup: &BackupState<'_>) -> RestoreError {
    let BackupState { directory, name, chain, settings, selection, options } = backup;
    let is_filtered = selection.prefix.is_some() || !selection.keys.is_empty();
    let filter = if is_filtered { "selected key in the " } else { "" };

    let named = options.selection().unwrap_or_default();
    let namesakes = options.namesakes(directory, chain, &settings.tables);
    RestoreError::NothingSelected { name: name.clone(), selection: format!("{filter}{named}{namesakes}") }
}

/// What a backup holds for one key.
#[derive(Debug)]
#[non_exhaustive]
pub struct BackedUpKey {
    /// The name of the backup.
    pub backup: String,
    /// The content. A bucket of the default type may have both an object and a counter under one key.
    pub contents: Vec<RowContent>,
    /// Messages for the operator.
    pub warnings: Vec<String>,
}

/// Returns the content of the selected key as readers saw it, and writes the data of an S3 object to `s3_data`.
///
/// # Errors
/// [`RestoreError::NothingSelected`] if the key did not exist, [`RestoreError::UnreadableKey`] if the backup can't tell.
pub fn get(
    directory: &Directory,
    selection: &Selection,
    at: Option<&Moment>,
    s3_data: &mut dyn Write,
) -> Result<BackedUpKey, RestoreError> {
    let chosen = choose(directory, at)?;
    let backup = BackupState::open_resolved(directory, chosen.name.clone(), selection)?;
    let mut warnings: Vec<String> =
        chosen.warning.into_iter().chain(gap_warnings([&backup; 2]).pop()).collect();
    let is_doubtful = backup.skipped().next().is_some() || !gap_warnings([&backup; 2]).is_empty();

    let mut contents = Vec::new();
    backup.visit(|row| {
        contents.extend(row.content(backup.chain[0].began_ms));
        let Some((_, data)) = s3_object(&row) else { return Ok(()) };

        let mut packs = Packs::new(directory, &backup.chain);
        packs.holding(data)?.try_for_each(|pack| directory.check_hash(&pack.name))?;
        io::copy(&mut packs.open(data)?, s3_data)?;
        Ok::<_, DirectoryError>(())
    })?;

    match (contents.is_empty(), is_doubtful) {
        (true, true) => return Err(RestoreError::UnreadableKey(chosen.name)),
        (true, false) => return Err(nothing_selected(&backup)),
        (false, true) => warnings.push(format!("{} may have an earlier value of this key", chosen.name)),
        (false, false) => {}
    }
    Ok(BackedUpKey { backup: chosen.name, contents, warnings })
}
