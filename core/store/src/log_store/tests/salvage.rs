//! Tests that corruption costs only the rows of its block or page.

use super::*;
use crate::inspect::locate_block;

const ROWS: u64 = 1_000;
const FILE: &str = "/data/rows-000.redb";
const LAYOUTS: [EarlierFormat; 2] = [EarlierFormat::Blocks, EarlierFormat::Plain];

fn config() -> StoreConfig {
    let log = LogConfig { store_files: 1, segment_bytes: 1 << 20, ..LogConfig::default() };
    StoreConfig { cache_bytes: 0, filter_bytes: 8 << 10, log, ..StoreConfig::default() }
}

async fn restart(sim: &Sim, format: EarlierFormat) -> LogStore {
    sim.kill(0);
    open_as(&sim.node_env(0), config(), format).await
}

async fn load(sim: &Sim, format: EarlierFormat) {
    let store = restart(sim, format).await;
    settle(&store, store.apply((0..ROWS).map(sound).collect()).unwrap()).await;
    store.close().await.unwrap();
}

fn contents(sim: &Sim) -> Vec<u8> {
    sim.disk(0).read_files(|path| path == Path::new(FILE)).remove(0).1
}

fn block_of(sim: &Sim, row: u64) -> u64 {
    locate_block(&contents(sim), &sound(row).at).unwrap().start
}

fn flip(sim: &Sim, offsets: impl IntoIterator<Item = u64>) {
    offsets.into_iter().for_each(|offset| sim.disk(0).flip_bit_at(Path::new(FILE), offset));
}

fn destroy_block(sim: &Sim, row: u64) {
    let block = block_of(sim, row);
    flip(sim, [block + 9, block + 10]);
}

/// Returns the rows that are gone, and checks that the store reports each as lost.
async fn lost_rows(store: &LogStore) -> Vec<u64> {
    let keys: Vec<RowKey> = (0..ROWS).map(|row| numbered(row, None).at).collect();
    // The read that finds a loss fails.
    let rows = match store.read(keys.clone()).await {
        Ok(rows) => rows,
        Err(_) => store.read(keys).await.unwrap(),
    };
    let reported = store.lost_keys(TableId(0), Position(0), Position(u64::MAX));

    let mut lost = Vec::new();
    for (number, row) in (0..).zip(rows) {
        let Write { at, value } = sound(number);
        if row != value {
            assert_eq!(row, None, "{at:?}");
            assert!(store.lacks(at.position) && reported.iter().any(|keys| keys.contains(&at)), "{at:?}");
            lost.push(number);
        }
    }
    lost
}

#[test]
fn a_corrupt_block_costs_its_own_rows_whichever_path_finds_it() {
    for path in ["get", "scan", "flush", "scrub"] {
        let sim = Sim::new(1);
        sim.run_until(async {
            load(&sim, EarlierFormat::Blocks).await;
            destroy_block(&sim, 7);

            let store = restart(&sim, EarlierFormat::Blocks).await;
            let at = sound(7).at;
            match path {
                "get" => drop(store.read(vec![at]).await.unwrap_err()),
                "scan" => {
                    let query = RangeQuery {
                        table: at.table,
                        first: Position(0),
                        last: at.position,
                        after: None,
                        rows_max: usize::MAX,
                        bytes_max: usize::MAX,
                    };
                    store.range(query).await.unwrap_err();
                }
                "flush" => settle(&store, store.apply(vec![sound(7)]).unwrap()).await,
                _ => sim.sleep(Duration::from_secs(30)).await,
            }
            store.close().await.unwrap();
            assert_eq!((store.set_aside().len(), store.stats().damaged_rows), (1, 0), "{path}");

            let lost = lost_rows(&restart(&sim, EarlierFormat::Blocks).await).await;
            assert!((1..=50).contains(&lost.len()), "{path}: {lost:?}");
            assert_eq!(lost.contains(&7), path != "flush");
        });
    }
}

#[test]
fn discarding_rows_reports_a_corrupt_block_that_no_read_has_found() {
    let sim = Sim::new(1);
    sim.run_until(async {
        load(&sim, EarlierFormat::Blocks).await;
        destroy_block(&sim, 7);

        let store = restart(&sim, EarlierFormat::Blocks).await;
        let report = store.give_up_damaged().await.unwrap();
        assert_eq!((report.rows, report.corrupt_files), (0, 1));
        assert!(lost_rows(&store).await.contains(&7));
    });
}

#[test]
fn a_destroyed_page_costs_its_own_rows_and_a_second_one_adds_to_them() {
    for format in LAYOUTS {
        let sim = Sim::new(2);
        sim.run_until(async {
            load(&sim, format).await;
            let mut before = 0;
            for row in [7, 8] {
                let page = block_of(&sim, row) / 4096 * 4096;
                flip(&sim, page..page + 4096);

                let store = restart(&sim, format).await;
                let lost = lost_rows(&store).await;
                assert!(lost.contains(&row) && (before + 1..before + 200).contains(&lost.len()), "{lost:?}");
                before = lost.len();
                store.close().await.unwrap();
            }
        });
    }
}

#[test]
fn one_flipped_bit_in_a_key_or_page_header_costs_no_row() {
    for format in LAYOUTS {
        let sim = Sim::new(3);
        sim.run_until(async {
            load(&sim, format).await;
            let intact = sim.disk(0).snapshot();
            let page = block_of(&sim, 7) / 4096 * 4096;
            let first_key = 4 + 8 * u64::from(contents(&sim)[usize::try_from(page).unwrap() + 2]);

            for offset in [0, 4, first_key + 4, first_key + 20] {
                sim.kill(0);
                sim.disk(0).restore(&intact);
                flip(&sim, [page + offset]);

                let store = restart(&sim, format).await;
                assert_eq!(lost_rows(&store).await, [0; 0], "{format:?} at {offset}");
                assert_eq!((store.has_gaps(), store.set_aside().len()), (false, 1));
            }
        });
    }
}

#[test]
fn a_conversion_salvages_a_file_with_a_corrupt_key() {
    let sim = Sim::new(4);
    sim.run_until(async {
        load(&sim, EarlierFormat::Plain).await;
        assert!(sim.disk(0).flip_bits_of(&sound(7).at.key, |path| path == Path::new(FILE)) > 0);

        sim.kill(0);
        let store = LogStore::open(&sim.node_env(0), Path::new("/data"), config()).await.unwrap();
        sim.sleep(Duration::from_secs(5)).await;
        assert_eq!((store.stats().compactions, store.set_aside().len()), (1, 1));
        assert_eq!(lost_rows(&store).await, [0; 0]);
    });
}

#[test]
fn a_power_cut_during_salvage_loses_no_further_row() {
    let sim = Sim::new(5);
    sim.run_until(async {
        load(&sim, EarlierFormat::Blocks).await;
        let block = block_of(&sim, 7);
        flip(&sim, [block]);
        let corrupt = sim.disk(0).snapshot();

        for (operations, mode) in (1..).zip(CrashMode::ALL.into_iter().cycle()) {
            sim.kill(0);
            sim.disk(0).restore(&corrupt);
            let store = restart(&sim, EarlierFormat::Blocks).await;
            let read = store.read(vec![sound(7).at]);
            sim.node_env(0).spawn("read", async { drop(read.await) });
            sim.cut_power_after(0, operations, mode);
            sim.sleep(Duration::from_secs(2)).await;
            if sim.is_running(0) {
                assert_eq!(store.set_aside().len(), 1);
                break;
            }

            let store = restart(&sim, EarlierFormat::Blocks).await;
            assert_eq!(lost_rows(&store).await, [0; 0], "after {operations} operations");
        }
    });
}
