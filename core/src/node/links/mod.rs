//! Cross-cluster replication: the API to create, change, remove and inspect replication links.
//!
//! Each cluster stores a link as an internal property set, with a shared secret. An offer is a link whose remote
//! cluster is not known yet.
//!
//! A remote node is no member, so each of its requests carries a hash of the secret and its own certificate. That proof
//! is useless to any other node. The secret of an offer's token serves once: the clusters agree on a new one over the
//! connection that it has authenticated.
//!
//! Once a link is removed, each cluster collects tombstones on its own. So both remember the other, and an operator who
//! links them again must accept that deleted keys may return.

mod addresses;
mod answering;
mod checking;
mod keeping;
mod remains;
mod settings;

pub(super) use keeping::{AskLinkNotes, AskLinks};
pub(super) use settings::ApplyLinkSettings;

use super::{ChangeError, Cluster, Node, Operator, Properties};
use crate::{
    consensus::PropertySet,
    gc::agreeing::LinkConnections,
    membership::{
        JoinToken,
        token::{DOORS_MAX, JoinSecret, SeedMember, TokenError},
    },
    replication::{
        Carries, LinkPolicySlot,
        client::LinkClient,
        message::{LinkAnswer, LinkEndpoint, LinkQuestion},
        record::{LinkRecord, LinkSettings, LinkedCluster, endpoints_of},
        sink::{LinkSink, Tally},
    },
    reply::{Failure, FailureCode},
    topology::{ENDED_LINKS, LINK_HOSTS, LINK_TERMS, LINKS, Topology},
};
use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use parking_lot::Mutex;
use rondel_proto::id::Lineage;
use std::{
    collections::BTreeMap,
    net::IpAddr,
    sync::{Arc, Weak},
    time::Duration,
};

/// How long an offer can be accepted.
const OFFERED_FOR: Duration = Duration::from_secs(24 * 3600);
const NAME_CHARS_MAX: usize = 64;
/// The most parts that a link can be restricted to.
const PARTS_MAX: usize = 100;
const PART_BYTES_MAX: usize = 4_096;
const CHECK_BYTES: usize = 4;
/// The service of the property sets that name the lineages which linked clusters had before a recovery.
const EARLIER_LINEAGES: &str = "rondel-earlier-lineages";
/// The pause before a node retries committing its address for links.
const TELL_AGAIN: Duration = Duration::from_secs(2);

/// A node's in-memory state of the replication links.
#[derive(Default)]
pub(super) struct Links {
    carries: LinkPolicySlot,
    tallies: Mutex<BTreeMap<String, Arc<Mutex<Tally>>>>,
    /// The sink of each running link.
    sinks: Mutex<BTreeMap<String, Weak<LinkSink>>>,
    /// Warnings about settings that differ between the clusters, by link name.
    remarks: Mutex<BTreeMap<String, Vec<String>>>,
    pub(super) neighbours: Arc<LinkConnections>,
}

/// Why an operation on a replication link failed.
#[derive(Debug, thiserror::Error)]
pub enum LinkError {
    /// The link name is invalid.
    #[error(
        "`{0}` can't be the name of a link: it may have letters, digits, `-`, `_` and `.`, {NAME_CHARS_MAX} at most"
    )]
    Name(String),
    /// A link with this name, or to this cluster, already exists.
    #[error("there is a link `{0}` to it already")]
    Taken(String),
    /// No link has this name.
    #[error("there is no link `{0}`")]
    Unknown(String),
    /// The named member is down or runs an earlier release.
    #[error("{0} is down or runs an earlier release, and could not take part")]
    Member(String),
    /// The token is invalid.
    #[error("it is not a token from `rondel link offer`: {0}")]
    Token(#[from] TokenError),
    /// The token was issued by this cluster.
    #[error("the token was issued by this cluster")]
    Oneself,
    /// The name of a part in the link's filter is invalid.
    #[error("`{0}` can't be a part of the data")]
    Part(String),
    /// The link's filter has too many parts.
    #[error("a link is restricted to {PARTS_MAX} parts of the data at most")]
    Parts,
    /// The two clusters were linked before, so a new link could resurrect deleted keys.
    #[error(
        "these two clusters had a link that has ended: what one of them has deleted since would come back from the other, \
         and if it ended over 30 days ago, counters may count twice"
    )]
    Before,
    /// The remote cluster refused the request.
    #[error("the other cluster refuses: {0}")]
    Refused(String),
    /// No node of the remote cluster answered.
    #[error("no node of the other cluster answers at {doors}: {last}")]
    NoAnswer {
        /// The addresses that were tried.
        doors: String,
        /// The error of the last attempt.
        last: String,
    },
    /// The change of the cluster state failed.
    #[error(transparent)]
    Change(#[from] ChangeError),
}

impl LinkError {
    /// The error for a request that the other cluster has refused, or that none of its `doors` has answered.
    fn of_request(failure: &Failure, doors: &[LinkEndpoint]) -> Self {
        if failure.code == FailureCode::Refused {
            return Self::Refused(String::from_utf8_lossy(&failure.detail).into_owned());
        }
        let doors = doors.iter().map(|door| door.addr.as_str()).collect::<Vec<_>>().join(", ");
        Self::NoAnswer { doors, last: failure.to_string() }
    }
}

/// The direction of a replication link.
#[doc(alias = "replication direction")]
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum LinkWay {
    /// Bidirectional replication.
    #[default]
    BothWays,
    /// Outbound only: the remote cluster replicates from this one.
    Gives,
    /// Inbound only: this cluster replicates from the remote one.
    Takes,
}

/// The settings of a replication link that is offered to another cluster.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct LinkOffer {
    /// The direction of replication, as the offering cluster sees it.
    pub way: LinkWay,
    /// The parts of the data to replicate, as the application names them ([`Carries::has`]). Empty means all data. The
    /// filter applies in both directions, and is fixed for the life of the link.
    pub only: Vec<String>,
}

/// A change to this cluster's settings for a link. The remote cluster keeps its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LinkChange {
    /// Pauses replication in both directions.
    Pause,
    /// Resumes replication after a pause.
    Resume,
    /// Limits each node's inbound replication, in bytes per second. With `None`, only the limit on all transfers
    /// applies.
    Limit(Option<u64>),
}

impl LinkWay {
    fn of(gives: bool, takes: bool) -> Self {
        match (gives, takes) {
            (true, false) => Self::Gives,
            (false, true) => Self::Takes,
            _ => Self::BothWays,
        }
    }

    /// Returns the direction as the remote cluster sees it.
    fn over_there(self) -> Self {
        match self {
            Self::BothWays => Self::BothWays,
            Self::Gives => Self::Takes,
            Self::Takes => Self::Gives,
        }
    }

    /// Returns the prefix of a token that offers this direction.
    fn prefix(self) -> &'static str {
        match self {
            Self::BothWays => "link-",
            Self::Gives => "link-gives-",
            Self::Takes => "link-takes-",
        }
    }
}

impl LinkOffer {
    fn terms(&self) -> LinkSettings {
        let Self { way, only } = self;
        let (gives, takes) = (*way != LinkWay::Takes, *way != LinkWay::Gives);
        LinkSettings { gives, takes, only: only.clone(), ..LinkSettings::default() }
    }

    /// Encodes the offer and its secret as a token.
    fn to_text(&self, token: &JoinToken) -> String {
        let mut only = String::new();
        if !self.only.is_empty() {
            let parts = self.only.join("\n").into_bytes();
            let check = blake3::hash(&parts);
            let parts = [&check.as_bytes()[..CHECK_BYTES], &parts].concat();
            only = format!("{}.", URL_SAFE_NO_PAD.encode(parts));
        }
        format!("{}{only}{}", self.way.prefix(), token.to_text())
    }

    /// Parses a token. The offer's direction is that of the accepting cluster.
    fn read(text: &str) -> Result<(Self, JoinToken), TokenError> {
        // Terminals and email wrap long lines.
        let text: String = text.chars().filter(|c| !c.is_whitespace()).collect();
        // The longer prefixes first.
        let ways = [LinkWay::Gives, LinkWay::Takes, LinkWay::BothWays];
        let offered = ways.into_iter().find_map(|way| Some((way, text.strip_prefix(way.prefix())?)));
        let (way, rest) = offered.ok_or(TokenError::NotAToken)?;
        let (only, token) = match rest.split_once('.') {
            Some((only, token)) => (parts_of(only).ok_or(TokenError::Damaged)?, token),
            None => (Vec::new(), rest),
        };
        Ok((Self { way: way.over_there(), only }, token.parse()?))
    }
}

fn parts_of(text: &str) -> Option<Vec<String>> {
    let bytes = URL_SAFE_NO_PAD.decode(text).ok()?;
    let (check, parts) = bytes.split_first_chunk::<CHECK_BYTES>()?;
    let is_whole = blake3::hash(parts).as_bytes().starts_with(check);
    let parts = std::str::from_utf8(parts).ok().filter(|_| is_whole)?;
    Some(parts.split('\n').map(str::to_owned).collect())
}

/// The status of a replication link, aggregated over all members.
#[doc(alias = "cross-cluster replication")]
#[doc(alias = "replication lag")]
#[derive(Debug, Clone, Default)]
pub struct LinkStatus {
    /// The link's name in this cluster.
    pub name: String,
    /// The remote cluster's name, or `None` until the offer is accepted.
    pub cluster: Option<String>,
    /// The direction of replication.
    pub way: LinkWay,
    /// Whether an operator of this cluster has paused the link.
    pub is_paused: bool,
    /// Each node's inbound rate limit in bytes per second, if any.
    pub bytes_per_s: Option<u64>,
    /// The parts of the data that are replicated. Empty means all data.
    pub only: Vec<String>,
    /// The replication lag: every member has all remote writes that are older than this. `None` until the first full
    /// sync.
    pub lag: Option<Duration>,
    /// The number of rows received since the members started.
    pub rows: u64,
    /// The size of the received rows, in bytes.
    pub bytes: u64,
    /// The number of tombstones and expired items that can't be collected because the remote cluster was unreachable,
    /// or still has an older version.
    pub kept_deletes: u64,
    /// Whether the last comparison found rows to fetch.
    pub is_copying: bool,
    /// The errors that keep members from replicating, by member name.
    pub errors: BTreeMap<String, String>,
    /// Warnings about settings that should not differ between the two clusters.
    pub remarks: Vec<String>,
    /// The members that did not answer. Other members replicate their ranges.
    pub silent: Vec<String>,
}

impl Cluster {
    /// Starts cross-cluster replication on this node. `carries` describes the application's data. Until this is called,
    /// the node neither sends nor receives data over links.
    #[doc(alias = "cross-cluster replication")]
    pub fn keep_links(&self, carries: Arc<dyn Carries>) {
        // The two are set together, and once.
        self.0.links.neighbours.carries.set(&carries);
        if self.0.links.carries.set(&carries) {
            self.0.start_worker("link-monitor", move |node| {
                // The node holds only a weak reference.
                let _alive = &carries;
                node.run_links()
            });
        }
    }
}

impl Operator<'_> {
    /// Sets the IP address at which remote clusters reach this node's bulk port. `None` uses the address that its own
    /// cluster uses. The change is committed in the background, as soon as possible.
    pub fn advertise_to_links(self, host: Option<IpAddr>) {
        self.0.start_worker("link-address", move |node| node.tell_link_host(host));
    }

    /// Offers a bidirectional replication link, and returns a token that another cluster can accept once, within a day.
    /// Replaces any earlier offer of that name.
    ///
    /// # Errors
    /// [`LinkError`]; nothing has changed.
    #[doc(alias = "replication link")]
    pub async fn offer_link(self, name: &str) -> Result<String, LinkError> {
        self.offer_link_for(name, LinkWay::BothWays).await
    }

    /// Like [`Operator::offer_link`], with a direction.
    ///
    /// # Errors
    /// [`LinkError`]; nothing has changed.
    pub async fn offer_link_for(self, name: &str, way: LinkWay) -> Result<String, LinkError> {
        self.offer_link_of(name, &LinkOffer { way, ..LinkOffer::default() }).await
    }

    /// Like [`Operator::offer_link`], with a direction and a filter on the data.
    ///
    /// # Errors
    /// [`LinkError`]; nothing has changed.
    pub async fn offer_link_of(self, name: &str, offer: &LinkOffer) -> Result<String, LinkError> {
        let node = self.0;
        node.until_addresses_are_committed().await;
        let topology = node.topology_for_links()?;
        node.shared.check_links().map_err(|held| ChangeError::Refused(held.to_string()))?;
        check_name(name)?;
        check_parts(&offer.only)?;
        if node.links().get(name).is_some_and(|link| link.with.is_some()) {
            return Err(LinkError::Taken(name.to_owned()));
        }
        let terms = offer.terms();
        node.all_take_part(&topology, &terms).await?;
        let secret = JoinSecret::draw(&node.shared.env);
        let doors = endpoints_of(&topology).into_iter().take(DOORS_MAX);
        let doors = doors.map(|door| SeedMember { addr: door.addr, fingerprint: door.fingerprint }).collect();
        let token = JoinToken::new(topology.lineage, secret.clone(), doors)?;
        let record = LinkRecord { secret, offered_ms: node.shared.env.unix_ms(), with: None }.to_set();
        let decide = |held: Option<&PropertySet>| match held.and_then(LinkRecord::of) {
            Some(LinkRecord { with: Some(_), .. }) => Err(LinkError::Taken(name.to_owned())),
            _ => Ok(Some(record.clone())),
        };
        node.set_link_terms(name, &terms).await?;
        node.link_records().change(name, decide).await?;
        Ok(offer.to_text(&token))
    }

    /// Accepts another cluster's offer, and creates the replication link `name`.
    ///
    /// # Errors
    /// [`LinkError`]; no link is created. [`LinkError::Before`] if the two clusters were linked before;
    /// [`ChangeError::Refused`] if [`Carries::check_provenance`] finds the link unsafe.
    pub async fn accept_link(self, name: &str, token: &str) -> Result<(), LinkError> {
        self.0.until_addresses_are_committed().await;
        let (_, offered) = LinkOffer::read(token)?;
        match self.cluster().properties_of(ENDED_LINKS).current().get(&set_of(offered.lineage())) {
            Some(_) => Err(LinkError::Before),
            None => self.take_up_link(name, token, true).await,
        }
    }

    /// Like [`Operator::accept_link`], without its safety checks. Keys that one cluster has deleted may be resurrected
    /// by the other, and restored or folded counters may count twice.
    ///
    /// # Errors
    /// [`LinkError`]; no link is created.
    pub async fn accept_link_again(self, name: &str, token: &str) -> Result<(), LinkError> {
        self.take_up_link(name, token, false).await
    }

    async fn take_up_link(self, name: &str, token: &str, is_checked: bool) -> Result<(), LinkError> {
        let node = self.0;
        let topology = node.topology_for_links()?;
        check_name(name)?;
        let (offer, token) = LinkOffer::read(token)?;
        if token.lineage() == topology.lineage {
            return Err(LinkError::Oneself);
        }
        let is_taken = |(other, link): &(String, LinkRecord)| other == name || link.is_with(token.lineage());
        if let Some((name, _)) = node.links().into_iter().find(is_taken) {
            return Err(LinkError::Taken(name));
        }
        node.all_take_part(&topology, &offer.terms()).await?;
        let doors = token.doors().iter();
        let doors: Vec<LinkEndpoint> = doors
            .map(|door| LinkEndpoint { addr: door.addr.clone(), fingerprint: door.fingerprint })
            .collect();
        if is_checked {
            node.check_link(&token, &doors).await?;
        }
        // The token may have leaked, so the link gets a new secret.
        let secret = JoinSecret::draw(&node.shared.env);
        let with = LinkedCluster { lineage: token.lineage(), cluster: String::new(), doors: doors.clone() };
        let offered_ms = node.shared.env.unix_ms();
        let record = LinkRecord { secret: secret.clone(), offered_ms, with: Some(with) }.to_set();
        let accept = |held: Option<&PropertySet>| match held {
            Some(_) => Err(LinkError::Taken(name.to_owned())),
            None => Ok(Some(record.clone())),
        };
        // Commit locally first, so that garbage collection waits for the link before any data is sent.
        node.set_link_terms(name, &offer.terms()).await?;
        node.link_records().change(name, accept).await?;
        let question = || LinkQuestion::Accept {
            secret: secret.clone(),
            cluster: topology.cluster.clone(),
            doors: endpoints_of(&topology),
        };
        let answer = LinkClient::new(&node.shared, token.secret()).ask_any(&doors, question).await;
        let failure = match answer {
            Ok(_) => {
                let ended = self.cluster().properties_of(ENDED_LINKS);
                ended.change(&set_of(token.lineage()), |_| Ok::<_, ChangeError>(None)).await?;
                return Ok(());
            }
            Err(failure) => failure,
        };
        node.drop_link(name).await?;
        Err(LinkError::of_request(&failure, &doors))
    }

    /// Removes a link from both clusters. Returns whether the remote cluster has confirmed the removal.
    ///
    /// # Errors
    /// [`LinkError`]; the link remains.
    pub async fn remove_link(self, name: &str) -> Result<bool, LinkError> {
        let node = self.0;
        // The operator would be told to remove the link in the other cluster, where it belongs to the original.
        node.shared.check_links().map_err(|held| ChangeError::Refused(held.to_string()))?;

        let link = node.links().remove(name).ok_or_else(|| LinkError::Unknown(name.to_owned()))?;
        let has_heard = match &link.with {
            None => true,
            Some(with) => {
                let other = LinkClient::new(&node.shared, &link.secret);
                let answer = other.ask_any(&with.doors, || LinkQuestion::End).await;
                // A refusal means that the remote cluster has no such link.
                matches!(answer, Ok(LinkAnswer::Done))
                    || matches!(answer, Err(Failure { code: FailureCode::Refused, .. }))
            }
        };
        node.end_link(name).await?;
        Ok(has_heard)
    }

    /// Whether the cluster has a link or an open offer. Unlike [`Operator::links`], this contacts no other node.
    #[must_use]
    pub fn has_links(self) -> bool {
        !self.0.links().is_empty()
    }

    /// Queries all members, and returns the status of every link, sorted by name.
    #[doc(alias = "cross-cluster replication")]
    pub async fn links(self) -> Vec<LinkStatus> {
        self.0.link_status().await
    }
}

impl Node {
    fn topology_for_links(&self) -> Result<Arc<Topology>, LinkError> {
        let topology = self.shared.topology_for_requests();
        topology.map_err(|why| LinkError::Change(ChangeError::Undecided(why.to_string())))
    }

    async fn tell_link_host(self: Arc<Self>, host: Option<IpAddr>) {
        let (hosts, me) = (Cluster(self.clone()).properties_of(LINK_HOSTS), self.shared.me.to_string());
        let set = host.map(|host| PropertySet::new(1, host.to_string().into_bytes()));
        while self.topology_for_links().is_err()
            || hosts.change(&me, |_| Ok::<_, ChangeError>(set.clone())).await.is_err()
        {
            self.shared.env.sleep(TELL_AGAIN).await;
        }
    }

    fn link_records(self: &Arc<Self>) -> Properties {
        Cluster(self.clone()).properties_of(LINKS)
    }

    /// Returns the committed links, by name.
    fn links(self: &Arc<Self>) -> BTreeMap<String, LinkRecord> {
        let sets = self.link_records().current();
        sets.iter().filter_map(|(name, set)| Some((name.to_owned(), LinkRecord::of(set)?))).collect()
    }

    /// Returns a link's settings: direction, filter, pause and rate limit.
    fn link_terms(self: &Arc<Self>, name: &str) -> LinkSettings {
        LinkSettings::of(Cluster(self.clone()).properties_of(LINK_TERMS).current().get(name))
    }

    async fn set_link_terms(self: &Arc<Self>, name: &str, terms: &LinkSettings) -> Result<(), ChangeError> {
        let all = Cluster(self.clone()).properties_of(LINK_TERMS);
        all.change(name, |_| Ok::<_, ChangeError>(terms.to_set())).await
    }

    async fn drop_link(self: &Arc<Self>, name: &str) -> Result<(), ChangeError> {
        self.link_records().change(name, |_| Ok::<_, ChangeError>(None)).await?;
        self.set_link_terms(name, &LinkSettings::default()).await
    }

    /// Drops a link, and records the remote cluster as formerly linked.
    async fn end_link(self: &Arc<Self>, name: &str) -> Result<(), ChangeError> {
        if let Some(with) = self.links().remove(name).and_then(|link| link.with) {
            let ended_ms = self.shared.env.unix_ms().to_le_bytes().to_vec();
            let ended = Cluster(self.clone()).properties_of(ENDED_LINKS);
            let note =
                |_: Option<&PropertySet>| Ok::<_, ChangeError>(Some(PropertySet::new(1, ended_ms.clone())));
            ended.change(&set_of(with.lineage), note).await?;
        }
        self.drop_link(name).await
    }

    /// Drops all links and offers, and tells no remote cluster.
    pub(super) async fn end_all_links(self: &Arc<Self>) -> Result<(), ChangeError> {
        for name in self.links().into_keys() {
            self.end_link(&name).await?;
        }
        Ok(())
    }

    /// Checks that all members support links with these settings. An earlier release would collect tombstones without
    /// replicating, or ignore the settings and replicate everything.
    async fn all_take_part(
        self: &Arc<Self>,
        topology: &Topology,
        terms: &LinkSettings,
    ) -> Result<(), LinkError> {
        for (node, member) in topology.members.iter().filter(|(node, _)| **node != self.shared.me) {
            let knows_terms =
                *terms == LinkSettings::default() || self.ask(*node, &AskLinkNotes {}).await.is_ok();
            if !knows_terms || self.ask(*node, &AskLinks {}).await.is_err() {
                return Err(LinkError::Member(member.name.clone()));
            }
        }
        Ok(())
    }
}

/// Returns the name of the property set that records a lineage.
fn set_of(lineage: Lineage) -> String {
    format!("{:032x}", lineage.0)
}

fn check_parts(parts: &[String]) -> Result<(), LinkError> {
    let is_allowed =
        |part: &&String| (1..=PART_BYTES_MAX).contains(&part.len()) && !part.chars().any(char::is_control);
    match parts.iter().find(|part| !is_allowed(part)) {
        Some(part) => Err(LinkError::Part(part.chars().take(NAME_CHARS_MAX).collect())),
        None if parts.len() > PARTS_MAX => Err(LinkError::Parts),
        None => Ok(()),
    }
}

fn check_name(name: &str) -> Result<(), LinkError> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    match !name.is_empty() && name.len() <= NAME_CHARS_MAX && name.chars().all(is_allowed) {
        true => Ok(()),
        false => Err(LinkError::Name(name.chars().take(NAME_CHARS_MAX).collect())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Sim;

    #[test]
    fn an_offer_is_read_as_it_was_made_or_not_at_all() {
        let secret = JoinSecret::draw(&Sim::new(1).node_env(0));
        let door = SeedMember { addr: "[::1]:7001".to_owned(), fingerprint: [7; 32] };
        let token = JoinToken::new(Lineage(5), secret, vec![door]).unwrap();
        let all = LinkOffer::default();
        let some = LinkOffer { way: LinkWay::Gives, only: vec!["a b/ü".to_owned(), "c".to_owned()] };
        for offer in [all, some] {
            let text = offer.to_text(&token);
            let (middle, end) = (text.len() / 2, text.len());
            let wrapped = format!(" {}\n  {}\n", &text[..middle], &text[middle..]);
            let (read, of) = LinkOffer::read(&wrapped).unwrap();
            assert_eq!((read.way, read.only), (offer.way.over_there(), offer.only), "{text}");
            assert_eq!(of.to_text(), token.to_text());
            for at in (0..end).step_by(7) {
                let shorter = format!("{}{}", &text[..at], &text[at + 1..]);
                assert!(LinkOffer::read(&shorter).is_err(), "without its character {at}: {shorter}");
            }
        }
    }
}
