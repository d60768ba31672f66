//! An `UpdateItem` that an SDK retries counts once, or fails with an error that no SDK retries.

use crate::{
    dynamodb::TableClient,
    harness::{Answer, Dev, eventually},
    s3::admin,
};
use serde_json::json;

/// Returns the headers with which an SDK marks an attempt of a call.
type Marks = fn(&str, u32) -> Vec<String>;

const BOTO3: Marks =
    |call, number| vec![format!("amz-sdk-invocation-id:{call}"), format!("amz-sdk-request:attempt={number}")];
const RUBY: Marks = |call, _| vec![format!("amz-sdk-invocation-id:{call}")];
const PHP: Marks =
    |call, number| vec![format!("aws-sdk-invocation-id:{call}"), format!("aws-sdk-retry:{}/25", number - 1)];

#[test]
fn a_retried_update_counts_once_or_ends_its_call() {
    let dev = Dev::with_flags(1, &["--dynamodb"], &[], Vec::new());
    let (key_id, secret) = dev.s3_key();
    let counter = Counter(TableClient { address: dev.address("node1", "dynamodb"), key_id, secret });
    let definition = json!({
        "TableName": "counters", "BillingMode": "PAY_PER_REQUEST",
        "KeySchema": [{"AttributeName": "id", "KeyType": "HASH"}],
        "AttributeDefinitions": [{"AttributeName": "id", "AttributeType": "S"}],
    });
    counter.0.ok("CreateTable", definition);

    for (sdk, marks) in [("boto3", BOTO3), ("ruby", RUBY), ("php", PHP)] {
        let first = counter.add(&marks(sdk, 1));
        let retry = counter.add(&marks(sdk, 2));
        assert_eq!(retry.status, 200, "{sdk}");
        assert_eq!(retry.text(), first.text(), "{sdk}");
    }
    assert_fails(&counter.add(&BOTO3("boto3", 3)), "AlreadyAppliedException");
    assert_eq!(counter.value(), "3");

    for call in 0..70 {
        assert_eq!(counter.add(&BOTO3(&format!("other-{call}"), 1)).status, 200);
    }
    assert_fails(&counter.add(&BOTO3("boto3", 4)), "OutcomeUnknownException");
    assert_fails(&counter.add(&PHP("php", 3)), "OutcomeUnknownException");
    assert_fails(&counter.add(&RUBY("ruby", 3)), "OutcomeUnknownException");
    assert_eq!(counter.add(&BOTO3("never-arrived", 2)).status, 200);
    assert_eq!(counter.value(), "74");

    // The coordinator forgets the receipts that it has dropped.
    dev.steer("stop", "node1").ok();
    dev.steer("start", "node1").ok();
    eventually("the node", || (counter.0.send("ListTables", "{}").status == 200).then_some(()));
    assert_fails(&counter.add(&BOTO3("boto3", 5)), "OutcomeUnknownException");

    a_throttled_update_of_a_busy_item_succeeds_in_the_end(&dev, &counter);
    assert_eq!(counter.value(), "75");
}

fn a_throttled_update_of_a_busy_item_succeeds_in_the_end(dev: &Dev, counter: &Counter) {
    // At one byte a second, the debt of one request outlasts the test.
    admin(dev, "quota set --user dev bandwidth=1");
    eventually("the rate limit", || (counter.0.send("ListTables", "{}").status == 400).then_some(()));
    assert_fails(&counter.add(&BOTO3("throttled", 1)), "ThrottlingException");

    admin(dev, "quota remove --user dev");
    let mut number = 1;
    let answer = eventually("the end of the rate limit", || {
        number += 1;
        let answer = counter.add(&BOTO3("throttled", number));
        (!answer.text().contains("ThrottlingException")).then_some(answer)
    });
    assert_eq!(answer.status, 200, "{}", answer.text());
}

#[track_caller]
fn assert_fails(answer: &Answer, exception: &str) {
    assert!(answer.status == 400 && answer.text().contains(exception), "{}", answer.text());
}

struct Counter(TableClient);

impl Counter {
    fn add(&self, marks: &[String]) -> Answer {
        let request = json!({
            "TableName": "counters", "Key": {"id": {"S": "orders"}}, "ReturnValues": "UPDATED_NEW",
            "UpdateExpression": "ADD n :one", "ExpressionAttributeValues": {":one": {"N": "1"}},
        });
        let headers = Vec::from_iter(marks.iter().map(String::as_str));
        self.0.send_with("UpdateItem", &request.to_string(), &headers)
    }

    fn value(&self) -> String {
        let found = self.0.ok("GetItem", json!({ "TableName": "counters", "Key": {"id": {"S": "orders"}} }));
        found["Item"]["n"]["N"].as_str().unwrap().to_owned()
    }
}
