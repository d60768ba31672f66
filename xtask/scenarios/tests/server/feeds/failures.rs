//! Dead letters and expiring values.

use super::*;

const LETTERS: &str = "letters";

impl Node {
    async fn create_with(
        &self,
        who: &Principal,
        options: fn(&mut RondelFeedDefinition),
    ) -> Result<(), ErrorCode> {
        let mut request = RondelFeedReq::new(FeedAction::CreateWithOptions, "f");
        let definition = request.definition.insert(RondelFeedDefinition::default());
        definition.bucket = "b".into();
        options(definition);
        self.pb.manage_feed(who, request).await.map(drop).map_err(|error| error.code().unwrap())
    }

    async fn put_back(
        &self,
        who: &Principal,
        changes: &[RondelChange],
        rejects: bool,
    ) -> Result<(), ErrorCode> {
        let mut request = RondelFeedReq::new(FeedAction::PutBack, "f");
        for change in changes {
            let mut deferral = RondelDeferral::default();
            deferral.receipt.clone_from(&change.receipt);
            deferral.ms = Some(1_000);
            deferral.error = "no".into();
            if rejects { &mut request.reject } else { &mut request.defer }.push(deferral);
        }
        self.pb.manage_feed(who, request).await.map(drop).map_err(|error| error.code().unwrap())
    }

    async fn letter(&self, key: &[u8]) -> Option<serde_json::Value> {
        let get =
            RpbGetReq { bucket: LETTERS.into(), key: [b"f/", key].concat().into(), ..Default::default() };
        let found = self.pb.get(&Principal::owner_of_the_machine(), get).await.unwrap();
        found.content.first().map(|content| serde_json::from_slice(&content.value).unwrap())
    }
}

fn with_letters(definition: &mut RondelFeedDefinition) {
    definition.dead_letters = Some(LETTERS.into());
    definition.attempts_max = Some(2);
}

#[test]
fn a_change_becomes_a_dead_letter_after_its_attempts_and_a_retry_delivers_the_current_state() {
    run(3, async |_, node, root| {
        node.create_with(root, with_letters).await.unwrap();
        node.put("default", KEY).await;
        for attempts in 0..2 {
            assert_eq!(node.letter(KEY).await, None);
            let page = node.poll(root, "f", &[]).await.unwrap();
            assert_eq!(page[0].attempts, attempts);
            node.put_back(root, &page, false).await.unwrap();
        }

        let letter = node.letter(KEY).await.unwrap();
        let fields = ["error", "attempts", "feed"].map(|name| letter[name].clone());
        assert_eq!(fields, [json!("no"), json!(2), json!("f")]);
        assert_eq!(letter["values"][0]["value"], "v");
        assert_eq!(node.poll(root, "f", &[]).await, Ok(Vec::new()));

        assert_eq!(node.manage(root, FeedAction::RetryDeadLetters, "f").await.unwrap().retried, 1);
        let page = node.poll(root, "f", &[]).await.unwrap();
        assert_eq!((&page[0].key[..], page[0].attempts), (KEY, 0));
        assert_eq!(node.letter(KEY).await, None);
    });
}

#[test]
fn neither_a_letter_nor_a_retry_destroys_another_object_in_the_bucket() {
    run(1, async |_, node, root| {
        node.create_with(root, with_letters).await.unwrap();
        let content = RpbContent { value: "17".into(), ..Default::default() };
        let key = Some([b"f/", KEY].concat().into());
        node.pb
            .put(root, RpbPutReq { bucket: LETTERS.into(), key, content, ..Default::default() })
            .await
            .unwrap();
        node.put("default", KEY).await;

        node.put_back(root, &node.poll(root, "f", &[]).await.unwrap(), true).await.unwrap();
        let status = node.manage(root, FeedAction::Status, "f").await.unwrap().feeds.remove(0);
        assert!(status.failing[0].error.contains("holds another object"), "{status:?}");

        node.manage(root, FeedAction::RetryDeadLetters, "f").await.unwrap();
        assert_eq!(node.letter(KEY).await, Some(json!(17)));
    });
}

#[test]
fn a_rejection_covers_no_later_write() {
    run(1, async |_, node, root| {
        node.create_with(root, with_letters).await.unwrap();
        node.put("default", KEY).await;
        let outdated = node.poll(root, "f", &[]).await.unwrap();
        node.put("default", KEY).await;

        node.put_back(root, &outdated, true).await.unwrap();
        assert_eq!(node.letter(KEY).await, None);
        assert_eq!(node.poll(root, "f", &[]).await.unwrap().len(), 1);
    });
}

#[test]
fn dead_letters_need_their_own_bucket_and_grants_and_a_refused_one_stays_pending() {
    run(1, async |_, node, root| {
        let own_bucket = |definition: &mut RondelFeedDefinition| definition.dead_letters = Some("b".into());
        assert_eq!(node.create_with(root, own_bucket).await, Err(ErrorCode::InvalidRequest));
        let ann = node.user("ann").await;
        assert_eq!(node.create_with(&ann, with_letters).await, Err(ErrorCode::PermissionDenied));

        let writes = [Permission::Put, Permission::Delete];
        node.access.grant(&writes, &Target::Any, &["ann".into()]).await.unwrap();
        node.create_with(&ann, with_letters).await.unwrap();
        node.access.revoke(&writes, &Target::Any, &["ann".into()]).await.unwrap();

        node.put("default", KEY).await;
        node.put_back(&ann, &node.poll(&ann, "f", &[]).await.unwrap(), true).await.unwrap();
        let status = node.manage(&ann, FeedAction::Status, "f").await.unwrap().feeds.remove(0);
        assert!(status.failing[0].error.contains("dead letter can't be stored"), "{status:?}");
        assert_eq!(node.poll(&ann, "f", &[]).await.unwrap().len(), 1);
    });
}

#[test]
fn a_feed_with_expiries_delivers_the_end_of_a_value_and_does_not_lag_until_then() {
    run(3, async |cluster, node, root| {
        node.create_with(root, |definition| definition.expiries = true).await.unwrap();
        node.create(root, "plain", "default").await.unwrap();
        node.put("default", KEY).await;

        let written = node.poll(root, "f", &[]).await.unwrap();
        assert_eq!(node.poll(root, "f", &written).await, Ok(Vec::new()));
        node.poll(root, "plain", &node.poll(root, "plain", &[]).await.unwrap()).await.unwrap();
        let status = node.manage(root, FeedAction::Status, "f").await.unwrap().feeds.remove(0);
        assert_eq!((status.pending, status.oldest_s), (0, 0));

        // Long enough to collect the expired value, if nothing held it.
        cluster.control().skip_time(Duration::from_hours(30));
        cluster.control().sleep(Duration::from_mins(2)).await;
        let expired = node.poll(root, "f", &[]).await.unwrap();
        assert_eq!(states(&expired), [(KEY.into(), None)]);
        assert_ne!(expired[0].version, written[0].version);

        assert_eq!(node.poll(root, "f", &expired).await, Ok(Vec::new()));
        assert_eq!(node.poll(root, "plain", &[]).await, Ok(Vec::new()));
    });
}
