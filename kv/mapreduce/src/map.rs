//! The stage of map and link phases, which runs on the owners of the objects.

use crate::{
    JobId,
    json::{self, Text, Values, quoted},
    object::{ObjectJson, link_json},
    workers::{Invocation, ScriptError, Scripts},
};
use bytes::Bytes;
use rondel_core::{
    Cluster,
    env::Env,
    message,
    pipe::{Loaded, StageHandle, StageRunner},
    proto::Msg,
    vnode::Refusal,
    wire,
};
use rondel_kv::{DEFAULT_TYPE, Fetched, KvVnode, Object, Sibling};
use rondel_search::scheduler::{Scheduler, checkpoint};
use serde_json::{Value, json, value::RawValue};
use std::{collections::BTreeMap, fmt::Display};

/// A phase of a job. The output for an object is the size of its values, and a list of JSON values, separated by commas.
///
/// The id changes with the meaning of a function, so that one job never mixes two meanings: a coordinator runs the stage
/// itself if an owner lacks it. The stage with id 1 did not resolve dotted field names, and that with id 2
/// reported no size.
#[message(id = 5, reply = (u64, Vec<u8>), released = none)]
pub(crate) struct Map {
    pub(crate) job: u64,
    pub(crate) phase: u32,
    /// The job's start, in milliseconds since 1970.
    pub(crate) now_ms: u64,
    pub(crate) function: MapFunction,
    /// JSON text.
    pub(crate) arg: String,
}

/// A first phase that reads its bucket in storage order. An output is a number of live objects, and their output as in
/// [`Map`]. Its id must change whenever that of [`Map`] does.
#[message(id = 6, reply = (u64, (u64, Vec<u8>)), released = none)]
pub(crate) struct MapScanned {
    pub(crate) map: Map,
    pub(crate) keeps_siblings: bool,
}

/// The stages of map phases on this node.
#[derive(Clone)]
pub(crate) struct MapStages {
    pub(crate) by_key: StageHandle<KvVnode, Map>,
    pub(crate) scanned: StageHandle<KvVnode, MapScanned>,
}

#[wire(released = none)]
pub(crate) enum MapFunction {
    Identity,
    Value,
    ValueList,
    Field,
    /// The links with this bucket and tag. `None` matches any.
    Link {
        bucket: Option<Vec<u8>>,
        tag: Option<Vec<u8>>,
    },
    Script(Vec<u8>),
}

/// What the coordinator sends with each key.
#[wire(released = none)]
pub(crate) struct KeyContext {
    pub(crate) keeps_siblings: bool,
    pub(crate) is_listed: bool,
    /// The input's data, as JSON text.
    pub(crate) data: Option<String>,
    /// The object, if its bucket is consistent. No single owner can read such an object.
    pub(crate) included: Option<Version>,
}

/// An object as a reader sees it. It has no siblings if it is absent or deleted.
#[wire(released = none)]
#[derive(Default)]
pub(crate) struct Version {
    context: Vec<u8>,
    siblings: Vec<Sibling>,
}

impl From<Option<Fetched>> for Version {
    fn from(fetched: Option<Fetched>) -> Self {
        fetched.map_or_else(Self::default, |Fetched { mut siblings, context }| {
            siblings.retain(|sibling| !sibling.is_deleted());
            Self { context: context.to_bytes().into(), siblings }
        })
    }
}

impl MapFunction {
    /// The map functions of Riak's module `riak_kv_mapreduce`.
    pub(crate) const OF_RIAK: [(&'static str, Self); 3] = [
        ("map_identity", Self::Identity),
        ("map_object_value", Self::Value),
        ("map_object_value_list", Self::ValueList),
    ];

    pub(crate) fn check_arg(&self, arg: &Value) -> Result<(), String> {
        let is_path = path(arg).iter().all(|step| step.is_string() || step.is_u64());
        match self {
            Self::Field if !is_path => {
                Err("`arg` must be a field's name, or a list of names and positions".into())
            }
            _ => Ok(()),
        }
    }
}

fn path(arg: &Value) -> &[Value] {
    arg.as_array().map_or(std::slice::from_ref(arg), Vec::as_slice)
}

#[derive(Clone)]
pub(crate) struct MapRunner {
    env: Env,
    scripts: Scripts,
    scheduler: Scheduler,
}

/// An input of a phase, with its object.
struct Subject {
    /// The bucket type, the bucket and the key.
    name: [Bytes; 3],
    is_listed: bool,
    data: Option<String>,
    version: Version,
}

impl MapRunner {
    /// Registers the stages on this node, in place of any earlier runners.
    pub(crate) fn register(cluster: &Cluster, scripts: &Scripts, scheduler: &Scheduler) -> MapStages {
        let runner =
            Self { env: cluster.env().clone(), scripts: scripts.clone(), scheduler: scheduler.clone() };
        let service = cluster.service::<KvVnode>();
        MapStages {
            by_key: service.stage_with(runner.clone()).patient(),
            scanned: service.stage_with(ScanRunner(runner)),
        }
    }

    fn subjects(
        &self,
        inputs: &[Loaded<Object>],
        context: impl Fn(&Loaded<Object>) -> Option<KeyContext>,
    ) -> Result<Vec<Subject>, Refusal> {
        let now_ms = self.env.unix_ms();
        let subjects = yielding(inputs).map(|input| Subject::of(input, context(input)?, now_ms));
        subjects
            .collect::<Option<_>>()
            .ok_or_else(|| Refusal::Because("an input of the phase is malformed".into()))
    }

    /// Returns the outputs of the first subjects.
    async fn outputs(&self, map: Map, subjects: Vec<Subject>) -> Result<Vec<MapOutput>, Refusal> {
        let sizes: Vec<u64> = subjects.iter().map(Subject::value_bytes).collect();
        let outputs = if let MapFunction::Script(code) = &map.function {
            self.call(&map, code, &subjects).await?
        } else {
            let outputs = self.scheduler.run(JobId(map.job).client(), move || run_built_in(&map, &subjects));
            outputs.await.map_err(|lost| Refusal::Because(lost.to_string()))??
        };
        Ok(sizes.into_iter().zip(outputs).collect())
    }

    /// Calls a script for the objects that exist, and returns the outputs of the first subjects.
    async fn call(&self, map: &Map, code: &[u8], subjects: &[Subject]) -> Result<Vec<Vec<u8>>, Refusal> {
        let found: Vec<&Subject> = subjects.iter().filter(|subject| subject.exists()).collect();
        let arguments =
            |subject: &&Subject| json::encode(&(subject.json(), json::raw(subject.data.as_deref())));
        let invocation = Invocation::of_phase(map.job, map.phase, code, &map.arg, map.now_ms);
        let results = match self.scripts.call(&invocation, yielding(&found).map(arguments).collect()).await {
            Ok(results) => results,
            Err(ScriptError { call, why }) => match call.and_then(|call| found.get(call)) {
                Some(subject) => return Err(subject.refusal(map, why)),
                None => return Err(Refusal::Because(format!("phase {}: {why}", map.phase))),
            },
        };
        let (mut results, mut outputs) = (results.iter(), Vec::new());
        for subject in subjects {
            if !subject.exists() {
                outputs.push(subject.not_found());
            } else if let Some(result) = results.next() {
                outputs.push(json::elements(result).map_err(|why| subject.refusal(map, why))?.to_vec());
            } else {
                break;
            }
        }
        Ok(outputs)
    }
}

impl StageRunner<KvVnode> for MapRunner {
    type Stage = Map;

    async fn run(&self, map: &Msg<Map>, inputs: &[Loaded<Object>]) -> Result<Vec<MapOutput>, Refusal> {
        let context =
            |input: &Loaded<Object>| Some(Msg::<KeyContext>::from_bytes(input.data.clone()).ok()?.to_owned());
        self.outputs(map.to_owned(), self.subjects(inputs, context)?).await
    }
}

struct ScanRunner(MapRunner);

impl StageRunner<KvVnode> for ScanRunner {
    type Stage = MapScanned;

    async fn run(
        &self,
        stage: &Msg<MapScanned>,
        inputs: &[Loaded<Object>],
    ) -> Result<Vec<(u64, MapOutput)>, Refusal> {
        let MapScanned { map, keeps_siblings } = stage.to_owned();
        let context = KeyContext { keeps_siblings, is_listed: true, data: None, included: None };
        let subjects = self.0.subjects(inputs, |_| Some(context.clone()))?;

        let counts: Vec<u64> = subjects.iter().map(|subject| subject.exists().into()).collect();
        Ok(counts.into_iter().zip(self.0.outputs(map, subjects).await?).collect())
    }

    fn combine(&self, _: &Msg<MapScanned>, outputs: Vec<(u64, MapOutput)>) -> Vec<(u64, MapOutput)> {
        let objects = outputs.iter().map(|(objects, _)| objects).sum();
        let (bytes, values) = join_outputs(outputs.iter().map(|(_, output)| output));
        vec![(objects, (bytes, values.elements().to_vec()))]
    }
}

/// The bytes that a phase has read, and its JSON values.
pub(crate) type MapOutput = (u64, Vec<u8>);

pub(crate) fn join_outputs<'a>(outputs: impl IntoIterator<Item = &'a MapOutput>) -> (u64, Values) {
    let mut bytes = 0;
    let mut values = Values::default();
    for (read, elements) in outputs {
        bytes += read;
        values.extend(elements);
    }
    (bytes, values)
}

/// Returns the outputs of a built-in function for the first subjects.
fn run_built_in(map: &Map, subjects: &[Subject]) -> Result<Vec<Vec<u8>>, Refusal> {
    let arg = serde_json::from_str(&map.arg).unwrap_or_default();
    let mut outputs = Vec::new();
    let mut bytes = 0;
    for subject in subjects {
        checkpoint();
        let output = subject.built_in(&map.function, &arg).map_err(|why| subject.refusal(map, why))?;
        bytes += output.len();
        outputs.push(output);
        if bytes >= OUTPUT_BYTES_MAX {
            break;
        }
    }
    Ok(outputs)
}

/// Iterates, and yields the CPU now and then, so that client requests don't wait for a whole time slice.
fn yielding<T>(items: &[T]) -> impl Iterator<Item = &T> {
    items.chunks(32).inspect(|_| rondel_core::env::give_way()).flatten()
}

/// A call of the stage returns once its outputs have this size.
const OUTPUT_BYTES_MAX: usize = 1 << 20;

impl Subject {
    fn of(input: &Loaded<Object>, context: KeyContext, now_ms: u64) -> Option<Self> {
        let KeyContext { keeps_siblings, is_listed, data, included } = context;
        let stored =
            || input.item.as_ref().and_then(|item| Fetched::from_object(item, now_ms, keeps_siblings)).into();
        Some(Self {
            name: rondel_buckets::parts(&input.key)?.map(|part| input.key.slice_ref(part)),
            is_listed,
            data,
            version: included.unwrap_or_else(stored),
        })
    }

    fn name(&self) -> [&[u8]; 3] {
        self.name.each_ref().map(|part| &part[..])
    }

    fn value_bytes(&self) -> u64 {
        self.version.siblings.iter().map(|sibling| sibling.content.value.len() as u64).sum()
    }

    fn exists(&self) -> bool {
        !self.version.siblings.is_empty()
    }

    fn json(&self) -> ObjectJson<'_> {
        ObjectJson::stored(self.name(), &self.version.context, &self.version.siblings)
    }

    fn refusal(&self, map: &Map, why: impl Display) -> Refusal {
        let [kind, bucket, key] = self.name();
        let name = quoted(format!("{}/{}", json::shown(kind, bucket), String::from_utf8_lossy(key)));
        Refusal::Because(format!("phase {}, key {name}: {why}", map.phase))
    }

    /// Returns the output that stands for a missing object.
    fn not_found(&self) -> Vec<u8> {
        if self.is_listed {
            return Vec::new();
        }
        let [kind, bucket, key] = self.name().map(Text);
        let data = json::raw(self.data.as_deref()).map_or(json!("undefined"), |data| json!(data));
        let mut name = json!({ "bucket": bucket, "key": key, "keydata": data });
        if kind.0 != DEFAULT_TYPE {
            name["bucket_type"] = json!(kind);
        }
        json::encode(&json!({ "not_found": name }))
    }

    fn built_in(&self, function: &MapFunction, arg: &Value) -> Result<Vec<u8>, String> {
        if let MapFunction::Link { bucket, tag } = function {
            let mut links = Values::default();
            for link in self.version.siblings.iter().flat_map(|sibling| &sibling.content.links) {
                if (bucket.is_none() || link.bucket == *bucket) && (tag.is_none() || link.tag == *tag) {
                    links.push(&link_json(link));
                }
            }
            return Ok(links.elements().to_vec());
        }
        let value = match (&self.version.siblings[..], function) {
            ([], _) => return Ok(self.substitute(arg)),
            (_, MapFunction::Identity) => return Ok(json::encode(&self.json())),
            ([only], _) => &only.content.value,
            (siblings, _) => {
                return Err(format!(
                    "the object has {} siblings; resolve them, or use JavaScript",
                    siblings.len()
                ));
            }
        };
        match function {
            MapFunction::ValueList => json::elements(value).map(<[u8]>::to_vec),
            MapFunction::Field => {
                let found =
                    arg.as_str().map_or_else(|| field(value, path(arg)), |name| dotted_field(value, name));
                found.map_err(|error| format!("the value is not JSON: {error}"))
            }
            _ => Ok(json::encode(&Text(value))),
        }
    }

    /// Returns what a built-in function outputs for a missing object, which the phase's argument chooses.
    fn substitute(&self, arg: &Value) -> Vec<u8> {
        match (arg.as_str(), arg.get("sub")) {
            (Some("filter_notfound"), _) => Vec::new(),
            _ if self.is_listed => Vec::new(),
            (Some("include_keydata"), _) => self.data.as_deref().unwrap_or("null").into(),
            (_, Some(values)) => {
                let values = json::encode(values);
                json::elements(&values).map_or_else(|_| values.clone(), <[u8]>::to_vec)
            }
            _ => self.not_found(),
        }
    }
}

/// Returns the text of the JSON value at a path, or nothing if there is none.
fn field(document: &[u8], path: &[Value]) -> serde_json::Result<Vec<u8>> {
    let mut value: &RawValue = serde_json::from_slice(document)?;
    for step in path {
        checkpoint();
        let inner = match (step, value.get().as_bytes().first()) {
            (Value::String(name), Some(b'{')) => {
                serde_json::from_str::<BTreeMap<String, &RawValue>>(value.get())?.remove(name)
            }
            (Value::Number(position), Some(b'[')) => {
                let position = position.as_u64().and_then(|position| usize::try_from(position).ok());
                let elements = serde_json::from_str::<Vec<&RawValue>>(value.get())?;
                position.and_then(|position| elements.get(position).copied())
            }
            _ => None,
        };
        let Some(inner) = inner else { return Ok(Vec::new()) };
        value = inner;
    }
    Ok(value.get().into())
}

/// Returns the values of a field that is named as in search: `a.b` is the field of that name, or else `b` in `a` or in
/// each element of `a`.
fn dotted_field(document: &[u8], name: &str) -> serde_json::Result<Vec<u8>> {
    let mut found = Values::default();
    let mut pending = vec![(serde_json::from_slice::<&RawValue>(document)?, name)];
    while let Some((value, rest)) = pending.pop() {
        checkpoint();
        if value.get().starts_with('[') && rest.len() < name.len() {
            let elements: Vec<&RawValue> = serde_json::from_str(value.get())?;
            let objects = elements.into_iter().filter(|element| element.get().starts_with('{'));
            pending.extend(objects.rev().map(|object| (object, rest)));
        } else if value.get().starts_with('{') {
            let fields: BTreeMap<String, &RawValue> = serde_json::from_str(value.get())?;
            let parents = fields.iter().filter_map(|(parent, inner)| {
                Some((*inner, rest.strip_prefix(parent.as_str())?.strip_prefix('.')?))
            });
            match fields.get(rest) {
                Some(field) => found.extend(field.get().as_bytes()),
                None => pending.extend(parents),
            }
        }
    }
    Ok(found.elements().to_vec())
}

#[cfg(test)]
mod tests {
    use super::*;
    use rondel_core::proto::Schema as _;

    #[test]
    fn a_dotted_name_finds_a_literal_field_or_nested_ones() {
        for (document, expected) in [
            (r#"{"a.b":1,"a":{"b":2}}"#, "1"),
            (r#"{"a":{"b":[2]}}"#, "[2]"),
            (r#"{"a":[{"b":1},7,{"b":2}]}"#, "1,2"),
            (r#"{"a":1,"b":2}"#, ""),
        ] {
            assert_eq!(dotted_field(document.as_bytes(), "a.b").unwrap(), expected.as_bytes(), "{document}");
        }
    }

    /// Core refuses a stage whose shape differs between two nodes, but it does not see the data that goes with each key. So
    /// a change of that data needs a new id for the stage.
    #[test]
    fn the_data_of_a_key_changes_only_with_the_stage() {
        assert_eq!([Map::SHAPE, KeyContext::SHAPE], [7_772_222_523_801_694_167, 1_969_075_824_444_126_886]);
    }
}
