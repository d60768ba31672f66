//! Decides who owns a restored S3 bucket or table.
//!
//! The newest backup names the owner. If that user never existed in this cluster, a user of the same name takes over. A
//! removed owner's namesake does not, and the bucket is left without an owner.

use super::{RestoreOptions, credentials::CredentialHistory, receipts::RestoreReceipts};
use rondel_s3::Owner;

/// A bucket or table of the backup.
pub(super) struct OwnedResource<'a> {
    /// `s3/NAME` or `dynamodb/NAME`.
    pub(super) name: &'a str,
    pub(super) owner: Owner,
    /// Whether the owner had been removed before the backup.
    pub(super) is_orphaned: bool,
    /// The advice for a resource that is left without an owner.
    pub(super) remedy: &'a str,
}

/// The decision, and the messages for the operator if the restore creates the resource.
#[derive(Default)]
pub(super) struct OwnerReview {
    /// The id of the user who takes the owner's place.
    pub(super) stand_in: Option<u64>,
    pub(super) held_back: Option<String>,
    pub(super) warning: Option<String>,
}

impl OwnedResource<'_> {
    /// Decides whether the cluster's user of the owner's name may get the resource. An operator may have created that user in a
    /// new cluster to stand for the owner, but a user who follows a removed one is someone else.
    pub(super) fn review(
        self,
        options: &RestoreOptions,
        credentials: &CredentialHistory,
        receipts: &mut RestoreReceipts,
    ) -> OwnerReview {
        let Self { name, owner, is_orphaned, remedy } = self;
        let mut review = OwnerReview::default();
        let Some(namesake_id) = credentials.present_id(&owner.name).filter(|id| *id != owner.id) else {
            let is_left_out =
                !options.includes_users() || !options.revive_users && credentials.was_removed(&owner);
            if is_left_out && credentials.present_id(&owner.name).is_none() {
                review.warning = Some(format!(
                    "{name} has no owner, because the cluster lacks `{}`; {remedy}",
                    owner.name
                ));
            }
            return review;
        };

        let any_match = format!("owner {}", owner.id);
        let this_match = format!("owner {} is {namesake_id}", owner.id);
        let follows_another =
            receipts.recorded_ms(&any_match).is_some() && receipts.recorded_ms(&this_match).is_none();
        if is_orphaned || follows_another || credentials.was_removed(&owner) {
            review.held_back = Some(format!(
                "the ownership of {name}, because its owner was an earlier user named `{}`; {remedy}",
                owner.name
            ));
            return review;
        }

        receipts.record(&any_match);
        receipts.record(&this_match);
        review.stand_in = Some(namesake_id);
        review.warning = Some(format!(
            "{name} goes to this cluster's user `{}`, who has the name of its owner",
            owner.name
        ));
        review
    }
}
