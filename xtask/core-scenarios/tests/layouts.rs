//! Schema versions: an application whose item format changes between releases.

use rondel_core::{
    Cluster,
    env::Env,
    message,
    node::{NodeConfig, StartError},
    proto::Msg,
    table::{Entry, Keyed, Read, Update},
    vnode::{Ctx, Layouts, Refusal, Registry, Storage},
    wire,
};
use std::path::Path;

/// The first release's entry.
#[wire]
#[derive(Default)]
struct First {
    balance: u64,
    limit: u64,
}

/// The same fields the other way round: both are numbers, so an archive of the one reads as the other.
#[wire]
#[derive(Default)]
struct Swapped {
    limit: u64,
    balance: u64,
}

/// The next release's, which knows of the first.
#[wire]
#[derive(Default)]
struct Second {
    limit: u64,
    balance: u64,
    owner: String,
}

#[message(id = 1, write)]
struct Open {
    limit: u64,
}

macro_rules! account {
    ($entry:ty, $layouts:expr) => {
        impl Entry for $entry {
            const NAME: &'static str = "account";

            fn merge(&mut self, other: Self) {
                (self.balance, self.limit) = (self.balance.max(other.balance), self.limit.max(other.limit));
            }

            fn messages(on: &mut Registry<Keyed<Self>>) {
                on.on::<Open>();
            }

            fn layouts(on: &mut Layouts<Self>) {
                let declare: fn(&mut Layouts<Self>) = $layouts;
                declare(on);
            }
        }

        impl Update<$entry> for Open {
            fn update(open: &Msg<Self>, entry: &mut $entry, _: &mut Ctx<'_, $entry>) -> Result<(), Refusal> {
                (entry.balance, entry.limit) = (5, open.limit.to_native());
                Ok(())
            }
        }

        impl Read<$entry> for Show {
            type Reply = (u64, u64);

            fn read(self, entry: &$entry) -> (u64, u64) {
                (entry.balance, entry.limit)
            }
        }
    };
}

struct Show;
account!(First, |_| {});
account!(Swapped, |_| {});
account!(Second, |on| {
    on.was::<First>(|first| Second {
        limit: first.limit,
        balance: first.balance,
        owner: "unknown".to_owned(),
    });
});

async fn start<E: Entry>(dir: &Path) -> Result<Cluster, StartError> {
    let node =
        Cluster::builder(Env::production(), NodeConfig::new(dir, "first")).table::<E>(Storage::Durable);
    let cluster = node.start().await?;
    cluster.serving().await.expect("a node that has started serves");
    Ok(cluster)
}

#[tokio::test]
async fn rows_of_an_earlier_layout_are_converted_or_refused_and_never_read_as_something_else() {
    let dir = tempfile::tempdir().unwrap();
    let first = start::<First>(dir.path()).await.unwrap();
    first.table::<First>().update("ada", Open { limit: 1_000 }).await.unwrap();
    first.shutdown().await;

    let refused = start::<Swapped>(dir.path()).await.unwrap_err().to_string();
    assert!(refused.contains("`account`") && refused.contains("on.was::<"), "{refused}");

    for limit in [1_000, 2_000] {
        let second = start::<Second>(dir.path()).await.unwrap();
        let accounts = second.table::<Second>();
        assert_eq!(accounts.get("ada", Show).await.unwrap(), (5, limit));
        accounts.update("ada", Open { limit: 2_000 }).await.unwrap();
        accounts.update("bob", Open { limit: 3 }).await.unwrap();
        assert_eq!(accounts.get("bob", Show).await.unwrap(), (5, 3));
        second.shutdown().await;
    }
    assert!(start::<First>(dir.path()).await.is_err(), "rows of the second layout are there");
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "lists open files in /proc")]
async fn a_refused_start_has_closed_its_files_when_it_returns() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().canonicalize().unwrap();
    let first = start::<First>(&path).await.unwrap();
    first.table::<First>().update("ada", Open { limit: 1_000 }).await.unwrap();
    first.shutdown().await;
    drop(first);

    start::<Swapped>(&path).await.unwrap_err();

    let descriptors = std::fs::read_dir("/proc/self/fd").unwrap().flatten();
    let open_files = descriptors.filter_map(|descriptor| std::fs::read_link(descriptor.path()).ok());
    let is_locked = |file: &Path| file.extension().is_some_and(|end| end == "redb") || file.ends_with("LOCK");
    let still_locked: Vec<_> = open_files.filter(|file| file.starts_with(&path) && is_locked(file)).collect();
    assert!(still_locked.is_empty(), "{still_locked:?}");
}
