//! `rondel kv get`: reads one object.
//!
//! A single value is written unchanged. In text output, siblings go to standard error, and the command fails with a
//! dedicated exit code. In JSON they are a list.

use super::{
    Address, Connection, gave_up,
    names::{JsonNames, ObjectNames},
    output_file::{self, OutputFile},
    token_of,
};
use crate::{
    failure::{Kind, failure_of},
    lines::{LineArgs, LineStyle, Listed, Styled},
    output::{Output, Report, counted, visible_lines},
};
use base64::{Engine, engine::general_purpose::STANDARD as BASE64};
use clap::Args;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use rondel_client::Client;
use rondel_import::{Pairs, Text, json_value, text_or_base64};
use rondel_proto::riak::{
    QuorumArg,
    messages::{RpbContent, RpbGetReq, RpbGetResp},
};
use serde::Serialize;
use serde_json::value::RawValue;
use std::{
    collections::BTreeMap,
    ffi::OsString,
    io::{self, IsTerminal, Write},
    path::PathBuf,
};

/// How much of each sibling goes to standard error, which is often a terminal or a log, and of a binary value to a terminal.
const SIBLING_BYTES_MAX: usize = 4096;
/// Reads in flight.
const CONCURRENCY: usize = 8;

/// Arguments of `rondel kv get`.
#[derive(Args, Debug)]
pub(crate) struct Options {
    #[command(flatten)]
    address: Address,
    /// Further keys. Each value is then printed on one line, after its key and a tab
    #[arg(value_name = "KEYS", conflicts_with = "output")]
    more_keys: Vec<OsString>,
    /// Replicas that must answer: a number, one, quorum, all
    #[arg(long, value_parser = super::quorum)]
    r: Option<QuorumArg>,
    /// Primary replicas that must answer
    #[arg(long, value_parser = super::quorum)]
    pr: Option<QuorumArg>,
    /// Write the value to a file. For JSON, use --format json
    #[arg(long, value_name = "FILE")]
    output: Option<PathBuf>,
    #[command(flatten)]
    lines: LineArgs,
    #[command(flatten)]
    connection: Connection,
}

/// Reads and prints the objects, and fails if one is not found.
pub(super) async fn run(options: &Options, output: Output) -> anyhow::Result<()> {
    let client = options.connection.client()?;
    if !options.more_keys.is_empty() || options.lines.is_given() {
        return get_each(options, &client, output).await;
    }

    let names = options.address.object.names()?;
    let answer = options.read(&client, &names).await?;
    if answer.content.is_empty() {
        return Err(options.address.not_found(&options.connection, &names).await);
    }

    let object = Object::new(&names, &answer);
    match (&object.contents[..], output_file::named(options.output.as_deref(), output)) {
        ([only], Some(path)) => {
            let mut file = OutputFile::create(path)?;
            file.write_all(&only.value)?;
            file.commit()?;
            output.note(format!("wrote {} bytes to {}", only.value.len(), path.display()));
            Ok(())
        }
        ([_], None) => Ok(output.report(&object)?),
        (several, None) if output.is_json() => {
            // A script that merges siblings reads them this way.
            if io::stderr().is_terminal() {
                output.warn(format!(
                    "{} has {} siblings, which `values` lists newest first",
                    names.shown(),
                    several.len()
                ));
            }
            Ok(output.report(&object)?)
        }
        (several, _) => {
            output.note(siblings(several).trim_end());
            let (shown, count, words) = (names.shown(), several.len(), options.address.words(&names));
            Err(failure_of(
                Kind::SeveralValues,
                format!("{shown} has {count} siblings: concurrently written values"),
                format!(
                    "`rondel kv set {words} VALUE` replaces them; `--format json` prints them with the --context \
                     for a put that replaces only these"
                ),
            ))
        }
    }
}

/// Prints the objects that exist, in the order of their keys on the command line.
async fn get_each(options: &Options, client: &Client, output: Output) -> anyhow::Result<()> {
    let all_names = options.address.object.all_names(&options.more_keys)?;
    let reads =
        stream::iter(&all_names).map(async |names| anyhow::Ok((names, options.read(client, names).await?)));
    let mut answers = std::pin::pin!(reads.buffered(CONCURRENCY));

    let mut missing = Vec::new();
    let mut with_siblings = None;
    while let Some((names, answer)) = answers.try_next().await? {
        let object = Object::new(names, &answer);
        if object.contents.is_empty() {
            missing.push(names);
            continue;
        }
        with_siblings = with_siblings.or((object.contents.len() > 1).then_some(names));
        output.report(&Styled(KeyedObject(object, &names.key), options.lines.of_values()))?;
    }

    match (&missing[..], with_siblings) {
        ([only], _) => Err(options.address.not_found(&options.connection, only).await),
        ([first, others @ ..], _) => {
            let error = options.address.not_found(&options.connection, first).await;
            Err(error.context(format!("{} of {} keys are missing", others.len() + 1, all_names.len())))
        }
        ([], Some(names)) if !output.is_json() => Err(failure_of(
            Kind::SeveralValues,
            format!("{} has siblings, which are printed on a line each", names.shown()),
            format!("`rondel kv set {} VALUE` replaces them", options.address.words(names)),
        )),
        ([], _) => Ok(()),
    }
}

impl Options {
    async fn read(&self, client: &Client, names: &ObjectNames) -> anyhow::Result<RpbGetResp> {
        let request = RpbGetReq {
            bucket: names.bucket.clone(),
            key: names.key.clone(),
            r#type: self.address.bucket_type(),
            r: self.r.map(QuorumArg::to_wire),
            pr: self.pr.map(QuorumArg::to_wire),
            timeout: self.connection.timeout_ms(),
            ..RpbGetReq::default()
        };
        client.call(&request).await.map_err(gave_up)
    }
}

/// An object in a list.
#[derive(Serialize)]
#[serde(transparent)]
struct KeyedObject<'a>(Object, #[serde(skip)] &'a [u8]);

impl Listed for KeyedObject<'_> {
    fn lines(&self, style: LineStyle, out: &mut dyn Write) -> io::Result<()> {
        let mut values = self.0.contents.iter().filter(|sibling| sibling.deleted != Some(true));
        values.try_for_each(|sibling| style.write(&[self.1, &sibling.value], out))
    }
}

/// Formats siblings as text, newest first.
fn siblings(contents: &[RpbContent]) -> String {
    let mut text = String::new();
    for (index, content) in contents.iter().enumerate() {
        let what = match content.deleted {
            Some(true) => "deleted".to_owned(),
            _ => {
                let content_type = content.content_type.as_deref().unwrap_or(b"no content type");
                format!("{}, {} bytes", String::from_utf8_lossy(content_type), content.value.len())
            }
        };
        text += &format!("--- {} of {}: {what}\n", index + 1, contents.len());

        let (shown, rest) = content.value.split_at(content.value.len().min(SIBLING_BYTES_MAX));
        text += &visible_lines(shown);
        if !shown.is_empty() && !shown.ends_with(b"\n") {
            text.push('\n');
        }
        if !rest.is_empty() {
            text += &format!("[{} more; `--format json` prints all]\n", counted(rest.len() as u64, "byte"));
        }
    }
    text
}

/// An object as it is shown.
#[derive(Serialize)]
pub(crate) struct Object {
    #[serde(flatten)]
    names: JsonNames,
    context: Option<String>,
    /// The fencing token of the value, in a consistent bucket.
    #[serde(skip_serializing_if = "Option::is_none")]
    token: Option<u64>,
    /// How many siblings are stored: more than are shown if some are equal.
    siblings: usize,
    values: Vec<Sibling>,
    #[serde(skip)]
    contents: Vec<RpbContent>,
}

#[derive(Serialize)]
struct Sibling {
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value_base64: Option<String>,
    /// The value again, if its content type is JSON.
    #[serde(skip_serializing_if = "Option::is_none")]
    value_json: Option<Box<RawValue>>,
    content_type: Option<Text>,
    /// Seconds since 1970.
    last_modified: Option<u32>,
    /// Milliseconds since 1970.
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_at_ms: Option<u64>,
    #[serde(skip_serializing_if = "Pairs::is_empty")]
    metadata: Pairs,
    /// The secondary index terms, by field.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    indexes: BTreeMap<String, Vec<Text>>,
    /// Marks a tombstone that is concurrent with the other siblings.
    #[serde(skip_serializing_if = "Option::is_none")]
    deleted: Option<bool>,
}

impl Object {
    pub(crate) fn new(names: &ObjectNames, answer: &RpbGetResp) -> Self {
        let contents = distinct(&answer.content);
        Self {
            names: names.told(),
            context: answer.vclock.as_ref().map(|bytes| BASE64.encode(bytes)),
            token: token_of(answer.vclock.as_ref()),
            siblings: answer.content.len(),
            values: contents.iter().map(Sibling::new).collect(),
            contents,
        }
    }
}

impl Sibling {
    fn new(content: &RpbContent) -> Self {
        let (value, value_base64) = text_or_base64(&content.value);
        let mut metadata = content.usermeta.clone();
        metadata.sort_by(|one, other| one.key.cmp(&other.key));
        // Show an entry without a value as empty.
        metadata.iter_mut().for_each(|pair| pair.value = Some(pair.value.take().unwrap_or_default()));
        let mut indexes = BTreeMap::<_, Vec<_>>::new();
        for pair in &content.indexes {
            let term = Text(pair.value.clone().unwrap_or_default());
            indexes.entry(visible_lines(&pair.key)).or_default().push(term);
        }
        Self {
            value,
            value_base64,
            value_json: json_value(content),
            content_type: content.content_type.clone().map(Text),
            last_modified: content.last_mod,
            expires_at_ms: content.expires_at_ms,
            metadata: Pairs(metadata),
            indexes,
            deleted: content.deleted.filter(|deleted| *deleted),
        }
    }
}

/// Returns the distinct siblings. A write that was retried after a lost response can leave duplicates.
pub(super) fn distinct(contents: &[RpbContent]) -> Vec<RpbContent> {
    let said = |content: &RpbContent| RpbContent {
        last_mod: None,
        last_mod_usecs: None,
        vtag: None,
        ..content.clone()
    };
    let mut kept: Vec<RpbContent> = Vec::new();
    for content in contents {
        if !kept.iter().any(|other| said(other) == said(content)) {
            kept.push(content.clone());
        }
    }
    kept
}

impl Report for Object {
    const IS_VERBATIM: bool = true;

    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        let Some(newest) = self.contents.first() else { return Ok(()) };
        if !io::stdout().is_terminal() {
            return out.write_all(&newest.value);
        }
        if newest.value.len() > SIBLING_BYTES_MAX
            && (newest.value.contains(&0) || str::from_utf8(&newest.value).is_err())
        {
            let size = counted(newest.value.len() as u64, "byte");
            return writeln!(out, "[{size} of binary data; use --output FILE or a pipe]");
        }

        let value = visible_lines(&newest.value);
        if value.ends_with('\n') { write!(out, "{value}") } else { writeln!(out, "{value}") }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use rondel_proto::riak::messages::RpbPair;
    use serde_json::json;

    fn object(values: &[&'static str]) -> Object {
        let content = values.iter().enumerate().map(|(index, value)| RpbContent {
            value: Bytes::from_static(value.as_bytes()),
            content_type: Some("text/plain".into()),
            vtag: Some(Bytes::from(index.to_string())),
            ..RpbContent::default()
        });
        let answer = RpbGetResp { content: content.collect(), vclock: Some("ctx".into()), unchanged: None };
        Object::new(&ObjectNames { bucket: "b".into(), key: "k".into() }, &answer)
    }

    #[test]
    fn siblings_are_set_apart_and_deletes_are_told_from_empty_values() {
        let mut contents = object(&["one\x1b", "two\n", ""]).contents;
        contents[2].deleted = Some(true);
        assert_eq!(
            siblings(&contents),
            "--- 1 of 3: text/plain, 4 bytes\none\\u{1b}\n--- 2 of 3: text/plain, 4 bytes\ntwo\n--- 3 of 3: deleted\n"
        );
    }

    #[test]
    fn a_large_sibling_is_cut_short() {
        let mut contents = object(&["large", "small"]).contents;
        contents[0].value = vec![0xff; SIBLING_BYTES_MAX + 900].into();

        let shown = visible_lines(&[0xff; SIBLING_BYTES_MAX]);
        let end = "[900 bytes more; `--format json` prints all]\n--- 2 of 2: text/plain, 5 bytes\nsmall\n";
        assert_eq!(siblings(&contents), format!("--- 1 of 2: text/plain, 4996 bytes\n{shown}\n{end}"));
    }

    #[test]
    fn equal_siblings_are_shown_once_and_counted() {
        let object = object(&["one", "one"]);
        assert_eq!((object.values.len(), object.siblings), (1, 2));
    }

    #[test]
    fn whatever_is_no_text_is_base64_in_json() {
        let odd = Bytes::from_static(b"\xff");
        let pair = |key: &'static str| RpbPair { key: key.into(), value: Some(odd.clone()) };
        let sibling = Sibling::new(&RpbContent {
            value: odd.clone(),
            content_type: Some(odd.clone()),
            usermeta: vec![pair("owner")],
            indexes: vec![pair("name_bin")],
            ..RpbContent::default()
        });
        let base64 = json!({ "base64": "/w==" });
        assert_eq!(
            serde_json::to_value(&sibling).unwrap(),
            json!({
                "value_base64": "/w==",
                "content_type": base64,
                "last_modified": null,
                "metadata": { "owner": base64 },
                "indexes": { "name_bin": [base64] },
            })
        );
    }
}
