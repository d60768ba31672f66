//! Finds the data files of an export.

use crate::failure::failure;
use anyhow::{Context as _, ensure};
use serde_json::Value;
use std::{
    fs, io,
    path::{Path, PathBuf},
};

pub(super) const MANIFEST: &str = "manifest-files.json";
const SUMMARY: &str = "manifest-summary.json";

/// A data file, with the number of its items if a manifest gives that.
pub(super) struct ExportFile {
    pub(super) path: PathBuf,
    pub(super) items: Option<u64>,
}

impl ExportFile {
    /// Returns the file at `path`, or those of the export there. Its manifests reveal an incomplete download.
    pub(super) fn list(path: &Path) -> anyhow::Result<Vec<Self>> {
        if !path.is_dir() {
            return Ok(vec![Self::new(path.into(), None)?]);
        }

        let manifest = path.join(MANIFEST);
        let unreadable = format!("cannot read {}", manifest.display());
        let text = rondel_import::read_text(&manifest).map_err(|error| {
            failure(
                format!("{unreadable}: {error}"),
                "name the export's directory, AWSDynamoDB/ID, or its data files",
            )
        })?;

        let data = path.join("data");
        let file = |entry: serde_json::Result<Value>| {
            let entry = entry.with_context(|| unreadable.clone())?;
            let name = entry["dataFileS3Key"].as_str().and_then(|key| Path::new(key).file_name());
            let name = name.with_context(|| format!("{unreadable}: an entry has no dataFileS3Key"))?;

            let packed = data.join(name);
            let unpacked = packed.with_extension("");
            let path = if !packed.exists() && unpacked.is_file() { unpacked } else { packed };
            let advice = "download the whole export, or name its data files";
            Self::new(path, entry["itemCount"].as_u64())
                .map_err(|error| failure(format!("{error:#}"), advice))
        };
        let files = serde_json::Deserializer::from_str(&text)
            .into_iter()
            .map(file)
            .collect::<anyhow::Result<Vec<_>>>()?;

        check_complete(path, &files)?;
        Ok(files)
    }

    fn new(path: PathBuf, items: Option<u64>) -> anyhow::Result<Self> {
        path.metadata().with_context(|| format!("cannot read {}", path.display()))?;
        Ok(Self { path, items })
    }
}

/// Fails if the manifest of an export lacks some of its files.
fn check_complete(export: &Path, files: &[ExportFile]) -> anyhow::Result<()> {
    let manifest = export.join(MANIFEST);
    let has_data = fs::read_dir(export.join("data")).is_ok_and(|mut entries| entries.next().is_some());
    if files.is_empty() && has_data {
        let problem = format!("{} lists no file, but the directory `data` has some", manifest.display());
        return Err(failure(problem, "download the manifest again, or name the data files"));
    }

    let summary = match rondel_import::read_text(&export.join(SUMMARY)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        summary => summary.with_context(|| format!("cannot read {}", export.join(SUMMARY).display()))?,
    };
    let total =
        serde_json::from_str::<Value>(&summary).ok().and_then(|summary| summary["itemCount"].as_u64());
    let listed: Option<u64> = files.iter().map(|file| file.items).sum();
    if let Some((listed, total)) = listed.zip(total) {
        ensure!(listed == total, "{} lists {listed} items, but {SUMMARY} counts {total}", manifest.display());
    }
    Ok(())
}
