//! The vnode of one slot, behind the boundary for callbacks, and its files.

use super::{
    files::ServiceFiles,
    hash_tree::{HashTree, LEAF_ENTRIES_MAX},
    message::{KeyRange, RangeSum, ScanPage, StateEntry},
    role::SlotId,
    state::{PAGE_ENTRIES, RawPage, StateKind, StatefulVnode},
};
use crate::{
    env::{Callback, Env},
    reply::{Failure, FailureCode},
    vnode::{
        BoxError,
        effects::KeyDelta,
        lane::context::LaneContext,
        service::{ErasedService, ErasedVnode},
    },
};
use bytes::Bytes;
use rondel_proto::id::Actor;
use std::{collections::BTreeSet, fmt::Display, io, sync::Arc};

/// What all slots of a lane share.
pub(super) struct Host {
    pub(super) context: Arc<LaneContext>,
    pub(super) service: usize,
    pub(super) kind: Arc<StateKind>,
    files: Arc<ServiceFiles>,
    export: Callback,
    import: Callback,
    flush: Callback,
    merge: Callback,
    marker: Callback,
}

pub(super) struct SlotVnode {
    pub(super) host: Arc<Host>,
    pub(super) id: SlotId,
    /// Each opening has its own, since a vnode that has lost writes must not issue their counters again.
    pub(super) actor: Actor,
    /// `None` only while it is dropped.
    inner: Option<Box<dyn StatefulVnode>>,
    pub(super) is_unflushed: bool,
    pub(super) tree: HashTree,
}

impl Host {
    pub(super) fn new(
        context: &Arc<LaneContext>,
        service: usize,
        kind: &Arc<StateKind>,
        files: &Arc<ServiceFiles>,
    ) -> Self {
        let callback = |name| context.env.callback(context.services[service].name, name);
        Self {
            context: context.clone(),
            service,
            kind: kind.clone(),
            files: files.clone(),
            export: callback("export"),
            import: callback("import"),
            flush: callback("flush"),
            merge: callback("merge"),
            marker: callback("marker"),
        }
    }

    pub(super) fn env(&self) -> &Env {
        &self.context.env
    }

    pub(super) fn of(&self) -> &ErasedService {
        &self.context.services[self.service]
    }

    /// Does blocking work on the service's files.
    pub(super) async fn with_files<T: Send + 'static>(
        &self,
        work: impl FnOnce(&ServiceFiles) -> Result<T, BoxError> + Send + 'static,
    ) -> Result<T, Failure> {
        let files = self.files.clone();
        let done = self.env().block_thread(move || work(&files)).await;
        done.map_err(|lost| self.failure(lost))?.map_err(|error| self.failure(error))
    }

    /// Opens a slot's vnode on the files that it has.
    pub(super) async fn open(self: &Arc<Self>, id: SlotId) -> Result<SlotVnode, Failure> {
        let mut directory = None;
        if self.kind.is_durable() {
            directory = Some(self.with_files(move |files| Ok(files.create_directory(id)?)).await?);
        }

        let open = || (self.kind.open)(&*self.of().config, id.partition, directory.as_ref());
        let inner = self.call(&self.env().callback(self.of().name, "open"), "open", open)?;
        let actor = self.context.dots.new_actor();
        Ok(SlotVnode {
            host: self.clone(),
            id,
            actor,
            inner: Some(inner),
            is_unflushed: false,
            tree: HashTree::default(),
        })
    }

    /// Removes a slot's files. Its vnode must be closed.
    pub(super) async fn remove(&self, id: SlotId) -> Result<(), Failure> {
        match self.kind.is_durable() {
            true => self.with_files(move |files| Ok(files.remove(id)?)).await,
            false => self.with_files(move |files| Ok(files.remove_saved(id)?)).await,
        }
    }

    pub(super) async fn open_empty(self: &Arc<Self>, id: SlotId) -> Result<SlotVnode, Failure> {
        self.remove(id).await?;
        self.open(id).await
    }

    /// Whether a slot's directory has disappeared.
    pub(super) async fn lacks_directory(&self, id: SlotId) -> Result<bool, Failure> {
        self.with_files(move |files| Ok(!files.directory(id)?.is_present()?)).await
    }

    /// Merges two values of a service with replicas.
    pub(super) fn merge(&self, held: &[u8], incoming: &[u8]) -> Result<Vec<u8>, Failure> {
        let merge = self.kind.merge.ok_or_else(|| Failure::new(FailureCode::Unsupported))?;
        self.call(&self.merge, "merge", || Ok(merge(held, incoming)?.into()))
    }

    /// Whether an entry only marks its key as removed.
    pub(super) fn is_marker(&self, entry: &StateEntry) -> Result<bool, Failure> {
        let Some((is_marker, value)) = self.kind.is_marker.as_ref().zip(entry.value.as_ref()) else {
            return Ok(false);
        };
        self.call(&self.marker, "marker", || Ok(is_marker(value)?))
    }

    fn call<T>(
        &self,
        callback: &Callback,
        name: &str,
        function: impl FnOnce() -> Result<T, BoxError>,
    ) -> Result<T, Failure> {
        let called =
            callback.call(function).map_err(|panic| Failure::because(FailureCode::NotServing, panic))?;
        called.map_err(|error| self.failure(format_args!("`{name}` has failed: {error}")))
    }

    pub(super) fn failure(&self, error: impl Display) -> Failure {
        Failure::because(FailureCode::NotServing, format_args!("vnode of `{}`: {error}", self.of().name))
    }
}

impl SlotVnode {
    pub(super) fn handlers(&mut self) -> &mut dyn ErasedVnode {
        self.inner_mut().handlers()
    }

    /// Returns the page of entries that begins at the key `from`.
    pub(super) fn scan(&self, from: &[u8]) -> Result<ScanPage, Failure> {
        self.scan_range(KeyRange { from: from.to_vec(), to: None }, PAGE_ENTRIES)
    }

    /// Returns the first page of a range.
    pub(super) fn scan_range(&self, range: KeyRange, entries_max: usize) -> Result<ScanPage, Failure> {
        let RawPage { mut entries, is_cut_short, .. } = self.export(RawPage::new(range, entries_max))?;
        for entry in &mut entries {
            entry.position = self.position_of(&entry.key);
        }

        let next = entries.last().filter(|_| is_cut_short).map(|last| [&last.key[..], &[0]].concat());
        Ok(ScanPage { entries, next, is_whole: true, has_just_lost: false })
    }

    pub(super) fn sum(&mut self, range: &KeyRange) -> Result<RangeSum, Failure> {
        let mut tree = std::mem::take(&mut self.tree);
        let sum = tree.sum(range, |leaf| self.scan_range(leaf, LEAF_ENTRIES_MAX));
        self.tree = tree;
        sum
    }

    pub(super) fn get(&self, key: &[u8]) -> Result<StateEntry, Failure> {
        let value =
            self.export(RawPage::new(KeyRange::of_key(key), 1))?.entries.pop().and_then(|entry| entry.value);
        Ok(self.entry(key, value))
    }

    /// Returns what the other replicas must merge after a write to `keys`: the deltas, and the values of the keys without any.
    pub(super) fn changes(&self, keys: &[Bytes], deltas: &[KeyDelta]) -> Result<Vec<StateEntry>, Failure> {
        let mut whole = BTreeSet::from_iter(keys);
        let mut entries = Vec::new();
        // The replicas would misread a value of another type.
        if deltas.iter().all(|delta| delta.shape == self.host.kind.shape) {
            for delta in deltas {
                whole.remove(&delta.key);
                entries.push(self.entry(&delta.key, Some(delta.value.to_vec())));
            }
        }

        for key in whole {
            entries.push(self.get(key)?);
        }
        Ok(entries)
    }

    fn entry(&self, key: &[u8], value: Option<Vec<u8>>) -> StateEntry {
        StateEntry { position: self.position_of(key), key: key.to_vec(), value }
    }

    pub(super) fn import(&mut self, key: &[u8], value: Option<&[u8]>) -> Result<(), Failure> {
        let host = self.host.clone();
        self.is_unflushed = true;
        self.tree.invalidate(key);
        host.call(&host.import, "import", || self.inner_mut().import(key, value))
    }

    pub(super) fn import_all(&mut self, entries: &[StateEntry]) -> Result<(), Failure> {
        entries.iter().try_for_each(|entry| self.import(&entry.key, entry.value.as_deref()))
    }

    /// Merges another replica's value into a key. A vnode without replicas takes the value as it is.
    pub(super) fn merge(&mut self, key: &[u8], incoming: &[u8]) -> Result<(), Failure> {
        let held = if self.host.kind.is_replicated() { self.get(key)?.value } else { None };
        let Some(held) = held else { return self.import(key, Some(incoming)) };

        let merged = self.host.merge(&held, incoming)?;
        if merged == held { Ok(()) } else { self.import(key, Some(&merged)) }
    }

    pub(super) fn flush(&mut self) -> Result<(), Failure> {
        if !std::mem::take(&mut self.is_unflushed) || !self.host.kind.is_durable() {
            return Ok(());
        }
        let host = self.host.clone();
        host.call(&host.flush, "flush", || self.inner_mut().flush())
    }

    /// Writes the state to the slot's saved file, and returns the number of entries.
    pub(super) async fn save(&mut self) -> Result<u64, Failure> {
        let host = self.host.clone();
        let mut page = self.scan(&[])?;
        if page.entries.is_empty() {
            return Ok(0);
        }

        let id = self.id;
        let shape = host.kind.shape;
        let mut file = host.with_files(move |files| Ok(files.saved(id, shape, true)?)).await?;
        let mut count = 0;
        loop {
            let ScanPage { entries, next, .. } = page;
            count += entries.len() as u64;
            file = host.with_files(move |_| Ok(file.append(&entries).map(|()| file)?)).await?;

            let Some(next) = next else { break };
            page = self.scan(&next)?;
        }
        host.with_files(move |_| Ok(file.sync()?)).await?;
        Ok(count)
    }

    /// Imports the `count` entries of the slot's saved file. Returns false if the file is gone.
    pub(super) async fn load(&mut self, mut count: u64) -> Result<bool, Failure> {
        if count == 0 {
            return Ok(true);
        }
        let host = self.host.clone();
        let id = self.id;
        let shape = host.kind.shape;
        let opened = host.with_files(move |files| match files.saved(id, shape, false) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            opened => Ok(Some(opened?)),
        });
        let Some(mut file) = opened.await? else { return Ok(false) };

        while count > 0 {
            let read = host.with_files(move |files| match file.read() {
                Ok(entries) => Ok((file, entries)),
                Err(error) => {
                    let path = files.saved_path(id);
                    let remedy = "start the program that wrote it, or delete it to give up the state";
                    Err(format!("cannot read {}: {error}; {remedy}", path.display()).into())
                }
            });
            let entries;
            (file, entries) = read.await?;
            count = count.saturating_sub(entries.len() as u64);
            self.import_all(&entries)?;
        }
        Ok(true)
    }

    fn position_of(&self, key: &[u8]) -> rondel_proto::id::Position {
        let position = (self.host.of().position)(key);
        if self.id.partition.contains(position) { position } else { self.id.partition.first() }
    }

    fn export(&self, page: RawPage) -> Result<RawPage, Failure> {
        self.host.call(&self.host.export, "export", || {
            let mut page = self.inner.as_ref().expect("it is open").export(page)?;
            page.error.take().map_or(Ok(page), |error| Err(error.into()))
        })
    }

    fn inner_mut(&mut self) -> &mut dyn StatefulVnode {
        &mut **self.inner.as_mut().expect("it is open")
    }
}

impl Drop for SlotVnode {
    fn drop(&mut self) {
        // The application's destructor may panic, which is logged and must not end the lane.
        let inner = self.inner.take();
        _ = self.host.env().callback(self.host.of().name, "drop").call(|| drop(inner));
    }
}
