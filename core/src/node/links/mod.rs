//! Links to other clusters: how operators make and end them, and what they are told of them.
//!
//! A link is a property set of core's own on both sides, with a secret that both know. An offer is one whose other side is
//! not known yet.

mod addresses;
mod answering;
mod checking;
mod keeping;

pub(super) use keeping::{AskLinkNotes, AskLinks};

use super::{ChangeError, Cluster, Node, Properties};
use crate::{
    membership::{
        JoinToken,
        token::{DOORS_MAX, Door, JoinSecret, TokenError},
    },
    replication::{
        Carried, Carries,
        agreeing::Neighbours,
        message::{LinkAnswer, LinkDoor, LinkQuestion},
        record::{LinkRecord, LinkedCluster, Terms, doors_of},
        sink::{Other, Tally},
    },
    reply::{Failure, FailureCode},
    sequence::PropertySet,
    topology::{LINK_HOSTS, LINK_TERMS, LINKS, Topology},
};
use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use rondel_proto::id::Lineage;
use std::{
    collections::BTreeMap,
    net::IpAddr,
    sync::{Arc, Mutex},
    time::Duration,
};

/// How long an offer can be taken up.
const OFFERED_FOR: Duration = Duration::from_secs(24 * 3600);
const NAME_CHARS_MAX: usize = 64;
/// How many parts a link can be restricted to, and how long their names may be.
const PARTS_MAX: usize = 100;
const PART_BYTES_MAX: usize = 4_096;
const CHECK_BYTES: usize = 4;
/// The clusters to which there was a link, by their lineage.
const ENDED_LINKS: &str = "rondel-ended-links";
/// The service of the property sets that name the lineages which linked clusters had before a recovery.
const EARLIER_LINEAGES: &str = "rondel-earlier-lineages";
/// How long a node waits before it tries again to have its address decided.
const TELL_AGAIN: Duration = Duration::from_secs(2);

/// What a node knows of the links while it runs.
#[derive(Default)]
pub(super) struct Links {
    carries: Carried,
    tallies: Mutex<BTreeMap<String, Arc<Mutex<Tally>>>>,
    /// What differs in the settings of linked clusters and should not, by the name of the link.
    remarks: Mutex<BTreeMap<String, Vec<String>>>,
    pub(super) neighbours: Arc<Neighbours>,
}

/// Why a link was not made or ended.
#[derive(Debug, thiserror::Error)]
pub enum LinkError {
    /// It can't be called so.
    #[error(
        "`{0}` can't be the name of a link: it may have letters, digits, `-`, `_` and `.`, {NAME_CHARS_MAX} at most"
    )]
    Name(String),
    /// The name or the cluster has one.
    #[error("there is a link `{0}` to it already")]
    Taken(String),
    /// There is none.
    #[error("there is no link `{0}`")]
    Unknown(String),
    /// It could not take part.
    #[error("{0} is down or runs an earlier release, and could not take part")]
    Member(String),
    /// The token can't be used.
    #[error("it is no token of `rondel link offer`: {0}")]
    Token(#[from] TokenError),
    /// The token is of this cluster.
    #[error("the token is of this cluster itself")]
    Oneself,
    /// It names a part that can't be one.
    #[error("`{0}` can't be a part of the data")]
    Part(String),
    /// There are too many.
    #[error("a link is restricted to {PARTS_MAX} parts of the data at most")]
    Parts,
    /// The two clusters had a link that has ended.
    #[error(
        "these two clusters had a link that has ended: what one of them has deleted since would come back from the other"
    )]
    Before,
    /// The other cluster does not want it.
    #[error("the other cluster refuses: {0}")]
    Refused(String),
    /// The other cluster can't be asked.
    #[error("no node of the other cluster answers at {doors}: {last}")]
    NoAnswer {
        /// The addresses that were tried.
        doors: String,
        /// What the last attempt came to.
        last: String,
    },
    /// It could not be decided.
    #[error(transparent)]
    Change(#[from] ChangeError),
}

impl LinkError {
    /// The error for a request that the other cluster has refused, or that none of its `doors` has answered.
    fn of_request(failure: &Failure, doors: &[LinkDoor]) -> Self {
        if failure.code == FailureCode::Refused {
            return Self::Refused(String::from_utf8_lossy(&failure.detail).into_owned());
        }
        let doors = doors.iter().map(|door| door.addr.as_str()).collect::<Vec<_>>().join(", ");
        Self::NoAnswer { doors, last: failure.to_string() }
    }
}

/// Which way data goes over a link.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum LinkWay {
    /// Each cluster gets what the other one has.
    #[default]
    BothWays,
    /// The other cluster gets what this one has, and this one takes nothing.
    Gives,
    /// This cluster takes what the other one has, and gives nothing.
    Takes,
}

/// What another cluster is offered.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct LinkOffer {
    /// Which way data goes.
    pub way: LinkWay,
    /// The parts of the data that are to travel, by the names that the program gives them ([`Carries::has`]); all of it if
    /// there are none. They hold for both ways, and as long as there is the link.
    pub only: Vec<String>,
}

/// What an operator changes of a link. The other cluster keeps to its own terms.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LinkChange {
    /// Nothing travels any more, in either direction.
    Pause,
    /// Replication continues after a pause.
    Resume,
    /// Each node takes so many bytes in a second at most; none for no bound but the one for all transfers.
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

    /// The same as the other cluster sees it.
    fn over_there(self) -> Self {
        match self {
            Self::BothWays => Self::BothWays,
            Self::Gives => Self::Takes,
            Self::Takes => Self::Gives,
        }
    }

    /// What a token begins with that offers this.
    fn prefix(self) -> &'static str {
        match self {
            Self::BothWays => "link-",
            Self::Gives => "link-gives-",
            Self::Takes => "link-takes-",
        }
    }
}

impl LinkOffer {
    fn terms(&self) -> Terms {
        let Self { way, only } = self;
        let (gives, takes) = (*way != LinkWay::Takes, *way != LinkWay::Gives);
        Terms { gives, takes, only: only.clone(), ..Terms::default() }
    }

    /// The offer with its secret, as one text.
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

    /// What a text offers, as whoever takes it up sees it.
    fn read(text: &str) -> Result<(Self, JoinToken), TokenError> {
        // Terminals and mails break long lines.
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

/// A link, as all members see it.
#[derive(Debug, Clone, Default)]
pub struct LinkStatus {
    /// What this cluster calls it.
    pub name: String,
    /// What the people there call their cluster; none while nobody has taken the offer up.
    pub cluster: Option<String>,
    /// Which way data goes.
    pub way: LinkWay,
    /// Whether nothing travels now because an operator of this cluster wants it so.
    pub is_paused: bool,
    /// How much each node takes in a second at most, if that is bounded.
    pub bytes_per_s: Option<u64>,
    /// The parts of the data that travel; all of it if there are none.
    pub only: Vec<String>,
    /// How old the news is that may be missing here: since when some member has not had everything that the other cluster
    /// had. None if that has not been yet.
    pub lag: Option<Duration>,
    /// Rows that were brought from there, since the members were started.
    pub rows: u64,
    /// Their bytes.
    pub bytes: u64,
    /// Deleted keys and expired values that stay because that cluster was away when they could have gone, or still has
    /// something older.
    pub kept_deletes: u64,
    /// Whether the last comparison found something to bring.
    pub is_copying: bool,
    /// What keeps members from comparing, by their names.
    pub errors: BTreeMap<String, String>,
    /// What differs in the settings of the two clusters and should not.
    pub remarks: Vec<String>,
    /// Members that did not answer. Others take over what they compare.
    pub silent: Vec<String>,
}

impl Cluster {
    /// Begins to keep the links that the cluster has decided, with what the program says of its data. Without this, a node
    /// neither gives nor takes anything.
    pub fn keep_links(&self, carries: Arc<dyn Carries>) {
        // The two are set together, and once.
        self.0.links.neighbours.carries.set(&carries);
        if self.0.links.carries.set(&carries) {
            let node = self.0.clone();
            let keeps = async move {
                node.run_links().await;
                drop(carries);
            };
            self.0.keep(self.0.shared.env.spawn("links", keeps));
        }
    }

    /// Says under which IP address the nodes of other clusters reach this one, at the port of its bulk transfers; none
    /// if it is the one that its own cluster uses. It is decided as soon as that is possible.
    pub fn reach_for_links(&self, master: Option<IpAddr>) {
        self.0.keep(self.0.shared.env.spawn("link-host", self.0.clone().tell_link_host(master)));
    }

    /// Offers another cluster a link. Gives a token with which it can be taken up within a day, once. An earlier offer of
    /// that name is void.
    ///
    /// # Errors
    /// [`LinkError`]; nothing has changed.
    pub async fn offer_link(&self, name: &str) -> Result<String, LinkError> {
        self.offer_link_for(name, LinkWay::BothWays).await
    }

    /// As [`Cluster::offer_link`], for data that goes one way.
    ///
    /// # Errors
    /// [`LinkError`]; nothing has changed.
    pub async fn offer_link_for(&self, name: &str, way: LinkWay) -> Result<String, LinkError> {
        self.offer_link_of(name, &LinkOffer { way, ..LinkOffer::default() }).await
    }

    /// As [`Cluster::offer_link`], for some of the data, or for one way.
    ///
    /// # Errors
    /// [`LinkError`]; nothing has changed.
    pub async fn offer_link_of(&self, name: &str, offer: &LinkOffer) -> Result<String, LinkError> {
        let (node, topology) = (&self.0, self.0.topology_for_links()?);
        check_name(name)?;
        check_parts(&offer.only)?;
        if node.links().get(name).is_some_and(|link| link.with.is_some()) {
            return Err(LinkError::Taken(name.to_owned()));
        }
        let terms = offer.terms();
        node.all_take_part(&topology, &terms).await?;
        let secret = JoinSecret::draw(&node.shared.env);
        let doors = doors_of(&topology).into_iter().take(DOORS_MAX);
        let doors = doors.map(|door| Door { addr: door.addr, fingerprint: door.fingerprint }).collect();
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

    /// Takes up what another cluster has offered.
    ///
    /// # Errors
    /// [`LinkError`]; there is no link. [`LinkError::Before`] if these clusters had one that has ended;
    /// [`ChangeError::Refused`] if [`Carries::check_provenance`] finds the link unsafe.
    pub async fn accept_link(&self, name: &str, token: &str) -> Result<(), LinkError> {
        let (_, offered) = LinkOffer::read(token)?;
        match self.properties_of(ENDED_LINKS).current().get(&set_of(offered.lineage())) {
            Some(_) => Err(LinkError::Before),
            None => self.take_up_link(name, token, true).await,
        }
    }

    /// As [`Cluster::accept_link`], without its safety checks. Keys that one of the two clusters has deleted may come back
    /// from the other, and restored counters may count twice.
    ///
    /// # Errors
    /// [`LinkError`]; there is no link.
    pub async fn accept_link_again(&self, name: &str, token: &str) -> Result<(), LinkError> {
        self.take_up_link(name, token, false).await
    }

    async fn take_up_link(&self, name: &str, token: &str, is_checked: bool) -> Result<(), LinkError> {
        let (node, topology) = (&self.0, self.0.topology_for_links()?);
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
        let doors: Vec<LinkDoor> =
            doors.map(|door| LinkDoor { addr: door.addr.clone(), fingerprint: door.fingerprint }).collect();
        if is_checked {
            node.check_link(&token, &doors).await?;
        }
        // The token may be seen by others: from now on another secret holds.
        let secret = JoinSecret::draw(&node.shared.env);
        let with = LinkedCluster { lineage: token.lineage(), cluster: String::new(), doors: doors.clone() };
        let offered_ms = node.shared.env.unix_ms();
        let record = LinkRecord { secret: secret.clone(), offered_ms, with: Some(with) }.to_set();
        let accept = |held: Option<&PropertySet>| match held {
            Some(_) => Err(LinkError::Taken(name.to_owned())),
            None => Ok(Some(record.clone())),
        };
        // First here: nothing is forgotten any more when the first copy leaves.
        node.set_link_terms(name, &offer.terms()).await?;
        node.link_records().change(name, accept).await?;
        let question = || LinkQuestion::Accept {
            secret: secret.clone(),
            cluster: topology.cluster.clone(),
            doors: doors_of(&topology),
        };
        let answer = Other::new(&node.shared, token.secret()).ask_any(&doors, question).await;
        let failure = match answer {
            Ok(_) => {
                let ended = self.properties_of(ENDED_LINKS);
                ended.change(&set_of(token.lineage()), |_| Ok::<_, ChangeError>(None)).await?;
                return Ok(());
            }
            Err(failure) => failure,
        };
        node.drop_link(name).await?;
        Err(LinkError::of_request(&failure, &doors))
    }

    /// Ends a link, here and on the other side. Gives whether that one has heard of it.
    ///
    /// # Errors
    /// [`LinkError`]; the link is still there.
    pub async fn remove_link(&self, name: &str) -> Result<bool, LinkError> {
        let node = &self.0;
        let link = node.links().remove(name).ok_or_else(|| LinkError::Unknown(name.to_owned()))?;
        let has_heard = match &link.with {
            None => true,
            Some(with) => {
                let other = Other::new(&node.shared, &link.secret);
                let answer = other.ask_any(&with.doors, || LinkQuestion::End).await;
                // One that refuses knows of no such link.
                matches!(answer, Ok(LinkAnswer::Done))
                    || matches!(answer, Err(Failure { code: FailureCode::Refused, .. }))
            }
        };
        node.end_link(name).await?;
        Ok(has_heard)
    }

    /// Changes what travels over a link. Every node keeps to it within a few seconds.
    ///
    /// # Errors
    /// [`LinkError`]; nothing has changed.
    pub async fn change_link(&self, name: &str, change: LinkChange) -> Result<(), LinkError> {
        let (node, topology) = (&self.0, self.0.topology_for_links()?);
        if !node.links().contains_key(name) {
            return Err(LinkError::Unknown(name.to_owned()));
        }
        let mut terms = node.link_terms(name);
        match change {
            LinkChange::Pause => terms.is_paused = true,
            LinkChange::Resume => terms.is_paused = false,
            LinkChange::Limit(limit) => terms.bytes_per_s = limit,
        }
        node.all_take_part(&topology, &terms).await?;
        Ok(node.set_link_terms(name, &terms).await?)
    }

    /// Whether the cluster has a link, or has offered one. Unlike [`Cluster::links`], this asks no other node.
    #[must_use]
    pub fn has_links(&self) -> bool {
        !self.0.links().is_empty()
    }

    /// All links, by name.
    pub async fn links(&self) -> Vec<LinkStatus> {
        self.0.link_status().await
    }
}

impl Node {
    fn topology_for_links(&self) -> Result<Arc<Topology>, LinkError> {
        let topology = self.shared.topology_for_requests();
        topology.map_err(|why| LinkError::Change(ChangeError::Undecided(why)))
    }

    async fn tell_link_host(self: Arc<Self>, master: Option<IpAddr>) {
        let (hosts, me) = (Cluster(self.clone()).properties_of(LINK_HOSTS), self.shared.me.to_string());
        let set = master.map(|master| PropertySet::new(1, master.to_string().into_bytes()));
        while self.topology_for_links().is_err()
            || hosts.change(&me, |_| Ok::<_, ChangeError>(set.clone())).await.is_err()
        {
            self.shared.env.sleep(TELL_AGAIN).await;
        }
    }

    fn link_records(self: &Arc<Self>) -> Properties {
        Cluster(self.clone()).properties_of(LINKS)
    }

    /// All links that this cluster has decided, by name.
    fn links(self: &Arc<Self>) -> BTreeMap<String, LinkRecord> {
        let sets = self.link_records().current();
        sets.iter().filter_map(|(name, set)| Some((name.to_owned(), LinkRecord::of(set)?))).collect()
    }

    /// What travels over a link.
    fn link_terms(self: &Arc<Self>, name: &str) -> Terms {
        Terms::of(Cluster(self.clone()).properties_of(LINK_TERMS).current().get(name))
    }

    async fn set_link_terms(self: &Arc<Self>, name: &str, terms: &Terms) -> Result<(), ChangeError> {
        let all = Cluster(self.clone()).properties_of(LINK_TERMS);
        all.change(name, |_| Ok::<_, ChangeError>(terms.to_set())).await
    }

    async fn drop_link(self: &Arc<Self>, name: &str) -> Result<(), ChangeError> {
        self.link_records().change(name, |_| Ok::<_, ChangeError>(None)).await?;
        self.set_link_terms(name, &Terms::default()).await
    }

    /// Drops a link, and remembers which cluster it led to.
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

    /// Members of an earlier release would remove tombstones and copy nothing, or copy everything whatever the terms.
    async fn all_take_part(self: &Arc<Self>, topology: &Topology, terms: &Terms) -> Result<(), LinkError> {
        for (node, member) in topology.members.iter().filter(|(node, _)| **node != self.shared.me) {
            let knows_terms = *terms == Terms::default() || self.ask(*node, &AskLinkNotes {}).await.is_ok();
            if !knows_terms || self.ask(*node, &AskLinks {}).await.is_err() {
                return Err(LinkError::Member(member.name.clone()));
            }
        }
        Ok(())
    }
}

/// The set under which a cluster is remembered.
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
        let door = Door { addr: "[::1]:7001".to_owned(), fingerprint: [7; 32] };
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
