//! `rondel backup create`: asks a node for all rows, or for those that were written since the copy before, and keeps
//! them.

use super::{
    Create, Listed,
    folder::{Copy, Folder, Part, Writer},
};
use crate::{
    admin_client,
    backup_api::{Belated, Members},
    commands::{cluster, progress::Progress, times::moment_of},
    failure::{Kind, failure_of, kind},
    output::{Output, Report, message},
    rt,
};
use anyhow::{Context, bail};
use bytes::{Bytes, BytesMut};
use indicatif::{HumanBytes, HumanCount};
use rondel_server::backup::{Frame, Holds, Row, Settings};
use rustc_hash::FxHashMap;
use serde::Serialize;
use std::{
    collections::BTreeSet,
    io::{self, Write},
    time::Duration,
};

/// How much of what the copy before has comes again: the clocks of two nodes may differ by 10 minutes, and what arrives
/// within a minute does not count as belated.
const AGAIN_MS: u64 = 11 * 60 * 1000;
/// After this everything is copied again, so that old copies can go.
const FULL_EVERY_MS: u64 = 7 * 24 * 3600 * 1000;
/// How often a copy is begun anew, over all servers: nodes fail, and others take over within seconds.
const ATTEMPTS: u32 = 10;
const BETWEEN_ATTEMPTS: Duration = Duration::from_secs(3);
/// Who came back just before a copy was begun may count as away in it.
const ROUNDED: Duration = Duration::from_secs(1);

/// The values that the copy before has, by their rows: marks of both.
type Before = FxHashMap<[u8; 16], [u8; 16]>;

/// The copy that a new one builds on.
struct Base {
    name: String,
    /// Everything that was written since then is copied: milliseconds since 1970.
    since_ms: u64,
    values: Before,
    /// Who was taken for away: what they have written alone since then may be missing.
    away: BTreeSet<String>,
}

/// A copy was taken.
#[derive(Serialize)]
struct Created {
    #[serde(flatten)]
    copy: Listed,
    /// So many older copies were removed.
    removed: u64,
    /// Why none could be removed, if so.
    #[serde(skip_serializing_if = "Option::is_none")]
    not_removed: Option<String>,
}

impl Report for Created {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        let Listed { name, after, rows, bytes, .. } = &self.copy;
        let what =
            after.as_ref().map_or("everything".to_owned(), |after| format!("what changed since {after}"));
        writeln!(out, "{name}: {what}, {} rows in {}", HumanCount(*rows), HumanBytes(*bytes))?;
        if let Some(why) = &self.not_removed {
            return writeln!(out, "no old copy was removed: {why}");
        }
        match self.removed {
            0 => Ok(()),
            1 => writeln!(out, "removed an old copy"),
            more => writeln!(out, "removed {more} old copies"),
        }
    }
}

/// Takes one copy, or one after the other until the user ends it.
pub(super) async fn run(options: &Create, output: Output) -> anyhow::Result<()> {
    let folder = Folder::open_or_make(&options.folder)?;
    let Some(every) = options.every else {
        return Ok(output.report(&create(&folder, options, output).await?)?);
    };
    let (every, mut ends) = (Duration::from_secs(every), rt::Ends::listen()?);
    loop {
        let begun = rt::now();
        let taken = async {
            match create(&folder, options, output).await {
                Ok(created) => output.report(&created)?,
                Err(error) => output.error(&error.context("no copy was taken")),
            }
            rt::sleep((begun + every).saturating_duration_since(rt::now())).await;
            anyhow::Ok(())
        };
        tokio::select! {
            biased;
            () = ends.next() => return Ok(()),
            taken = taken => taken?,
        }
    }
}

async fn create(folder: &Folder, options: &Create, output: Output) -> anyhow::Result<Created> {
    let begun = rt::now();
    let (name, settings) = loop {
        let settings: Settings = cluster::get(&options.hosts, "/v1/backup/settings").await?;
        let name = moment_of(settings.now_ms);
        match folder.names()?.last() {
            // Two in one second.
            Some(last) if *last == name => rt::sleep(Duration::from_secs(1)).await,
            Some(last) if *last > name => {
                let advice = "see that the clocks of the nodes are right, or name another folder";
                return Err(failure_of(Kind::Failed, format!("the copy {last} is from the future"), advice));
            }
            _ => break (name, settings),
        }
    };
    let base = if options.full { None } else { base(folder, options, &settings, output).await? };
    let (after, since_ms, before, was_away) = match base {
        Some(Base { name, since_ms, values, away }) => (Some(name), since_ms, values, away),
        None => (None, 0, Before::default(), BTreeSet::new()),
    };
    let files = rows_since(folder, options, since_ms, &before, output).await?;
    // Without an answer it is as if nobody had been there: the next copy has more.
    let members = members(options, rt::now().saturating_duration_since(begun) + ROUNDED).await;
    // Two nodes may see that differently.
    let (members, away) = members
        .map_or_else(|_| <_>::default(), |Members { members, away }| (members, Some(&away | &was_away)));
    let copy = Copy {
        format: 1,
        cluster: settings.cluster.clone(),
        lineage: settings.lineage.clone(),
        began_ms: settings.now_ms,
        after,
        members,
        away,
        // After the rows: each attempt to get those clears away what belongs to no copy.
        settings: folder.put_settings(&settings)?,
        files,
    };
    folder.add(&name, &copy)?;
    let kept_ms = options.keep.map(|keep| keep.saturating_mul(1000));
    let removed = folder.forget_before(kept_ms.map_or(0, |kept| settings.now_ms.saturating_sub(kept)));
    let not_removed = removed.as_ref().err().map(message);
    Ok(Created { copy: Listed::new(&name, &copy), removed: removed.unwrap_or(0), not_removed })
}

/// The newest copy, if all that has come since can still be told, deletes too.
async fn base(
    folder: &Folder,
    options: &Create,
    settings: &Settings,
    output: Output,
) -> anyhow::Result<Option<Base>> {
    let Some(name) = folder.names()?.pop() else { return Ok(None) };
    let (chain, values) = match whole(folder, &name) {
        Ok(whole) => whole,
        Err(error) => {
            output.note(format!("copying everything, as {name} is damaged: {}", message(&error)));
            return Ok(None);
        }
    };
    let Members { away, .. } = members(options, Duration::ZERO).await?;
    let Some(back_to_ms) = had_all(folder, settings, &away)? else { return Ok(None) };
    let path = format!("/v1/backup/belated?since_ms={}", back_to_ms.saturating_sub(AGAIN_MS));
    let Belated { written_ms } = cluster::get(&options.hosts, &path).await?;
    let since_ms = since(&chain, settings, back_to_ms.min(written_ms.unwrap_or(u64::MAX)));
    Ok(since_ms.map(|since_ms| Base { name, since_ms, values, away }))
}

/// The members, and who was not there all the time.
async fn members(options: &Create, within: Duration) -> anyhow::Result<Members> {
    cluster::get(&options.hosts, &format!("/v1/backup/members?within_ms={}", within.as_millis())).await
}

/// When the last copy was begun in which nobody was missing but who is away now, in milliseconds since 1970. Whoever has
/// come back since may have taken writes alone, which the others get with their old times.
fn had_all(folder: &Folder, settings: &Settings, away: &BTreeSet<String>) -> anyhow::Result<Option<u64>> {
    for name in folder.names()?.iter().rev() {
        // One that is damaged tells nothing.
        let Ok(copy) = folder.copy(name) else { continue };
        if copy.lineage != settings.lineage || !is_remembered(settings, copy.began_ms) {
            break;
        }
        if copy.away.is_some_and(|then| then.is_subset(away)) {
            return Ok(Some(copy.began_ms));
        }
    }
    Ok(None)
}

/// Whether all deletes since then are still known when a copy has been taken: the cluster goes on forgetting meanwhile.
fn is_remembered(settings: &Settings, since_ms: u64) -> bool {
    settings.now_ms.saturating_sub(since_ms) < settings.remembers_ms / 2
}

/// A copy with all that it builds on, and its values. Only these are read: of the rest, something may be damaged.
fn whole(folder: &Folder, name: &str) -> anyhow::Result<(Vec<Copy>, Before)> {
    let chain = folder.chain(name)?;
    chain.iter().try_for_each(|copy| folder.check_sizes(copy))?;
    let values = values_of(folder, &chain[0])?;
    Ok((chain, values))
}

/// From when on the next copy has everything, if it can build on these, the newest first. `back_to_ms`: when the oldest of
/// the writes was made that may have come since the newest was begun, long after they were made, as over a link.
fn since(chain: &[Copy], settings: &Settings, back_to_ms: u64) -> Option<u64> {
    let (newest, first) = (chain.first()?, chain.last()?);
    let since_ms = back_to_ms.min(newest.began_ms).saturating_sub(AGAIN_MS);
    let is_young = settings.now_ms.saturating_sub(first.began_ms) < FULL_EVERY_MS;
    (newest.lineage == settings.lineage && is_remembered(settings, since_ms) && is_young).then_some(since_ms)
}

/// What the values of a copy were.
fn values_of(folder: &Folder, copy: &Copy) -> anyhow::Result<Before> {
    let mut before = Before::default();
    for part in copy.files.iter().filter(|part| !part.has_objects) {
        for row in folder.rows(part)? {
            let Row { holds, row, item } = row?;
            let mark = match holds {
                Holds::AsBefore => item.first_chunk().copied().context("a value has no mark")?,
                _ => Row::mark_of(&item),
            };
            before.insert(Row::mark_of(&row), mark);
        }
    }
    Ok(before)
}

/// Keeps all rows that a node gives, the whole of them from one: whatever breaks is begun anew.
async fn rows_since(
    folder: &Folder,
    options: &Create,
    since_ms: u64,
    before: &Before,
    output: Output,
) -> anyhow::Result<Vec<Part>> {
    let mut attempt = 0;
    loop {
        let hosts = options.hosts.resolve()?;
        let host = &hosts[attempt as usize % hosts.len()];
        attempt += 1;
        // What attempts leave that break off would fill the disk. Where a copy can't be read, nobody knows what may go:
        // that is told once a copy was taken.
        let _ = folder.clear();
        match rows_of(host, folder, since_ms, before, output).await {
            Err(error) if attempt < ATTEMPTS && kind(&error) == Kind::Unavailable => {
                output.note(format!("beginning anew: {}", message(&error)));
                rt::sleep(BETWEEN_ATTEMPTS).await;
            }
            done => return done,
        }
    }
}

async fn rows_of(
    host: &str,
    folder: &Folder,
    since_ms: u64,
    before: &Before,
    output: Output,
) -> anyhow::Result<Vec<Part>> {
    let mut keeper = Keeper {
        before,
        writer: Writer::new(folder),
        progress: Progress::new("rows", None, output.is_json()),
        read: BytesMut::new(),
        rows: 0,
        is_whole: false,
        unkept: None,
    };
    let path = format!("/v1/backup/rows?since_ms={since_ms}");
    let answer = admin_client::stream(host, &path, &mut |piece| keeper.keep(&piece)).await;
    keeper.progress.finish();
    if let Some(error) = keeper.unkept {
        return Err(error.context("cannot keep what the cluster has"));
    }
    let broken = |why: String| failure_of(Kind::Unavailable, why, "see `rondel status`, and try again");
    let answer = answer.map_err(|error| broken(message(&error)))?;
    match answer.status.is_success() {
        true if keeper.is_whole => keeper.writer.finish(),
        true => Err(broken(format!("{host} has not sent all rows"))),
        false => Err(cluster::refused(host, &answer)),
    }
}

/// Keeps what comes from a node.
struct Keeper<'a> {
    before: &'a Before,
    writer: Writer<'a>,
    progress: Progress,
    /// The beginning of a frame whose end has not come.
    read: BytesMut,
    rows: u64,
    /// The end has come.
    is_whole: bool,
    /// Why the disk does not take it: no other node changes that.
    unkept: Option<anyhow::Error>,
}

impl Keeper<'_> {
    fn keep(&mut self, piece: &[u8]) -> anyhow::Result<()> {
        self.read.extend_from_slice(piece);
        while let Some(frame) = Frame::take(&mut self.read)? {
            match frame {
                Frame::End(rows) if rows != self.rows => bail!("{} of {rows} rows came", self.rows),
                Frame::End(_) => self.is_whole = true,
                Frame::Alive => {}
                Frame::Row(row) => {
                    self.rows += 1;
                    self.progress.set(self.rows, self.rows);
                    if let Err(error) = self.writer.put(or_as_before(row, self.before)) {
                        self.unkept = Some(error);
                        bail!("the disk does not take it");
                    }
                }
            }
        }
        Ok(())
    }
}

/// A value that the copy before has as well is not kept twice.
fn or_as_before(row: Row, before: &Before) -> Row {
    if row.holds != Holds::Value {
        return row;
    }
    let mark = Row::mark_of(&row.item);
    match before.get(&Row::mark_of(&row.row)) {
        Some(held) if *held == mark => {
            Row { holds: Holds::AsBefore, item: Bytes::copy_from_slice(&mark), ..row }
        }
        _ => row,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: u64 = 3600 * 1000;

    fn copy(began_ms: u64) -> Copy {
        Copy {
            format: 1,
            cluster: "c".to_owned(),
            lineage: "l".to_owned(),
            began_ms,
            after: None,
            members: BTreeSet::new(),
            away: Some(BTreeSet::new()),
            settings: String::new(),
            files: Vec::new(),
        }
    }

    fn settings(now_ms: u64) -> Settings {
        Settings {
            cluster: "c".to_owned(),
            lineage: "l".to_owned(),
            now_ms,
            remembers_ms: 24 * HOUR_MS,
            sets: Vec::new(),
        }
    }

    /// The next one has everything, and does not fail each time.
    #[test]
    fn nothing_builds_on_a_damaged_copy() {
        let dir = tempfile::tempdir().unwrap();
        let folder = Folder::open_or_make(dir.path()).unwrap();
        let mut writer = Writer::new(&folder);
        writer.put(Row { holds: Holds::Value, row: Bytes::new(), item: Bytes::from_static(b"5") }).unwrap();
        let files = writer.finish().unwrap();
        let file = dir.path().join("files").join(&files[0].name);
        folder.add("1", &Copy { files, ..copy(1) }).unwrap();
        assert_eq!(whole(&folder, "1").unwrap().1.len(), 1);
        let mut bytes = std::fs::read(&file).unwrap();
        bytes[9] ^= 1;
        std::fs::write(&file, bytes).unwrap();
        assert!(whole(&folder, "1").unwrap_err().to_string().contains("damaged"));
    }

    /// What comes over a link keeps its time. Deletes that are so old may be forgotten before the next copy: then only one
    /// that has everything shows that they were made.
    #[test]
    fn a_copy_goes_back_to_what_has_come_late() {
        let now_ms = 1_000 * HOUR_MS;
        let chain = [copy(now_ms - HOUR_MS), copy(now_ms - 2 * HOUR_MS)];
        let since = |back_to_ms| since(&chain, &settings(now_ms), back_to_ms);
        assert_eq!(since(u64::MAX), Some(now_ms - HOUR_MS - AGAIN_MS));
        assert_eq!(since(now_ms - 5 * HOUR_MS), Some(now_ms - 5 * HOUR_MS - AGAIN_MS));
        assert_eq!(since(now_ms - 12 * HOUR_MS), None, "everything is copied");
    }

    /// A node that is cut off takes writes alone. When it is back, the others get them with their old times: a copy of
    /// what was written since the one before would lack them.
    #[test]
    fn a_copy_goes_back_to_when_everybody_was_there_who_is_there_now() {
        let dir = tempfile::tempdir().unwrap();
        let folder = Folder::open_or_make(dir.path()).unwrap();
        let ids = |ids: &[&str]| ids.iter().map(|id| (*id).to_owned()).collect::<BTreeSet<_>>();
        let now_ms = 1_000 * HOUR_MS;
        let had = |away: &[&str]| had_all(&folder, &settings(now_ms), &ids(away)).unwrap();
        let add = |hours_ago: u64, away: Option<BTreeSet<String>>| {
            let copy = Copy { away, ..copy(now_ms - hours_ago * HOUR_MS) };
            folder.add(&format!("{}", 100 - hours_ago), &copy).unwrap();
        };
        add(20, Some(ids(&[])));
        add(9, Some(ids(&["b"])));
        assert_eq!(had(&[]), None, "deletes since then may be forgotten: everything is copied");
        add(8, Some(ids(&[])));
        add(7, Some(ids(&["c"])));
        add(6, Some(ids(&["b", "c"])));
        add(5, None);
        assert_eq!(had(&["b", "c"]), Some(now_ms - 6 * HOUR_MS), "they are still away");
        assert_eq!(had(&["c"]), Some(now_ms - 7 * HOUR_MS), "b is back");
        assert_eq!(had(&[]), Some(now_ms - 8 * HOUR_MS), "all are back, or were taken out meanwhile");
        add(4, Some(ids(&[])));
        assert_eq!(had(&[]), Some(now_ms - 4 * HOUR_MS));
    }
}
