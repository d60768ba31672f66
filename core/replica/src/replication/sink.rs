//! The sink of cross-cluster replication: compares the partitions of which this node is first owner with the other
//! cluster, and writes the missing rows to all owners in this cluster.
//!
//! An owner that misses such a write gets it by anti-entropy. If this node fails midway, the next owner finds the same
//! difference, so no write needs to be tracked.

use super::{
    Carries,
    differences::{Differences, Differing},
    message::{
        CellRange, LinkAgreed, LinkAnswer, LinkAsk, LinkConfirm, LinkEndpoint, LinkMap, LinkQuestion,
        LinkRow, LinkRows, RowDigest, hash_of,
    },
    record::LinkSettings,
    scope::{Scope, Travels},
    source::{BYTES_MAX, ROWS_MAX, first_up, layout_of, sums},
};
use crate::{
    anti_entropy::compare::digest_of,
    dispatch::{Outgoing, Shared},
    env::Pace,
    handoff::turn,
    membership::token::JoinSecret,
    reply::{Failure, FailureCode, Outcome, ReplyTo},
    request::is_of_a_lost_node,
    ring::{Bits, Occupant},
    store::{RangeQuery, range_of_cell},
    topology::Topology,
    transport::Visit,
    vnode::{
        CONTROL,
        master::{absorb_body, core_message},
        service::items_table,
        service_code,
    },
};
use bytes::{Buf as _, Bytes};
use futures_util::{StreamExt, future::join_all, stream};
use parking_lot::Mutex;
use rondel_proto::{
    Message as _, Msg, Wire as _,
    frame::{Head, flags},
    id::{Lineage, Position},
};
use rondel_transport::window::Window;
use rustc_hash::FxHashSet;
use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

/// Default request timeout.
const DEADLINE: Duration = Duration::from_secs(15);
/// Timeout for a reply with rows: up to a megabyte, and one large item. The largest needs about 120 kbit/s.
const DEADLINE_OF_ROWS: Duration = Duration::from_hours(1);
/// A reply that takes longer shrinks the window, and its rows must be confirmed.
const LATE_AFTER: Duration = Duration::from_secs(120);
/// Maximum size of the rows' keys and digests in a confirmation. A request from a non-member is limited to 64 KiB.
const CONFIRMED_BYTES_MAX: usize = 60 << 10;
const DIGEST_BYTES: usize = 32;
/// Timeout for a reply from memory. It is short, so that a dead node does not delay the others.
const DEADLINE_OF_SUMS: Duration = Duration::from_secs(3);
/// Partitions fetched concurrently from one remote node.
const PIECES_AT_ONCE: usize = 4;
/// Timeout for making a row durable in this cluster.
const WRITTEN_WITHIN: Duration = Duration::from_secs(10);
const WRITTEN_AT_ONCE: usize = 64;
/// How long this node waits for its store to admit background writes.
const ROOM_WITHIN: Duration = Duration::from_secs(10);
/// A row that is not written this long after it was requested or confirmed is skipped until a later round, because all
/// clusters may have collected it by then (`gc::tombstones`).
pub(super) const BROUGHT_WITHIN: Duration = Duration::from_secs(130);
/// Maximum ranges per request. A request from a non-member is limited to 64 KiB.
const RANGES_MAX: usize = 4_096;
/// Differing leaves at most this far apart are scanned as one range: the extra digests cost less than another request.
const GAP_CELLS: u16 = 64;
/// The ring is compared in at least 2⁴ pieces, so that the leaves of one piece fit into a request.
const PIECE_BITS_MIN: u8 = 4;
const CELL_BITS: u8 = 16;

/// This node's inbound statistics for one link.
#[derive(Debug, Clone)]
pub struct Tally {
    /// When counting began.
    pub since: Instant,
    /// The time up to which this node has all remote writes: the start of the last complete round.
    pub whole_at: Option<Instant>,
    pub rows: u64,
    pub bytes: u64,
    /// How many of `rows` were fetched by comparison.
    compared_rows: u64,
    /// Whether rows are on their way, or the last round has fetched any.
    pub is_copying: bool,
    /// Why the last round was incomplete.
    pub error: Option<String>,
}

impl Tally {
    #[doc(hidden)]
    pub fn new(since: Instant) -> Self {
        Self { since, whole_at: None, rows: 0, bytes: 0, compared_rows: 0, is_copying: false, error: None }
    }
}

/// A client of the remote cluster.
pub struct LinkClient {
    pub(crate) shared: Arc<Shared>,
    pub(crate) secret: JoinSecret,
    visits: Mutex<BTreeMap<[u8; 32], Arc<Visit>>>,
}

impl LinkClient {
    pub fn new(shared: &Arc<Shared>, secret: &JoinSecret) -> Self {
        Self { shared: shared.clone(), secret: secret.clone(), visits: Mutex::default() }
    }

    /// Sends a request to one remote node.
    pub async fn ask(&self, door: &LinkEndpoint, question: LinkQuestion) -> Result<LinkAnswer, Failure> {
        let deadline = match question {
            LinkQuestion::Map { .. } | LinkQuestion::Sums { .. } => DEADLINE_OF_SUMS,
            LinkQuestion::Rows { .. } => DEADLINE_OF_ROWS,
            _ => DEADLINE,
        };
        let body = |lineage, proof| LinkAsk { lineage, proof, question }.encode();
        let answer = Msg::<LinkAnswer>::from_bytes(self.request(door, LinkAsk::ID, deadline, body).await?);
        Ok(answer.map_err(|bad| Failure::because(FailureCode::BadRequest, bad))?.to_owned())
    }

    /// Returns those rows of a late reply that the remote node still has, which makes them as fresh as a new reply.
    async fn confirmed(
        &self,
        door: &LinkEndpoint,
        service: usize,
        rows: Vec<LinkRow>,
    ) -> Result<Vec<LinkRow>, Failure> {
        let of = &self.shared.master.services[service];
        let layout = layout_of(&self.shared, service);

        // A reply ends with its large item. The rows that do not fit are fetched again without it.
        let mut bytes = 0;
        let fits = |row: &LinkRow| {
            bytes += row.key.len() + DIGEST_BYTES;
            bytes <= CONFIRMED_BYTES_MAX
        };
        let rows: Vec<LinkRow> = rows.into_iter().rev().take_while(fits).collect();

        let digests = rows.iter().map(|row| {
            let digest =
                (of.digest)(&row.key, &Bytes::copy_from_slice(&row.item)).map_or(0, |digest| digest.0);
            RowDigest { key: row.key.clone(), digest }
        });
        let digests = digests.collect();
        let body = |_, proof| LinkConfirm { proof, service: of.code, layout, rows: digests }.encode();
        let answer =
            Msg::<LinkAgreed>::from_bytes(self.request(door, LinkConfirm::ID, LATE_AFTER, body).await?);
        let LinkAgreed { yes } = answer.map_err(|_| unexpected_reply())?.to_owned();
        Ok(rows.into_iter().zip(yes).filter_map(|(row, is_held)| is_held.then_some(row)).collect())
    }

    /// Sends one remote node a message whose body has this cluster's lineage and the proof of the secret.
    pub async fn request(
        &self,
        door: &LinkEndpoint,
        message: u16,
        deadline: Duration,
        body: impl FnOnce(Lineage, [u8; 32]) -> Bytes,
    ) -> Outcome {
        self.shared.check_links().map_err(|held| Failure::because(FailureCode::NotReady, held))?;
        let topology = self.shared.topology().ok_or_else(|| Failure::new(FailureCode::NotServing))?;
        let addr = door.addr.parse().map_err(|bad| Failure::because(FailureCode::Unreachable, bad))?;
        check_family(self.shared.bulk.local_addr(), addr)?;
        let me =
            topology.members.get(&self.shared.me).ok_or_else(|| Failure::new(FailureCode::NotServing))?;
        let body = body(topology.lineage, self.secret.proof(&me.fingerprint));
        let head = Head {
            deadline_us: u32::try_from(deadline.as_micros()).unwrap_or(u32::MAX),
            ..Head::of(service_code(CONTROL), message)
        };
        let mut outcome = self.visit(addr, door.fingerprint).ask(head, &[], body.clone()).await;
        if matches!(&outcome, Err(failure) if failure.code == FailureCode::Disconnected) {
            // Connections to non-members are closed after a while, and requests are idempotent.
            outcome = self.visit(addr, door.fingerprint).ask(head, &[], body).await;
        }
        outcome
    }

    fn visit(&self, addr: SocketAddr, fingerprint: [u8; 32]) -> Arc<Visit> {
        let mut visits = self.visits.lock();
        visits.retain(|_, visit| !visit.has_ended());
        let visit = || Arc::new(self.shared.bulk.visit(addr, fingerprint));
        visits.entry(fingerprint).or_insert_with(visit).clone()
    }

    /// Tries the remote nodes in order until one responds.
    pub async fn ask_any(
        &self,
        doors: &[LinkEndpoint],
        question: impl Fn() -> LinkQuestion,
    ) -> Result<LinkAnswer, Failure> {
        let mut last = Failure::because(FailureCode::Unreachable, "no address of the other cluster is known");
        for door in doors {
            match self.ask(door, question()).await {
                Ok(answer) => return Ok(answer),
                // The other nodes would refuse too.
                Err(failure) if failure.code == FailureCode::Refused => return Err(failure),
                Err(failure) => last = failure,
            }
        }
        Err(last)
    }
}

/// Checks that a socket bound to `local` can send to `remote`. Only `[::]` serves both address families.
fn check_family(local: SocketAddr, remote: SocketAddr) -> Result<(), Failure> {
    let family = |addr: SocketAddr| if addr.ip().to_canonical().is_ipv4() { "IPv4" } else { "IPv6" };
    if family(local) == family(remote) || local.is_ipv6() && local.ip().is_unspecified() {
        return Ok(());
    }
    let why = format!(
        "{remote} is an {} address, and this node listens on {local}, which is {}. Use one address family in both clusters, or \
         bind `listen.bulk` to [::] on all nodes",
        family(remote),
        family(local)
    );
    Err(Failure::because(FailureCode::Unreachable, why))
}

/// Returns the error for a reply that does not match its request.
pub fn unexpected_reply() -> Failure {
    Failure::because(FailureCode::BadRequest, "unexpected response from the other cluster")
}

/// This node's sink for one link.
pub struct LinkSink {
    pub other: LinkClient,
    scope: Scope,
    tally: Arc<Mutex<Tally>>,
    memory: Mutex<Memory>,
    window: Window,
    /// Whether inbound replication is on and not paused.
    is_open: AtomicBool,
    /// The inbound rate limit.
    pace: Pace,
}

/// State that is carried from one round to the next.
struct Memory {
    /// The remote cluster's nodes.
    doors: Vec<LinkEndpoint>,
    differences: Differences,
    /// When the last round began, if it could compare everything.
    before: Option<Instant>,
    /// Whether this round has found any difference.
    has_differed: bool,
}

/// The result of fetching some leaves.
#[derive(Debug, Clone, Copy)]
pub(super) struct Brought {
    /// Number of rows that were new here.
    pub(super) rows: usize,
    /// No row was skipped.
    pub(super) is_whole: bool,
}

impl LinkSink {
    pub fn new(other: LinkClient, scope: Scope, tally: Arc<Mutex<Tally>>) -> Self {
        let differences = Differences::new(other.shared.env.now());
        let memory = Mutex::new(Memory { doors: Vec::new(), differences, before: None, has_differed: false });
        let (window, is_open, pace) = (Window::default(), AtomicBool::new(false), Pace::default());
        Self { other, scope, tally, memory, window, is_open, pace }
    }

    /// Applies the link's committed settings.
    pub fn apply_settings(&self, terms: &LinkSettings) {
        self.is_open.store(terms.takes && !terms.is_paused, Relaxed);
        self.pace.set(terms.bytes_per_s.unwrap_or(u64::MAX));
    }

    /// Whether a property set belongs to the replicated data.
    pub fn has_set(&self, service: &str, name: &str) -> bool {
        self.scope.has_set(service, name)
    }

    pub fn is_open(&self) -> bool {
        self.is_open.load(Relaxed)
    }

    /// Records zero lag for a link without inbound replication.
    pub fn report_no_inbound(&self) {
        let mut tally = self.tally.lock();
        (tally.whole_at, tally.error) = (Some(self.other.shared.env.now()), None);
    }

    /// Returns the remote cluster's nodes, as last reported.
    pub(super) fn doors(&self) -> Vec<LinkEndpoint> {
        self.memory.lock().doors.clone()
    }

    /// Compares the ranges of which this node is first owner, and fetches missing rows. Returns whether all were equal.
    pub async fn round(&self, topology: &Topology, map: &LinkMap) -> bool {
        let shared = self.other.shared.clone();
        let began = shared.env.now();
        let before = {
            let mut memory = self.memory.lock();
            memory.differences.begin_round(began);
            memory.doors = map.doors.clone();
            memory.has_differed = false;
            memory.before.take()
        };
        let rows_before = self.tally.lock().compared_rows;
        let (pieces, error) = pieces(&shared, topology, map);
        let of_doors = pieces.iter().filter_map(|(door, pieces)| {
            Some(self.compare_all(topology, map.doors.get(usize::from(*door))?, pieces))
        });
        let failures = join_all(of_doors).await.into_iter().filter_map(Result::err);
        let error = failures.map(|failure| failure.to_string()).next().or(error);
        let (mut tally, mut memory) = (self.tally.lock(), self.memory.lock());
        tally.is_copying = tally.compared_rows > rows_before;
        if error.is_none() {
            tally.whole_at = memory.differences.whole_at(before.or(tally.whole_at));
            memory.before = Some(began);
        }
        tally.error = error;
        tally.error.is_none() && !memory.has_differed
    }

    /// Compares these pieces with one remote node. A failure does not stop the remaining comparisons.
    async fn compare_all(
        &self,
        topology: &Topology,
        door: &LinkEndpoint,
        pieces: &[CellRange],
    ) -> Result<(), Failure> {
        let (services, mut outcome) = (&self.other.shared.master.services, Ok(()));
        let is_carried =
            |of: &usize| services[*of].is_durable() && self.scope.program().carries(services[*of].name);
        for service in self.other.shared.master.mergeable(topology).into_iter().filter(is_carried) {
            for pieces in pieces.chunks(RANGES_MAX) {
                outcome = outcome.and(self.compare(topology, door, service, pieces).await);
            }
        }
        outcome
    }

    async fn compare(
        &self,
        topology: &Topology,
        door: &LinkEndpoint,
        service: usize,
        pieces: &[CellRange],
    ) -> Result<(), Failure> {
        let (differing, unknown) = self.differing(topology, door, service, pieces).await?;
        let brought =
            differing.into_iter().map(|(piece, _)| self.bring_piece(topology, door, service, piece));
        let brought: Vec<_> = stream::iter(brought).buffer_unordered(PIECES_AT_ONCE).collect().await;
        let unknown = match unknown {
            true => Err(Failure::because(FailureCode::NotReady, "a part of the ring can't be compared now")),
            false => Ok(()),
        };
        brought.into_iter().fold(unknown, Result::and)
    }

    /// Fetches the missing rows of a piece whose hashes differ.
    async fn bring_piece(
        &self,
        topology: &Topology,
        door: &LinkEndpoint,
        service: usize,
        piece: CellRange,
    ) -> Result<(), Failure> {
        let cells = (piece.first..=piece.last).map(|cell| CellRange { first: cell, last: cell });
        let cells: Vec<CellRange> = cells.collect();
        let (mut cells, _) = self.differing(topology, door, service, &cells).await?;
        let left_out = || Err(Failure::because(FailureCode::NotReady, LEFT_OUT));
        let are_left_out = self.memory.lock().differences.keep_suspects(service, &mut cells);
        let mut outcome = if are_left_out { left_out() } else { Ok(()) };
        for range in joined(&cells) {
            let began = self.other.shared.env.now();
            let brought = match self.fetch(topology, door, service, range).await {
                Ok(brought) => brought,
                // Other ranges may be small enough to arrive in time.
                Err(failure)
                    if failure.code == FailureCode::Expired
                        || self.other.shared.env.now() >= began + LATE_AFTER =>
                {
                    outcome = Err(failure);
                    continue;
                }
                Err(failure) => return Err(failure),
            };
            if !brought.is_whole {
                outcome = outcome.and(left_out());
                if brought.rows > 0 {
                    continue;
                }
            }
            let here = cells.iter().filter(|(cell, _)| (range.first..=range.last).contains(&cell.first));
            let looked = [began, self.other.shared.env.now()];
            self.memory.lock().differences.looked_through(service, here, brought, looked);
        }
        outcome
    }

    /// Returns the ranges whose hashes differ, and whether any range can't be compared now.
    async fn differing(
        &self,
        topology: &Topology,
        door: &LinkEndpoint,
        service: usize,
        of: &[CellRange],
    ) -> Result<(Differing, bool), Failure> {
        let shared = self.other.shared.clone();
        let (code, layout) = (shared.master.services[service].code, layout_of(&shared, service));
        let ours = sums(&shared, topology, service, of);
        let known = hash_of(&ours);
        let question = LinkQuestion::Sums { service: code, layout, of: of.to_vec(), known };
        let theirs = match self.other.ask(door, question).await? {
            LinkAnswer::Sums(theirs) if theirs.len() == of.len() => theirs,
            LinkAnswer::Done => return Ok((Vec::new(), ours.contains(&None))),
            _ => return Err(unexpected_reply()),
        };
        self.memory.lock().has_differed = true;
        let (mut differing, mut unknown) = (Vec::new(), false);
        for ((range, theirs), ours) in of.iter().zip(theirs).zip(ours) {
            match (ours, theirs) {
                (Some(ours), Some(theirs)) if ours == theirs => {}
                (Some(ours), Some(theirs)) => differing.push((*range, (ours, theirs))),
                _ => unknown = true,
            }
        }
        Ok((differing, unknown))
    }

    /// Fetches the missing rows of a range of leaves.
    async fn fetch(
        &self,
        topology: &Topology,
        door: &LinkEndpoint,
        service: usize,
        range: CellRange,
    ) -> Result<Brought, Failure> {
        let shared = self.other.shared.clone();
        let (code, layout) = (shared.master.services[service].code, layout_of(&shared, service));
        let (first, last) = (range_of_cell(range.first.into()).0, range_of_cell(range.last.into()).1);
        let (mut next, mut brought) = (Some(first), Brought { rows: 0, is_whole: true });
        while let Some(first) = next.filter(|first| *first <= last) {
            let store = shared.store(shared.master.services[service].storage);
            let has_room = shared.env.timeout(ROOM_WITHIN, turn::comes(&shared.env, &**store)).await;
            has_room.map_err(|_| Failure::because(FailureCode::NotReady, NO_ROOM))?;
            let (digests, upto) = own_rows(&shared, service, first, last).await?;
            let held: FxHashSet<u64> = digests.iter().copied().collect();
            let question = LinkQuestion::Rows { service: code, layout, first, last: upto, digests };
            let turn = self.window.enter().await;
            let mut asked = shared.env.now();
            let answer = self.ask_for_rows(door, question).await;
            let is_late = shared.env.now() >= asked + LATE_AFTER;
            match &answer {
                _ if is_late => turn.was_late(),
                Ok(_) => turn.was_in_time(),
                Err(_) => drop(turn),
            }
            let LinkAnswer::Rows(LinkRows { upto, unread, mut rows }) = answer? else {
                return Err(unexpected_reply());
            };
            if upto < first {
                return Err(unexpected_reply());
            }

            // Meanwhile a row may have been deleted, and its tombstone collected.
            if is_late && !rows.is_empty() {
                let received = rows.len();
                asked = shared.env.now();
                rows = self.other.confirmed(door, service, rows).await?;
                brought.is_whole &= rows.len() == received;
            }

            let until = asked + BROUGHT_WITHIN;
            let here = |digest: u64| held.contains(&digest);
            let page =
                self.bring_all(topology, service, rows, until, |travels| travels.compared, here).await?;
            if page.rows > 0 {
                let mut tally = self.tally.lock();
                tally.compared_rows += page.rows as u64;
                tally.is_copying = true;
            }
            brought.rows += page.rows;
            brought.is_whole &= unread == 0 && page.is_whole;
            next = upto.0.checked_add(1).map(Position);
        }
        Ok(brought)
    }

    /// A slow reply holds up the round and its report, so the link's state must show the transfer meanwhile.
    async fn ask_for_rows(&self, door: &LinkEndpoint, question: LinkQuestion) -> Result<LinkAnswer, Failure> {
        let mut answer = Box::pin(self.other.ask(door, question));
        if let Ok(answer) = self.other.shared.env.timeout(DEADLINE_OF_SUMS, &mut answer).await {
            return answer;
        }

        {
            let mut tally = self.tally.lock();
            tally.is_copying = true;
            tally.error = None;
        }
        answer.await
    }

    /// Merges rows into this cluster's owners, and skips those that remain at `until`. A row whose merged digest was
    /// already `held` does not count as new.
    pub(super) async fn bring_all(
        &self,
        topology: &Topology,
        service: usize,
        mut rows: Vec<LinkRow>,
        until: Instant,
        may_come: fn(Travels) -> bool,
        held: impl Fn(u64) -> bool,
    ) -> Result<Brought, Failure> {
        let (shared, carries) = (&self.other.shared, self.scope.program());
        // The remote cluster may have a different filter.
        rows.retain(|row| may_come(self.scope.of(shared.master.services[service].name, &row.key)));
        let bytes: u64 = rows.iter().map(|row| (row.key.len() + row.item.len()) as u64).sum();
        let written = rows.into_iter().map(async |row| match shared.env.now() < until {
            true => bring(shared, topology, carries, service, row).await,
            false => Ok(None),
        });
        // A failed row does not stop the others.
        let written: Vec<_> = stream::iter(written).buffer_unordered(WRITTEN_AT_ONCE).collect().await;
        // Rate limits delay the next request, not the rows that have already arrived.
        shared.handoff.transfer_limit.take(&shared.env, bytes).await;
        self.pace.take(&shared.env, bytes).await;
        let written = written.into_iter().collect::<Result<Vec<Option<u64>>, Failure>>()?;
        let rows = written.iter().flatten().filter(|digest| !held(**digest)).count();
        shared.metrics.linked_rows.increment(rows as u64);
        shared.metrics.linked_bytes.increment(bytes);
        let mut tally = self.tally.lock();
        tally.rows += rows as u64;
        tally.bytes += bytes;
        Ok(Brought { rows, is_whole: written.iter().all(Option::is_some) })
    }
}

const NO_ROOM: &str = "this node's disk is full, or can't keep up with what is written";
const LEFT_OUT: &str = "rows were left out for now: their bucket type is not here yet, all their owners are down, they are \
                        being repaired there, or this node is busy";

/// Returns the ranges that this node compares, grouped by remote node, and the reason if some had to be left out.
fn pieces(
    shared: &Shared,
    topology: &Topology,
    map: &LinkMap,
) -> (BTreeMap<u16, Vec<CellRange>>, Option<String>) {
    let here = topology.placement().bits.get();
    let bits = here.max(map.bits).clamp(PIECE_BITS_MIN, CELL_BITS - 1);
    let (mut pieces, mut error) = (BTreeMap::<u16, Vec<CellRange>>::new(), None);
    for piece in 0..1u16 << bits {
        let first = piece << (CELL_BITS - bits);
        let last = first | u16::MAX >> bits;
        let partition = topology.partition(range_of_cell(first.into()).0);
        let answers = first_up(shared, topology, partition);
        let owner = || topology.slots(partition).slots.first().map(|slot| slot.owner.node);
        if answers.is_none() && owner() == Some(shared.me) {
            error =
                Some("a part of the ring moves to another node here, and is compared after that".to_owned());
        }
        if answers != Some(shared.me) {
            continue;
        }
        // The remote map is untrusted input.
        let there =
            usize::from(first.checked_shr(u32::from(CELL_BITS.saturating_sub(map.bits))).unwrap_or(0));
        match map.owners.get(there).copied().flatten() {
            Some(door) => pieces.entry(door).or_default().push(CellRange { first, last }),
            None => {
                error = Some("a part of the ring of the other cluster has no owner at the moment".to_owned())
            }
        }
    }
    (pieces, error)
}

/// Joins nearby leaves into ranges, including the leaves between them.
fn joined(cells: &[(CellRange, (u64, u64))]) -> Vec<CellRange> {
    let mut joined: Vec<CellRange> = Vec::new();
    for (cell, _) in cells {
        match joined.last_mut() {
            Some(range) if cell.first - range.last <= GAP_CELLS => range.last = cell.last,
            _ => joined.push(*cell),
        }
    }
    joined
}

/// Returns the digests of this node's next rows, and the position up to which they are complete.
async fn own_rows(
    shared: &Shared,
    service: usize,
    first: Position,
    last: Position,
) -> Result<(Vec<u64>, Position), Failure> {
    let of = &shared.master.services[service];
    let (table, after) = (items_table(of.code), None);
    let query = RangeQuery { table, first, last, after, rows_max: ROWS_MAX, bytes_max: BYTES_MAX };
    let slice = shared.store(of.storage).range(query).await;
    let slice = slice.map_err(|error| Failure::because(FailureCode::StoreFailed, error))?;
    let upto = slice.rows.last().filter(|_| !slice.end).map_or(last, |(at, _)| at.position);
    let digests = slice.rows.iter().filter_map(|(at, row)| digest_of(of, at, row));
    Ok((digests.map(|digest| digest.0).collect(), upto))
}

/// Merges a row into this cluster's owners, and returns the merged digest once it is durable here and on the other
/// owners that are up. Returns `None` if the row's n_val is not known yet, or all its owners are down.
async fn bring(
    shared: &Arc<Shared>,
    topology: &Topology,
    carries: &dyn Carries,
    service: usize,
    LinkRow { key, item }: LinkRow,
) -> Result<Option<u64>, Failure> {
    let of = &shared.master.services[service];
    let Some(n) = carries.slots(of.name, &key) else { return Ok(None) };
    let n = n.clamp(1, topology.replicas());
    let position = (of.position)(&key);
    let partition = topology.partition(position);
    let slots = topology.slots(partition);
    let body = absorb_body(n, &item);
    let (key, deadline) = (Bytes::from(key), shared.env.now() + WRITTEN_WITHIN);
    let owners: BTreeSet<Occupant> = slots.owners(n.into()).collect();
    let written = owners.iter().map(|owner| {
        let head = Head {
            flags: flags::REPAIR,
            slots: slots.written_slots(*owner, n.into()),
            ver: topology.ver(partition),
            position,
            ..shared.head(service, core_message::ABSORB)
        };
        let (reply, answer) = ReplyTo::channel();
        shared.send_bulk(
            owner.node,
            service,
            Outgoing { head, key: key.clone(), body: body.clone(), deadline },
            reply,
        );
        async move {
            let outcome = answer.await;
            (owner.node == shared.me, outcome.map(|mut digest| digest.try_get_u64_le().unwrap_or_default()))
        }
    });
    let written = join_all(written).await;
    // Other owners catch up from this node by anti-entropy. If this node is no owner at this n_val, any owner suffices.
    let mine = written
        .iter()
        .find(|(is_me, _)| *is_me)
        .or_else(|| written.iter().find(|(_, outcome)| outcome.is_ok()));
    match mine.or(written.first()) {
        Some((false, Err(failure))) if is_of_a_lost_node(failure) => Ok(None),
        Some((_, outcome)) => outcome.clone().map(Some),
        None => Ok(None),
    }
}

/// Whether a map has a valid partition count and one entry per partition.
pub fn is_ring(map: &LinkMap) -> bool {
    Bits::of_count(1u32.checked_shl(map.bits.into()).unwrap_or(0))
        .is_ok_and(|bits| bits.count() == map.owners.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_dual_stack_socket_reaches_the_other_address_family() {
        let check = |local: &str, remote: &str| check_family(local.parse().unwrap(), remote.parse().unwrap());
        for (local, remote) in
            [("0.0.0.0:1", "192.0.2.1:2"), ("[::1]:1", "[2001:db8::1]:2"), ("[::]:1", "192.0.2.1:2")]
        {
            assert!(check(local, remote).is_ok(), "{local} to {remote}");
        }
        for (local, remote) in [("0.0.0.0:1", "[2001:db8::1]:2"), ("[::1]:1", "192.0.2.1:2")] {
            let error = check(local, remote).unwrap_err().to_string();
            assert!(error.contains("IPv4") && error.contains("IPv6"), "{error}");
        }
    }
}
