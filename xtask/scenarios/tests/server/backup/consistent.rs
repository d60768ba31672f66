//! Strongly consistent bucket types in backups, restores and links.

use super::{Node, SETTLE, all, link, with_clusters};
use rondel_core::testing::TestCluster;
use rondel_kv::{
    Bucket, Content, Context, DeleteOptions, GetOptions, PropsChange, PutError, PutOptions, Restored,
};
use rondel_server::{
    backup::{Holds, Row, Setting},
    links::consistent_types,
    services::RestoreOptions,
};
use serde_json::{Value, json};
use std::time::Duration;

#[test]
fn a_restore_into_a_new_cluster_never_takes_tokens_back() {
    with_clusters(60, async |[old, new]| {
        let source = with_locks(old).await;
        // The tokens are far above any clock, as after earlier restores.
        source.cluster.operator().raise_register_tokens(1 << 60).await.unwrap();
        source.write("held", "ann").await;
        let freed = source.write("freed", "bob").await;
        source.remove("freed").await;
        let backup = Backup::of(&source).await;
        let keys: Vec<String> = backup.rows.iter().map(Row::told).collect();
        assert_eq!(keys, ["locks/b/held"]);
        let (stale, _) = source.read("held").await.unwrap();
        assert_eq!(backup.rows[0].token(), stale.token());
        let after_backup = source.write("held", "eve").await;

        let target = Node::of(new, 0).await;
        let mut dry_run = RestoreOptions::default();
        dry_run.dry_run = true;
        assert_eq!(backup.restore(&target, dry_run).await, [Restored::Done]);
        assert!(!target.cluster.uses_registers());

        assert_eq!(backup.restore(&target, RestoreOptions::default()).await, [Restored::Done]);
        let (context, value) = target.read("held").await.unwrap();
        assert_eq!(value, "ann");
        assert!(context.token().unwrap() > after_backup);
        assert!(target.write("freed", "joe").await > freed);
        assert_eq!(target.put("held", Content::text("late"), stale).await, Err(PutError::Modified));

        // A second run writes nothing, even with `replace`.
        assert_eq!(backup.restore(&target, RestoreOptions::default()).await, [Restored::Stays]);
        assert_eq!(backup.restore(&target, replace()).await, [Restored::Stays]);
        assert_eq!(target.read("held").await.unwrap().0, context);

        let newer = target.write("held", "kim").await;
        assert_eq!(backup.restore(&target, RestoreOptions::default()).await, [Restored::Stays]);
        assert_eq!(target.read("held").await.unwrap().1, "kim");
        assert_eq!(backup.restore(&target, replace()).await, [Restored::Done]);
        let (context, value) = target.read("held").await.unwrap();
        assert!(value == "ann" && context.token().unwrap() > newer);
    });
}

#[test]
fn a_restore_in_place_leaves_the_token_margin_to_the_next_cluster() {
    with_clusters(69, async |[old, new]| {
        let source = with_locks(old).await;
        // Each of these raises all partition versions.
        for floor in 1..=3 {
            source.cluster.operator().raise_register_tokens(floor).await.unwrap();
        }
        let backup = Backup::of(&source).await;
        source.backups.raise_tokens_in_place(&backup.sets, backup.highest_token, false).await.unwrap();
        let last = source.write("leader", "ann").await;

        let target = Node::of(new, 0).await;
        backup.restore(&target, RestoreOptions::default()).await;
        assert!(target.write("leader", "bob").await > last);
    });
}

#[test]
fn a_backup_without_keys_raises_the_tokens_too() {
    with_clusters(61, async |[old, new]| {
        let source = with_locks(old).await;
        source.cluster.operator().raise_register_tokens(1 << 60).await.unwrap();
        let freed = source.write("freed", "bob").await;
        source.remove("freed").await;
        let (backup, target) = (Backup::of(&source).await, Node::of(new, 0).await);

        let refusal = target.backups.raise_tokens(&backup.sets, u64::MAX, false).await.unwrap_err();
        assert!(refusal.to_string().contains("highest fencing token"), "{refusal}");
        assert!(!target.cluster.uses_registers());

        assert_eq!(backup.restore(&target, RestoreOptions::default()).await, []);
        assert!(target.write("freed", "joe").await > freed);
    });
}

/// An incremental backup compares each item with that of its base, and takes a key that is not listed for deleted.
#[test]
fn a_later_backup_lists_unchanged_keys_unchanged_and_leaves_out_deleted_ones() {
    with_clusters(62, async |[cluster]| {
        let node = with_locks(cluster).await;
        for key in 0..40 {
            node.write(&format!("{key:02}"), "v").await;
        }
        let first = all(&mut node.backups.rows(0)).await;
        assert!(first.len() == 40 && first.iter().all(|row| row.holds == Holds::Value));
        node.remove("00").await;
        node.write("01", "changed").await;
        cluster.kill(2);
        cluster.control().sleep(SETTLE).await;
        let second = all(&mut node.backups.rows(node.cluster.env().unix_ms())).await;
        assert_eq!(second[1..], first[2..]);
        assert!(second[0].row == first[1].row && second[0].token() > first[1].token());
    });
}

#[test]
fn a_restored_value_keeps_its_expiry_time() {
    with_clusters(63, async |[old, new]| {
        let (source, target) = (with_locks(old).await, Node::of(new, 0).await);
        let now_ms = source.cluster.env().unix_ms();
        for (key, seconds) in [("expired", 20), ("live", 80)] {
            let content = Content { expires_at_ms: Some(now_ms + seconds * 1000), ..Content::text("v") };
            source.put(key, content, Context::default()).await.unwrap();
        }
        let backup = Backup::of(&source).await;
        old.control().sleep(Duration::from_secs(40)).await;
        assert_eq!(
            backup.restore(&target, RestoreOptions::default()).await,
            [Restored::Nothing, Restored::Done]
        );
        old.control().sleep(Duration::from_secs(20)).await;
        assert_eq!(
            [target.read("expired").await.is_some(), target.read("live").await.is_some()],
            [false, true]
        );
        old.control().sleep(Duration::from_secs(40)).await;
        assert_eq!(target.read("live").await, None);
    });
}

#[test]
fn a_type_that_is_consistent_on_one_side_is_not_restored() {
    with_clusters(64, async |[east, west]| {
        let (consistent, ordinary) = (with_locks(east).await, Node::of(west, 0).await);
        ordinary.create_type("locks", json!({})).await;
        consistent.write("k", "v").await;
        ordinary.put("other", Content::text("v"), Context::default()).await.unwrap();
        for (source, target, side) in
            [(&consistent, &ordinary, "backup"), (&ordinary, &consistent, "cluster")]
        {
            let (backup, cause) =
                (Backup::of(source).await, format!("strongly consistent only in the {side}"));
            let refusal = target.backups.adopt(&backup.sets).await.unwrap_err();
            assert!(refusal.to_string().contains(&cause), "{refusal}");
            let mut options = RestoreOptions::default();
            options.keep_history = true;
            let refusal = target.backups.restore_all(&backup.rows, options).await.remove(0).unwrap_err();
            assert!(refusal.to_string().contains(&cause) && !refusal.may_pass(), "{refusal}");
        }
        assert!(!ordinary.cluster.uses_registers());

        let row = Backup::of(&consistent).await.rows.remove(0);
        for length in [0, 7, 9] {
            let truncated = Row { item: row.item.slice(..length), ..row.clone() };
            assert!(!consistent.backups.restore(truncated, true, false).await.unwrap_err().may_pass());
        }
    });
}

#[test]
fn a_link_carries_neither_consistent_types_nor_rows_for_them() {
    with_clusters(65, async |[east, west]| {
        let (here, there) = (with_locks(east).await, Node::of(west, 0).await);
        here.create_type("names", json!({ "consistent": true })).await;
        let change = PropsChange::from_json(&json!({ "ttl": 3600 })).unwrap();
        here.kv.buckets().set_bucket_props(&Bucket::typed("names", "b").unwrap(), &change).await.unwrap();
        here.write("east", "v").await;
        here.set("carts", "k", "v").await;
        there.create_type("locks", json!({})).await;
        there.put("west", Content::text("v"), Context::default()).await.unwrap();
        link(east, west).await;

        assert_eq!(there.values("carts", "k").await, ["v"]);
        let sets = there.backups.settings().sets;
        assert!(sets.iter().all(|set| set.bucket_type().is_none_or(|kind| kind != "names")), "{sets:?}");
        assert!(!there.cluster.uses_registers());
        assert_eq!(there.read("east").await, None);
        let mut keys: Vec<String> = Backup::of(&here).await.rows.iter().map(Row::told).collect();
        keys.sort();
        assert_eq!(keys, ["default/carts/k", "locks/b/east"]);

        assert_eq!(consistent_types(&here.cluster), ["locks", "names"]);
        let remarks = here.cluster.operator().links().await.remove(0).remarks;
        assert!(
            remarks.len() == 1 && remarks[0].contains("locks is strongly consistent only here"),
            "{remarks:?}"
        );
    });
}

/// What the backup client stores.
pub(super) struct Backup {
    sets: Vec<Setting>,
    rows: Vec<Row>,
    highest_token: u64,
}

impl Backup {
    async fn of(node: &Node) -> Self {
        Self::with_rows(node, all(&mut node.backups.rows(0)).await)
    }

    pub(super) fn with_rows(node: &Node, rows: Vec<Row>) -> Self {
        let sets = node.backups.settings().sets;
        let bound = node.cluster.operator().register_token_bound();
        Self { sets, highest_token: rows.iter().filter_map(Row::token).fold(bound, u64::max), rows }
    }

    /// Takes the steps of the backup client, in its order.
    pub(super) async fn restore(&self, node: &Node, options: RestoreOptions) -> Vec<Restored> {
        node.backups.raise_tokens(&self.sets, self.highest_token, options.dry_run).await.unwrap();
        if !options.dry_run {
            node.backups.adopt(&self.sets).await.unwrap();
        }
        node.backups.restore_all(&self.rows, options).await.into_iter().map(Result::unwrap).collect()
    }
}

impl Node {
    pub(super) async fn create_type(&self, kind: &str, props: Value) {
        let props = PropsChange::from_json(&props).unwrap();
        self.kv.create_type(kind.as_bytes(), &props).await.unwrap();
        self.kv.activate_type(kind.as_bytes()).await.unwrap();
    }

    async fn put(&self, key: &str, content: Content, context: Context) -> Result<(), PutError> {
        let options = PutOptions { context, ..PutOptions::default() };
        self.kv.put(&locks(), Some(key.as_bytes()), content, options).await.map(drop)
    }

    /// Creates or replaces a lock, and returns its token.
    async fn write(&self, key: &str, value: &str) -> u64 {
        let context = self.read(key).await.map(|(context, _)| context).unwrap_or_default();
        self.put(key, Content::text(value), context).await.unwrap();
        self.read(key).await.unwrap().0.token().unwrap()
    }

    async fn read(&self, key: &str) -> Option<(Context, String)> {
        let found = self.kv.get(&locks(), key.as_bytes(), GetOptions::default()).await.unwrap()?;
        Some((found.context, String::from_utf8(found.siblings[0].content.value.clone()).unwrap()))
    }

    async fn remove(&self, key: &str) {
        self.kv.delete(&locks(), key.as_bytes(), DeleteOptions::default()).await.unwrap();
    }
}

/// Creates the consistent type `locks`, and returns the cluster's first node.
async fn with_locks(cluster: &TestCluster) -> Node {
    let node = Node::of(cluster, 0).await;
    node.create_type("locks", json!({ "consistent": true })).await;
    node
}

fn locks() -> Bucket {
    Bucket::typed("locks", "b").unwrap()
}

fn replace() -> RestoreOptions {
    let mut options = RestoreOptions::default();
    options.replace = true;
    options
}
