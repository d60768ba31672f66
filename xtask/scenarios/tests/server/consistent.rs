//! Strongly consistent buckets in key queries, totals and quotas.

use crate::server::{connect, guard_of, keys_of, listen};
use rondel_access::{Access, Limited, Quota, Target};
use rondel_core::testing::{Shape, Sim, TestCluster};
use rondel_dt::DtVnode;
use rondel_kv::{Bucket, Client, Config, ConsistentObject, KvVnode, PropsChange, VnodeConfig};
use rondel_proto::riak::messages::{RpbContent, RpbDelReq, RpbPutReq};
use rondel_server::{
    Guard, Principal,
    pbc::{KvService, PbLimits, PbService as _},
    usage::Usage,
};
use std::time::Duration;

/// Long enough for every node to count its rows, and for the quotas to be polled.
const COUNTED_WITHIN: Duration = Duration::from_secs(130);

#[test]
fn consistent_keys_are_listed_and_count_towards_quotas() {
    let sim = Sim::new(30);
    let cluster = TestCluster::new(&sim, Shape::of(3), |node| {
        let node = node.service::<KvVnode>(VnodeConfig::default()).service::<DtVnode>(());
        rondel_access::counting(node.register::<ConsistentObject>())
    });
    sim.run_until(async {
        cluster.form().await;
        let node = cluster.node(0).await;
        let env = node.env();
        let access = Access::new(&node, false);
        let kv = Client::new(&node, Config::default());
        let guard = guard_of(&node, &access);
        let (pb, who) = (KvService::new(&node, kv.clone(), guard), Principal::default());
        let consistent = PropsChange::from_json(&serde_json::json!({ "consistent": true })).unwrap();
        kv.create_type(b"locks", &consistent).await.unwrap();
        kv.activate_type(b"locks").await.unwrap();
        let put = async |key: &'static str| {
            let content = RpbContent { value: vec![b'x'; 1000].into(), ..RpbContent::default() };
            let (r#type, key) = (Some("locks".into()), Some(key.into()));
            let put = RpbPutReq { r#type, bucket: "carts".into(), key, content, ..RpbPutReq::default() };
            pb.put(&who, put).await.map(drop).map_err(|error| error.to_string())
        };
        for key in ["a", "b", "c"] {
            put(key).await.unwrap();
        }

        listen(&node, Guard::open(env), PbLimits::default());
        assert_eq!(keys_of(&mut connect(cluster.control(), 0).unwrap(), "locks", 2).await, ["a", "b", "c"]);
        env.sleep(COUNTED_WITHIN).await;
        let carts = Bucket::typed("locks", "carts").unwrap();
        let totals = Usage::new(&node, kv.clone()).of_all_buckets().await.unwrap();
        assert!(
            matches!(&totals[..], [(bucket, total)] if *bucket == carts && total.items == 3),
            "{totals:?}"
        );

        let limited = Limited::On(Target::Bucket(carts));
        for (quota, cause) in [
            (Quota { bytes: Some(3000), ..Quota::default() }, "of 3000 bytes"),
            (Quota { objects: Some(3), ..Quota::default() }, "3 of 3 objects"),
        ] {
            access.set_quota(&limited, quota).await.unwrap();
            env.sleep(COUNTED_WITHIN).await;
            let refusal = put("d").await.unwrap_err();
            assert!(refusal.contains(cause), "{refusal}");
        }

        // A delete is admitted, and its tombstone does not count.
        let r#type = Some("locks".into());
        let delete = RpbDelReq { r#type, bucket: "carts".into(), key: "a".into(), ..RpbDelReq::default() };
        pb.delete(&who, delete).await.unwrap();
        env.sleep(COUNTED_WITHIN).await;
        put("d").await.unwrap();
    });
}
