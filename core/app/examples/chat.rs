//! A chat service: a room's members, on any node, see its recent history and new messages as they arrive.
//!
//! ```text
//! chat --data a --found 3 kitchen ann
//! chat --data b --port 7410 --join TOKEN kitchen bob
//! chat --data c --port 7420 --join TOKEN kitchen eve
//! ```

#![expect(clippy::print_stdout, reason = "it talks to its user")]

use rondel_app::prelude::*;
use std::collections::BTreeSet;
use tokio::io::{AsyncBufReadExt, BufReader};

/// Lines of history kept per room.
const HISTORY: usize = 100;

#[wire]
#[derive(PartialEq, Eq)]
struct Line {
    at_ms: u64,
    by: String,
    text: String,
}

#[wire]
#[derive(Default, Mergeable)]
struct Room {
    lines: Items<Latest<Line>>,
}

#[table("rooms")]
impl Room {
    #[update(1)]
    fn say(&mut self, by: String, text: String, ctx: &mut Ctx<Self>) -> Result<(), Refusal> {
        let mut line = Latest::default();
        line.set(Line { at_ms: ctx.unix_ms(), by, text }, ctx)?;
        self.lines.add(line, ctx)?;
        let mut lines = self.newest();
        lines.truncate(lines.len().saturating_sub(HISTORY));
        lines.into_iter().try_for_each(|(id, _)| self.lines.remove(id, ctx).map(drop))
    }

    /// Returns the room's history, oldest line first.
    #[read]
    fn newest(&self) -> Vec<(Id, Line)> {
        let mut lines: Vec<_> =
            self.lines.iter().filter_map(|(id, line)| Some((id, line.get()?.clone()))).collect();
        lines.sort_by_key(|(id, line)| (line.at_ms, *id));
        lines
    }
}

async fn serve(node: Running) -> Result<()> {
    let [room, name] = node.args() else {
        return Err("say which room, and who you are, as in `chat --data a kitchen ann`".into());
    };
    let rooms = node.table::<Room>();
    let mut news = rooms.newest(room).watch();
    let mut typed = BufReader::new(tokio::io::stdin()).lines();
    let mut shown = BTreeSet::new();
    loop {
        tokio::select! {
            () = node.stopping() => return Ok(()),
            Some(lines) = news.next() => {
                for (_, line) in lines.iter().filter(|(id, _)| !shown.contains(id)) {
                    println!("{}: {}", line.by, line.text);
                }
                shown = lines.into_iter().map(|(id, _)| id).collect();
            }
            line = typed.next_line() => match line? {
                Some(text) => {
                    if let Err(error) = rooms.say(room, name.clone(), text).await {
                        println!("not said: {error}");
                    }
                }
                None => return Ok(()),
            }
        }
    }
}

fn main() -> ExitCode {
    app().args(&["ROOM", "NAME"]).table::<Room>(Durable).run(serve)
}

#[cfg(test)]
mod tests {
    use super::*;
    use rondel_core::testing::{Shape, Sim, TestCluster};

    #[test]
    fn everybody_sees_every_line_though_each_node_fails() {
        let sim = Sim::new(1);
        let cluster = TestCluster::new(&sim, Shape::of(3), |node| node.table::<Room>(Durable));
        sim.run_until(async {
            cluster.form().await;
            for down in 0..3 {
                let reader = cluster.node((down + 1) % 3).await.table::<Room>();
                let mut news = reader.newest("kitchen").watch();
                cluster.kill(down);
                let rooms = cluster.node((down + 2) % 3).await.table::<Room>();
                rooms.say("kitchen", "ann".into(), format!("line {down}")).await.unwrap();
                while news.next().await.unwrap().len() <= down as usize {}
                cluster.start(down);
                cluster.settle().await.unwrap();
            }
            let lines = cluster.node(0).await.table::<Room>().newest("kitchen").await.unwrap();
            let texts: Vec<_> = lines.iter().map(|(_, line)| &*line.text).collect();
            assert_eq!(texts, ["line 0", "line 1", "line 2"]);
        });
    }

    #[test]
    fn a_room_keeps_its_newest_lines() {
        let sim = Sim::new(2);
        let cluster = TestCluster::new(&sim, Shape::of(1), |node| node.table::<Room>(Memory));
        sim.run_until(async {
            cluster.form().await;
            let rooms = cluster.node(0).await.table::<Room>();
            for number in 0..HISTORY + 3 {
                rooms.say("kitchen", "ann".into(), number.to_string()).await.unwrap();
            }
            let lines = rooms.newest("kitchen").await.unwrap();
            assert_eq!((lines.len(), &*lines[0].1.text), (HISTORY, "3"));
        });
    }
}
