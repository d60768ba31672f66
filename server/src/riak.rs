//! What clients say in the same way over each of Riak's interfaces: names, quorums, times and contexts.

use crate::{limits, operations::Error};
use bytes::Bytes;
use rondel_kv::{Bucket, Context, DEFAULT_TYPE, NameError, Need, Props, Reads, Writes};
use rondel_proto::riak::{QuorumArg, RiakError, is_riak_vclock};
use std::time::Duration;

/// What clients gate their features on: everything that this server speaks is in it, and clients of every age know it.
pub(crate) const SERVER_VERSION: &[u8] = b"2.2.3";

/// The type of a bucket whose request names none.
pub(crate) fn default_type() -> Bytes {
    Bytes::from_static(DEFAULT_TYPE)
}

/// The bucket that a request names.
pub(crate) fn bucket(kind: Option<Bytes>, name: Bytes) -> Result<Bucket, NameError> {
    Bucket::typed(kind.unwrap_or_else(default_type), name)
}

/// Clients whose users have set no timeout send 0.
pub(crate) fn timeout(ms: Option<u32>) -> Option<Duration> {
    ms.filter(|ms| *ms > 0).map(|ms| Duration::from_millis(ms.into()))
}

/// What a client has seen of an object.
pub(crate) fn context(vclock: Option<&[u8]>) -> Result<Context, Error> {
    limits::check_context(vclock.unwrap_or_default())?;
    match vclock {
        None | Some([]) => Ok(Context::default()),
        // It comes with an object that is copied over, and has seen nothing of what is here.
        Some(bytes) => match Context::from_bytes(bytes) {
            Err(_) if is_riak_vclock(bytes) => Ok(Context::default()),
            context => Ok(context?),
        },
    }
}

/// The quorums of a read as clients send them: numbers, some of which stand for words.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct AskedReads {
    pub(crate) r: Option<u32>,
    pub(crate) pr: Option<u32>,
    pub(crate) node_confirms: Option<u32>,
    pub(crate) n_val: Option<u32>,
    pub(crate) basic_quorum: Option<bool>,
    pub(crate) notfound_ok: Option<bool>,
    pub(crate) sloppy_quorum: Option<bool>,
    pub(crate) timeout: Option<Duration>,
}

impl AskedReads {
    /// What they come to in a bucket with these properties.
    ///
    /// # Errors
    /// [`RiakError::NValViolation`]: more replicas than it has.
    pub(crate) fn in_bucket(&self, props: &Props) -> Result<Reads, RiakError> {
        let (n, n_val) = n_of(self.n_val, props)?;
        Ok(Reads {
            r: need(self.r, n)?,
            pr: need(self.pr, n)?,
            node_confirms: count(self.node_confirms, n)?,
            n_val,
            basic_quorum: self.basic_quorum,
            notfound_ok: self.notfound_ok,
            strict: self.sloppy_quorum == Some(false),
            timeout: self.timeout,
        })
    }
}

/// The quorums of a write, likewise.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct AskedWrites {
    pub(crate) w: Option<u32>,
    pub(crate) pw: Option<u32>,
    pub(crate) dw: Option<u32>,
    pub(crate) node_confirms: Option<u32>,
    pub(crate) n_val: Option<u32>,
    pub(crate) sloppy_quorum: Option<bool>,
    pub(crate) timeout: Option<Duration>,
}

impl AskedWrites {
    /// What they come to in a bucket with these properties.
    ///
    /// # Errors
    /// [`RiakError::NValViolation`]: more replicas than it has.
    pub(crate) fn in_bucket(&self, props: &Props) -> Result<Writes, RiakError> {
        let (n, n_val) = n_of(self.n_val, props)?;
        Ok(Writes {
            w: need(self.w, n)?,
            pw: need(self.pw, n)?,
            dw: need(self.dw, n)?,
            node_confirms: count(self.node_confirms, n)?,
            n_val,
            strict: self.sloppy_quorum == Some(false),
            timeout: self.timeout,
        })
    }
}

/// Of how many replicas a request speaks, and what it says of that itself.
fn n_of(asked: Option<u32>, props: &Props) -> Result<(u8, Option<u8>), RiakError> {
    let Some(asked) = asked else { return Ok((props.n_val, None)) };
    let within = u8::try_from(asked).ok().filter(|n| (1..=props.n_val).contains(n));
    within.map(|n| (n, Some(n))).ok_or(RiakError::NValViolation { n_val: props.n_val.into() })
}

fn need(asked: Option<u32>, n: u8) -> Result<Option<Need>, RiakError> {
    Ok(count(asked, n)?.map(Need::Count))
}

fn count(asked: Option<u32>, n: u8) -> Result<Option<u8>, RiakError> {
    let Some(count) = asked.and_then(|wire| QuorumArg::from_wire(wire).count(n.into())) else {
        return Ok(None);
    };
    let within = u8::try_from(count).ok().filter(|count| *count <= n);
    within.map(Some).ok_or(RiakError::NValViolation { n_val: n.into() })
}
