//! Auctions for WebSocket clients. A client connects to `ws://ADDRESS/LOT/NAME` on any node, sends bids in
//! cents, and sees the best bid change. Start a node with `auction --data a 127.0.0.1:8000`.

use rondel_app::axum::extract::ws::{Message, WebSocket, WebSocketUpgrade};
use rondel_app::axum::{Router, extract::Path, extract::State, response::Response, routing::get};
use rondel_app::prelude::*;
use std::time::Duration;

#[wire]
#[derive(Default)]
struct Auction {
    best: Option<(String, u64)>,
    is_closed: bool,
}

#[entity("auctions")]
impl Auction {
    #[call(1)]
    fn bid(&mut self, by: String, cents: u64, cx: &mut Turn<Self>) -> Result<(), String> {
        if self.is_closed || self.best.as_ref().is_some_and(|(_, best)| *best >= cents) {
            return Err(format!("refused: {}", self.status()));
        }
        self.best = Some((by, cents));
        cx.wake_in(Duration::from_secs(30));
        Ok(())
    }

    #[wake]
    fn close(&mut self) {
        self.is_closed = true;
    }

    #[read]
    fn status(&self) -> String {
        match &self.best {
            Some((by, cents)) if self.is_closed => format!("sold to {by} for {cents}"),
            Some((by, cents)) => format!("{by} leads with {cents}"),
            None => "no bids".into(),
        }
    }
}

async fn place_bid(node: &Cluster, lot: &str, name: &str, text: &str) -> Result {
    Ok(node.entities::<Auction>().bid(lot, name.into(), text.trim().parse()?).await??)
}

async fn attend(node: Running, (lot, name): (String, String), mut socket: WebSocket) {
    let mut news = node.entities::<Auction>().status(&lot).watch();
    loop {
        let line = tokio::select! {
            Some(status) = news.next() => status,
            message = socket.recv() => {
                let Some(Ok(message)) = message else { return };
                let Message::Text(text) = message else { continue };
                let Err(error) = place_bid(&node, &lot, &name, &text).await else { continue };
                error.to_string()
            }
        };
        if socket.send(line.into()).await.is_err() {
            return;
        }
    }
}

async fn connect(node: State<Running>, path: Path<(String, String)>, ws: WebSocketUpgrade) -> Response {
    ws.on_upgrade(|socket| attend(node.0, path.0, socket))
}

fn main() -> ExitCode {
    app().args(&["ADDRESS"]).entity::<Auction>().run(async |node| {
        let routes = Router::new().route("/{lot}/{name}", get(connect)).with_state(node.clone());
        node.serve_http(&node.args()[0], routes).await
    })
}
