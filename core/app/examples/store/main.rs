//! A replicated store with one redb file for each vnode. Type `put KEY TEXT`, `get KEY` or `delete KEY`.

#![expect(clippy::print_stdout, reason = "it answers on its output")]

mod store;

use rondel_app::prelude::*;
use store::{Store, StoreCalls as _};
use tokio::io::{AsyncBufReadExt, BufReader, stdin};

async fn answer(store: &Service<Store>, line: &str) -> Result<String> {
    match line.splitn(3, ' ').collect::<Vec<_>>()[..] {
        ["get", key] => return Ok(store.get(key).await?.unwrap_or_else(|| "(none)".into())),
        ["put", key, text] => store.put(key, Some(text.into())).await?,
        ["delete", key] => store.put(key, None).await?,
        _ => return Err("type `put KEY TEXT`, `get KEY` or `delete KEY`".into()),
    }
    Ok("ok".into())
}

async fn serve(node: Running) -> Result<()> {
    let store = node.service::<Store>();
    let mut lines = BufReader::new(stdin()).lines();
    loop {
        let line = tokio::select! {
            line = lines.next_line() => line?,
            () = node.stopping() => None,
        };
        let Some(line) = line else {
            // Standard input is closed. The node keeps serving the cluster.
            node.stopping().await;
            return Ok(());
        };
        println!("{}", answer(&store, &line).await.unwrap_or_else(|error| format!("error: {error}")));
    }
}

fn main() -> ExitCode {
    app().args(&[]).service::<Store>(()).run(serve)
}
