//! The operator's commands for DynamoDB's API.

use crate::harness::{Dev, Ended, json, rondel};

#[test]
fn a_bucket_type_named_dynamodb_prevents_enabling() {
    let dev = Dev::start(1);
    run(&dev, "bucket-type create dynamodb").ok();

    run(&dev, "dynamodb enable").fails(1, &["has a bucket type `dynamodb`"]);
    assert!(run(&dev, "dynamodb status").ok().contains("is not enabled"));
}

#[test]
fn enabling_can_be_repeated_and_reserves_the_type_name() {
    let dev = Dev::start(1);
    for was_enabled in [false, true] {
        assert_eq!(json(&run(&dev, "dynamodb enable --format json").ok())["was_enabled"], was_enabled);
    }

    run(&dev, "bucket-type create dynamodb").fails(1, &["reserved"]);
    assert!(run(&dev, "dynamodb status").ok().ends_with("; 0 items, 0 B\n"));
}

fn run(dev: &Dev, line: &str) -> Ended {
    rondel(line.split(' ').chain(["--dir", dev.dir().to_str().unwrap()]))
}
