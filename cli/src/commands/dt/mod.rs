//! `rondel dt`: reads and updates CRDTs over Riak's Protocol Buffers API.
//!
//! Updates such as increments are not idempotent. Each is therefore sent only once, to a server that has just
//! responded.

mod fields;
mod handle;
mod shown;

pub(super) use shown::{ValueReport, value_json};

use super::{
    kv::{
        Connection, ListOptions, ObjectArgs, context_from, delete_crdt, list_in_type, name, removal_context,
    },
    standard_types,
};
use crate::{help::ENCODING_OPTIONS, lines::LineArgs, output::Output, rt};
use bytes::Bytes;
use clap::{Args, Subcommand};
use fields::{FieldChange, FieldPath};
use handle::{CrdtHandle, standard_type};
use rondel_proto::riak::messages::*;
use std::ffi::OsString;

/// What to do with data types.
#[derive(Subcommand, Debug)]
pub(crate) enum Command {
    /// A counter that can be incremented and decremented
    #[command(subcommand)]
    Counter(Counter),
    /// A set
    #[command(subcommand)]
    Set(Set),
    /// A grow-only set
    #[command(subcommand)]
    Gset(GrowOnlyCommand),
    /// Named fields: counters, sets, registers, flags and maps
    #[command(subcommand)]
    Map(Map),
    /// A HyperLogLog: an estimate of the number of distinct elements
    #[command(subcommand)]
    Hll(GrowOnlyCommand),
}

/// What to do with a counter.
#[derive(Subcommand, Debug)]
pub(crate) enum Counter {
    /// Show the value
    Get(Target),
    /// Increment, or decrement with a negative amount
    Add {
        #[command(flatten)]
        target: Target,
        /// The amount to add
        #[arg(default_value_t = 1, allow_negative_numbers = true)]
        amount: i64,
    },
    #[command(flatten)]
    Keys(KeyCommand),
}

/// What to do with a set.
#[derive(Subcommand, Debug)]
pub(crate) enum Set {
    /// Show the elements, one per line
    Get {
        #[command(flatten)]
        reading: ReadArgs,
        #[command(flatten)]
        lines: LineArgs,
    },
    /// Add elements
    Add(Elements),
    /// Remove elements; a concurrent add wins
    Remove {
        #[command(flatten)]
        elements: Elements,
        #[command(flatten)]
        read: Read,
    },
    #[command(flatten)]
    Keys(KeyCommand),
}

/// What to do with what only grows.
#[derive(Subcommand, Debug)]
pub(crate) enum GrowOnlyCommand {
    /// Show the value
    Get {
        #[command(flatten)]
        target: Target,
        #[command(flatten)]
        lines: LineArgs,
    },
    /// Add elements
    Add(Elements),
    #[command(flatten)]
    Keys(KeyCommand),
}

/// What to do with a map.
#[derive(Subcommand, Debug)]
pub(crate) enum Map {
    /// Show the fields
    Get(ReadArgs),
    /// Update fields atomically
    Update {
        #[command(flatten)]
        target: Target,
        /// name_register=TEXT, visits_counter=+1, vip_flag=on, tags_set=+ELEMENT or -ELEMENT; in a nested map:
        /// address_map.city_register=TEXT
        #[arg(required = true, value_name = "FIELD=CHANGE")]
        changes: Vec<FieldChange>,
        #[command(flatten)]
        read: Read,
    },
    /// Remove fields; a concurrent update wins
    Remove {
        #[command(flatten)]
        target: Target,
        /// Field names with their type suffix, such as name_register
        #[arg(required = true, value_name = "FIELD")]
        fields: Vec<FieldPath>,
        #[command(flatten)]
        read: Read,
    },
    #[command(flatten)]
    Keys(KeyCommand),
}

/// What to do with the keys of any data type.
#[derive(Subcommand, Debug)]
pub(crate) enum KeyCommand {
    /// List the keys of a bucket, or the buckets
    #[command(visible_alias = "ls", mut_arg("bucket_type", |flag| flag.help(TYPE_HELP)))]
    List(ListOptions),
    /// Delete a key with its whole value
    #[command(visible_alias = "del")]
    Delete(Target),
}

const TYPE_HELP: &str =
    "The bucket type [default: counters, sets, gsets, maps or hlls, which the first update creates]";

/// Flags that name a value.
#[derive(Args, Debug)]
pub(crate) struct Target {
    #[command(flatten)]
    object: ObjectArgs,
    #[arg(long = "type", value_name = "TYPE", help = TYPE_HELP)]
    bucket_type: Option<String>,
    #[command(flatten)]
    connection: Connection,
}

/// A value of which something can be removed.
#[derive(Args, Debug)]
pub(crate) struct ReadArgs {
    #[command(flatten)]
    target: Target,
    /// Print only the causal context, for a later removal with --context
    #[arg(long)]
    context: bool,
}

/// What was read before something is removed.
#[derive(Args, Debug)]
pub(crate) struct Read {
    /// The causal context from `get --context`: remove only what that read saw [default: the current state]
    #[arg(long, value_name = "BASE64")]
    context: Option<String>,
}

/// A value, and elements of it.
#[derive(Args, Debug)]
pub(crate) struct Elements {
    #[command(flatten)]
    target: Target,
    /// The elements
    #[arg(required = true, value_name = "ELEMENT")]
    elements: Vec<OsString>,
    /// The elements are in Base64, for binary elements
    #[arg(long, help_heading = ENCODING_OPTIONS)]
    elements_base64: bool,
}

impl Elements {
    fn bytes(&self) -> anyhow::Result<Vec<Bytes>> {
        self.elements.iter().map(|element| name(element, self.elements_base64)).collect()
    }
}

/// Runs the command.
pub(crate) fn run(command: Command, output: Output) -> anyhow::Result<()> {
    let gset = |adds| DtOp { gset_op: Some(GSetOp { adds }), ..DtOp::default() };
    let hll = |adds| DtOp { hll_op: Some(HllOp { adds }), ..DtOp::default() };
    rt::single_threaded()?.block_on(async {
        match command {
            Command::Counter(command) => Box::pin(counter(command, output)).await,
            Command::Set(command) => Box::pin(set(command, output)).await,
            Command::Gset(command) => Box::pin(growing(DataType::Gset, command, gset, output)).await,
            Command::Hll(command) => Box::pin(growing(DataType::Hll, command, hll, output)).await,
            Command::Map(command) => Box::pin(map(command, output)).await,
        }
    })
}

async fn keys(data_type: DataType, command: KeyCommand, output: Output) -> anyhow::Result<()> {
    match command {
        KeyCommand::List(options) => list_in_type(options, standard_type(data_type), output).await,
        KeyCommand::Delete(target) => {
            let value = CrdtHandle::new(&target, data_type, output)?;
            // The read refuses a type that holds something else.
            value.read_if_there().await?;
            if standard_types::is_missing(&value.client, &value.bucket_type).await {
                return Err(value.not_found().await);
            }

            let bucket_type = value.bucket_type;
            delete_crdt(target.object, bucket_type, target.connection, output).await
        }
    }
}

async fn counter(command: Counter, output: Output) -> anyhow::Result<()> {
    let shown = match command {
        Counter::Keys(command) => return keys(DataType::Counter, command, output).await,
        Counter::Get(target) => CrdtHandle::new(&target, DataType::Counter, output)?.get().await?,
        Counter::Add { target, amount } => {
            let counter_op = Some(CounterOp { increment: Some(amount) });
            CrdtHandle::new(&target, DataType::Counter, output)?
                .update(DtOp { counter_op, ..DtOp::default() }, None)
                .await?
        }
    };

    if shown.is_saturated() {
        output.warn("this is the limit of 64 bits, and the counter's sum may lie beyond it");
    }
    Ok(output.report(&shown)?)
}

async fn set(command: Set, output: Output) -> anyhow::Result<()> {
    let change = |adds, removes| DtOp { set_op: Some(SetOp { adds, removes }), ..DtOp::default() };
    let shown = match command {
        Set::Keys(command) => return keys(DataType::Set, command, output).await,
        Set::Get { reading, lines } => reading.run(DataType::Set, output).await?.in_style(lines.of_values()),
        Set::Add(added) => {
            CrdtHandle::new(&added.target, DataType::Set, output)?
                .update(change(added.bytes()?, vec![]), None)
                .await?
        }
        Set::Remove { elements: removed, read } => {
            let set = CrdtHandle::new(&removed.target, DataType::Set, output)?;
            let elements = removed.bytes()?;
            let context = match read.context()? {
                Some(context) => Some(context),
                None => {
                    let read = set.read().await?;
                    let held = read.value.unwrap_or_default().set_value;
                    if let Some(missing) = elements.iter().find(|element| !held.contains(element)) {
                        return Err(set.lacks(missing));
                    }
                    read.context
                }
            };
            set.update(change(vec![], elements), context).await?
        }
    };
    Ok(output.report(&shown)?)
}

async fn growing(
    data_type: DataType,
    command: GrowOnlyCommand,
    change: impl Fn(Vec<Bytes>) -> DtOp,
    output: Output,
) -> anyhow::Result<()> {
    let shown = match command {
        GrowOnlyCommand::Keys(command) => return keys(data_type, command, output).await,
        GrowOnlyCommand::Get { target, lines } => {
            CrdtHandle::new(&target, data_type, output)?.get().await?.in_style(lines.of_values())
        }
        GrowOnlyCommand::Add(added) => {
            CrdtHandle::new(&added.target, data_type, output)?.update(change(added.bytes()?), None).await?
        }
    };
    Ok(output.report(&shown)?)
}

async fn map(command: Map, output: Output) -> anyhow::Result<()> {
    let shown = match command {
        Map::Keys(command) => return keys(DataType::Map, command, output).await,
        Map::Get(reading) => reading.run(DataType::Map, output).await?,
        Map::Update { target, changes, read } => {
            changes
                .iter()
                .filter_map(|change| change.warning.as_ref())
                .for_each(|warning| output.warn(warning));
            let map = CrdtHandle::new(&target, DataType::Map, output)?;
            let context = match &read.context {
                given if !changes.iter().any(FieldChange::removes) => context_from(given.as_ref())?,
                Some(_) => read.context()?,
                None => {
                    let read = map.read_if_there().await?;
                    let held = read.value.unwrap_or_default().map_value;
                    if let Some(missing) = changes.iter().find_map(|change| change.missing_element(&held)) {
                        return Err(map.lacks(missing));
                    }
                    read.context
                }
            };
            map.update(at_once(changes.into_iter().map(FieldChange::into_op)), context).await?
        }
        Map::Remove { target, fields, read } => {
            let map = CrdtHandle::new(&target, DataType::Map, output)?;
            let context = match read.context()? {
                Some(context) => Some(context),
                None => {
                    let read = map.read().await?;
                    let held = read.value.unwrap_or_default().map_value;
                    if let Some(missing) = fields.iter().find(|field| !field.is_in(&held)) {
                        return Err(map.lacks(missing.to_string().as_bytes()));
                    }
                    read.context
                }
            };
            map.update(at_once(fields.into_iter().map(FieldPath::into_removal)), context).await?
        }
    };
    Ok(output.report(&shown)?)
}

fn at_once(changes: impl Iterator<Item = MapOp>) -> DtOp {
    let map_op = changes.fold(MapOp::default(), |mut all, op| {
        all.removes.extend(op.removes);
        all.updates.extend(op.updates);
        all
    });
    DtOp { map_op: Some(map_op), ..DtOp::default() }
}

impl Read {
    fn context(&self) -> anyhow::Result<Option<Bytes>> {
        removal_context(self.context.as_ref())
    }
}

impl ReadArgs {
    async fn run(self, data_type: DataType, output: Output) -> anyhow::Result<ValueReport> {
        let shown = CrdtHandle::new(&self.target, data_type, output)?.get().await?;
        Ok(if self.context { shown.only_context() } else { shown })
    }
}
