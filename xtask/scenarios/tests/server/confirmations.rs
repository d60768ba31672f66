//! An admin route reports success only once its change has taken effect on all members.

use http_body_util::BodyExt as _;
use hyper::{Request, StatusCode, header::CONTENT_TYPE};
use rondel_admin::serve::simulated_router;
use rondel_core::testing::{Shape, Sim, TestCluster};
use rondel_dt::DtVnode;
use rondel_kv::{Client, Config, KvVnode, PropsChange, VnodeConfig};
use rondel_server::{Guard, NodeServices};
use serde_json::{Value, json};
use std::{sync::Arc, time::Duration};
use tower_service::Service as _;

#[test]
fn a_switch_fails_for_a_member_that_lags_or_is_down() {
    let sim = Sim::new(1);
    let cluster = TestCluster::new(&sim, Shape::of(3), |node| {
        node.service::<KvVnode>(VnodeConfig::default()).service::<DtVnode>(())
    });
    sim.run_until(Box::pin(async {
        cluster.form().await;
        sim.sleep(Duration::from_secs(10)).await;
        let node = cluster.node(0).await;
        let client = Client::new(&node, Config::default());
        client.buckets().create_type(b"t", &PropsChange::default()).await.unwrap();
        client.buckets().activate_type(b"t").await.unwrap();

        let router = simulated_router(Arc::new(NodeServices::new(&node, client, Guard::open(node.env()))));
        let switch = async |allow_mult: bool| {
            let body = json!({ "name": "t", "props": { "allow_mult": allow_mult } }).to_string();
            let request = Request::post("/v1/bucket-types/update").header(CONTENT_TYPE, "application/json");
            let Ok(response) = router.clone().call(request.body(body).unwrap()).await;
            response
        };

        let applied = switch(false).await;
        assert_eq!((applied.status(), applied.headers().get("rondel-warning")), (StatusCode::OK, None));

        cluster.control().disk(2).set_sync_delay(Duration::from_mins(5));
        // A repetition alters nothing, and must not pass for a success either.
        for _ in 0..2 {
            let lagging = switch(true).await;
            assert_eq!(lagging.status(), StatusCode::GATEWAY_TIMEOUT);
            let body = lagging.into_body().collect().await.unwrap().to_bytes();
            assert!(String::from_utf8_lossy(&body).contains("have not applied it: node-2"), "{body:?}");
        }

        cluster.kill(2);
        sim.sleep(Duration::from_secs(30)).await;
        let began = node.env().now();
        let down = switch(false).await;
        assert!(node.env().now() - began < Duration::from_secs(5), "the route has waited for the member");
        assert_eq!(down.status(), StatusCode::GATEWAY_TIMEOUT);
        let body: Value =
            serde_json::from_slice(&down.into_body().collect().await.unwrap().to_bytes()).unwrap();
        assert_eq!((&body["error"]["down"], &body["error"]["lagging"]), (&json!(["node-2"]), &json!([])));

        let other = Client::new(&cluster.node(1).await, Config::default());
        assert_eq!(other.props(b"t").unwrap().to_json()["allow_mult"], false);
    }));
}
