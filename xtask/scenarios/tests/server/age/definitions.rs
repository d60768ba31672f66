//! Removed buckets, bucket types, users and search schemas free the cluster state.

use super::*;
use rondel_access::{Fingerprint, Issuer, Limited, Permission, Quota, Target};
use rondel_core::{consensus::PropertySet, node::ChangeError};
use rondel_search::Definitions;
use rondel_server::cleanup::{DeleteTypeError, delete_type};

const QUOTA: Quota = Quota { bytes: None, objects: Some(9), requests: None, bandwidth: None };

impl AgeingNode {
    /// Creates and removes a user with a quota, an access key and a revoked certificate.
    pub(super) async fn churn_user(&self, name: &str) {
        let access = &self.access;
        access.add(name, false, &rondel_access::Change::default()).await.unwrap();
        access.set_quota(&Limited::User(name.into()), QUOTA).await.unwrap();
        access.add_key(name, None).await.unwrap();

        let issuer = Issuer::Cluster(access.certificate_stamp(name).unwrap());
        access.revoke_certificate_of(issuer, name, &Fingerprint::of(b"own"), u64::MAX).await.unwrap();
        access.remove(name, false).await.unwrap();
    }

    pub(super) async fn churn_search(&self, name: &str) {
        let search = Definitions::new(&self.cluster);
        search.put_schema(name, &search.schema_xml("_auto").unwrap()).await.unwrap();
        search.create_index(name, Some(name), None).await.unwrap();
        assert!(search.delete_schema(name).await.unwrap_err().to_string().contains("uses the schema"));

        search.delete_index(name).await.unwrap();
        search.delete_schema(name).await.unwrap();
    }

    async fn store_set(&self, service: &'static str, name: &str, json: &str) -> Result<(), ChangeError> {
        self.cluster.properties_of(service).change(name, |_| Ok(Some(PropertySet::new(1, json.into())))).await
    }
}

#[test]
fn a_full_cluster_state_takes_revocations_and_a_nearly_full_one_takes_any_churn() {
    simulate(1, GRACE, async |_, cluster| {
        let node = cluster.node(0).await;
        node.store_set("test", "room", &"x".repeat(4_000)).await.unwrap();
        for bytes in [60_000, 2_000, 20] {
            let mut names = (0..).map(|number| format!("{bytes}-{number}"));
            while node.store_set("test", &names.next().unwrap(), &"x".repeat(bytes)).await.is_ok() {}
        }
        node.access.revoke_certificate("ann", &Fingerprint::of(b"stolen"), u64::MAX).await.unwrap();
        assert!(node.cluster.operator().catalog_use().total > 1.0);

        node.store_set("test", "room", "").await.unwrap();
        let before = node.cluster.operator().catalog_use();
        for round in 0..6 {
            node.set_and_reset_ttl(&format!("job{round}")).await;
            node.churn_user(&format!("user{round}")).await;
        }
        assert_eq!(node.cluster.operator().catalog_use(), before);
    });
}

#[test]
fn the_remains_of_earlier_releases_expire() {
    simulate(1, GRACE, async |sim, cluster| {
        let node = cluster.node(0).await;
        node.store_set("kv", "bucket/default/old", r#"{"active":false,"least_n_val":null,"props":{}}"#)
            .await
            .unwrap();
        node.store_set("access", "quota/user/gone", r#"{"requests":1}"#).await.unwrap();
        let tomorrow_s = sim.true_time().as_secs() + 86_400;
        node.access.revoke_certificate("gone", &Fingerprint::of(b"external"), tomorrow_s).await.unwrap();
        node.cluster.operator().offer_link("forgotten").await.unwrap();

        cluster.wait(700).await;
        assert_eq!(
            [node.set_names("kv"), node.set_names("access")],
            [["bucket/default/old"], ["certificates/gone"]]
        );

        sim.skip_time(MONTH);
        cluster.wait(700).await;
        assert_eq!([node.set_names("kv"), node.set_names("access")].concat(), [""; 0]);
        assert!(node.cluster.operator().links().await.is_empty());
    });
}

#[test]
fn a_marker_stays_while_a_linked_cluster_has_the_properties() {
    simulate(1, GRACE, async |sim, cluster| {
        let other = AgeingCluster::form(sim, 10..11, GRACE).await;
        let [east, west] = [cluster.node(0).await, other.node(10).await];
        east.link_to(&west).await;
        west.kv.set_bucket_props(&bucket("b"), &props(&json!({ "ttl": 5 }))).await.unwrap();
        cluster.wait(30).await;

        east.kv.buckets().reset_bucket_props(&bucket("b")).await.unwrap();
        sim.skip_time(MONTH);
        cluster.wait(100).await;
        assert_eq!(east.kv.buckets().reset_markers().len(), 1);

        west.kv.buckets().reset_bucket_props(&bucket("b")).await.unwrap();
        // If the link copied the schema before its deletion, its marker would rightly stay.
        cluster.nodes.partition(&[&[0], &[10]]);
        east.churn_search("books").await;
        cluster.nodes.heal();
        sim.skip_time(MONTH);
        cluster.wait(100).await;
        assert_eq!(west.set_names("search"), [""; 0]);
        assert_eq!([east.set_names("kv"), west.set_names("kv"), east.set_names("search")].concat(), [""; 0]);
    });
}

#[test]
fn an_empty_bucket_type_goes_with_its_buckets_grants_and_quotas() {
    simulate(1, GRACE, async |_, cluster| {
        let node = cluster.node(0).await;
        let typed = Bucket::typed("t", "b").unwrap();
        node.create_type("t").await;
        node.kv.set_bucket_props(&typed, &props(&json!({ "r": 1 }))).await.unwrap();
        node.access.add("ann", false, &rondel_access::Change::default()).await.unwrap();
        node.access.grant(&[Permission::Get], &Target::Type("t".into()), &["ann".into()]).await.unwrap();
        node.access.set_quota(&Limited::On(Target::Bucket(typed.clone())), QUOTA).await.unwrap();
        node.put(&typed, "k", Some(2)).await;
        assert!(matches!(delete_type(&node.registry, b"t").await, Err(DeleteTypeError::NotEmpty(_))));

        cluster.wait(3).await;
        delete_type(&node.registry, b"t").await.unwrap();
        node.kv.put(&typed, Some(b"k"), Content::text("late"), PutOptions::default()).await.unwrap_err();
        node.kv.create_type(b"t", &PropsChange::default()).await.unwrap_err();

        let node = cluster.restart(0).await;
        cluster.wait(26).await;
        assert!(node.kv.buckets().is_closed(b"t"), "the expired value is not collected yet");
        cluster.wait(30).await;
        assert_eq!([node.set_names("kv"), node.set_names("access")].concat(), ["role/ann"]);
        assert!(node.access.roles()["ann"].grants.is_empty());
    });
}

#[test]
fn a_write_on_a_member_that_missed_the_closing_keeps_the_type() {
    simulate(3, GRACE, async |_, cluster| {
        let [node, isolated] = [cluster.node(0).await, cluster.node(2).await];
        node.create_type("t").await;
        cluster.nodes.isolate(2);
        cluster.wait(10).await;
        node.kv.buckets().close_type(b"t").await.unwrap();

        cluster.wait(60).await;
        isolated.put(&Bucket::typed("t", "b").unwrap(), "k", None).await;
        cluster.nodes.heal();
        cluster.wait(60).await;
        assert!(node.kv.types().iter().any(|kind| kind.name == "t" && kind.active));
    });
}
