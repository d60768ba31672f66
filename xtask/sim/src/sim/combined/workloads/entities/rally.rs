//! Two entities that fill their outboxes with sends to each other, and answer each of them.

use crate::sim::combined::site::{CheckResult, Site, eventually, failed, within};
use futures_util::future::join_all;
use rondel_core::{entity::Entity as _, prelude::*};
use std::time::Duration;

/// More than an outbox takes.
const BALLS: u64 = 80;
const BALL_BYTES: usize = 4 << 10;

#[wire]
#[derive(Default)]
pub(in crate::sim::combined) struct Player {
    served: u64,
    received: u64,
    returned: u64,
}

#[entity("players")]
impl Player {
    const IDLE: Duration = Duration::from_secs(3);

    #[call(1)]
    fn serve(&mut self, to: String, cx: &mut Turn<Self>) {
        let from = cx.key().to_owned();
        (0..BALLS).for_each(|_| cx.send::<Self>(&to).receive(from.clone(), vec![0; BALL_BYTES]));
        self.served += BALLS;
    }

    #[call(2)]
    fn receive(&mut self, from: String, ball: Vec<u8>, cx: &mut Turn<Self>) {
        self.received += 1;
        cx.send::<Self>(from).catch(ball);
    }

    #[call(3)]
    fn catch(&mut self, ball: Vec<u8>) {
        self.returned += u64::from(ball.len() == BALL_BYTES);
    }
}

/// The keys of one episode's players.
pub(super) struct Rally([String; 2]);

impl Rally {
    pub(super) fn new(site: &Site) -> Self {
        let id = site.run.entity_rng.lock().u64();
        Self(["east", "west"].map(|side| format!("{side}-{id:x}")))
    }

    /// Lets both serve at once. The states count the calls that have taken effect.
    pub(super) async fn serve(&self, site: &Site) {
        let serves = [[0, 1], [1, 0]].map(async |[from, to]| {
            let Some(node) = site.entry_node(None, &mut site.run.entity_rng.lock()) else { return };
            let call = node.cluster.entities::<Player>().serve(&self.0[from], self.0[to].clone());
            within(&site.run.control, super::PATIENCE, node.call(async { Ok(call.await?) })).await;
        });
        join_all(serves).await;
    }

    /// Waits until each ball has come back once.
    pub(super) async fn check(&self, site: &Site) -> CheckResult {
        if self.0.iter().any(|key| site.is_harmed(Player::NAME, key.as_bytes())) {
            return Ok(());
        }

        eventually(&site.run.control, async || {
            let states = site.first_node().await?.cluster.entities::<Player>().states();
            let east =
                states.get(&self.0[0]).await.map_err(failed("a read of a player"))?.unwrap_or_default();
            let west =
                states.get(&self.0[1]).await.map_err(failed("a read of a player"))?.unwrap_or_default();

            let is_over = [east.returned, west.received] == [east.served; 2]
                && [west.returned, east.received] == [west.served; 2];
            is_over.then_some(()).ok_or_else(|| format!("a rally does not end: {east:?} against {west:?}"))
        })
        .await
    }
}
