//! Whole objects, as backups have them: every one that has changed since some time, deleted ones included; and bringing
//! them back, as writes like any other.

use crate::{
    client::Client,
    command::Condition,
    error::{GetError, PutError},
    get::GetOptions,
    object::{Object, Sibling, latest, view},
    put::PutOptions,
    vnode::KvVnode,
};
use bytes::Bytes;
use rondel_buckets::{Bucket, NameError, parts};
use rondel_core::{
    message,
    proto::{Msg, id::RequestId},
    request::{RequestError, Rows},
    vnode::Scan,
};

/// Asks for whole objects that were written since a time. Scanned.
#[message(id = 3, reply = Object, released = none)]
pub struct Whole {
    /// Milliseconds since 1970; 0 for all.
    pub(crate) since_ms: u64,
}

impl Scan<KvVnode> for Whole {
    fn row(query: &Msg<Self>, _: &[u8], item: &Msg<Object>) -> Option<Object> {
        (latest(item).0 >> 16 >= query.since_ms.to_native()).then(|| item.to_owned())
    }
}

/// Whole objects under way, each with its row: see [`Bucket::row`].
#[derive(Debug)]
pub struct WholeObjects(Rows<Object>);

impl WholeObjects {
    /// The next objects, as archives; `None` after the last. An error is the last: what has come is not all then.
    ///
    /// # Errors
    /// [`RequestError`]: a part of the ring can't be answered for.
    pub async fn next(&mut self) -> Option<Result<Vec<(Bytes, Bytes)>, RequestError>> {
        let page = self.0.next().await?;
        Some(page.map(|page| page.into_iter().map(|(row, object)| (row, object.bytes().clone())).collect()))
    }
}

/// What became of an object that was to be brought back.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Restored {
    /// The key was restored.
    Done,
    /// There is a value, which stays.
    Stays,
    /// It was deleted then, or has expired since.
    Nothing,
}

impl Client {
    /// All objects that so many slots hold at least and that were written since a time, in milliseconds since 1970, deleted
    /// ones included. Every write that was acknowledged before is among them.
    ///
    /// # Errors
    /// [`RequestError`]: this node can't ask.
    pub fn whole_objects(&self, n: u8, since_ms: u64) -> Result<WholeObjects, RequestError> {
        Ok(WholeObjects(self.service.scan_of(n, &Whole { since_ms })?))
    }

    /// Brings an object back as it was, with all its siblings, where there is no value now or it is to be replaced. To do
    /// it again changes nothing. `is_trial`: only says what would become of it.
    ///
    /// # Errors
    /// [`PutError`].
    pub async fn restore(
        &self,
        row: &[u8],
        object: Bytes,
        replace: bool,
        is_trial: bool,
    ) -> Result<Restored, PutError> {
        let [kind, name, key] = parts(row).ok_or(NameError::EmptyKey)?;
        let bucket = Bucket::typed(Bytes::copy_from_slice(kind), Bytes::copy_from_slice(name))?;
        let object =
            Msg::<Object>::from_bytes(object).map_err(|bad| RequestError::Refused(bad.to_string()))?;
        let mut siblings = view(&object, self.now_ms());
        siblings.retain(|sibling| !sibling.is_deleted());
        if siblings.is_empty() {
            return Ok(Restored::Nothing);
        }
        let props = match self.buckets.props(&bucket) {
            // The type comes first when it is meant.
            Err(NameError::UnknownType(_)) if is_trial => return Ok(Restored::Done),
            props => props?,
        };
        if !props.keeps_siblings() {
            siblings.truncate(1);
        }
        // The newest comes last, so that it is the newest again.
        siblings.reverse();
        let head = GetOptions { head: true, ..GetOptions::default() };
        let read = self.read(&bucket, key, &head).await.map_err(|error| match error {
            GetError::Name(name) => PutError::Name(name),
            GetError::Request(request) => PutError::Request(request),
        })?;
        let mark = mark_of(row, &siblings);
        let mut siblings: Vec<(usize, Sibling)> = siblings.into_iter().enumerate().collect();
        let held: Vec<u128> = read.requests().map(|request| request.0 >> SALT_BITS).collect();
        let is_back = |(at, _): &(usize, Sibling)| held.contains(&(id_of(mark, *at, &[]).0 >> SALT_BITS));
        // An earlier attempt may have ended between two siblings.
        let back = siblings.iter().filter(|sibling| is_back(sibling)).count();
        let is_begun = !replace && (1..siblings.len()).contains(&back);
        let found = read.fetched(true);
        let salt = found.as_ref().map(|found| found.context.to_bytes()).unwrap_or_default();
        let is_live = found.as_ref().is_some_and(|found| !found.is_deleted());
        match (is_live && !replace && !is_begun, is_trial) {
            (true, _) => return Ok(Restored::Stays),
            (false, true) => return Ok(Restored::Done),
            (false, false) => {}
        }
        let mut first = Some(if is_begun {
            siblings.retain(|sibling| !is_back(sibling));
            <_>::default()
        } else {
            let condition = if replace { Condition::Always } else { Condition::Absent };
            (found.map(|found| found.context).unwrap_or_default(), condition)
        });
        for (at, sibling) in siblings {
            let (context, condition) = first.take().unwrap_or_default();
            let request_id = Some(id_of(mark, at, &salt));
            let options = PutOptions { context, condition, request_id, ..PutOptions::default() };
            match self.put(&bucket, Some(key), sibling.content, options).await {
                Ok(_) => {}
                Err(PutError::MatchFound) => return Ok(Restored::Stays),
                Err(error) => return Err(error),
            }
        }
        Ok(Restored::Done)
    }
}

/// What tells apart two times that the same is brought back.
const SALT_BITS: u32 = 48;

/// Tells what is brought back from everything else.
fn mark_of(row: &[u8], siblings: &[Sibling]) -> u64 {
    let mut hasher = blake3::Hasher::new_derive_key("rondel 1: a restored object");
    hasher.update(row);
    for sibling in siblings {
        hasher.update(sibling.vtag().as_bytes());
    }
    u64::from_le_bytes(*hasher.finalize().as_bytes().first_chunk().expect("a hash has 32 bytes"))
}

/// The request that brings back one sibling, `at` this place, where `salt` was found: the same each time, so that it is
/// done once.
fn id_of(mark: u64, at: usize, salt: &[u8]) -> RequestId {
    let salt = u64::from_le_bytes(*blake3::hash(salt).as_bytes().first_chunk().expect("a hash has 32 bytes"));
    let (mark, at) = (u128::from(mark), at as u128 & 0xffff);
    RequestId(mark << 64 | at << SALT_BITS | u128::from(salt >> (64 - SALT_BITS)))
}
