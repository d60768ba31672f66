//! Text and JSON output of `rondel feed`.

use crate::{
    commands::{
        dt::{ValueReport, value_json},
        kv::{JsonNames, ObjectNames, ObjectReport},
    },
    output::{Report, Table, one_line, visible},
};
use bytes::Bytes;
use rondel_client::{Change, FeedStatus};
use rondel_import::text_or_base64;
use serde::{Serialize, Serializer};
use serde_json::json;
use std::io::{self, Write};

/// A change. Its JSON extends that of `rondel kv get` or `rondel dt get`.
#[derive(Serialize)]
pub(super) struct ChangeLine<'a> {
    #[serde(flatten)]
    state: KeyState,
    deleted: bool,
    version: &'a str,
    #[serde(skip)]
    change: &'a Change,
}

#[derive(Serialize)]
#[serde(untagged)]
enum KeyState {
    Object(ObjectReport),
    Crdt(ValueReport),
    Deleted(JsonNames),
}

impl<'a> ChangeLine<'a> {
    pub(super) fn new(bucket: &Bytes, change: &'a Change) -> Self {
        let names = ObjectNames { bucket: bucket.clone(), key: change.key().clone() };
        let state = match (&change.message().object, &change.message().crdt) {
            (Some(object), _) => KeyState::Object(ObjectReport::new(&names, object)),
            (_, Some(crdt)) => KeyState::Crdt(ValueReport::read(&names, crdt.clone())),
            (None, None) => KeyState::Deleted(names.told()),
        };
        Self { state, deleted: change.is_deleted(), version: change.version(), change }
    }
}

impl Report for ChangeLine<'_> {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        write!(out, "{}\t{}", if self.deleted { "delete" } else { "put" }, visible(self.change.key()))?;
        for value in self.change.object().into_iter().flat_map(|object| object.values) {
            write!(out, "\t{}", visible(&value.bytes))?;
        }
        if let Some(value) = self.change.message().crdt.clone().and_then(value_json) {
            write!(out, "\t{value}")?;
        }
        writeln!(out)
    }
}

/// The result of a command that changes a feed.
#[derive(Serialize)]
#[serde(untagged)]
pub(super) enum Outcome {
    Create { name: String, created: bool },
    Delete { name: String, deleted: bool },
    Skip { name: String, skipped: bool },
}

impl Report for Outcome {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        match self {
            Self::Create { name, created: true } => writeln!(out, "created the feed `{name}`"),
            Self::Create { name, .. } => {
                writeln!(out, "the feed `{name}` already exists with this definition")
            }
            Self::Delete { name, .. } => writeln!(out, "deleted the feed `{name}`"),
            Self::Skip { name, skipped: true } => {
                writeln!(out, "skipped the key's change in the feed `{name}`")
            }
            Self::Skip { name, .. } => writeln!(out, "the key has no pending change in the feed `{name}`"),
        }
    }
}

/// A feed's definition, state and backlog.
pub(super) struct Description(pub(super) FeedStatus);

impl Description {
    fn bucket(&self) -> String {
        format!("{}/{}", visible(self.0.definition.r#type()), visible(&self.0.definition.bucket))
    }

    fn origin(&self) -> &'static str {
        if self.0.definition.from_now { "now" } else { "start" }
    }

    fn consumer(&self) -> String {
        match (&self.0.definition.webhook, &self.0.definition.hook) {
            (Some(webhook), _) => format!("webhook {webhook}"),
            (_, Some(hook)) => format!("hook {hook}"),
            (None, None) => "client".into(),
        }
    }
}

impl Serialize for Description {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Self(feed) = self;
        let definition = &feed.definition;
        let mut json = json!({
            "name": feed.name,
            "from": self.origin(),
            "retention_s": definition.retention_s,
            "webhook": definition.webhook,
            "hook": definition.hook,
            "owner": feed.owner,
            "state": feed.state,
            "pending": feed.pending,
            "oldest_s": feed.oldest_s,
            "last_error": feed.last_error,
        });

        for (field, name) in
            [("type", definition.r#type()), ("bucket", &definition.bucket), ("prefix", &definition.prefix)]
        {
            match text_or_base64(name) {
                (Some(text), _) => json[field] = text.into(),
                (None, base64) => json[format!("{field}_base64")] = base64.into(),
            }
        }
        json.serialize(serializer)
    }
}

impl Report for Description {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        let Self(feed) = self;
        let rows = [
            ("name", feed.name.clone()),
            ("bucket", self.bucket()),
            ("prefix", visible(&feed.definition.prefix)),
            ("from", self.origin().into()),
            ("retention", duration(feed.definition.retention_s())),
            ("consumer", self.consumer()),
            ("owner", feed.owner().into()),
            ("state", feed.state.clone()),
            ("pending", feed.pending.to_string()),
            ("oldest", duration(feed.oldest_s)),
            ("last error", feed.last_error().into()),
        ];

        let mut rows = rows.iter().filter(|(_, value)| !value.is_empty());
        rows.try_for_each(|(label, value)| writeln!(out, "{label:<12}{}", one_line(value)))
    }
}

/// The feeds of the user.
#[derive(Serialize)]
pub(super) struct Listing {
    pub(super) feeds: Vec<Description>,
}

impl Report for Listing {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        if self.feeds.is_empty() {
            return writeln!(out, "no feeds; `rondel feed create` creates one");
        }

        let mut table = Table::new(["NAME", "BUCKET", "CONSUMER", "OWNER", "STATE", "PENDING", "OLDEST"]);
        for description @ Description(feed) in &self.feeds {
            let is_failing = feed.state == "active" && feed.last_error.is_some();
            table.row([
                feed.name.clone(),
                description.bucket(),
                description.consumer(),
                feed.owner.clone().unwrap_or_else(|| "-".into()),
                if is_failing { "active, failing".into() } else { feed.state.clone() },
                feed.pending.to_string(),
                duration(feed.oldest_s),
            ]);
        }
        table.write(out)
    }
}

/// Formats seconds exactly, as in `1d12h`.
fn duration(seconds: u64) -> String {
    time::Duration::seconds(i64::try_from(seconds).unwrap_or(i64::MAX)).to_string()
}
