//! Node lifecycle: whether a node accepts requests from clients and from other members.

/// The lifecycle state of a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NodeState {
    /// The node is loading its persistent state.
    Starting,
    /// The cluster is bootstrapping: the node waits for the other initial members.
    Forming {
        /// The number of initial members that have joined.
        present: usize,
        /// The number of initial members that the cluster needs.
        needed: usize,
    },
    /// The node is warming up: it answers members, but not clients. It must first learn which members are up, or a
    /// write could be acknowledged by fewer nodes than are available.
    Meeting {
        /// The number of members known to be serving, including this node.
        present: usize,
        /// The number of members that the node waits for, for at most a few seconds.
        needed: usize,
    },
    /// The node is ready: it accepts client requests.
    Serving,
    /// The node is out of service, for the given reason, until an operator acts.
    Failed(String),
    /// The node has been shut down.
    Stopped,
}

impl NodeState {
    /// Returns why the node accepts no client requests; `None` if it is ready.
    #[must_use]
    pub fn reason(&self) -> Option<String> {
        match self {
            Self::Serving => None,
            Self::Starting => Some("it is starting".into()),
            Self::Forming { present, needed } => {
                Some(format!("the cluster is bootstrapping: {present} of {needed} members have joined"))
            }
            Self::Meeting { present, needed } if present >= needed => {
                Some("it is asking the other members for the writes that it has missed".into())
            }
            Self::Meeting { present, needed } => {
                Some(format!("it has reached {present} of the {needed} members that it needs"))
            }
            Self::Failed(why) => Some(why.clone()),
            Self::Stopped => Some("it has been stopped".into()),
        }
    }

    /// Whether the node answers the requests of other members.
    #[must_use]
    pub fn answers_members(&self) -> bool {
        matches!(self, Self::Meeting { .. } | Self::Serving)
    }
}
