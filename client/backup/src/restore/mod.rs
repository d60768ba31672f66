//! `rondel backup restore`: gives a cluster the rows of a copy, each as the newest part of the copy has it.

use super::{
    Restore,
    folder::{Copy, Folder},
};
use crate::{
    admin_client,
    backup_api::{Adopted, Taken, Tally},
    commands::{cluster, kv::name, progress::Progress},
    failure::{Kind, failure, failure_of, kind},
    output::{Output, Report, message},
    rt,
};
use bytes::{Bytes, BytesMut};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use indicatif::HumanCount;
use rondel_server::backup::{Frame, Holds, Row, Setting, Settings};
use rustc_hash::{FxHashMap, FxHashSet};
use serde::Serialize;
use std::{
    collections::BTreeSet,
    io::{self, Write},
    time::Duration,
};

/// Rows are sent in requests of about this.
const REQUEST_BYTES: usize = 2 << 20;
/// Requests under way.
const AT_ONCE: usize = 4;
/// How often a request is sent, over all servers.
const ATTEMPTS: usize = 40;
const BETWEEN_ATTEMPTS: Duration = Duration::from_secs(1);
/// Settings are sent in requests of so many.
const SETTINGS_AT_ONCE: usize = 50;

/// What was brought back.
#[derive(Serialize)]
struct Restored {
    copy: String,
    dry_run: bool,
    /// Bucket types, properties and users that the cluster did not have.
    settings: Vec<String>,
    #[serde(flatten)]
    tally: Tally,
}

impl Report for Restored {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        let back = if self.dry_run { "would come back" } else { "came back" };
        writeln!(out, "the copy {}", self.copy)?;
        for name in &self.settings {
            writeln!(out, "  {back}: {name}")?;
        }
        let Tally { restored, stayed, deleted } = self.tally;
        writeln!(out, "  {back}: {}", HumanCount(restored))?;
        if stayed > 0 {
            writeln!(out, "  left as the cluster has them: {}; --replace changes that", HumanCount(stayed))?;
        }
        if deleted > 0 {
            writeln!(out, "  were deleted by then, or have expired: {}", HumanCount(deleted))?;
        }
        Ok(())
    }
}

/// Brings back what the user asks for.
pub(super) async fn run(options: &Restore, output: Output) -> anyhow::Result<()> {
    let (folder, bucket) = (Folder::open(&options.folder)?, options.bucket()?);
    let name = &wanted(&folder, options.at.as_ref())?;
    let chain = folder.chain(name)?;
    let settings = adopt(options, folder.settings(&chain[0])?.sets).await?;

    let progress = Progress::new("rows", None, output.is_json());
    let (mut tally, mut sent, mut refused) = (Tally::default(), 0, 0);
    let mut wanted = Wanted::default();
    for (at, copy) in chain.iter().enumerate() {
        (wanted.has_values, wanted.is_last) = (at > 0, at + 1 == chain.len());
        for part in &copy.files {
            let rows = folder.rows(part)?.filter_map(|row| match row {
                Ok(row) if !options.has(&row, bucket.as_ref()) => None,
                Ok(row) => wanted.take(row).map(Ok),
                Err(error) => Some(Err(error)),
            });
            let sending = stream::iter(Requests { rows, ended: false })
                .map(|request| async { send(options, request?).await })
                .buffer_unordered(AT_ONCE);
            let mut sending = std::pin::pin!(sending);
            while let Some(done) = sending.try_next().await? {
                tally += done.tally;
                refused += done.refused.len();
                done.refused.iter().for_each(|why| output.note(format!("not there again: {why}")));
                sent += done.tally.restored + done.tally.stayed + done.tally.deleted;
                progress.set(sent - sent % 64 + 1, sent);
            }
        }
    }
    progress.finish();
    if !wanted.values.is_empty() {
        return Err(failure(
            format!("{} values are not in the copies that they should be in", wanted.values.len()),
            "restore an older copy as well: `rondel backup list` has their names",
        ));
    }
    output.report(&Restored { copy: name.clone(), dry_run: options.dry_run, settings, tally })?;
    if refused > 0 {
        let advice = "the lines above say why; mend that, and run the same again";
        return Err(failure(format!("{refused} objects and values could not be brought back"), advice));
    }
    Ok(())
}

/// The newest copy that was begun by then. Where nothing is said, all copies must be of one cluster: the service that
/// takes them also copies a new cluster, while that is still empty, and its copies are the newest.
fn wanted(folder: &Folder, at: Option<&String>) -> anyhow::Result<String> {
    let mut names = folder.names()?;
    let Some(newest) = names.iter().rposition(|name| at.is_none_or(|at| name <= at)) else {
        let why = names
            .first()
            .map_or("the folder has no copy yet".to_owned(), |first| format!("the oldest copy is {first}"));
        return Err(failure(why, "see `rondel backup list`"));
    };
    let mut later: Option<Copy> = None;
    for name in names[..=newest].iter().rev().filter(|_| at.is_none()) {
        // What is damaged says so when it is needed.
        let Ok(copy) = folder.copy(name) else { continue };
        if later.is_some_and(|later| !copy.is_of_cluster_of(&later)) {
            let newest = &names[newest];
            return Err(failure(
                format!("{newest} is a copy of another cluster than {name} and those before"),
                format!(
                    "say which cluster is to come back: the one before with --at {name}, the later one with --at {newest}"
                ),
            ));
        }
        later = Some(copy);
    }
    Ok(names.swap_remove(newest))
}

impl Restore {
    /// The bucket type that is asked for, if only one is.
    fn kind(&self) -> Option<&[u8]> {
        let of_bucket = self.bucket.as_ref().map(|_| "default");
        self.bucket_type.as_deref().or(of_bucket).map(str::as_bytes)
    }

    /// The bucket that is asked for, if only one is.
    fn bucket(&self) -> anyhow::Result<Option<Bytes>> {
        self.bucket.as_deref().map(|bucket| name(bucket, self.bucket_base64)).transpose()
    }

    fn has(&self, row: &Row, asked_bucket: Option<&Bytes>) -> bool {
        let Some([kind, bucket, _]) = row.names() else { return self.kind().is_none() };
        self.kind().is_none_or(|asked| asked == kind) && asked_bucket.is_none_or(|asked| asked == bucket)
    }

    fn has_setting(&self, setting: &Setting) -> bool {
        match self.kind() {
            Some(asked) => setting.bucket_type().is_some_and(|kind| kind == asked),
            None => !(self.no_users && setting.is_of_users()),
        }
    }
}

/// Has the cluster decide what it lacks; gives the names of that.
async fn adopt(options: &Restore, mut sets: Vec<Setting>) -> anyhow::Result<Vec<String>> {
    const PATH: &str = "/v1/backup/settings";
    sets.retain(|set| options.has_setting(set));
    let now: Settings = cluster::get(&options.hosts, PATH).await?;
    if options.dry_run {
        let held: BTreeSet<_> = now.sets.iter().map(|set| (&set.service, &set.name)).collect();
        let new = sets.iter().filter(|set| !held.contains(&(&set.service, &set.name)));
        return Ok(new.map(|set| format!("{}/{}", set.service, set.name)).collect());
    }
    let mut new = Vec::new();
    for some in sets.chunks(SETTINGS_AT_ONCE) {
        let settings = Settings { sets: some.to_vec(), ..now.clone() };
        new.extend(cluster::change::<Adopted>(&options.hosts, PATH, &settings).await?.new);
    }
    Ok(new)
}

/// Which rows of the older parts of a copy still count.
#[derive(Default)]
struct Wanted {
    /// Nothing older comes: nothing has to be remembered.
    is_last: bool,
    /// Rows of objects that a newer part has.
    objects: FxHashSet<[u8; 16]>,
    /// Values that a newer part has left to older ones, with the marks of what they were.
    values: FxHashMap<[u8; 16], [u8; 16]>,
    /// Whether the newest part with values has been read.
    has_values: bool,
}

impl Wanted {
    fn take(&mut self, row: Row) -> Option<Row> {
        let name = Row::mark_of(&row.row);
        match row.holds {
            Holds::Object if self.is_last => (!self.objects.contains(&name)).then_some(row),
            Holds::Object => self.objects.insert(name).then_some(row),
            Holds::AsBefore if self.has_values => None,
            Holds::AsBefore => {
                self.values.insert(name, *row.item.first_chunk()?);
                None
            }
            Holds::Value if self.has_values => {
                let is_it = self.values.get(&name).is_some_and(|mark| *mark == Row::mark_of(&row.item));
                is_it.then(|| self.values.remove(&name)).map(|_| row)
            }
            Holds::Value => Some(row),
        }
    }
}

/// Rows in portions for requests.
struct Requests<R> {
    rows: R,
    ended: bool,
}

impl<R: Iterator<Item = anyhow::Result<Row>>> Iterator for Requests<R> {
    type Item = anyhow::Result<Vec<Row>>;

    fn next(&mut self) -> Option<Self::Item> {
        let (mut some, mut bytes) = (Vec::new(), 0);
        while !self.ended && bytes < REQUEST_BYTES {
            match self.rows.next() {
                Some(Ok(row)) => {
                    bytes += row.row.len() + row.item.len();
                    some.push(row);
                }
                Some(Err(error)) => {
                    self.ended = true;
                    return Some(Err(error));
                }
                None => self.ended = true,
            }
        }
        (!some.is_empty()).then_some(Ok(some))
    }
}

/// Sends rows until nodes have taken all of them, or refuse some for good. Those that were taken before an answer was
/// lost change nothing when they come again.
async fn send(options: &Restore, mut rows: Vec<Row>) -> anyhow::Result<Taken> {
    let path = format!("/v1/backup/rows?replace={}&dry_run={}", options.replace, options.dry_run);
    let (mut done, mut attempt, sent) = (Taken::default(), 0, rows.len());
    loop {
        let hosts = options.hosts.resolve()?;
        let host = &hosts[attempt % hosts.len()];
        attempt += 1;
        let mut body = BytesMut::new();
        rows.iter().for_each(|row| Frame::Row(row.clone()).put(&mut body));
        let unavailable =
            |why: String| failure_of(Kind::Unavailable, why, "see `rondel status`, and run the same again");
        let error = match admin_client::post_bytes(host, &path, body.freeze()).await {
            Ok(answer) if answer.status.is_success() => {
                let taken: Taken = answer.json(host, &path)?;
                done.tally += taken.tally;
                done.refused.extend(taken.refused);
                let left = rows.into_iter().enumerate().filter(|(at, _)| taken.left.contains(at));
                rows = left.map(|(_, row)| row).collect();
                match taken.why.filter(|_| !rows.is_empty()) {
                    None => return Ok(done),
                    // The cluster takes others: it is about these, such as one whose copies are all damaged.
                    Some(why) if attempt >= ATTEMPTS && rows.len() < sent => {
                        done.refused.extend(rows.iter().map(|row| format!("{}: {why}", row.told())));
                        return Ok(done);
                    }
                    Some(why) => unavailable(why),
                }
            }
            Ok(answer) => cluster::refused(host, &answer),
            Err(error) => unavailable(message(&error)),
        };
        if attempt >= ATTEMPTS || kind(&error) != Kind::Unavailable {
            return Err(error);
        }
        rt::sleep(BETWEEN_ATTEMPTS).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::failure::advice;

    /// The first copies of a new cluster lack what is only being brought back to it.
    #[test]
    fn which_of_two_clusters_is_to_come_back_has_to_be_said() {
        let dir = tempfile::tempdir().unwrap();
        let folder = Folder::open_or_make(dir.path()).unwrap();
        let add = |began_ms: u64, lineage: &str, members: &[&str]| {
            let copy = Copy {
                format: 1,
                cluster: "c".into(),
                lineage: lineage.into(),
                began_ms,
                after: None,
                members: members.iter().map(|id| (*id).to_owned()).collect(),
                away: None,
                settings: String::new(),
                files: Vec::new(),
            };
            folder.add(&began_ms.to_string(), &copy).unwrap();
        };
        let wanted = |at: Option<&str>| wanted(&folder, at.map(str::to_owned).as_ref());
        assert!(wanted(None).unwrap_err().to_string().contains("no copy yet"));
        add(1, "lost", &[]);
        add(2, "lost", &["a", "b"]);
        add(3, "recovered", &["b"]);
        assert_eq!(wanted(None).unwrap(), "3", "it is the same cluster");
        add(4, "new", &["d"]);
        add(5, "new", &["d"]);
        let refused = wanted(None).unwrap_err();
        let advice = advice(&refused).unwrap();
        assert!(advice.contains("--at 3") && advice.contains("--at 5"), "{advice}");
        assert_eq!(wanted(Some("3")).unwrap(), "3");
        assert_eq!(wanted(Some("9")).unwrap(), "5");
        assert!(wanted(Some("0")).unwrap_err().to_string().contains("oldest copy is 1"));
    }
}
