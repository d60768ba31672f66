//! Commit hooks that are scripts.
//!
//! A script is an object whose key is its hash, and a hook's name contains that hash. So all nodes run the same code,
//! backups and links carry it like other data, and only a change of the bucket's properties changes a hook.

mod deprecated;
mod durable;
mod error;
mod failures;
mod guard;
mod writes;

pub use durable::DurableHook;
pub use error::HookError;
pub use failures::{HookFailure, is_hook_failure};
pub use guard::{HookAdmission, HookGuard, HookResult};

use crate::{
    json::{self, quoted},
    object::{ObjectJson, apply_changes},
    workers::{HOOK_BUDGET, Invocation, Scripts},
};
use blake3::Hash;
use bytes::Bytes;
use error::PreCommitError;
use parking_lot::Mutex;
use rondel_access::Principal;
use rondel_core::{env::BoxFuture, vnode::BoxError};
use rondel_kv::{
    Bucket, Client, Content, DEFAULT_TYPE, GetOptions, HookName, HookedWrite, InvalidProp, Props,
    PropsChange, PropsError, SCRIPT_PREFIX, ScriptRunner,
};
use rondel_script::{CODE_BYTES_MAX, Engine, Function, Request};
use rondel_search::scheduler::Shares;
use serde_json::Value;
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    str::FromStr,
    sync::Arc,
    time::Duration,
};
use tokio::sync::Semaphore;
use writes::ReturnedWrite;

/// The bucket of the default type that holds the scripts of hooks.
pub const SCRIPT_BUCKET: &str = "rondel-scripts";
const CACHED_MAX: usize = 32;
/// The largest value, with its metadata, that a hook is called for, and the largest result.
const VALUE_BYTES_MAX: usize = 4 << 20;
const RESULT_BYTES_MAX: usize = 2 * VALUE_BYTES_MAX;
/// How long a pre-commit hook may take, including its wait for a worker.
const HOOK_DEADLINE: Duration = Duration::from_secs(30);
/// The most writes whose post-commit hooks have not ended, and their KiB. Further writers wait.
const BACKLOG_WRITES_MAX: usize = 4_096;
const BACKLOG_KIB_MAX: u32 = 64 << 10;
/// One bucket's share of the backlog. Its pre-commit calls queue behind these, and must still meet [`HOOK_DEADLINE`].
const BACKLOG_WRITES_PER_BUCKET_MAX: usize = 256;

/// When a hook runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[expect(clippy::exhaustive_enums, reason = "a hook runs before its write or after it")]
pub enum HookStage {
    /// Before the write.
    PreCommit,
    /// After the write.
    PostCommit,
}

impl HookStage {
    /// Both stages, in the order in which they run.
    pub const ALL: [Self; 2] = [Self::PreCommit, Self::PostCommit];

    /// Returns the name of the bucket property that lists the hooks of this stage.
    #[must_use]
    pub fn property(self) -> &'static str {
        match self {
            Self::PreCommit => "precommit",
            Self::PostCommit => "postcommit",
        }
    }

    /// Returns the hooks of this stage.
    #[must_use]
    pub fn hooks(self, props: &Props) -> &[HookName] {
        match self {
            Self::PreCommit => &props.precommit,
            Self::PostCommit => &props.postcommit,
        }
    }

    fn has_hook(self, props: &Props, name: &str) -> bool {
        self.hooks(props).iter().any(|hook| hook.to_string() == name)
    }
}

impl fmt::Display for HookStage {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Self::PreCommit => "pre-commit",
            Self::PostCommit => "post-commit",
        })
    }
}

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
    !named_scripts(change, property).is_empty()
}

fn named_scripts(change: &PropsChange, property: &str) -> Vec<String> {
    let change = change.to_json();
    let hooks = change[property].as_array().map_or(std::slice::from_ref(&change[property]), Vec::as_slice);
    let names = hooks.iter().flat_map(|hook| {
        let function = hook["fun"].as_str().unwrap_or_default();
        let qualified = hook["mod"].as_str().map(|module| format!("{module}:{function}"));
        [hook.as_str().or(hook["name"].as_str()).map(str::to_owned), qualified]
    });
    names.flatten().filter(|name| name.starts_with(SCRIPT_PREFIX)).collect()
}

/// Checks that the scripts that a client's change adds to the `current` properties can run. Restores and links skip this
/// check, since their scripts may arrive after the properties.
///
/// # Errors
/// [`PropsError::Invalid`].
pub async fn check_new_hooks(
    client: &Client,
    current: &Props,
    change: &PropsChange,
) -> Result<(), PropsError> {
    let holds_crdts = current.datatype.is_some() || change.to_json()["datatype"].is_string();
    for stage in HookStage::ALL {
        let mut names = BTreeSet::from_iter(named_scripts(change, stage.property()));
        names.retain(|name| !stage.has_hook(current, name));

        for name in names {
            let outcome = match holds_crdts {
                true => Err("hooks do not run in a bucket type with a `datatype`".into()),
                false => client.verify_script(&name).await,
            };
            if let Err(why) = outcome {
                let why = format!("names {}: {why}", quoted(name));
                return Err(PropsError::Invalid(vec![InvalidProp { name: stage.property().into(), why }]));
            }
        }
    }
    Ok(())
}

/// Calls a hook in this process, and writes nothing. Returns the object that a pre-commit hook would store, or the writes
/// of a post-commit hook.
///
/// # Errors
/// The inner error is a rejection of the write, and the outer one a failure of the hook.
pub fn dry_run_hook(
    stage: HookStage,
    code: Vec<u8>,
    bucket: &Bucket,
    key: &[u8],
    content: &Content,
    now_ms: u64,
) -> Result<Result<Value, String>, String> {
    check_size([content]).map_err(|error| error.to_string())?;
    let name: [&[u8]; 3] = [bucket.kind(), bucket.name(), key];
    let response = Engine::default().answer(Request {
        function: Some(Function { code, arg: "null".into() }),
        now_ms,
        budget: HOOK_BUDGET,
        calls: vec![json::encode(&[ObjectJson::written(name, content)])],
    });
    let result = response.error.map_or_else(|| parse_result(&response.results), Err)?;

    match stage {
        HookStage::PreCommit => Ok(verdict(name, content, &result)?
            .map(|content| serde_json::json!(ObjectJson::written(name, &content)))),
        HookStage::PostCommit => ReturnedWrite::parse_all(&result).map(|_| Ok(result)),
    }
}

#[derive(Clone)]
struct HookRunner {
    scripts: Scripts,
    cache: Arc<Mutex<BTreeMap<[u8; 32], Arc<Function>>>>,
    backlog_writes: Arc<Shares<Bucket>>,
    backlog_kib: Arc<Semaphore>,
    /// Serializes the writes of post-commit hooks to each key, which would otherwise become siblings.
    key_locks: Arc<Shares<(Bucket, Bytes)>>,
}

impl Scripts {
    /// Returns the runner for [`Hooks::script_runner`](rondel_kv::Hooks::script_runner).
    #[must_use]
    pub fn hook_runner(&self) -> impl ScriptRunner + use<> {
        HookRunner::new(self)
    }
}

impl ScriptRunner for HookRunner {
    fn check(&self, name: &str) -> Result<(), BoxError> {
        Ok(self.check_name(name).map(drop)?)
    }

    fn pre_commit(&self, name: &str, write: HookedWrite) -> BoxFuture<Result<Content, BoxError>> {
        let (runner, name) = (self.clone(), name.to_owned());
        Box::pin(async move {
            if is_exempt(HookStage::PreCommit, &name, &write) {
                return Ok(write.content);
            }
            match runner.admit(HookStage::PreCommit, &name, &write) {
                HookAdmission::Runs(_) => {}
                HookAdmission::Removed => return Ok(write.content),
                // To skip the hook would store values that it is meant to reject.
                HookAdmission::Paused(_) => return Err(PreCommitError::Paused.into()),
            }

            let metrics = runner.scripts.metrics();
            check_size([&write.content]).inspect_err(|_| metrics.hooks_rejected.increment(1))?;

            let result = runner.scripts.env().timeout(HOOK_DEADLINE, runner.call(&name, &write)).await;
            let verdict = result
                .unwrap_or(Err(HookError::Overloaded))
                .and_then(|result| {
                    verdict(name_of(&write), &write.content, &result).map_err(HookError::InvalidResult)
                })
                .map_err(|why| {
                    failures::report(&runner.scripts, HookStage::PreCommit, &name, &write, &why);
                    PreCommitError::Failed(why)
                })?;
            if verdict.is_ok() { &metrics.hooks_ok } else { &metrics.hooks_rejected }.increment(1);

            let content = verdict.map_err(PreCommitError::Rejected)?;
            let guard = runner.scripts.hook_guard()?;
            if let Some(guard) = guard.filter(|_| content != write.content) {
                let result =
                    HookResult { bucket: &write.bucket, key: &write.key, content: Some(&content), ttl: None };
                guard.check_result(result).await?;
            }
            Ok(content)
        })
    }

    fn post_commit(&self, name: &str, write: HookedWrite) -> BoxFuture {
        let (runner, name) = (self.clone(), name.to_owned());
        Box::pin(async move {
            if is_exempt(HookStage::PostCommit, &name, &write) {
                return;
            }
            let HookAdmission::Runs(owner) = runner.admit(HookStage::PostCommit, &name, &write) else {
                return;
            };

            match runner.run_post_commit(&name, owner.as_ref(), &write).await {
                Ok(()) => runner.scripts.metrics().hooks_ok.increment(1),
                Err(why) => failures::report(&runner.scripts, HookStage::PostCommit, &name, &write, &why),
            }
        })
    }

    fn verify(&self, name: &str, client: &Client) -> BoxFuture<Result<(), BoxError>> {
        let runner = self.clone();
        let client = client.clone();
        let name = self.check_name(name);
        Box::pin(async move {
            let name = name?;
            // This node may have cached a script that has been deleted since, and that other nodes can't load.
            let function = runner.fetch(&name, &client).await?;

            let invocation = Invocation::of_hook(name.hash, &[], function, runner.scripts.env().unix_ms());
            runner
                .scripts
                .call(&invocation, Vec::new())
                .await
                .map_err(|error| HookError::Execution(error.why))?;
            Ok(())
        })
    }

    fn reserve_post_commit(&self, bucket: &Bucket, bytes: usize) -> BoxFuture<Box<dyn Send>> {
        let runner = self.clone();
        let bucket = bucket.clone();
        let kib = u32::try_from(bytes >> 10).unwrap_or(u32::MAX).min(BACKLOG_KIB_MAX);
        Box::pin(async move {
            let place = runner.backlog_writes.acquire(bucket).await;
            let memory = runner.backlog_kib.acquire_many_owned(kib).await;
            let counted = runner.scripts.metrics().enter_hook_backlog();
            Box::new((place, memory, counted)) as Box<dyn Send>
        })
    }
}

/// Whether the write is to [`SCRIPT_BUCKET`], and the hook is the default type's. It could block its own correction.
fn is_exempt(stage: HookStage, name: &str, write: &HookedWrite) -> bool {
    write.bucket.kind() == DEFAULT_TYPE
        && write.bucket.name() == SCRIPT_BUCKET
        && write.client.buckets().type_props(DEFAULT_TYPE).is_ok_and(|props| stage.has_hook(&props, name))
}

fn check_size<'a>(siblings: impl IntoIterator<Item = &'a Content>) -> Result<(), HookError> {
    match siblings.into_iter().map(Content::bytes).sum() {
        ..=VALUE_BYTES_MAX => Ok(()),
        bytes => Err(HookError::ValueTooLarge { bytes }),
    }
}

fn name_of(write: &HookedWrite) -> [&[u8]; 3] {
    [write.bucket.kind(), write.bucket.name(), &write.key]
}

fn parse_result(results: &[Vec<u8>]) -> Result<Value, String> {
    let result = results.first().filter(|result| result.len() <= RESULT_BYTES_MAX);
    let result = result.ok_or_else(|| format!("its result has more than {RESULT_BYTES_MAX} bytes"))?;
    json::check_tree_size([&result[..]])?;
    serde_json::from_slice(result).map_err(|error| format!("its result is not JSON: {error}"))
}

impl HookRunner {
    fn new(scripts: &Scripts) -> Self {
        Self {
            scripts: scripts.clone(),
            cache: Arc::default(),
            backlog_writes: Arc::new(Shares::new(BACKLOG_WRITES_MAX, BACKLOG_WRITES_PER_BUCKET_MAX)),
            backlog_kib: Arc::new(Semaphore::new(BACKLOG_KIB_MAX as usize)),
            key_locks: Arc::new(Shares::new(Semaphore::MAX_PERMITS, 1)),
        }
    }

    /// Parses the name of a script, and checks that this node runs scripts.
    fn check_name(&self, name: &str) -> Result<ScriptName, HookError> {
        self.scripts.launcher().map_err(HookError::Execution)?;
        name.parse().map_err(HookError::InvalidName)
    }

    /// Asks the guard about a call, and reports a paused one to the bucket's readers.
    fn admit(&self, stage: HookStage, name: &str, write: &HookedWrite) -> HookAdmission {
        let admission = match self.scripts.hook_guard() {
            Ok(Some(guard)) => guard.admit_call(stage, name, &write.bucket),
            Ok(None) => HookAdmission::Runs(None),
            Err(why) => HookAdmission::Paused(why.to_string()),
        };

        if let HookAdmission::Paused(why) = &admission {
            failures::record(&self.scripts, name, write, &format!("it is paused: {why}"));
        }
        admission
    }

    async fn run_post_commit(
        &self,
        name: &str,
        owner: Option<&Principal>,
        write: &HookedWrite,
    ) -> Result<(), HookError> {
        check_size([&write.content])?;
        let writes =
            ReturnedWrite::parse_all(&self.call(name, write).await?).map_err(HookError::InvalidResult)?;
        self.perform(writes, owner, &write.client).await
    }

    async fn perform(
        &self,
        writes: Vec<ReturnedWrite>,
        owner: Option<&Principal>,
        client: &Client,
    ) -> Result<(), HookError> {
        for returned in writes {
            if let Some(guard) = self.scripts.hook_guard()? {
                guard.admit_write(owner, returned.as_result()).await.map_err(HookError::Write)?;
            }

            let _lock = self.key_locks.acquire((returned.bucket.clone(), returned.key.clone())).await;
            returned.perform(client, self.scripts.env()).await?;
        }
        Ok(())
    }

    async fn call(&self, name: &str, write: &HookedWrite) -> Result<Value, HookError> {
        let object = ObjectJson::written(name_of(write), &write.content);
        self.call_with(name, &write.client, &write.bucket, object).await
    }

    async fn call_with(
        &self,
        name: &str,
        client: &Client,
        bucket: &Bucket,
        object: ObjectJson<'_>,
    ) -> Result<Value, HookError> {
        let name = name.parse::<ScriptName>().map_err(HookError::InvalidName)?;
        let cached = self.cache.lock().get(name.hash.as_bytes()).cloned();
        let function = match cached {
            Some(function) => function,
            None => self.fetch(&name, client).await?,
        };

        let invocation =
            Invocation::of_hook(name.hash, &bucket.prefix(), function, self.scripts.env().unix_ms());
        let arguments = json::encode(&[object]);
        let results = self.scripts.call(&invocation, vec![arguments]).await;
        let results = results.map_err(|error| HookError::Execution(error.why))?;
        parse_result(&results).map_err(HookError::InvalidResult)
    }

    /// Reads a script from the store, and caches it.
    async fn fetch(&self, name: &ScriptName, client: &Client) -> Result<Arc<Function>, HookError> {
        let bucket = Bucket::new(SCRIPT_BUCKET).expect("the constant is a valid name");
        let found = client.get(&bucket, name.key().as_bytes(), GetOptions::default()).await;
        let found = found.map_err(|error| HookError::ScriptUnreadable(error.into()))?;
        let mut codes =
            found.into_iter().flat_map(|found| found.siblings).map(|sibling| sibling.content.value);
        let code = codes.find(|code| code.len() <= CODE_BYTES_MAX && blake3::hash(code) == name.hash);
        let code = code.ok_or(HookError::ScriptMissing)?;
        let (function, mut cached) = (Arc::new(Function { code, arg: "null".into() }), self.cache.lock());
        if cached.len() >= CACHED_MAX {
            cached.pop_first();
        }
        cached.insert(*name.hash.as_bytes(), function.clone());
        Ok(function)
    }
}

/// Interprets a pre-commit hook's result. The inner error is a rejection, and the outer one a mistake of the hook.
fn verdict(name: [&[u8]; 3], content: &Content, result: &Value) -> Result<Result<Content, String>, String> {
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
    let before = serde_json::json!(ObjectJson::written(name, content));
    let mut content = content.clone();
    if !content.tombstone {
        apply_changes(&mut content, &before, result)?;
    }
    Ok(Ok(content))
}
