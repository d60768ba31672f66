//! What the admin listener says of links to other clusters, in its version 1.
//!
//! Fields are only ever added; a reader ignores those that it does not know.

use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, fmt};

/// All links: `GET /v1/links`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Links {
    pub links: Vec<Link>,
}

/// A link to another cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Link {
    /// What this cluster calls it.
    pub name: String,
    /// What the other cluster is called by its own people; none while nobody has taken the offer up.
    pub cluster: Option<String>,
    /// Which way data goes.
    pub direction: Direction,
    /// The bucket types and buckets that it carries, as `TYPE` and `TYPE/BUCKET` with what a URL would escape; everything
    /// if there are none.
    #[serde(default)]
    pub only: Vec<String>,
    /// How things are.
    pub state: State,
    /// How old the news is that may be missing here; none as long as not everything has been compared.
    pub lag_ms: Option<u64>,
    /// What each node takes in a second at most, in bytes; none for no bound but the one for all transfers.
    #[serde(default)]
    pub limit_bytes_per_s: Option<u64>,
    /// Rows that were copied from there since the nodes were started.
    pub copied_rows: u64,
    /// Their bytes.
    pub copied_bytes: u64,
    /// Deleted keys and expired values that stay because that cluster can't be asked, or still has something older.
    #[serde(default)]
    pub kept_deletes: u64,
    /// By node, what keeps it from comparing.
    pub errors: BTreeMap<String, String>,
    /// What differs in the settings of the two clusters and should not.
    #[serde(default)]
    pub remarks: Vec<String>,
    /// Nodes that do not answer. Others take over what they compare.
    pub silent: Vec<String>,
}

/// Which way data goes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Direction {
    /// Each cluster gets what the other one has.
    #[default]
    BothWays,
    /// The other cluster gets what this one has.
    Gives,
    /// This cluster takes what the other one has.
    Takes,
}

impl fmt::Display for Direction {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Self::BothWays => "both ways",
            Self::Gives => "gives",
            Self::Takes => "takes",
        })
    }
}

/// How a link is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum State {
    /// Nobody has taken the offer up.
    Offered,
    /// The clusters are being compared for the first time.
    Comparing,
    /// Something is being copied.
    Copying,
    /// The last comparison has found nothing to copy.
    Equal,
    /// Not everything can be compared: the errors say why.
    HeldUp,
    /// This cluster takes nothing. The other one says how far its copy is.
    Giving,
    /// Nothing travels until somebody resumes it.
    Paused,
}

/// What another cluster is offered: `POST /v1/links/offer`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Offer {
    pub name: String,
    #[serde(default)]
    pub direction: Direction,
    /// As in [`Link`].
    #[serde(default)]
    pub only: Vec<String>,
}

/// How much each node takes over a link in a second at most: `POST /v1/links/limit`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limit {
    pub name: String,
    pub bytes_per_s: Option<u64>,
}

/// A link by name: `POST /v1/links/remove`, `/v1/links/pause` and `/v1/links/resume`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Named {
    pub name: String,
}

/// An offer that is taken up: `POST /v1/links/accept`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Accept {
    pub name: String,
    pub token: String,
    /// Though a link between the two has ended: what one has deleted since may come back.
    #[serde(default)]
    pub again: bool,
}

/// What became of a link that was to end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Removed {
    /// Whether the other cluster has heard of it.
    pub told: bool,
}

impl fmt::Display for State {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Self::Offered => "offered",
            Self::Comparing => "comparing",
            Self::Copying => "copying",
            Self::Equal => "equal",
            Self::HeldUp => "held up",
            Self::Giving => "giving",
            Self::Paused => "paused",
        })
    }
}
