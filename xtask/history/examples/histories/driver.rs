//! Makes the calls that arrive on standard input with the Rust client. `xtask/netns/histories/drivers.py` describes the
//! protocol.

use anyhow::Context;
use futures_util::{StreamExt, stream::FuturesUnordered};
use rondel_client::{Client, Value};
use serde::Deserialize;
use serde_json::{Value as Json, json};
use std::{collections::BTreeMap, time::UNIX_EPOCH};
use tokio::io::{AsyncBufReadExt, BufReader, stdin};

const BUCKET: &str = "histories";

#[derive(Deserialize)]
struct Command {
    id: u64,
    route: String,
    store: String,
    key: String,
    operation: Operation,
    argument: i64,
}

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum Operation {
    Get,
    Put,
    Delete,
    Add,
}

/// Serves commands until the input ends. `routes` has the addresses of each route.
pub(crate) fn run(routes: BTreeMap<String, Vec<String>>) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(serve(routes))
}

async fn serve(routes: BTreeMap<String, Vec<String>>) -> anyhow::Result<()> {
    let clients: BTreeMap<String, Client> =
        routes.into_iter().map(|(route, addresses)| (route, Client::new(addresses))).collect();
    let mut lines = BufReader::new(stdin()).lines();
    let mut running = FuturesUnordered::new();
    println!("ready");

    loop {
        tokio::select! {
            line = lines.next_line() => {
                let Some(line) = line? else { return Ok(()) };
                let command: Command = serde_json::from_str(&line)?;
                let client = clients.get(&command.route).context("the command has an unknown route")?;
                running.push(answer(client, command));
            }
            Some(answer) = running.next() => println!("{answer}"),
        }
    }
}

async fn answer(client: &Client, command: Command) -> Json {
    match call(client, &command).await {
        Ok(result) => json!({ "id": command.id, "result": result }),
        Err(error) => json!({ "id": command.id, "error": error.to_string() }),
    }
}

async fn call(client: &Client, command: &Command) -> anyhow::Result<Json> {
    let Command { store, key, argument, .. } = command;
    let bucket = client.typed_bucket(store.clone(), BUCKET);

    match command.operation {
        Operation::Get => {
            let Some(object) = bucket.get(key).await? else { return Ok(Json::Null) };
            let value: Json = serde_json::from_slice(&object.value().bytes)?;
            let expiry = object.value().expires_at.map(|at| at.duration_since(UNIX_EPOCH)).transpose()?;
            Ok(json!({ "value": value, "expires_at": expiry.map(|expiry| expiry.as_secs()) }))
        }
        Operation::Put => {
            bucket.set(key, Value::new("application/json", argument.to_string())).await?;
            Ok(Json::Null)
        }
        Operation::Delete => {
            bucket.delete(key).await?;
            Ok(Json::Null)
        }
        Operation::Add => {
            let sum = bucket.add_with_key(key, *argument, format!("{key}-{argument}")).await?;
            Ok(json!(sum))
        }
    }
}
