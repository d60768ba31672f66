//! A toy service that uses only public items: each key holds one note, and the greater text wins a merge.

use bytes::Bytes;
use futures_util::{StreamExt as _, future::BoxFuture, stream};
use rondel_buckets::{Bucket, DEFAULT_TYPE, Props, Reads, key_term, keys_field, parts};
use rondel_core::{
    Cluster, message,
    proto::{Msg, id::Position},
    request::{IndexPage, IndexQuery, RequestError, Service, Total},
    ring::Partition,
    vnode::{BoxError, Ctx, Handle, Index, Merged, Refusal, Registry, Scan, State, StoredItem, Vnode},
    wire,
};
use rondel_kv::{ListOptions, Restored};
use rondel_server::{
    backup::RestoreError,
    services::{BackupMode, BucketService, NameStream, RestoreOptions, RowStream},
};
use std::collections::BTreeSet;

/// The replicas of each note.
const N_VAL: u8 = 3;

#[wire]
pub(crate) struct Note {
    text: Vec<u8>,
}

#[message(id = 1, reply = (), write)]
struct Write {
    text: Vec<u8>,
}

/// Scans all notes.
#[message(id = 2, reply = Note)]
struct AllNotes {}

pub(crate) struct NoteVnode;

impl State for NoteVnode {
    type Item = Note;
    const ENTRIES: u32 = 1;

    fn merge(held: &Msg<Note>, incoming: &Msg<Note>) -> Merged<Note> {
        if incoming.text[..] > held.text[..] { Merged::Incoming } else { Merged::Held }
    }

    fn entries(row: &[u8], _: &Msg<Note>, out: &mut Index) {
        let [kind, bucket, key] = parts(row).unwrap();
        out.add(&keys_field(kind), &key_term(bucket, key));
    }

    fn family(row: &[u8]) -> usize {
        rondel_buckets::bucket_bytes(row)
    }
}

impl Vnode for NoteVnode {
    const NAME: &'static str = "notes";
    type Config = ();

    fn open((): &(), _: Partition) -> Result<Self, BoxError> {
        Ok(Self)
    }

    fn messages(on: &mut Registry<Self>) {
        on.on::<Write>().scan::<AllNotes>();
    }

    fn position(row: &[u8]) -> Position {
        rondel_buckets::position(row)
    }
}

impl Handle<Write> for NoteVnode {
    fn handle(&mut self, write: &Msg<Write>, ctx: &mut Ctx<'_, Note>) -> Result<(), Refusal> {
        let held = match ctx.held() {
            StoredItem::Absent => Vec::new(),
            StoredItem::Item(note) => note.text.to_vec(),
            StoredItem::Unreadable => return Err(Refusal::Unreadable),
        };
        ctx.put(&Note { text: held.max(write.text.to_vec()) });
        Ok(())
    }
}

impl Scan<NoteVnode> for AllNotes {
    fn row(_: &Msg<Self>, _: &[u8], note: &Msg<Note>) -> Option<Note> {
        Some(note.to_owned())
    }
}

/// The client of the service.
#[derive(Clone)]
pub(crate) struct Notes(Service<NoteVnode>);

impl Notes {
    pub(crate) fn of(cluster: &Cluster) -> Self {
        Self(cluster.service())
    }

    pub(crate) async fn write(&self, row: Bytes, text: Vec<u8>) -> Result<(), RequestError> {
        self.0.update(row, Write { text }).await
    }

    pub(crate) async fn read(&self, row: Bytes) -> Result<Option<Vec<u8>>, RequestError> {
        Ok(self.0.read(row).await?.item.map(|note| note.text.to_vec()))
    }

    /// Lists the distinct names that follow `prefix` in the parts of row keys.
    fn list(&self, prefix: Vec<Bytes>) -> NameStream {
        let mut seen = BTreeSet::new();
        let name = move |row: &[u8]| {
            let parts = parts(row).unwrap();
            let is_listed = prefix.iter().zip(parts).all(|(wanted, part)| wanted == part);
            is_listed.then(|| Bytes::copy_from_slice(parts[prefix.len()]))
        };
        Box::pin(self.back_up(N_VAL, 0).unwrap().map(move |rows| {
            Ok(rows?
                .iter()
                .filter_map(|(row, _)| name(row))
                .filter(|name| seen.insert(name.clone()))
                .collect())
        }))
    }
}

impl BucketService for Notes {
    fn name(&self) -> &'static str {
        NoteVnode::NAME
    }

    fn serves(&self, kind: &[u8], _: &Props) -> bool {
        kind == DEFAULT_TYPE
    }

    fn list_keys(&self, bucket: &Bucket, _: ListOptions) -> NameStream {
        self.list(vec![bucket.kind().clone(), bucket.name().clone()])
    }

    fn list_buckets(&self, kind: &[u8], _: ListOptions) -> NameStream {
        self.list(vec![Bytes::copy_from_slice(kind)])
    }

    fn query_keys<'a>(&'a self, query: &'a IndexQuery) -> BoxFuture<'a, Result<IndexPage, RequestError>> {
        Box::pin(self.0.query(query))
    }

    fn totals<'a>(&'a self, prefixes: &'a [Vec<u8>]) -> BoxFuture<'a, Result<Vec<Total>, RequestError>> {
        Box::pin(self.0.totals(prefixes))
    }

    fn backup_mode(&self) -> BackupMode {
        BackupMode::Full
    }

    fn back_up(&self, n: u8, _: u64) -> Result<RowStream, RequestError> {
        let scan = self.0.scan_of(n, &AllNotes {})?;
        let pages = stream::unfold(scan, async |mut scan| Some((scan.next().await?, scan)));
        let encoded = |(row, note): (Bytes, Msg<Note>)| (row, Bytes::copy_from_slice(&note.text));
        Ok(Box::pin(pages.map(move |page| Ok(page?.into_iter().map(encoded).collect()))))
    }

    fn restore(
        &self,
        row: Bytes,
        item: Bytes,
        options: RestoreOptions,
    ) -> BoxFuture<'_, Result<Restored, RestoreError>> {
        Box::pin(async move {
            if !options.replace && self.read(row.clone()).await?.is_some() {
                return Ok(Restored::Stays);
            }
            if !options.dry_run {
                self.write(row, item.to_vec()).await?;
            }
            Ok(Restored::Done)
        })
    }

    fn contains<'a>(&'a self, bucket: &'a Bucket, key: &'a [u8], reads: Reads) -> BoxFuture<'a, bool> {
        Box::pin(async move {
            let read = self.0.read(bucket.row(key).unwrap());
            let found = read.options(reads.of_core(&Props::default()).unwrap()).await;
            found.is_ok_and(|found| found.item.is_some())
        })
    }

    fn remove_surplus<'a>(&'a self, bucket: &'a Bucket, key: &'a [u8]) -> BoxFuture<'a, bool> {
        Box::pin(async move { self.0.reduce_replicas(bucket.row(key).unwrap(), N_VAL).await == Ok(true) })
    }
}
