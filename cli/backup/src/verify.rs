//! Checks that each backup of a directory can be restored: its chain of manifests, and the hash and row count of every file.

use crate::directory::{DataFile, Directory, DirectoryError, Entry, Manifest, Pack};
use rondel_server::backup::{Gap, Skipped};
use std::{collections::BTreeMap, sync::Arc};

/// The result of [`verify`].
#[derive(Debug)]
#[non_exhaustive]
pub struct VerifyReport {
    /// The number of backups, including the corrupt ones.
    pub backups: u64,
    /// The first defect of each backup that cannot be restored, by name. Backups that share a corrupt file share its error.
    pub corrupt: BTreeMap<String, Arc<DirectoryError>>,
    /// The gaps of each backup that has any, by name.
    pub gaps: BTreeMap<String, Vec<Gap>>,
    /// The damaged keys of each backup that has skipped any, by name.
    pub skipped: BTreeMap<String, Vec<Skipped>>,
}

/// Reads all backups and reports those that cannot be restored. A data file is checked once, however many backups need it.
///
/// # Errors
/// The directory cannot be listed, or lacks a key. A corrupt backup is not an error: see [`VerifyReport::corrupt`].
pub fn verify(directory: &Directory) -> Result<VerifyReport, DirectoryError> {
    directory.check_keys()?;

    let mut checked = Checked::default();
    let mut corrupt = BTreeMap::new();
    let mut names = directory.names()?;
    for name in &names {
        if let Err(error) = check_backup(directory, name, &mut checked) {
            corrupt.insert(name.clone(), error);
        }
    }

    // Without the readers' lock, another process may have removed expired backups meanwhile.
    let remaining = directory.names()?;
    names.retain(|name| remaining.binary_search(name).is_ok());
    corrupt.retain(|name, _| remaining.binary_search(name).is_ok());

    let mut gaps = BTreeMap::new();
    let mut skipped = BTreeMap::new();
    for (name, manifest) in directory.readable_manifests()? {
        if !manifest.gaps.is_empty() {
            gaps.insert(name.clone(), manifest.gaps);
        }
        if !manifest.skipped.is_empty() {
            skipped.insert(name, manifest.skipped.into_iter().collect());
        }
    }
    Ok(VerifyReport { backups: names.len() as u64, corrupt, gaps, skipped })
}

type Verdict = Result<(), Arc<DirectoryError>>;

/// The files that have been checked.
#[derive(Default)]
struct Checked {
    files: BTreeMap<DataFile, Verdict>,
    packs: BTreeMap<Pack, Verdict>,
    settings: BTreeMap<String, Verdict>,
    chains: BTreeMap<String, CheckedChain>,
}

/// A backup with all that it builds on.
#[derive(Clone)]
struct CheckedChain {
    began_ms: u64,
    pack_bytes: u64,
    verdict: Verdict,
}

/// Checks a backup's own files, and takes over the verdict on its base, whose name sorts earlier.
fn check_backup(directory: &Directory, name: &str, checked: &mut Checked) -> Verdict {
    let manifest = directory.manifest(name)?;
    let own = check_files(directory, &manifest, checked);

    let known = manifest.after.as_ref().and_then(|base| checked.chains.get(base));
    let base = match known.filter(|base| base.began_ms < manifest.began_ms) {
        Some(base) => base.verdict.clone().map(|()| base.pack_bytes),
        None => check_bases(directory, name, checked),
    };
    let pack_bytes = own_pack_bytes(&manifest).saturating_add(*base.as_ref().unwrap_or(&0));
    let verdict = base.and(own);
    checked.chains.insert(
        name.to_owned(),
        CheckedChain { began_ms: manifest.began_ms, pack_bytes, verdict: verdict.clone() },
    );
    verdict?;

    for entry in directory.own_catalog(&manifest) {
        if let Entry::Version { data, .. } = entry?
            && data.offset.checked_add(data.bytes).is_none_or(|end| end > pack_bytes)
        {
            return Err(DirectoryError::MissingData.into());
        }
    }
    Ok(())
}

/// Walks the chain of a backup whose base has no verdict, and returns the size of the bases' packs.
fn check_bases(directory: &Directory, name: &str, checked: &mut Checked) -> Result<u64, Arc<DirectoryError>> {
    let bases = &directory.chain(name)?[1..];
    bases.iter().try_for_each(|base| check_files(directory, base, checked))?;
    Ok(bases.iter().map(own_pack_bytes).fold(0, u64::saturating_add))
}

fn own_pack_bytes(manifest: &Manifest) -> u64 {
    manifest.packs().map(|pack| pack.bytes).fold(0, u64::saturating_add)
}

fn check_files(directory: &Directory, manifest: &Manifest, checked: &mut Checked) -> Verdict {
    checked
        .settings
        .entry(manifest.settings.clone())
        .or_insert_with(|| Ok(directory.settings(manifest).map(drop)?))
        .clone()?;
    for file in &manifest.files {
        checked.files.entry(file.clone()).or_insert_with(|| check_file(directory, file)).clone()?;
    }
    for pack in manifest.packs() {
        checked.packs.entry(pack.clone()).or_insert_with(|| Ok(directory.check_hash(&pack.name)?)).clone()?;
    }
    Ok(())
}

fn check_file(directory: &Directory, file: &DataFile) -> Verdict {
    Ok(directory.rows(file)?.try_for_each(|row| row.map(drop))?)
}
