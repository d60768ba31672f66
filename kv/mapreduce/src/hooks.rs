//! Commit hooks that are scripts.
//!
//! A script is an object whose key is its hash, and a hook's name contains that hash. So all nodes run the same code,
//! backups and links carry it like other data, and only a change of the bucket's properties changes a hook.

use crate::{
    json::{self, quoted},
    object::{ObjectJson, apply_changes},
    workers::{Invocation, Scripts},
};
use blake3::Hash;
use rondel_core::env::BoxFuture;
use rondel_kv::{
    Bucket, Client, Content, DeleteOptions, GetOptions, HookedWrite, PropsChange, PutOptions, SCRIPT_PREFIX,
    ScriptHooks,
};
use rondel_script::{CODE_BYTES_MAX, Function};
use serde_json::Value;
use std::{
    collections::BTreeMap,
    fmt,
    str::FromStr,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};
use tokio::sync::Semaphore;

/// The bucket of the default type that holds the scripts of hooks.
pub const SCRIPT_BUCKET: &str = "rondel-scripts";
const CACHED_MAX: usize = 32;
/// The largest value, with its metadata, that a hook is called for, and the largest result.
const VALUE_BYTES_MAX: usize = 4 << 20;
const RESULT_BYTES_MAX: usize = 2 * VALUE_BYTES_MAX;
/// How long a hook may take, including its wait for a worker.
const HOOK_DEADLINE: Duration = Duration::from_secs(30);
/// The most KiB of writes whose post-commit hooks wait to run. Each write counts at least 4 KiB.
const BACKLOG_KIB_MAX: usize = 64 << 10;
/// The most writes that a post-commit hook may return.
const WRITES_MAX: usize = 16;

/// The name by which bucket properties refer to a script: `script:LABEL@HASH`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ScriptName {
    label: String,
    hash: Hash,
}

impl ScriptName {
    /// Returns the name of a script. The label is for people, and keeps only letters, digits, `.`, `-` and `_`.
    #[must_use]
    pub fn new(label: &str, code: &[u8]) -> Self {
        let label =
            label.chars().take(64).map(|it| if it.is_alphanumeric() || ".-".contains(it) { it } else { '_' });
        Self { label: label.collect(), hash: blake3::hash(code) }
    }

    /// Returns the script's key in [`SCRIPT_BUCKET`].
    #[must_use]
    pub fn key(&self) -> String {
        self.hash.to_hex().to_string()
    }
}

impl fmt::Display for ScriptName {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{SCRIPT_PREFIX}{}@{}", self.label, self.key())
    }
}

impl FromStr for ScriptName {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        let parts = name.strip_prefix(SCRIPT_PREFIX).and_then(|rest| rest.rsplit_once('@'));
        let parsed =
            parts.and_then(|(label, hash)| Some(Self { label: label.into(), hash: hash.parse().ok()? }));
        parsed
            .ok_or_else(|| "a script's name is `script:LABEL@HASH`, as `rondel hook upload` prints it".into())
    }
}

/// Whether a change sets a property, `precommit` or `postcommit`, to hooks of which one is a script.
#[must_use]
pub fn names_script(change: &PropsChange, property: &str) -> bool {
    let change = change.to_json();
    let hooks = change[property].as_array().map_or(std::slice::from_ref(&change[property]), Vec::as_slice);
    hooks.iter().any(|hook| {
        let module = hook["mod"].as_str().map(|module| format!("{module}:"));
        [hook.as_str(), hook["name"].as_str(), module.as_deref()]
            .into_iter()
            .flatten()
            .any(|name| name.starts_with(SCRIPT_PREFIX))
    })
}

#[derive(Clone)]
struct HookRunner {
    scripts: Scripts,
    cache: Arc<Mutex<BTreeMap<[u8; 32], Arc<Function>>>>,
    backlog: Arc<Semaphore>,
}

impl Scripts {
    /// Returns the runner for [`Hooks::scripts`](rondel_kv::Hooks::scripts).
    #[must_use]
    pub fn hooks(&self) -> impl ScriptHooks + use<> {
        HookRunner {
            scripts: self.clone(),
            cache: Arc::default(),
            backlog: Arc::new(Semaphore::new(BACKLOG_KIB_MAX)),
        }
    }
}

impl ScriptHooks for HookRunner {
    fn check(&self, name: &str) -> Result<(), String> {
        self.scripts.launcher()?;
        name.parse::<ScriptName>().map(drop)
    }

    fn pre_commit(&self, name: &str, write: HookedWrite) -> BoxFuture<Result<Content, String>> {
        let (runner, name) = (self.clone(), name.to_owned());
        Box::pin(async move {
            let metrics = runner.scripts.metrics();
            if write.content.bytes() > VALUE_BYTES_MAX {
                metrics.hooks_rejected.increment(1);
                return Err(too_large(&write.content));
            }
            let verdict = runner.call(&name, &write).await.and_then(|result| verdict(write, &result));
            let verdict = verdict.inspect_err(|why| runner.note_failure("pre-commit", &name, why))?;
            if verdict.is_ok() { &metrics.hooks_ok } else { &metrics.hooks_rejected }.increment(1);
            verdict
        })
    }

    fn post_commit(&self, name: &str, write: HookedWrite) -> BoxFuture {
        let (runner, name) = (self.clone(), name.to_owned());
        Box::pin(async move {
            let run = async {
                if write.content.bytes() > VALUE_BYTES_MAX {
                    return Err(too_large(&write.content));
                }
                let kib = u32::try_from(4 + (write.content.bytes() >> 10)).unwrap_or(u32::MAX);
                let _place = runner
                    .backlog
                    .try_acquire_many(kib)
                    .map_err(|_| "too many calls wait; one was skipped")?;
                let result = runner.call(&name, &write).await?;
                perform_writes(&write.client, &result).await
            };
            match run.await {
                Ok(()) => runner.scripts.metrics().hooks_ok.increment(1),
                Err(why) => runner.note_failure("post-commit", &name, &why),
            }
        })
    }
}

fn too_large(content: &Content) -> String {
    format!("the value has {} bytes; at most {VALUE_BYTES_MAX} are passed to a script", content.bytes())
}

fn json_of(write: &HookedWrite) -> ObjectJson<'_> {
    ObjectJson::written([write.bucket.kind(), write.bucket.name(), &write.key], &write.content)
}

impl HookRunner {
    async fn call(&self, name: &str, write: &HookedWrite) -> Result<Value, String> {
        let (name, env) = (name.parse::<ScriptName>()?, self.scripts.env());
        let call = async {
            let function = self.load(&name, &write.client).await?;
            let invocation = Invocation::of_hook(name.hash, &write.bucket.prefix(), function, env.unix_ms());
            let results = self.scripts.call(&invocation, vec![json::encode(&[json_of(write)])]).await;
            results.map_err(|error| error.why)
        };
        let results = env.timeout(HOOK_DEADLINE, call).await.map_err(|_| "too many writes wait for it")??;
        let result = results.first().filter(|result| result.len() <= RESULT_BYTES_MAX);
        let result = result.ok_or_else(|| format!("its result has more than {RESULT_BYTES_MAX} bytes"))?;
        json::check_tree_size([&result[..]])?;
        serde_json::from_slice(result).map_err(|error| format!("its result is not JSON: {error}"))
    }

    async fn load(&self, name: &ScriptName, client: &Client) -> Result<Arc<Function>, String> {
        if let Some(function) = self.cached().get(name.hash.as_bytes()) {
            return Ok(function.clone());
        }
        let bucket = Bucket::new(SCRIPT_BUCKET).map_err(|error| error.to_string())?;
        let found = client.get(&bucket, name.key().as_bytes(), GetOptions::default()).await;
        let found = found.map_err(|error| format!("its script can't be read: {error}"))?;
        let mut codes =
            found.into_iter().flat_map(|found| found.siblings).map(|sibling| sibling.content.value);
        let code = codes.find(|code| code.len() <= CODE_BYTES_MAX && blake3::hash(code) == name.hash);
        let code = code.ok_or("its script is not stored; run `rondel hook upload` again")?;
        let (function, mut cached) = (Arc::new(Function { code, arg: "null".into() }), self.cached());
        if cached.len() >= CACHED_MAX {
            cached.pop_first();
        }
        cached.insert(*name.hash.as_bytes(), function.clone());
        Ok(function)
    }

    fn cached(&self) -> MutexGuard<'_, BTreeMap<[u8; 32], Arc<Function>>> {
        self.cache.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Counts a failure. The report leaves out the script's own message, which may quote a stored value.
    fn note_failure(&self, kind: &str, name: &str, why: &str) {
        self.scripts.metrics().hooks_failed.increment(1);
        tracing::debug!(name, why, "a {kind} hook has failed");
        let cause = reported_cause(why);
        self.scripts.note_trouble(format!("the {kind} hook {} has failed: {cause}", quoted(name)));
    }
}

/// Returns a fixed text for a failure. A script can throw any message, so no part of `why` itself is safe to show.
fn reported_cause(why: &str) -> &'static str {
    const CAUSES: &[&str] = &[
        "RangeError",
        "ReferenceError",
        "SyntaxError",
        "TypeError",
        "a node cannot start a worker process",
        "a node runs no scripts",
        "it must return nothing, or a list",
        "it must return the object",
        "it writes to a bucket that has a post-commit script too, which could loop",
        "its result is not JSON",
        "its script can't be read",
        "its script is not stored; run `rondel hook upload` again",
        "one of its writes has failed",
        "the function exceeded its limit",
        "the function's worker process did not respond",
        "the function's worker process has ended",
        "too many calls wait; one was skipped",
        "too many writes wait for it",
    ];
    let known = CAUSES.iter().copied().find(|cause| why.starts_with(cause));
    known.unwrap_or("it threw an exception, or its input or result is invalid")
}

/// Interprets a pre-commit hook's result. The inner error is a rejection, and the outer one a mistake of the hook.
fn verdict(write: HookedWrite, result: &Value) -> Result<Result<Content, String>, String> {
    if result == "fail" {
        return Ok(Err("it returned \"fail\"".into()));
    }
    if let Some(reason) = result.get("fail") {
        return Ok(Err(reason
            .as_str()
            .map_or_else(|| reason.to_string(), str::to_owned)
            .chars()
            .take(500)
            .collect()));
    }
    if !result["values"][0].is_object() {
        return Err(format!(
            "it must return the object, \"fail\" or an object with `fail`, not {}",
            quoted(result)
        ));
    }
    let (before, mut content) = (serde_json::json!(json_of(&write)), write.content);
    if !content.tombstone {
        apply_changes(&mut content, &before, result)?;
    }
    Ok(Ok(content))
}

/// Performs the writes that a post-commit hook has returned. Each replaces what its key holds.
async fn perform_writes(client: &Client, result: &Value) -> Result<(), String> {
    let writes = if result.is_null() { Some(&[][..]) } else { result.as_array().map(Vec::as_slice) };
    let writes = writes.filter(|writes| writes.len() <= WRITES_MAX);
    for write in
        writes.ok_or_else(|| format!("it must return nothing, or a list of at most {WRITES_MAX} writes"))?
    {
        let (bucket, key) =
            (json::bucket(&write["bucket"], write.get("bucket_type"))?, json::bytes(&write["key"])?);
        let failed = |error: &dyn fmt::Display| format!("one of its writes has failed: {error}");
        let props = client.buckets().props(&bucket).map_err(|error| failed(&error))?;
        if props.postcommit.iter().any(|hook| hook.to_string().starts_with(SCRIPT_PREFIX)) {
            return Err("it writes to a bucket that has a post-commit script too, which could loop".into());
        }
        if write["delete"] == true {
            client.delete(&bucket, &key, DeleteOptions::default()).await.map_err(|error| failed(&error))?;
            continue;
        }
        let media_type = write["content-type"].as_str().unwrap_or("application/json");
        let value = json::bytes(&write["data"])?.into();
        let content = Content { value, content_type: Some(media_type.into()), ..Content::default() };
        let head = GetOptions { head: true, ..GetOptions::default() };
        let found = client.get(&bucket, &key, head).await.map_err(|error| failed(&error))?;
        let options = PutOptions {
            context: found.map(|found| found.context).unwrap_or_default(),
            ..PutOptions::default()
        };
        client.put(&bucket, Some(&key), content, options).await.map_err(|error| failed(&error))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_report_has_no_thrown_text_and_no_control_characters() {
        assert!(!reported_cause("invalid card 4111").contains("4111"));
        assert_eq!(reported_cause("TypeError 4111"), "TypeError");
        assert_eq!(quoted("a\n\x1b"), r"`a\n\u{1b}`");
    }
}
