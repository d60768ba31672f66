//! The messages to couriers. They carry no duty: a courier that loses its keys gets them again from the next scan.

use super::{courier::Inbox, destination::Destination};
use crate::Store;
use futures_util::future::join_all;
use rondel_core::{
    message,
    proto::{Msg, id::Position},
    ring::{Partition, position_of},
    vnode::{BoxError, Ctx, Handle, Refusal, Registry, Stateless, Vnode},
    wire,
};
use std::{collections::BTreeMap, sync::Arc, time::Duration};

/// The keys are divided into this many shards. The first slot of a shard's position is its courier.
const SHARDS: u8 = 16;
/// A courier that does not answer holds up the keys of others for this long.
const TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) struct CourierVnode(CourierConfig);

#[derive(Clone, Default)]
pub(crate) struct CourierConfig {
    pub(super) inbox: Arc<Inbox>,
}

/// Keys that may have something to deliver. The reply lists the destinations of which the courier could take more soon.
#[message(id = 1, reply = Vec<Destination>, released = none)]
struct Deliver {
    parcels: Vec<Parcel>,
    /// Whether the keys have just been written, as opposed to found by a scan.
    is_hint: bool,
}

#[wire(released = none)]
pub(super) struct Parcel {
    pub(super) destination: Destination,
    /// It saves the courier a query.
    pub(super) bucket_name: Option<String>,
    pub(super) keys: Vec<String>,
}

/// Asks for the last error of each destination that has failing keys.
#[message(id = 2, reply = Vec<(Destination, String)>, released = none)]
struct AskErrors {}

impl Stateless for CourierVnode {}

impl Vnode for CourierVnode {
    const NAME: &'static str = "s3-couriers";

    type Config = CourierConfig;

    fn open(config: &CourierConfig, _: Partition) -> Result<Self, BoxError> {
        Ok(Self(config.clone()))
    }

    fn messages(on: &mut Registry<Self>) {
        on.on::<Deliver>().on::<AskErrors>();
    }

    /// The key is the number of a shard.
    fn position(key: &[u8]) -> Position {
        Position(u64::from(key.first().map_or(0, |shard| shard % SHARDS)) << (u64::BITS - SHARDS.ilog2()))
    }
}

impl Handle<Deliver> for CourierVnode {
    fn handle(&mut self, deliver: &Msg<Deliver>, _: &mut Ctx<'_, ()>) -> Result<Vec<Destination>, Refusal> {
        let Deliver { parcels, is_hint } = deliver.to_owned();
        let mut crowded = Vec::new();
        for Parcel { destination, bucket_name, keys } in parcels {
            let note_name = |known: &mut Option<String>| *known = bucket_name.or(known.take());
            if self.0.inbox.offer(destination.clone(), keys, is_hint, note_name).is_crowded {
                crowded.push(destination);
            }
        }
        Ok(crowded)
    }
}

impl Handle<AskErrors> for CourierVnode {
    fn handle(
        &mut self,
        _: &Msg<AskErrors>,
        _: &mut Ctx<'_, ()>,
    ) -> Result<Vec<(Destination, String)>, Refusal> {
        Ok(self.0.inbox.errors())
    }
}

impl Store {
    /// Hands keys to their couriers, and returns the destinations of which these had no room for all.
    pub(super) async fn hand_out(
        &self,
        keys: BTreeMap<Destination, Vec<String>>,
        is_hint: bool,
    ) -> Vec<Destination> {
        let outbox = &self.0.outbox;
        let mut by_shard = BTreeMap::<u8, Vec<Parcel>>::new();
        for (destination, keys) in keys {
            for key in keys {
                let shard =
                    position_of(&[&destination.bucket.to_be_bytes(), key.as_bytes()]).0.to_le_bytes()[0];
                let parcels = by_shard.entry(shard % SHARDS).or_default();
                match parcels.last_mut().filter(|last| last.destination == destination) {
                    Some(parcel) => parcel.keys.push(key),
                    None => {
                        let bucket_name = outbox.name_of(destination.bucket);
                        parcels.push(Parcel {
                            destination: destination.clone(),
                            bucket_name,
                            keys: vec![key],
                        });
                    }
                }
            }
        }

        let send = |(shard, parcels)| async move {
            let reply =
                outbox.couriers.one([shard], Deliver { parcels, is_hint }).n(1).deadline(TIMEOUT).await;
            reply.map(|crowded| crowded.to_owned()).unwrap_or_default()
        };
        join_all(by_shard.into_iter().map(send)).await.into_iter().flatten().collect()
    }

    /// Returns the errors that the couriers know.
    pub(super) async fn delivery_errors(&self) -> BTreeMap<Destination, String> {
        let ask = |shard| async move {
            let reply = self.0.outbox.couriers.one([shard], AskErrors {}).n(1).deadline(TIMEOUT).await;
            reply.map(|errors| errors.to_owned()).unwrap_or_default()
        };
        join_all((0..SHARDS).map(ask)).await.into_iter().flatten().collect()
    }
}
