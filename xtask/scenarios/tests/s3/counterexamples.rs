//! The traces with which the model of replication breaks when one of its rules is left out.
//!
//! Those with damaged data are in [`replication`](super::replication).

use super::script::run;

#[test]
fn a_lifecycle_marker_is_never_sent() {
    run("east put 2; east send 2; east expire 2; east resync; settle; west shows 2;
         east shows nothing");
}

#[test]
fn a_lifecycle_marker_lies_directly_above_its_object() {
    run("east put 2; east send 2; east put 4; west expire 2; east send 4; west shows 4");
}

#[test]
fn a_delete_by_id_sets_the_replica_aside_until_it_is_reinstated() {
    run("east put 2; east send 2; east delete by id 2; east send 0; west shows nothing; west holds 2;
         west reinstate; settle; west shows 2; east shows 2");
}

#[test]
fn a_delete_by_id_overrides_no_concurrent_put() {
    run("east put 2; west put 4; east delete by id 2; east send 0; west send 4; settle; east shows 4;
         west shows 4");
}

#[test]
fn a_deleted_object_does_not_return_in_a_resync_of_its_replica() {
    run("east put 2; east send 2; east delete by id 2; west resync; west send 2; east shows nothing;
         settle; east shows nothing; west shows nothing");
}

#[test]
fn an_object_that_overtakes_its_marker_is_not_published() {
    run("east put 2; east delete 4; east send 2; west shows nothing; settle; west shows nothing;
         west holds 2");
}

#[test]
fn a_key_does_not_disappear_while_a_newer_object_is_in_transit() {
    run("east put 2; east put 4; east send 4; east put 6; east send 2; west shows 4; settle;
         west shows 6");
}

#[test]
fn an_uncovered_version_is_sent_again() {
    run("east put 2; east put 4; settle; west cleans up; west lacks 2; east delete by id 4; settle;
         west shows 2");
}

#[test]
fn a_slow_request_undoes_no_later_decision() {
    run("east put 2; east put 4; east send slowly 4; east delete by id 4; east send 2;
         east slow request lands; west shows 2; settle; west shows 2; west holds 4");
}

#[test]
fn a_slow_request_for_the_uncovered_version_converges() {
    run("east put 2; east put 4; east send slowly 2; east delete by id 4; east slow request lands;
         settle; west shows 2");
}

#[test]
fn lifecycle_rules_spare_an_object_that_is_set_aside() {
    run("east put 2; east send 2; east delete by id 2; east send 0; west cleans up; west holds 2");
}

#[test]
fn lifecycle_rules_spare_an_object_that_is_set_aside_below_their_marker() {
    run("east put 2; east send 2; west expire 2; east delete by id 2; east send 0; west cleans up;
         west holds 2");
}

#[test]
fn deleting_the_marker_of_an_expired_object_uncovers_an_older_one() {
    run("east put 2; east put 4; east send 4; east expire 4; east cleans up; east lacks 4;
         east delete by id 5; east shows 2; settle; west shows 2");
}

#[test]
fn a_deleted_object_does_not_return_after_its_marker_has_expired() {
    run("east put 2; east delete 4; east send 4; west cleans up; west lacks 4; east send 2;
         west shows nothing");
}

#[test]
fn an_undone_delete_reaches_the_replica() {
    run("east put 2; east send 2; east delete 4; east send 4; west shows nothing; east delete by id 4;
         east send 2; west shows 2; west lacks 4");
}

#[test]
fn a_failback_repeats_no_undone_delete() {
    run("east put 2; east delete 4; settle; east delete by id 4; west resync; west send 4;
         east shows 2; settle; east shows 2; west shows 2");
}

#[test]
fn a_destination_without_rules_remembers_a_deleted_replica_through_an_undone_put() {
    for steps in ["west delete by id 2; west put 4", "west put 4; west delete by id 2"] {
        run(&format!(
            "west loses its rules; east put 2; settle; {steps}; west delete by id 4; west fails back;
             west resync; settle; east shows nothing"
        ));
    }
}

#[test]
fn a_restore_repeats_no_undone_expiry() {
    run("east put 2; east expire 2; east backup; east delete by id 3; east restore; east shows 2;
         settle; west shows 2");
}

#[test]
fn a_restore_repeats_no_undone_delete() {
    run("east put 2; east delete 4; east backup; east delete by id 4; east restore; east shows 2;
         settle; west shows 2");
}

#[test]
fn a_restore_of_the_missing_current_object_is_an_undo_in_both_buckets() {
    run("east put 2; east backup; east delete by id 2; settle; east restore; settle; east shows 2;
         west shows 2");
}

#[test]
fn a_restore_keeps_an_object_set_aside() {
    run("east put 2; east put 4; settle; east delete by id 4; settle; west backup;
         west delete by id 4; west restore; west holds 4; west shows 2; settle; east shows 2");
}

#[test]
fn a_disabled_rule_keeps_its_backlog() {
    run("east put 2; east put 4; east disable; east cleans up; east reports Pending 2; east enable;
         settle; west holds 2; east reports Completed 2");
}

#[test]
fn a_new_destination_has_completed_nothing_until_a_resync() {
    run("east put 2; settle; east reports Completed 2; east gets a new destination;
         east reports nothing for 2; east resync; east reports Pending 2; settle;
         east reports Completed 2; west shows 2");
}

#[test]
fn events_report_an_object_that_is_set_aside_or_reinstated() {
    run("east put 2; settle; east delete by id 2; settle; west announces Delete 2; west reinstate; settle;
         west announces Put 2");
}
