//! A replicated word counter that survives the loss of a node. It prints a total for each word that it reads.

#![expect(clippy::print_stdout, reason = "it answers on its output")]

use rondel_app::prelude::*;
use tokio::io::{AsyncBufReadExt, BufReader};

#[wire]
#[derive(Default, Mergeable)]
struct Count {
    total: Counter,
}

#[table("count")]
impl Count {
    #[update(1)]
    fn add(&mut self, amount: u64, ctx: &mut Ctx<Self>) -> Result<u64, Refusal> {
        self.total.add(amount, ctx)
    }

    #[read]
    fn total(&self) -> u64 {
        self.total.get()
    }
}

/// Counts each word on standard input, and prints its cluster-wide total.
async fn serve(node: Running) -> Result<()> {
    let counts = node.table::<Count>();
    let mut lines = BufReader::new(tokio::io::stdin()).lines();
    loop {
        let line = tokio::select! {
            line = lines.next_line() => line?,
            () = node.stopping() => None,
        };
        let Some(word) = line else {
            // Standard input is closed. The node keeps serving the cluster.
            node.stopping().await;
            return Ok(());
        };
        let total = async {
            counts.add(&word, 1).await?;
            counts.total(&word).await
        };
        match total.await {
            Ok(total) => println!("{word}: {total}"),
            Err(error) => println!("{word}: {error}"),
        }
    }
}

fn main() -> ExitCode {
    app().args(&[]).table::<Count>(Durable).run(serve)
}
