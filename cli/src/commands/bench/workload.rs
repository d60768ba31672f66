//! Workload generation: keys, values, and the mix of gets and puts.
//!
//! The generator is seeded, so equal arguments produce the same key sequence on each connection. To keep it cheap,
//! requests are built from templates, and keys and values are slices of reused buffers.

use super::{BenchArgs, contexts::Contexts};
use bytes::{Bytes, BytesMut};
use rondel_proto::riak::{
    QuorumArg,
    messages::{CounterOp, DtFetchReq, DtOp, DtUpdateReq, RpbContent, RpbGetReq, RpbPutReq, SetOp},
};
use std::{fmt::Write as _, ops::Range};

/// The exponent of the Zipf distribution, as in YCSB.
const ZIPF_EXPONENT: f64 = 0.99;
/// Values are windows into a random buffer that is this much longer than a value, so consecutive values differ.
const NOISE_BYTES: usize = 64 << 10;
/// Size of the reusable buffer from which key names are sliced.
const SCRATCH_BYTES: usize = 4 << 10;

/// Which keys are asked for how often.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum, serde::Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Distribution {
    /// All keys are equally likely
    Uniform,
    /// A few hot keys get most requests (exponent 0.99)
    Zipf,
}

/// What the keys hold, if it is not a value of bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum, serde::Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Datatype {
    /// Each write increments a counter
    Counter,
    /// Each write adds an element to a set
    Set,
}

/// A request, with the number of its key.
#[derive(Debug, Clone, Copy)]
pub(super) enum Operation<'a> {
    Get(u64, &'a RpbGetReq),
    Put(u64, &'a RpbPutReq),
    Fetch(&'a DtFetchReq),
    Update(&'a DtUpdateReq),
}

/// The two kinds of requests, which are measured separately.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Get,
    Put,
}

impl Operation<'_> {
    pub(super) fn kind(self) -> Kind {
        match self {
            Self::Get(..) | Self::Fetch(_) => Kind::Get,
            Self::Put(..) | Self::Update(_) => Kind::Put,
        }
    }
}

/// What all connections share.
#[derive(Debug)]
pub(super) struct Workload {
    get: RpbGetReq,
    put: RpbPutReq,
    fetch: DtFetchReq,
    update: DtUpdateReq,
    read_share: f64,
    value_bytes: usize,
    noise: Bytes,
    keys: KeyChoice,
    datatype: Option<Datatype>,
    /// The number of elements in each set.
    elements: u32,
}

impl Workload {
    pub(super) fn new(args: &BenchArgs) -> Self {
        let bucket = Bytes::from(args.bucket.clone());
        let bucket_type = args.bucket_type.clone().map(Bytes::from);
        let get = RpbGetReq {
            bucket: bucket.clone(),
            r: args.r.map(QuorumArg::to_wire),
            r#type: bucket_type.clone(),
            ..RpbGetReq::default()
        };
        let content =
            RpbContent { content_type: Some("application/octet-stream".into()), ..RpbContent::default() };
        let fetch = DtFetchReq {
            bucket: bucket.clone(),
            r: get.r,
            r#type: bucket_type.clone().unwrap_or_default(),
            ..DtFetchReq::default()
        };
        let update = DtUpdateReq {
            bucket: bucket.clone(),
            w: args.w.map(QuorumArg::to_wire),
            dw: args.dw.map(QuorumArg::to_wire),
            r#type: fetch.r#type.clone(),
            ..DtUpdateReq::default()
        };
        let put = RpbPutReq {
            bucket,
            content,
            w: args.w.map(QuorumArg::to_wire),
            dw: args.dw.map(QuorumArg::to_wire),
            return_head: (!args.blind).then_some(true),
            r#type: bucket_type,
            ..RpbPutReq::default()
        };
        let value_bytes = args.value_size as usize;
        let mut noise = vec![0; value_bytes + NOISE_BYTES];
        fastrand::Rng::with_seed(args.seed).fill(&mut noise);
        let keys = KeyChoice::new(args.distribution, args.keys);
        Self {
            get,
            put,
            fetch,
            update,
            read_share: args.read_share,
            value_bytes,
            noise: noise.into(),
            keys,
            datatype: args.datatype,
            elements: args.elements,
        }
    }

    /// Returns the request generator of one connection.
    pub(super) fn choices(&self, seed: u64, connection: u64) -> Choices<'_> {
        // Neighbouring seeds give unrelated streams: the generator mixes its seed.
        let rng = fastrand::Rng::with_seed(seed.wrapping_mul(1 << 32).wrapping_add(connection));
        Choices {
            workload: self,
            rng,
            get: self.get.clone(),
            put: self.put.clone(),
            fetch: self.fetch.clone(),
            update: self.update.clone(),
            scratch: BytesMut::with_capacity(SCRATCH_BYTES),
        }
    }
}

/// One connection's endless sequence of requests.
#[derive(Debug)]
pub(super) struct Choices<'a> {
    workload: &'a Workload,
    rng: fastrand::Rng,
    get: RpbGetReq,
    put: RpbPutReq,
    fetch: DtFetchReq,
    update: DtUpdateReq,
    scratch: BytesMut,
}

impl Choices<'_> {
    pub(super) fn next(&mut self, contexts: &Contexts) -> Operation<'_> {
        let key = self.workload.keys.choose(&mut self.rng);
        let is_read = self.rng.f64() < self.workload.read_share;
        match self.workload.datatype {
            None if is_read => {
                self.get.key = self.name(key);
                self.get.head = None;
                Operation::Get(key, &self.get)
            }
            None => self.put(key, contexts),
            Some(_) if is_read => {
                self.fetch.key = self.name(key);
                Operation::Fetch(&self.fetch)
            }
            Some(datatype) => {
                let element = self.rng.u32(..self.workload.elements);
                self.update(key, datatype, element..element + 1)
            }
        }
    }

    /// Returns the preload's write for `key`.
    pub(super) fn fill(&mut self, key: u64, contexts: &Contexts) -> Operation<'_> {
        match self.workload.datatype {
            None => self.put(key, contexts),
            Some(datatype) => self.update(key, datatype, 0..self.workload.elements),
        }
    }

    /// Increments a counter, or adds the numbered elements to a set.
    fn update(&mut self, key: u64, datatype: Datatype, elements: Range<u32>) -> Operation<'_> {
        self.update.key = Some(self.name(key));
        self.update.op = match datatype {
            Datatype::Counter => DtOp { counter_op: Some(CounterOp::default()), ..DtOp::default() },
            Datatype::Set => {
                let adds = elements.map(|element| format!("element-{element:08}").into()).collect();
                DtOp { set_op: Some(SetOp { adds, removes: Vec::new() }), ..DtOp::default() }
            }
        };
        Operation::Update(&self.update)
    }

    /// Returns a get of the metadata only.
    pub(super) fn look(&mut self, key: u64) -> Operation<'_> {
        self.get.key = self.name(key);
        self.get.head = Some(true);
        Operation::Get(key, &self.get)
    }

    /// Returns a put with the key's cached causal context.
    pub(super) fn put(&mut self, key: u64, contexts: &Contexts) -> Operation<'_> {
        self.put.key = Some(self.name(key));
        self.put.vclock = contexts.of(key);
        let start = self.rng.usize(..=NOISE_BYTES);
        self.put.content.value = self.workload.noise.slice(start..start + self.workload.value_bytes);
        Operation::Put(key, &self.put)
    }

    fn name(&mut self, key: u64) -> Bytes {
        write!(self.scratch, "key-{key:012}").expect("a buffer in memory grows");
        self.scratch.split().freeze()
    }
}

/// Whether a key has the form that [`Choices`] gives to its keys.
pub(super) fn is_bench_key(key: &[u8]) -> bool {
    key.strip_prefix(b"key-")
        .is_some_and(|number| number.len() == 12 && number.iter().all(u8::is_ascii_digit))
}

/// Draws the numbers of keys.
#[derive(Debug)]
enum KeyChoice {
    Uniform { keys: u64 },
    Zipf(Zipf),
}

impl KeyChoice {
    fn new(distribution: Distribution, keys: u64) -> Self {
        match distribution {
            Distribution::Uniform => Self::Uniform { keys },
            Distribution::Zipf => Self::Zipf(Zipf::new(keys)),
        }
    }

    fn choose(&self, rng: &mut fastrand::Rng) -> u64 {
        match self {
            Self::Uniform { keys } => rng.u64(..keys),
            Self::Zipf(zipf) => zipf.choose(rng.f64()),
        }
    }
}

/// A Zipf distribution: key 0 is the most popular, and key i is (i + 1)^0.99 times rarer. Servers hash keys, so popular
/// keys are not adjacent on the ring.
///
/// Source: Gray et al., "Quickly Generating Billion-Record Synthetic Databases" (SIGMOD 1994), §4.1.
#[derive(Debug)]
struct Zipf {
    keys: u64,
    harmonic: f64,
    eta: f64,
}

impl Zipf {
    fn new(keys: u64) -> Self {
        let harmonic = harmonic(keys);
        let eta =
            (1.0 - (2.0 / keys as f64).powf(1.0 - ZIPF_EXPONENT)) / (1.0 - harmonic_of_two() / harmonic);
        Self { keys, harmonic, eta }
    }

    /// The key at `share` (0 to 1) of all requests, ordered by popularity.
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "a share of the keys is a number of a key"
    )]
    fn choose(&self, share: f64) -> u64 {
        let scaled = share * self.harmonic;
        if scaled < 1.0 {
            return 0;
        }
        if scaled < harmonic_of_two() {
            return 1.min(self.keys - 1);
        }
        let tail = (self.eta * share - self.eta + 1.0).powf(1.0 / (1.0 - ZIPF_EXPONENT));
        ((self.keys as f64 * tail) as u64).min(self.keys - 1)
    }
}

fn harmonic(keys: u64) -> f64 {
    (1..=keys).map(|rank| (rank as f64).powf(-ZIPF_EXPONENT)).sum()
}

fn harmonic_of_two() -> f64 {
    harmonic(2)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn counts(distribution: Distribution, keys: u64, draws: usize) -> Vec<usize> {
        let choice = KeyChoice::new(distribution, keys);
        let mut rng = fastrand::Rng::with_seed(7);
        let mut counts = vec![0; usize::try_from(keys).unwrap()];
        for _ in 0..draws {
            counts[usize::try_from(choice.choose(&mut rng)).unwrap()] += 1;
        }
        counts
    }

    #[test]
    fn uniform_keys_are_asked_for_alike() {
        let counts = counts(Distribution::Uniform, 10, 100_000);
        assert!(counts.iter().all(|count| (9_500..10_500).contains(count)), "{counts:?}");
    }

    #[test]
    fn zipf_keys_are_asked_for_as_their_rank_says() {
        let draws = 200_000;
        let counts = counts(Distribution::Zipf, 1000, draws);
        let share = |rank: u64| (rank as f64).powf(-ZIPF_EXPONENT) / harmonic(1000);
        for rank in [1usize, 2] {
            let expected = share(rank as u64) * draws as f64;
            assert!(
                (counts[rank - 1] as f64 / expected - 1.0).abs() < 0.05,
                "rank {rank}: {}",
                counts[rank - 1]
            );
        }
        // The tail is approximate, so only its sum is checked.
        let tail: usize = counts[100..].iter().sum();
        let expected: f64 = (101..=1000).map(share).sum::<f64>() * draws as f64;
        assert!((tail as f64 / expected - 1.0).abs() < 0.05, "{tail} of {expected}");
    }

    #[test]
    fn few_keys_are_enough_for_zipf() {
        for keys in 1..5 {
            let zipf = Zipf::new(keys);
            for share in [0.0, 0.3, 0.6, 0.999_999_9] {
                assert!(zipf.choose(share) < keys, "{share} of {keys}");
            }
        }
    }

    #[test]
    fn the_same_seed_asks_the_same() {
        let args =
            crate::commands::bench::tests::args(&["--read-share", "0.5", "--value-size", "10", "--r", "all"]);
        let workload = Workload::new(&args);
        let list = |connection| -> Vec<_> {
            let mut choices = workload.choices(1, connection);
            let contexts = Contexts::default();
            let mut record = || match choices.next(&contexts) {
                Operation::Get(_, get) => (Kind::Get, get.key.clone(), get.r, 0),
                Operation::Put(_, put) => {
                    (Kind::Put, put.key().to_vec().into(), None, put.content.value.len())
                }
                other => panic!("{other:?}"),
            };
            (0..50).map(|_| record()).collect()
        };
        assert_eq!(list(0), list(0));
        assert_ne!(list(0), list(1));
        let puts = list(0).iter().filter(|(kind, ..)| *kind == Kind::Put).count();
        assert!((10..40).contains(&puts), "{puts}");
        for (kind, _, r, value_bytes) in list(0) {
            match kind {
                Kind::Get => assert_eq!(r, Some(QuorumArg::All.to_wire())),
                Kind::Put => assert_eq!(value_bytes, 10),
            }
        }
    }
    #[test]
    fn a_set_keeps_its_size_under_load() {
        let given = ["--datatype", "set", "--bucket-type", "sets", "--elements", "3", "--read-share", "0"];
        let workload = Workload::new(&crate::commands::bench::tests::args(&given));
        let (mut choices, contexts) = (workload.choices(1, 0), Contexts::default());
        let added = |operation: Operation<'_>| match operation {
            Operation::Update(update) => update.op.set_op.clone().unwrap().adds,
            other => panic!("{other:?}"),
        };
        let all = added(choices.fill(7, &contexts));
        assert_eq!(all.len(), 3);
        for _ in 0..20 {
            let again = added(choices.next(&contexts));
            assert!(again.len() == 1 && all.contains(&again[0]), "{again:?}");
        }
    }
}
