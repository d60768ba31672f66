//! A lane's work for change feeds: marking a row, and reporting it together with its mark.

use crate::{
    caspaxos::Item,
    reply::{Failure, FailureCode},
    store::RowKey,
    vnode::{
        Digest,
        ctx::Content,
        lane::{
            batch::Side,
            context::LaneContext,
            key_rows::{After, KeyRows, Reply, Target, When},
        },
        marks::{Mark, MarkDeferral, Place, feed_of, mark_key, register_version},
    },
};
use bytes::{Buf, Bytes};
use rondel_proto::Msg;

/// What one replica holds for a key of a feed. Everything that it reports is on disk.
#[derive(Debug, Clone, Default)]
#[doc(hidden)]
pub struct ReplicaReport {
    /// `None` if there is no row.
    pub version: Option<u64>,
    #[doc(hidden)]
    pub n: u8,
    /// The replica proves that the consumer has acknowledged this version.
    pub is_witness: bool,
    #[doc(hidden)]
    pub is_marked: bool,
    #[doc(hidden)]
    pub deferral: Option<MarkDeferral>,
    #[doc(hidden)]
    pub item: Option<Bytes>,
}

impl ReplicaReport {
    /// The size of an encoded report without its deferral and item.
    const HEADER_BYTES: usize = 11;
    /// The last byte of the header of a report that has a deferral. Earlier releases store none, and so never get this.
    const DEFERRED: u8 = 2;

    /// Removes the item from an encoded report.
    pub fn strip_item(encoded: &mut Bytes) {
        let is_deferred = encoded.get(Self::HEADER_BYTES - 1) == Some(&Self::DEFERRED);
        encoded.truncate(Self::HEADER_BYTES + if is_deferred { MarkDeferral::BYTES } else { 0 });
    }

    fn encode(&self) -> Bytes {
        let Some(version) = self.version else { return Bytes::new() };
        let marked = if self.deferral.is_some() { Self::DEFERRED } else { self.is_marked.into() };
        let mut out = [&version.to_le_bytes()[..], &[self.n, self.is_witness.into(), marked]].concat();

        if let Some(deferral) = self.deferral {
            deferral.encode_into(&mut out);
        }
        if let Some(item) = &self.item {
            out.reserve_exact(1 + item.len());
            out.push(1);
            out.extend_from_slice(item);
        }
        out.into()
    }

    #[doc(hidden)]
    pub fn decode(mut bytes: Bytes) -> Option<Self> {
        if bytes.is_empty() {
            return Some(Self::default());
        }

        let version = bytes.try_get_u64_le().ok()?;
        let n = bytes.try_get_u8().ok()?;
        let is_witness = bytes.try_get_u8().ok()? == 1;
        let marked = bytes.try_get_u8().ok()?;
        let deferral =
            if marked == Self::DEFERRED { Some(MarkDeferral::take_from(&mut bytes)?) } else { None };

        let item = bytes.try_get_u8().is_ok().then_some(bytes);
        Some(Self { version: Some(version), n, is_witness, is_marked: marked != 0, deferral, item })
    }
}

/// A job's access to the marks of its key.
pub(in crate::vnode) struct KeyMarks<'a> {
    pub(in crate::vnode) context: &'a LaneContext,
    pub(in crate::vnode) side: &'a mut Side,
    pub(in crate::vnode) target: &'a Target<'a>,
    pub(in crate::vnode) rows: &'a KeyRows,
}

impl KeyMarks<'_> {
    /// Marks the key for all its feeds if the job changes its version, and removes the marks of a removed row.
    pub(in crate::vnode) fn follow_change(self) {
        let Target { service, at, topology: Some(topology), .. } = *self.target else { return };
        let mut feeds = topology.feeds().iter().filter(|feed| feed.covers(service.code, &at.key)).peekable();
        if feeds.peek().is_none() || !service.is_durable() {
            return;
        }

        // Every replica marks a change, whatever its source, and so does a fallback. An unmarked row would falsely prove
        // that the consumer has acknowledged it.
        let mark = match &self.rows.after {
            After::Item(put) if self.is_placeholder(&put.item) => None,
            After::Item(put) => {
                let mark = self.mark_of(&put.item, put.n_val, put.digest);
                let held = self.rows.held.item().zip(self.side.notes.digest);
                if held.is_some_and(|((item, _), digest)| self.version(item, Digest(digest)) == mark.version)
                {
                    return;
                }
                Some(mark)
            }
            After::Gone => None,
            After::Same | After::Whole | After::Indexed(_) => return,
        };

        let place = Place::of(at);
        for feed in feeds {
            self.side.stage_mark(mark_key(service.code, self.side.shards, feed.id, &place), mark);
        }
    }

    /// Marks an existing row for one feed. A corrupt row is marked when it is replaced.
    pub(in crate::vnode) fn mark(self, at: RowKey, deferral: Option<MarkDeferral>) -> Reply {
        if let Some(mark) = self.current_mark() {
            self.side.stage_mark(at, Some(Mark { deferral, ..mark }));
        }
        Reply::written(Bytes::new(), false)
    }

    /// Reports the row with the mark `stored` at `at`, once both are durable.
    pub(in crate::vnode) fn report(
        self,
        at: RowKey,
        stored: Option<Mark>,
        with_item: bool,
    ) -> Result<Reply, Failure> {
        let Target { service, at: item, .. } = *self.target;
        let feed = feed_of(&at.key).and_then(|feed| self.context.marks.get(feed));
        let feed = feed.ok_or_else(|| Failure::new(FailureCode::NotReady))?;

        let current = self.current_mark();
        let is_absent = matches!(self.rows.held, Content::Absent)
            || self.rows.held.item().is_some_and(|(item, _)| self.is_placeholder(item));
        let is_intact = !self.context.is_gap(service, item)
            && !self.rows.held.is_partial()
            && (current.is_some() || is_absent);
        // A row that may have lost writes must not count towards a majority, or the consumer could go back.
        if !is_intact {
            return Err(Failure::new(FailureCode::Corrupt));
        }

        // The mark is corrupt, has lost its row, or is from before a change of schema or replication factor.
        let identity = |mark: Mark| (mark.version, mark.n);
        let is_outdated = stored.is_some() && stored.map(identity) != current.map(identity);
        if is_outdated {
            self.side.stage_mark(at, current);
        }

        let report = ReplicaReport {
            version: current.map(|mark| mark.version),
            n: current.map_or(0, |mark| mark.n),
            is_witness: stored.is_none() && feed.is_ready_at(item.position),
            is_marked: stored.is_some(),
            deferral: stored.filter(|_| !is_outdated).and_then(|mark| mark.deferral),
            item: self.rows.held.item().filter(|_| with_item).map(|(item, _)| item.clone()),
        };
        // A report from memory could deliver a write that a power failure then undoes.
        Ok(Reply { body: report.encode(), when: When::Durable })
    }

    fn current_mark(&self) -> Option<Mark> {
        let (item, n) = self.rows.held.item().filter(|(item, _)| !self.is_placeholder(item))?;
        Some(self.mark_of(item, n, self.rows.digest(self.target)?))
    }

    /// Whether the row is that of a register which was locked, but never written.
    fn is_placeholder(&self, item: &Bytes) -> bool {
        self.target.service.holds_registers()
            && Msg::<Item>::from_bytes(item.clone()).is_ok_and(|item| item.token == Item::PLACEHOLDER_TOKEN)
    }

    fn mark_of(&self, item: &Bytes, n: u8, digest: Digest) -> Mark {
        let bytes = u32::try_from(item.len()).unwrap_or(u32::MAX);
        let since_ms = self.context.uptime.now_ms();
        Mark { version: self.version(item, digest), since_ms, bytes, n, deferral: None }
    }

    fn version(&self, item: &Bytes, digest: Digest) -> u64 {
        match self.target.service.holds_registers() {
            true => register_version(item).unwrap_or(digest.0),
            false => digest.0,
        }
    }
}
