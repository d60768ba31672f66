//! A bad block in the log of a whole store.

use super::*;

const ROWS: u64 = 40;
const PAGE: u64 = 4096;

#[test]
fn a_bad_last_block_is_restored_after_a_kill_even_if_writes_trickle_in() {
    for trickles in [false, true] {
        let sim = Sim::new(1);
        let (store, last_page) = sim.run_until(async {
            let store = open_plain(&sim.node_env(0)).await;
            let last_page = write_rows(&store).await;
            for _ in 0..4 {
                sim.sleep(Duration::from_millis(400)).await;
                if trickles {
                    settle(&store, store.apply(vec![numbered(ROWS, None)]).unwrap()).await;
                }
            }
            (store, last_page)
        });
        sim.kill(0);
        drop(store);

        let env = sim.node_env(0);
        zero_page(&env, last_page);
        sim.run_until(async { assert_complete(&open_plain(&env).await).await });
    }
}

#[test]
fn an_idle_log_stops_writing() {
    let sim = Sim::new(2);
    sim.run_until(async {
        let store = open_plain(&sim.node_env(0)).await;
        write_rows(&store).await;
        // The store also preallocates its next segment in this time.
        sim.sleep(Duration::from_secs(30)).await;

        let written_bytes = store.stats().written_bytes;
        sim.sleep(Duration::from_secs(20)).await;
        assert_eq!(store.stats().written_bytes, written_bytes);
    });
}

#[test]
fn a_read_repairs_a_bad_block_of_a_retained_segment() {
    for pages_back in 0..4 {
        let sim = Sim::new(3);
        let env = sim.node_env(0);
        sim.run_until(async {
            let store = open_plain(&env).await;
            let last_page = write_rows(&store).await;
            store.close().await.unwrap();
            drop(store);

            zero_page(&env, last_page - pages_back * PAGE);
            assert_complete(&open_plain(&env).await).await;
        });
    }
}

#[test]
fn a_read_repairs_an_unreadable_page_within_a_long_value() {
    let sim = Sim::new(5);
    let env = sim.node_env(0);
    sim.run_until(async {
        let store = open_plain(&env).await;
        let Write { at, value } = item_of(ROWS, 20_000);
        settle(&store, store.apply(vec![item_of(ROWS, 20_000)]).unwrap()).await;
        let offset = store.log.segments.lock().needed_ends()[0].1 - 10_000;
        write_rows(&store).await;
        store.close().await.unwrap();
        drop(store);

        sim.disk(0).break_unit(Path::new("/data/log/log-000000"), usize::try_from(offset).unwrap(), 4096);
        assert!(open_plain(&env).await.read(vec![at]).await.unwrap() == [value]);
    });
}

/// As on a file system whose blocks are larger than a page.
#[test]
fn a_large_unreadable_block_of_a_retained_segment_costs_only_its_rows() {
    const MANY: u64 = 2_500;

    for unit_bytes in [16 << 10, 128 << 10] {
        let sim = Sim::new(4);
        let env = sim.node_env(0);
        sim.run_until(async {
            let store = open_plain(&env).await;
            for first in (0..MANY).step_by(10) {
                settle(&store, store.apply((first..first + 10).map(item).collect()).unwrap()).await;
            }
            store.close().await.unwrap();
            drop(store);

            // The first segment of a new store is short.
            sim.disk(0).break_unit(Path::new("/data/log/log-000001"), 256 << 10, unit_bytes);
            let store = open_plain(&env).await;
            assert_eq!(store.recovery().loss, None);

            let mut unreadable = 0;
            for Write { at, value } in (0..MANY).map(item) {
                unreadable += usize::from(store.read(vec![at]).await.ok() != Some(vec![value]));
            }
            assert!((1..=unit_bytes / 280).contains(&unreadable), "{unreadable} rows for {unit_bytes} bytes");
        });
    }
}

async fn open_plain(env: &Env) -> LogStore {
    let log = LogConfig { segment_bytes: 1 << 20, store_files: 1, ..LogConfig::default() };
    let config = StoreConfig { log, filter_bytes: 1 << 10, ..StoreConfig::default() };
    open_as(env, config, EarlierFormat::Plain).await
}

fn item(number: u64) -> Write {
    item_of(number, 280)
}

fn item_of(number: u64, bytes: usize) -> Write {
    let at = numbered(number, None).at;
    let row = Row { tag: RowTag::ITEM, n_val: 3, mine: None, body: Body::Item(vec![7; bytes].into()) };
    Write { value: Some(row.encode(&at)), at }
}

/// Returns the offset of the page in which the records end.
async fn write_rows(store: &LogStore) -> u64 {
    for number in 0..ROWS {
        settle(store, store.apply(vec![item(number)]).unwrap()).await;
    }
    store.log.segments.lock().needed_ends()[0].1 / PAGE * PAGE
}

fn zero_page(env: &Env, offset: u64) {
    let file = env.disk().open(Path::new("/data/log/log-000000"), false).unwrap();
    file.write_at(offset, &[0; 4096]).unwrap();
    file.sync().unwrap();
}

async fn assert_complete(store: &LogStore) {
    assert_eq!(store.recovery().loss, None);
    for number in 0..ROWS {
        let Write { at, value } = item(number);
        assert!(store.read(vec![at]).await.unwrap() == [value], "row {number}");
    }
}
