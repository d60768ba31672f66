//! Game leaderboards: CRDTs embedded in the entries of an application's table.
//!
//! ```text
//! cargo run -p rondel-dt --example leaderboard -- DIRECTORY
//! ```
//!
//! Each game has one entry, with a counter per player and the set of rounds played. Concurrent rounds all count, on
//! whichever nodes they are reported. A round reported twice counts once, because the replica checks its name and then
//! records name and points in one change. (Two replicas that receive it concurrently both count it.) An external client
//! could not do this atomically, which is the reason for a custom table.

use rondel_core::{
    Cluster,
    env::Env,
    message,
    node::NodeConfig,
    proto::{Msg, id::Actor},
    table::{Entry, Keyed, Read, Update},
    vnode::{BoxError, Ctx, Refusal, Registry, Storage},
    wire,
};
use rondel_dt::{Change, Facts, Field, Kind, MapChange, Value};
use std::{cmp::Reverse, collections::BTreeMap, io::Write};

/// A game.
#[wire]
#[derive(Default)]
struct Game {
    played: Facts,
}

impl Game {
    /// The game's map: `rounds` is a set, and `points` is a map of counters.
    fn fields(&self) -> BTreeMap<Field, Value> {
        match self.played.value(Kind::Map) {
            Some(Value::Map(fields)) => fields,
            _ => BTreeMap::new(),
        }
    }

    fn has(&self, round: &str) -> bool {
        let rounds = self.fields().remove(&Field::new("rounds", Kind::Set));
        matches!(rounds, Some(Value::Set(rounds)) if rounds.contains(round.as_bytes()))
    }
}

impl Entry for Game {
    const NAME: &'static str = "games";

    fn merge(&mut self, other: Self) {
        self.played.merge(other.played);
    }

    fn issued(&self, actor: Actor) -> u64 {
        self.played.issued(actor)
    }

    fn messages(on: &mut Registry<Keyed<Self>>) {
        on.on::<Round>();
    }
}

/// Records a finished round. The reply is false if the round was already counted.
#[message(id = 1, reply = bool, write)]
struct Round {
    name: String,
    points: Vec<(String, u32)>,
}

impl Update<Game> for Round {
    fn update(round: &Msg<Self>, game: &mut Game, ctx: &mut Ctx<'_, Game>) -> Result<bool, Refusal> {
        let Self { name, points } = round.to_owned();
        if game.has(&name) {
            return Ok(false);
        }
        let count = |change: MapChange, (player, points): (String, u32)| change.count(player, points.into());
        let points = points.into_iter().fold(MapChange::new(), count);
        let change = MapChange::new().add("rounds", [name]).within("points", points);
        game.played.change(&Change::Map(change), None, ctx)?;
        Ok(true)
    }
}

/// Reads the given number of top players.
struct Best(usize);

impl Read<Game> for Best {
    type Reply = Vec<(String, i128)>;

    fn read(self, game: &Game) -> Self::Reply {
        let Some(Value::Map(points)) = game.fields().remove(&Field::new("points", Kind::Map)) else {
            return Vec::new();
        };
        let player = |(field, value): (Field, Value)| match value {
            Value::Counter(points) => Some((String::from_utf8_lossy(&field.name).into_owned(), points)),
            _ => None,
        };
        let mut players: Vec<_> = points.into_iter().filter_map(player).collect();
        players.sort_by_key(|(_, points)| Reverse(*points));
        players.truncate(self.0);
        players
    }
}

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let directory = std::env::args().nth(1).ok_or("say in which directory the data is to be")?;
    let config = NodeConfig::new(directory, "first");
    let cluster = Cluster::builder(Env::production(), config).table::<Game>(Storage::Durable).start().await?;
    cluster.serving().await?;
    let games = cluster.table::<Game>();
    let mut out = std::io::stdout();
    for (name, ada, bob) in [("one", 30, 10), ("two", 5, 40), ("two", 5, 40)] {
        let points = vec![("ada".to_owned(), ada), ("bob".to_owned(), bob)];
        let counts = games.update("chess", Round { name: name.to_owned(), points }).await?;
        writeln!(out, "round {name} {}", if counts { "counts" } else { "was counted before" })?;
    }
    for (player, points) in games.get("chess", Best(3)).await? {
        writeln!(out, "{player} {points}")?;
    }
    cluster.shutdown().await;
    Ok(())
}
