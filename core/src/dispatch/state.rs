//! What state a node is in: whether it takes requests, and whose.

/// What state a node is in.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NodeState {
    /// It is reading what it knows.
    Starting,
    /// It waits for the other founding members.
    Forming {
        /// The number of founding members that have joined.
        present: usize,
        /// The number of founding members that the cluster needs.
        needed: usize,
    },
    /// It answers other members, and takes no requests yet: first it must know who else serves, or a write would be
    /// acknowledged by fewer nodes than there are.
    Meeting {
        /// How many members serve, as far as it knows; itself included.
        present: usize,
        /// How many it waits for; only for a few seconds.
        needed: usize,
    },
    /// It takes requests.
    Serving,
    /// It has withdrawn from service; somebody must act.
    Failed(String),
    /// It was told to stop.
    Stopped,
}

impl NodeState {
    /// Why the node takes no requests; nothing if it does.
    #[must_use]
    pub fn reason(&self) -> Option<String> {
        match self {
            Self::Serving => None,
            Self::Starting => Some("it is starting".into()),
            Self::Forming { present, needed } => {
                Some(format!("the cluster is being formed: {present} of {needed} members have joined"))
            }
            Self::Meeting { present, needed } => {
                Some(format!("it has found {present} of the {needed} members that it waits for"))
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
