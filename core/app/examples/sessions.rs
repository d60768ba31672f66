//! A session store for web servers. Sessions are replicated in memory on three nodes, and expire after their last use.
//!
//! ```text
//! sessions --data a --found 3 127.0.0.1:8000
//! sessions --data b --port 7410 --join TOKEN 127.0.0.1:8001
//! sessions --data c --port 7420 --join TOKEN 127.0.0.1:8002
//! curl -X PUT --data 'ann' 127.0.0.1:8000/9f3a
//! curl 127.0.0.1:8000/9f3a
//! ```

use axum::{
    Router,
    extract::{Path, State},
    http::StatusCode,
    routing::get,
};
use rondel_app::prelude::*;

/// How long a session lasts after its last use.
const LASTS_MS: u64 = 5 * 60 * 1000;

/// A session's data and expiry time.
#[wire]
#[derive(Default, Mergeable)]
struct Session {
    held: Latest<(String, u64)>,
    /// When the session was ended, or 0. This overrides any extension by a replica that has missed the end.
    over_ms: Greatest<u64>,
}

#[table("sessions")]
impl Session {
    fn ends_ms(&self) -> Option<u64> {
        match *self.over_ms.get() {
            0 => self.held.get().map(|(_, ends_ms)| *ends_ms),
            over_ms => Some(over_ms),
        }
    }

    #[update(1)]
    fn begin(&mut self, data: String, ctx: &mut Ctx<Self>) -> Result<(), Refusal> {
        self.held.set((data, ctx.unix_ms() + LASTS_MS), ctx)
    }

    /// Extends the session and returns its data. A refused update stores nothing.
    #[update(2)]
    fn touch(&mut self, ctx: &mut Ctx<Self>) -> Result<String, Refusal> {
        let Some((data, _)) = self.held.get().cloned() else {
            return Err(Refusal::Because("no such session".into()));
        };
        self.begin(data.clone(), ctx)?;
        Ok(data)
    }

    #[update(3)]
    fn end(&mut self, ctx: &mut Ctx<Self>) -> Result<(), Refusal> {
        self.over_ms.put(ctx.unix_ms());
        Ok(())
    }

    #[read]
    fn data(&self) -> Option<String> {
        self.held.get().map(|(data, _)| data.clone())
    }
}

/// Prolongs a session, and returns its data.
///
/// `touch` runs on one replica, which may lack an acknowledged `begin` or `end`, so the answer comes from a quorum read.
/// `by_first_owner` would do too, but some requests would then fail just after that owner dies.
async fn visit(sessions: &Table<Session>, id: &str) -> Result<Option<String>, RequestError> {
    match sessions.touch(id).await {
        Ok(_) | Err(RequestError::Refused(_)) => sessions.data(id).await,
        Err(error) => Err(error),
    }
}

/// Maps a failed request to 503, so that the web server retries on this node or another.
fn failed(error: RequestError) -> (StatusCode, String) {
    (StatusCode::SERVICE_UNAVAILABLE, error.to_string())
}

async fn serve(node: Running) -> Result<()> {
    let [address] = node.args() else {
        return Err("name the address for HTTP, as in `sessions --data a 127.0.0.1:8000`".into());
    };
    let on_get = async |State(sessions): State<Table<Session>>, Path(id): Path<String>| {
        visit(&sessions, &id)
            .await
            .map_err(failed)?
            .ok_or((StatusCode::NOT_FOUND, "no such session".to_owned()))
    };
    let on_put = async |State(sessions): State<Table<Session>>, Path(id): Path<String>, data: String| {
        sessions.begin(id, data).await.map_err(failed)
    };
    let on_delete = async |State(sessions): State<Table<Session>>, Path(id): Path<String>| {
        sessions.end(id).await.map_err(failed)
    };
    let routes = Router::new().route("/{id}", get(on_get).put(on_put).delete(on_delete));
    node.serve_http(address, routes.with_state(node.table::<Session>())).await
}

fn main() -> ExitCode {
    app().args(&["ADDRESS"]).table::<Session>(Memory).run(serve)
}

#[cfg(test)]
mod tests {
    use super::*;
    use rondel_core::testing::{Shape, Sim, TestCluster};
    use std::time::Duration;

    #[test]
    fn a_session_is_found_through_another_node_as_soon_as_it_has_begun() {
        let sim = Sim::new(1);
        let cluster = TestCluster::new(&sim, Shape::of(3), |node| node.table::<Session>(Memory));
        sim.run_until(async {
            cluster.form().await;
            for number in 0..300 {
                let id = number.to_string();
                cluster.node(number % 3).await.table::<Session>().begin(&id, "ann".into()).await.unwrap();
                let sessions = cluster.node((number + 1) % 3).await.table::<Session>();
                assert_eq!(visit(&sessions, &id).await.unwrap().as_deref(), Some("ann"), "session {id}");
            }
        });
    }

    #[test]
    fn a_session_lasts_while_it_is_used_and_survives_the_loss_of_each_node() {
        let sim = Sim::new(1);
        let cluster = TestCluster::new(&sim, Shape::of(3), |node| node.table::<Session>(Memory));
        sim.run_until(async {
            cluster.form().await;
            cluster.node(0).await.table::<Session>().begin("id", "ann".into()).await.unwrap();
            for down in 0..3 {
                sim.sleep(Duration::from_millis(LASTS_MS - 60_000)).await;
                cluster.kill(down);
                let sessions = cluster.node((down + 1) % 3).await.table::<Session>();
                assert_eq!(sessions.touch("id").await.unwrap(), "ann");
                cluster.start(down);
                cluster.settle().await.unwrap();
            }
            let sessions = cluster.node(0).await.table::<Session>();
            sessions.begin("other", "bob".into()).await.unwrap();
            sessions.end("other").await.unwrap();
            sim.sleep(Duration::from_millis(1)).await;
            assert!(matches!(sessions.touch("other").await, Err(RequestError::Refused(_))));
            sim.sleep(Duration::from_millis(LASTS_MS)).await;
            assert!(matches!(sessions.touch("id").await, Err(RequestError::Refused(_))));
        });
    }
}
