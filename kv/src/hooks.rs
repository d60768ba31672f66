//! Commit hooks: functions of the embedding application that bucket properties refer to by name.

use crate::content::Content;
use rondel_buckets::{Bucket, InvalidProp, Props, PropsChange};
use std::{collections::BTreeMap, fmt, panic::AssertUnwindSafe, panic::catch_unwind, sync::Arc};

type Before = Arc<dyn Fn(&Bucket, &[u8], Content) -> Result<Content, String> + Send + Sync>;
type After = Arc<dyn Fn(&Bucket, &[u8], &Content) + Send + Sync>;

/// An application's commit hooks, by name. All nodes of a cluster must register the same hooks.
///
/// A hook receives the bucket, key and content, which is a [tombstone](Content::tombstone) for a delete. Hooks run on
/// the node that received the request, and must not block. Repair and handoff do not run them.
///
/// ```
/// use rondel_kv::{Config, Hooks};
///
/// let hooks = Hooks::default()
///     .pre_commit("not-empty", |_, _, content| match content.value.is_empty() && !content.tombstone {
///         true => Err("a value is empty".into()),
///         false => Ok(content),
///     })
///     .post_commit("tell", |bucket, key, _| println!("{bucket:?} {key:?}"));
/// let config = Config { hooks, ..Config::default() };
/// // A bucket or a type runs them once its properties say so: {"precommit": [{"name": "not-empty"}]}
/// # drop(config);
/// ```
#[derive(Clone, Default)]
pub struct Hooks {
    before: BTreeMap<String, Before>,
    after: BTreeMap<String, After>,
}

impl fmt::Debug for Hooks {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_set().entries(self.before.keys().chain(self.after.keys())).finish()
    }
}

impl PartialEq for Hooks {
    fn eq(&self, other: &Self) -> bool {
        let same = |a: *const (), b: *const ()| std::ptr::eq(a, b);
        self.before.keys().eq(other.before.keys())
            && self.after.keys().eq(other.after.keys())
            && self.before.values().zip(other.before.values()).all(|(a, b)| same(address(a), address(b)))
            && self.after.values().zip(other.after.values()).all(|(a, b)| same(address(a), address(b)))
    }
}

impl Eq for Hooks {}

fn address<T: ?Sized>(of: &Arc<T>) -> *const () {
    Arc::as_ptr(of).cast()
}

impl Hooks {
    /// Adds a pre-commit hook. It returns the content to write, or an error that rejects the write and is sent to the
    /// client.
    #[must_use]
    pub fn pre_commit(
        mut self,
        name: impl Into<String>,
        hook: impl Fn(&Bucket, &[u8], Content) -> Result<Content, String> + Send + Sync + 'static,
    ) -> Self {
        self.before.insert(name.into(), Arc::new(hook));
        self
    }

    /// Adds a post-commit hook. It runs in the background after a write is acknowledged.
    #[must_use]
    pub fn post_commit(
        mut self,
        name: impl Into<String>,
        hook: impl Fn(&Bucket, &[u8], &Content) + Send + Sync + 'static,
    ) -> Self {
        self.after.insert(name.into(), Arc::new(hook));
        self
    }

    /// Returns an error for each unregistered hook that a property change names.
    pub(crate) fn missing(&self, props: &Props, change: &PropsChange) -> Vec<InvalidProp> {
        let before = props.precommit.iter().filter(|name| !self.before.contains_key(&name.to_string()));
        let after = props.postcommit.iter().filter(|name| !self.after.contains_key(&name.to_string()));
        let missing = before.map(|hook| ("precommit", hook)).chain(after.map(|hook| ("postcommit", hook)));
        let named = missing.filter(|(name, _)| change.names().any(|changed| changed == *name));
        let invalid = named.map(|(name, hook)| InvalidProp {
            name: name.to_owned(),
            why: format!(
                "names `{hook}`, which this program does not have: hooks are functions of a program that embeds rondel-kv"
            ),
        });
        invalid.collect()
    }

    /// Runs the pre-commit hooks, and returns the content to write or the reason for rejecting it.
    pub(crate) fn run_before(
        &self,
        props: &Props,
        bucket: &Bucket,
        key: &[u8],
        mut content: Content,
    ) -> Result<Content, String> {
        for name in &props.precommit {
            let Some(hook) = self.before.get(&name.to_string()) else {
                return Err(format!("this node does not have the pre-commit hook `{name}`"));
            };
            let ran = catch_unwind(AssertUnwindSafe(|| hook(bucket, key, content)));
            content = ran
                .unwrap_or_else(|_| Err("it panicked".into()))
                .map_err(|why| format!("the pre-commit hook `{name}` refuses the write: {why}"))?;
        }
        Ok(content)
    }

    /// Runs the post-commit hooks.
    pub(crate) fn run_after(&self, props: &Props, bucket: &Bucket, key: &[u8], content: &Content) {
        for name in &props.postcommit {
            let hook = self.after.get(&name.to_string());
            let ran = hook.map(|hook| catch_unwind(AssertUnwindSafe(|| hook(bucket, key, content))));
            if !matches!(ran, Some(Ok(()))) {
                tracing::error!(%name, "a post-commit hook is missing, or has panicked; the write stands");
            }
        }
    }
}
