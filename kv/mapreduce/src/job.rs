//! The parser of jobs, in the JSON format of Riak's MapReduce.
//!
//! Lists of keys and the arguments of functions stay JSON text, so that a job takes little more memory than its request.

use crate::{
    JobError,
    json::{self, Key, Values, quoted},
    key_filter::KeyFilter,
    map::MapFunction,
    reduce::BuiltInReduce,
};
use bytes::Bytes;
use rondel_access::INDEX_TYPE;
use rondel_core::pipe::PAGE_INPUTS_MAX;
use rondel_kv::{Bucket, Terms};
use rondel_script::{BUILT_IN, CODE_BYTES_MAX};
use rondel_search::QueryText;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value, value::RawValue};
use std::{collections::BTreeMap, time::Duration};

/// The size limit of a job's JSON.
pub const JOB_BYTES_MAX: usize = 4 << 20;
const PHASES_MAX: usize = 32;
/// More fields than any object of a job knows, so this many include an unknown one to report.
const FIELDS_MAX: usize = 16;
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(60);
const TIMEOUT_MAX: Duration = Duration::from_hours(24);

/// The module of Riak's built-in Erlang functions, and that of Rondel's own.
const RIAK_MODULE: &str = "riak_kv_mapreduce";
const OWN_MODULE: &str = "rondel";

/// A MapReduce request.
#[derive(Debug)]
pub struct Job {
    pub(crate) inputs: Inputs,
    pub(crate) phases: Vec<Phase>,
    pub(crate) timeout: Duration,
    pub(crate) reports_progress: bool,
    /// Whether the inputs must be read in order. `None` leaves that to the phases.
    pub(crate) is_ordered: Option<bool>,
}

#[derive(Debug)]
pub(crate) enum Inputs {
    /// The bucket of the first key, and pages of valid keys.
    Keys(Bucket, Vec<Values>),
    Bucket(Bucket, KeyFilter),
    Index {
        bucket: Bucket,
        index: Bytes,
        terms: Terms,
    },
    /// The matches of a full-text search. The index is named as the bucket on which its permissions are granted.
    Search(Bucket, QueryText),
}

#[derive(Debug)]
pub(crate) struct Phase {
    pub(crate) work: Work,
    /// JSON text.
    pub(crate) arg: String,
    pub(crate) keep: bool,
}

#[derive(Debug)]
pub(crate) enum Work {
    /// A built-in map function, or a link phase.
    Map(MapFunction),
    Reduce(BuiltInReduce),
    MapScript(Source),
    ReduceScript(Source),
}

/// The code of a JavaScript or WebAssembly function.
#[derive(Debug)]
pub(crate) enum Source {
    Inline(String),
    Stored(Bucket, Bytes),
}

impl Job {
    /// Parses a job.
    ///
    /// # Errors
    /// [`JobError::Invalid`], with the part that is wrong.
    pub fn parse(json: &[u8]) -> Result<Self, JobError> {
        parse(json).map_err(JobError::Invalid)
    }

    /// Reads a job's JSON as [`Job::parse`] does, for a client that changes the job before it sends it.
    ///
    /// # Errors
    /// [`JobError::Invalid`].
    pub fn read_json(json: &[u8]) -> Result<Value, JobError> {
        read_json(json).map_err(JobError::Invalid)
    }

    /// Returns the bucket of the first input. For a search, that is the bucket on which permissions for its index are
    /// granted.
    #[must_use]
    pub fn bucket(&self) -> &Bucket {
        match &self.inputs {
            Inputs::Keys(bucket, _)
            | Inputs::Bucket(bucket, _)
            | Inputs::Index { bucket, .. }
            | Inputs::Search(bucket, _) => bucket,
        }
    }

    /// Returns the phases whose results the job returns. A job without phases returns its inputs as phase 0.
    #[must_use]
    pub fn kept_phases(&self) -> Vec<u32> {
        let kept = (0..).zip(&self.phases).filter(|(_, phase)| phase.keep).map(|(number, _)| number);
        if self.phases.is_empty() { vec![0] } else { kept.collect() }
    }
}

/// The fields of a JSON object. A field that is `null` counts as absent, and an unknown one is an error.
struct Fields<'a>(&'a Map<String, Value>);

impl<'a> Fields<'a> {
    fn of(value: &'a Value, known: &[&str]) -> Result<Self, String> {
        let fields = value.as_object().ok_or_else(|| format!("{} is not an object", quoted(value)))?;
        match fields.iter().find(|(name, value)| !value.is_null() && !known.contains(&name.as_str())) {
            Some((name, _)) => {
                Err(format!("the field {} is unknown; known are {}", quoted(name), known.join(", ")))
            }
            None => Ok(Self(fields)),
        }
    }

    fn get(&self, name: &str) -> Option<&'a Value> {
        self.0.get(name).filter(|value| !value.is_null())
    }

    fn require(&self, name: &str) -> Result<&'a Value, String> {
        self.get(name).ok_or_else(|| format!("the field `{name}` is missing"))
    }

    fn typed<T>(
        &self,
        name: &str,
        what: &str,
        read: fn(&'a Value) -> Option<T>,
    ) -> Result<Option<T>, String> {
        self.get(name).map(|value| read(value).ok_or_else(|| format!("`{name}` must be {what}"))).transpose()
    }

    fn text(&self, name: &str) -> Result<Option<&'a str>, String> {
        self.typed(name, "a string", Value::as_str)
    }

    fn flag(&self, name: &str) -> Result<Option<bool>, String> {
        self.typed(name, "true or false", Value::as_bool)
    }
}

fn read_json<T: DeserializeOwned>(json: &[u8]) -> Result<T, String> {
    if json.len() > JOB_BYTES_MAX {
        return Err(format!("it has {} bytes; at most {JOB_BYTES_MAX} are allowed", json.len()));
    }
    let json = json.strip_prefix("\u{feff}".as_bytes()).unwrap_or(json);
    // The first error has the position in the text as it was written.
    let job = serde_json::from_slice(json)
        .or_else(|error| serde_json::from_slice(&escaped(json)).map_err(|_| error));
    job.map_err(|error| format!("it is not JSON in UTF-8: {error}"))
}

/// Escapes what Riak takes literally in a string, although JSON forbids it: line breaks, tabs, and a backslash that
/// begins no escape, as in `\w`. Jobs with JavaScript source rely on that.
fn escaped(json: &[u8]) -> Vec<u8> {
    let (mut out, mut is_in_string, mut bytes) =
        (Vec::with_capacity(json.len()), false, json.iter().copied().peekable());
    while let Some(byte) = bytes.next() {
        is_in_string ^= byte == b'"';
        match byte {
            b'\\' if is_in_string => {
                out.extend([byte, bytes.next_if(|next| b"\"\\/bfnrtu".contains(next)).unwrap_or(byte)]);
            }
            b'\n' | b'\r' | b'\t' if is_in_string => out.extend(byte.escape_ascii()),
            _ => out.push(byte),
        }
    }
    out
}

/// Parses an object, except for the fields in `names`, whose text it returns unless that is `null`.
fn parse_except<'a, const N: usize>(
    object: &'a RawValue,
    names: [&str; N],
) -> Result<(Value, [Option<&'a RawValue>; N]), String> {
    let mut fields: BTreeMap<String, &RawValue> =
        serde_json::from_str(object.get()).map_err(|_| format!("{} is not an object", quoted(object)))?;
    fields.retain(|_, text| text.get() != "null");
    let texts = names.map(|name| fields.remove(name));

    json::check_tree_size(fields.values().map(|text| text.get().as_bytes()))?;
    let others = fields.into_iter().take(FIELDS_MAX).map(|(name, text)| Ok((name, json::parse(text)?)));
    Ok((Value::Object(others.collect::<Result<_, String>>()?), texts))
}

fn parse(json: &[u8]) -> Result<Job, String> {
    let text: Box<RawValue> = read_json(json)?;
    let (job, [input_text, query]) = parse_except(&text, ["inputs", "query"])?;
    let job = Fields::of(&job, &["inputs", "query", "timeout", "progress", "ordered"])?;
    let input_text = input_text.ok_or("the field `inputs` is missing")?;

    let query = query.ok_or("the field `query` is missing")?;
    let query: Vec<&RawValue> =
        serde_json::from_str(query.get()).map_err(|_| "`query` must be a list of phases")?;
    if query.len() > PHASES_MAX {
        return Err(format!("it has {} phases; at most {PHASES_MAX} are allowed", query.len()));
    }
    let phases = query.iter().enumerate().map(|(number, value)| {
        phase(value, number + 1 == query.len()).map_err(|why| format!("phase {number}: {why}"))
    });
    let timeout = job.typed("timeout", "a number of milliseconds", Value::as_u64)?.map(Duration::from_millis);
    Ok(Job {
        inputs: inputs(input_text).map_err(|why| format!("inputs: {why}"))?,
        phases: phases.collect::<Result<_, _>>()?,
        timeout: timeout.unwrap_or(TIMEOUT_DEFAULT).min(TIMEOUT_MAX),
        reports_progress: job.flag("progress")?.unwrap_or(false),
        is_ordered: job.flag("ordered")?,
    })
}

fn key_list(keys: &[&RawValue]) -> Result<Inputs, String> {
    let first = Key::parse(&json::parse(keys.first().ok_or("the list of keys is empty")?)?)?;

    let mut pages = Vec::new();
    for keys in keys.chunks(PAGE_INPUTS_MAX) {
        let mut page = Values::default();
        for key in keys {
            Key::parse(&json::parse(key)?)?;
            page.extend(key.get().as_bytes());
        }
        pages.push(page);
    }
    Ok(Inputs::Keys(first.bucket, pages))
}

fn inputs(text: &RawValue) -> Result<Inputs, String> {
    if let Ok(keys) = serde_json::from_str::<Vec<&RawValue>>(text.get())
        && keys.first().is_none_or(|key| key.get().starts_with('['))
    {
        return key_list(&keys);
    }

    let value = &json::parse(text)?;
    match value {
        Value::Object(fields) if fields.contains_key("query") => {
            // Riak's clients name the index in `bucket`, in `index`, or in both.
            let fields = Fields::of(value, &["bucket", "index", "query", "filter"])?;
            let index = fields.get("index").or(fields.get("bucket")).ok_or("the field `index` is missing")?;
            search(index, fields.require("query")?, fields.get("filter"))
        }
        Value::Object(fields) if fields.contains_key("module") => search_function(value),
        Value::Object(fields) if fields.contains_key("index") => index_query(value),
        Value::Object(fields) if !fields.contains_key("base64") => {
            let fields = Fields::of(value, &["bucket", "key_filters"])?;
            let filter = fields.get("key_filters").map(KeyFilter::parse).transpose()?;
            Ok(Inputs::Bucket(json::bucket(fields.require("bucket")?, None)?, filter.unwrap_or_default()))
        }
        _ => Ok(Inputs::Bucket(json::bucket(value, None)?, KeyFilter::default())),
    }
}

/// Parses a search that is written as a call of Riak's Erlang function.
fn search_function(value: &Value) -> Result<Inputs, String> {
    let fields = Fields::of(value, &["module", "function", "arg"])?;
    let (Some("yokozuna" | "riak_search"), Some("mapred_search")) =
        (fields.text("module")?, fields.text("function")?)
    else {
        return Err(
            "inputs from an Erlang function other than yokozuna:mapred_search are not supported".into()
        );
    };
    match fields.require("arg")?.as_array().map(Vec::as_slice) {
        Some([index, query]) => search(index, query, None),
        Some([index, query, filter]) => search(index, query, Some(filter)),
        _ => Err("the `arg` of a search is [index, query] or [index, query, filter]".into()),
    }
}

fn search(index: &Value, query: &Value, filter: Option<&Value>) -> Result<Inputs, String> {
    let text = |name: &str, value: &Value| {
        value.as_str().map(str::to_owned).ok_or_else(|| format!("the {name} of a search must be a string"))
    };
    let index = Bucket::typed(INDEX_TYPE, text("index", index)?)
        .map_err(|_| format!("{} is not the name of a search index", quoted(index)))?;
    let filter = filter.map(|filter| text("filter", filter)).transpose()?;
    let filters = filter.into_iter().filter(|filter| !filter.is_empty()).collect();
    Ok(Inputs::Search(index, QueryText { q: text("query", query)?, filters, ..QueryText::default() }))
}

fn index_query(value: &Value) -> Result<Inputs, String> {
    let fields = Fields::of(value, &["bucket", "index", "key", "start", "end"])?;
    let term =
        |value: &Value| if value.is_number() { Ok(value.to_string().into()) } else { json::bytes(value) };
    let terms = match ["key", "start", "end"].map(|name| fields.get(name)) {
        [Some(key), None, None] => Terms::Is(term(key)?),
        [None, Some(start), Some(end)] => Terms::Between(term(start)?, term(end)?),
        _ => return Err("an index query has either `key`, or `start` and `end`".into()),
    };
    let (bucket, index) =
        (json::bucket(fields.require("bucket")?, None)?, json::bytes(fields.require("index")?)?);
    Ok(Inputs::Index { bucket, index, terms })
}

fn phase(text: &RawValue, is_last: bool) -> Result<Phase, String> {
    const OF_FUNCTIONS: [&str; 9] =
        ["language", "source", "name", "bucket", "key", "module", "function", "arg", "keep"];
    const KINDS: [&str; 3] = ["map", "reduce", "link"];
    let (others, kinds) = parse_except(text, KINDS)?;
    Fields::of(&others, &KINDS)?;
    let [is_map, _, is_link] = kinds.map(|kind| kind.is_some());
    let (body, [arg]) = match kinds {
        [Some(function), None, None] | [None, Some(function), None] => parse_except(function, ["arg"])?,
        [None, None, Some(link)] => (json::parse(link)?, [None]),
        _ => return Err("a phase has exactly one of `map`, `reduce` and `link`".into()),
    };

    let fields = Fields::of(&body, if is_link { &["bucket", "tag", "keep"] } else { &OF_FUNCTIONS })?;
    let work = if is_link {
        let wanted = |name| fields.get(name).filter(|it| *it != "_").map(|it| json::bytes(it).map(Vec::from));
        Work::Map(MapFunction::Link {
            bucket: wanted("bucket").transpose()?,
            tag: wanted("tag").transpose()?,
        })
    } else {
        function(&fields, is_map)?
    };

    let arg = arg.unwrap_or(RawValue::NULL);
    if let Work::Map(function) = &work {
        function.check_arg(&json::parse(arg)?)?;
    }
    Ok(Phase { work, arg: arg.get().into(), keep: fields.flag("keep")?.unwrap_or(is_last) })
}

fn function(fields: &Fields<'_>, is_map: bool) -> Result<Work, String> {
    let language = fields.text("language")?.map(str::to_ascii_lowercase);
    match language.as_deref().unwrap_or(if fields.get("module").is_some() { "erlang" } else { "javascript" })
    {
        "erlang" => built_in(fields, is_map),
        "javascript" | "wasm" => {
            source(fields).map(if is_map { Work::MapScript } else { Work::ReduceScript })
        }
        other => {
            Err(format!("the language {} is unknown; known are javascript, wasm and erlang", quoted(other)))
        }
    }
}

fn built_in(fields: &Fields<'_>, is_map: bool) -> Result<Work, String> {
    let (Some(module), Some(name)) = (fields.text("module")?, fields.text("function")?) else {
        // Riak's Python client recognizes the refusal by its first word.
        return Err(
            "worker_startup_failed: Erlang source can't run here; use JavaScript or a built-in function"
                .into(),
        );
    };
    let own = (OWN_MODULE, "map_field", Work::Map(MapFunction::Field));
    let maps = MapFunction::OF_RIAK.map(|(name, function)| (RIAK_MODULE, name, Work::Map(function)));
    let reduces = BuiltInReduce::ALL.map(|(name, function)| (RIAK_MODULE, name, Work::Reduce(function)));
    let mut known: Vec<_> = if is_map { maps.into_iter().chain([own]).collect() } else { reduces.into() };
    match known.iter().position(|known| (known.0, known.1) == (module, name)) {
        Some(index) => Ok(known.swap_remove(index).2),
        None => {
            let names: Vec<String> =
                known.iter().map(|(module, name, _)| format!("{module}:{name}")).collect();
            let asked = quoted(format!("{module}:{name}"));
            Err(format!("there is no function {asked} for this phase; there are {}", names.join(", ")))
        }
    }
}

fn source(fields: &Fields<'_>) -> Result<Source, String> {
    match (fields.text("source")?, fields.text("name")?, fields.get("bucket"), fields.get("key")) {
        (Some(source), None, None, None) if source.len() > CODE_BYTES_MAX => {
            Err(format!("the source has {} bytes; at most {CODE_BYTES_MAX} are allowed", source.len()))
        }
        (Some(source), None, None, None) => Ok(Source::Inline(source.into())),
        (None, Some(name), None, None) if BUILT_IN.contains(&name) => Ok(Source::Inline(name.into())),
        (None, Some(name), None, None) => {
            Err(format!("there is no function {}; there are {}", quoted(name), BUILT_IN.join(", ")))
        }
        (None, None, Some(bucket), Some(key)) => {
            Ok(Source::Stored(json::bucket(bucket, None)?, json::bytes(key)?))
        }
        _ => Err("a function has either `source`, or `name`, or `bucket` and `key`".into()),
    }
}

#[cfg(test)]
mod tests;
