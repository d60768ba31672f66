//! The index entries by which nodes find intents, before-images and committed records.

use crate::{
    caspaxos::{Payload, SharedEnvelope},
    vnode::Index,
};

/// The field of locked keys. The term is the holder.
pub(super) const INTENTS: &[u8] = b"\xff\xffrondel/intents";
/// The field of keys with a before-image. The term is the snapshot's id.
pub(super) const IMAGES: &[u8] = b"\xff\xffrondel/images";
/// The field of committed records, with an empty term.
pub(super) const COMMITTED: &[u8] = b"\xff\xffrondel/committed";
/// The prefix for the application's fields of a value that a snapshot must list although it may be deleted.
pub(super) const SHADOW: &[u8] = b"\xff\xffrondel/shadow/";

/// Adds the entries of an envelope. `index` adds the application's entries for a value.
pub(crate) fn add_entries(shared: &SharedEnvelope, out: &mut Index, index: &dyn Fn(&Payload, &mut Index)) {
    let SharedEnvelope { envelope, sharers } = shared;
    let mut shadow = Index::default();
    envelope.value.iter().for_each(|value| index(value, out));

    for sharer in sharers {
        out.add(INTENTS, &sharer.to_term());
    }
    if let Some(intent) = &envelope.attachments.intent {
        out.add(INTENTS, &intent.holder.to_term());
        // Another replica may already have applied the delete, without a majority for its before-image.
        if intent.write.as_ref().is_some_and(|write| write.payload.is_none()) {
            envelope.value.iter().for_each(|value| index(value, &mut shadow));
        }
    }
    if let Some(image) = &envelope.attachments.image {
        out.add(IMAGES, &image.snapshot.to_term());
        image.version.payload.iter().for_each(|value| index(value, &mut shadow));
    }
    out.take_prefixed(SHADOW, shadow);
}
