//! Runs against a sorted map, with flushes, merge steps, restarts and corruption in any order.

use super::{
    block::Block,
    index::{BlockIndex, Section},
    policy::MergeGoal,
    *,
};
use crate::{
    RowKey, StoreConfig, StoreError, TableId, key,
    row::{self, Body, Row, RowTag},
    stamp::Stamp,
};
use bytes::Bytes;
use rondel_env::Rng;
use rondel_proto::id::Position;
use rondel_sim::{Sim, Spoil};
use std::{collections::BTreeMap, ops::Bound, path::Path, sync::atomic::Ordering::Relaxed};

const KEYS: u64 = 600;

fn key_of(number: u64) -> Bytes {
    let table = TableId([16, 17, 19][usize::try_from(number % 3).unwrap()]);
    let position = Position((number / 6).wrapping_mul(0x9e37_79b9_7f4a_7c15));
    key::encode(&RowKey { table, position, key: number.to_string().into() })
}

/// Returns a row, an index entry or noise, whatever the key's table.
fn value_of(key: &Bytes, rng: &mut Rng) -> Bytes {
    let at = key::decode(key).unwrap();
    let noise: Vec<u8> = (0..rng.below(30)).flat_map(|_| rng.u64().to_le_bytes()).collect();
    match rng.below(3) {
        0 => {
            let body = Body::Item([b"a head", &noise[..], &noise.len().to_le_bytes()].concat().into());
            Row { tag: RowTag::ITEM, n_val: 3, mine: None, body }.encode(&at)
        }
        1 => [&noise[..], &row::entry_checksum(&at.key, &noise).to_le_bytes()].concat().into(),
        _ => noise.into(),
    }
}

struct ModelledRuns {
    shelf: RunShelf,
    runs: RunSet,
    model: BTreeMap<Bytes, (Bytes, Stamp)>,
    rng: Rng,
}

impl ModelledRuns {
    fn new(sim: &Sim) -> Self {
        let mut config =
            StoreConfig { page_cache_bytes: 16 << 10, filter_bytes: 0, ..StoreConfig::default() };
        config.log.segment_bytes = 16 << 10;
        let disk = sim.node_env(0).disk();
        disk.create_dir_all(Path::new("/data")).unwrap();
        let shelf =
            RunShelf::of(&RunFolder::new(disk, Path::new("/data"), &config, 0), Path::new("rows-000.redb"));
        Self { shelf, runs: RunSet::default(), model: BTreeMap::new(), rng: sim.rng("runs") }
    }

    fn flush(&mut self) {
        let keys: std::collections::BTreeSet<_> =
            (0..self.rng.below(200)).map(|_| key_of(self.rng.below(KEYS))).collect();
        // Clocks go back, so a newer version may have an older timestamp.
        let stamp = Stamp(self.rng.below(4).try_into().unwrap());
        let mut writer = RunWriter::new(&self.shelf, 8 << 10);
        let mut row = PackedRow::default();
        for key in keys {
            let value = self.rng.chance(0.8).then(|| value_of(&key, &mut self.rng));
            row.pack(&key, value.as_deref().map(|value| (value, stamp)));
            writer.push(&mut row).unwrap();
            match value {
                Some(value) => self.model.insert(key, (value, stamp)),
                None => self.model.remove(&key),
            };
        }
        self.runs.push(writer.finish().unwrap(), 0);
    }

    fn merge_step(&mut self) {
        let goal = [MergeGoal::Throughput, MergeGoal::Tidiness][self.rng.index(2)];
        let Some(inputs) = policy::next_merge(&self.runs, goal) else { return };
        let Some((inputs, _)) = policy::fit(&self.runs, inputs, 8 << 10, self.rng.below(100 << 10)) else {
            return;
        };
        let mut step = MergeStep::begin(&self.shelf, &self.runs, inputs).unwrap();
        if self.rng.chance(0.2) {
            self.flush();
        }
        while !step.is_complete() {
            step.advance(1, false).unwrap();
        }
        for obsolete in step.finish().unwrap().apply(&mut self.runs) {
            obsolete.handle.retire();
        }
        self.shelf.folder.remove_unread();
    }

    fn listed(&self) -> Vec<ListedRun> {
        ListedRun::decode_all(&self.runs.encode()).unwrap()
    }

    /// Damages a file and repairs it. Returns the number of rows lost, each of which must be reported.
    fn corrupt(&mut self, sim: &Sim) -> usize {
        let files: Vec<_> = self.runs.files().cloned().collect();
        let Some(file) = files.get(self.rng.index(files.len().max(1))) else { return 0 };
        let is_one_sector = self.rng.chance(0.7);
        let mut own_rows = RunSet::default();
        own_rows.push(vec![file.clone()], 0);
        let own_keys: Vec<_> = self
            .model
            .keys()
            .filter(|key| own_rows.get::<StoreError>(key).unwrap().is_some())
            .cloned()
            .collect();
        if is_one_sector {
            file.folder
                .disk
                .open(&file.handle.path, false)
                .unwrap()
                .write_at(self.rng.below(file.bytes()) / 4096 * 4096, &[0; 4096])
                .unwrap();
        } else {
            sim.disk(0).spoil(Spoil::ALL[self.rng.index(3)], |path| path == file.handle.path);
        }

        let RepairedRuns { runs, lost, .. } = repair(&self.shelf, &self.listed()).unwrap();
        self.runs = runs;
        let gone: Vec<_> =
            self.model.extract_if(.., |key, _| self.runs.get::<StoreError>(key).unwrap().is_none()).collect();
        for (key, _) in &gone {
            assert!(
                lost.iter().any(|keys| keys.contains(&key::decode(key).unwrap())),
                "{key:?} is lost silently"
            );
            assert!(!is_one_sector || own_keys.contains(key), "{key:?} was in another file");
        }
        gone.len()
    }

    fn check(&mut self) {
        for key in (0..20).map(|_| key_of(self.rng.below(KEYS))) {
            let expected = self.model.get(&key).map(|(value, _)| value.clone());
            assert!(expected.is_none() || !self.runs.denies(&key));
            assert_eq!(self.runs.get::<StoreError>(&key).unwrap(), expected);
        }

        let mut ends = [(); 2].map(|()| key_of(self.rng.below(KEYS)));
        ends.sort();
        let some = (Bound::Excluded(&ends[0][..]), Bound::Included(&ends[1][..]));
        for (bounds, since) in [((Bound::Unbounded, Bound::Unbounded), Stamp::OLDEST), (some, Stamp(2))] {
            let mut rows = MergedRows::new(&self.runs, bounds.0, bounds.1, ScanMode::Query(since)).unwrap();
            let mut expected = self.model.range::<[u8], _>(bounds).filter(|(_, (_, stamp))| *stamp >= since);
            let mut row = PackedRow::default();
            while rows.next(&mut row).unwrap() {
                if let Some(value) = row.unpack() {
                    assert_eq!(Some((&row.key.clone().into(), &(value, row.stamp))), expected.next());
                }
            }
            assert_eq!(expected.next(), None);
        }
    }
}

#[test]
fn runs_equal_a_sorted_map_and_corruption_uncovers_no_older_version() {
    let mut lost_rows = 0;
    let mut corruptions_during_merges = 0;
    for seed in 0..6 {
        let sim = Sim::new(seed);
        let mut play = ModelledRuns::new(&sim);
        for _ in 0..80 {
            match play.rng.below(12) {
                0..3 => play.flush(),
                3 => play.runs = RunSet::open(&play.shelf, &play.listed()).unwrap(),
                4 => {
                    corruptions_during_merges += usize::from(play.runs.0.iter().any(set::Run::is_merging));
                    lost_rows += play.corrupt(&sim);
                }
                _ => play.merge_step(),
            }
            play.check();
        }
    }
    assert!(lost_rows > 100 && corruptions_during_merges > 5, "{lost_rows}, {corruptions_during_merges}");
}

#[test]
fn files_beyond_the_descriptor_limit_stay_closed_and_outlive_a_merge_for_their_readers() {
    let sim = Sim::new(1);
    let mut play = ModelledRuns::new(&sim);
    play.shelf.folder.spare_descriptors.store(2, Relaxed);
    (0..8).for_each(|_| play.flush());
    play.check();
    assert_eq!(play.runs.files().filter_map(|file| file.handle.named()).count(), 2);

    let earlier_runs = play.runs.clone();
    let earlier_rows = play.model.clone();
    (0..30).for_each(|_| play.merge_step());
    assert!(play.shelf.paths().unwrap().len() > play.runs.files().count());
    for (key, (value, _)) in earlier_rows {
        assert_eq!(earlier_runs.get::<StoreError>(&key).unwrap(), Some(value));
    }

    drop(earlier_runs);
    play.shelf.folder.remove_unread();
    assert_eq!(play.shelf.paths().unwrap().len(), play.runs.files().count());
    play.check();
    assert_eq!(play.runs.files().filter_map(|file| file.handle.named()).count(), 2);
}

#[test]
fn decoders_survive_arbitrary_changes() {
    let mut rng = Rng::from_seed(1);
    let mut rows = vec![PackedRow::default(); 6];
    for (key, row) in (0..).map(key_of).zip(&mut rows) {
        row.pack(&key, Some((&value_of(&key, &mut rng), Stamp(7))));
    }
    let mut indexes = Default::default();
    BlockIndex::encode_entry(&mut indexes, b"bound", 99, &rows);
    let samples = [block::encode(&rows), indexes[0].clone()];

    let mut accepted = 0;
    for _ in 0..5_000 {
        let mut bytes = samples[rng.index(2)].clone();
        for _ in 0..=rng.below(3) {
            let at = rng.index(bytes.len());
            bytes[at] = rng.u64().to_le_bytes()[0];
        }

        drop(Section::decode_all(&bytes));
        if let Some(index) = BlockIndex::decode(&bytes) {
            assert!(index.filter(index.block_of(b"key")).len() < bytes.len());
        }
        let Some(block) = Block::decode(&bytes) else { continue };
        accepted += 1;
        for index in 0..block.len() {
            block.key(index, &mut rows[0].key);
            block.fill(index, &mut rows[0]);
            assert_eq!(block.row_bytes(index), rows[0].bytes());
            drop(rows[0].unpack());
        }
    }
    assert!(accepted > 500, "{accepted}");
}

/// A delete replaces an object's index entry by one in another field. That must not enlarge the entries around it.
#[test]
fn a_few_index_entries_with_shorter_keys_add_little_to_a_run() {
    const SHARDS: u64 = 16;
    let run_bytes = |has_short_keys: bool| {
        let sim = Sim::new(1);
        let runs = ModelledRuns::new(&sim);
        let mut rng = sim.rng("names");
        let mut keys = std::collections::BTreeSet::new();
        for shard in 0..SHARDS {
            let mut names: Vec<_> = (0..400).map(|_| format!("{:016x}", rng.u64())).collect();
            names.iter_mut().for_each(|name| *name = format!("$key/{name}/default/bucket/{name}"));
            names.extend(has_short_keys.then(|| format!("~deleted/{shard:016x}")));
            let at =
                |name: String| RowKey { table: TableId(19), position: Position(shard), key: name.into() };
            keys.extend(names.into_iter().map(|name| key::encode(&at(name))));
        }

        let mut writer = RunWriter::new(&runs.shelf, 1 << 20);
        let mut row = PackedRow::default();
        for key in &keys {
            let entry = row::entry_checksum(&key[key::PREFIX_BYTES..], &[]).to_le_bytes();
            row.pack(key, Some((&entry, Stamp(1))));
            writer.push(&mut row).unwrap();
        }
        let mut set = RunSet::default();
        set.push(writer.finish().unwrap(), 0);

        assert!(keys.iter().all(|key| set.get::<StoreError>(key).unwrap().is_some()));
        set.bytes()
    };

    let added_bytes = run_bytes(true) - run_bytes(false);
    assert!(added_bytes < SHARDS * 500, "{added_bytes}");
}
