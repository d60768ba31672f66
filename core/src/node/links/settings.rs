//! Pauses and rate limits of links: commits them, applies them to running transfers, and confirms that on every member.

use super::{AskLinks, LinkChange, LinkError};
use crate::{
    consensus::PropertySet,
    node::{ChangeError, Cluster, Node, Operator},
    replication::{record::LinkSettings, sink::LinkSink},
    reply::{Failure, FailureCode, Outcome},
    topology::LINK_TERMS,
};
use futures_util::future::join_all;
use rondel_proto::{
    Wire as _,
    id::{Epoch, NodeId},
    message,
};
use std::{
    sync::{Arc, Weak},
    time::Duration,
};

/// A member waits for its writes in flight, which take up to ten seconds.
const APPLIED_WITHIN: Duration = Duration::from_secs(15);

/// Asks a member to apply a link's settings of this epoch or a later one. It answers once its earlier writes have ended.
#[message(id = 62, crate = rondel_proto, released = none)]
pub(in crate::node) struct ApplyLinkSettings {
    link: String,
    epoch: Epoch,
}

impl Operator<'_> {
    /// Pauses, resumes or rate-limits a link. On success every member has applied the change, also to running transfers.
    ///
    /// # Errors
    /// [`LinkError`]. Nothing has changed, unless the error says otherwise.
    pub async fn change_link(self, name: &str, change: LinkChange) -> Result<(), LinkError> {
        let node = self.0;
        let topology = node.topology_for_links()?;
        if !node.links().contains_key(name) {
            return Err(LinkError::Unknown(name.to_owned()));
        }
        node.all_take_part(&topology, &change.applied_to(node.link_terms(name))).await?;

        // A limit that was based on outdated settings would undo a pause.
        let changed = |held: Option<&PropertySet>| {
            Ok::<_, ChangeError>(change.applied_to(LinkSettings::of(held)).to_set())
        };
        self.cluster().properties_of(LINK_TERMS).change(name, changed).await?;

        let state = node.consensus.driver.state();
        let apply = ApplyLinkSettings { link: name.to_owned(), epoch: state.epoch };
        let members = &state.topology.members;
        let applied =
            join_all(members.iter().map(|member| node.has_applied(member.node, &apply, change))).await;
        let missing = members.iter().zip(applied).filter(|(_, has_applied)| !has_applied);
        let missing: Vec<&str> = missing.map(|(member, _)| member.name.as_str()).collect();
        if missing.is_empty() {
            return Ok(());
        }
        let why = format!(
            "the change is committed, but may not have taken effect on these members, which do not answer or run an \
             earlier release: {}",
            missing.join(", ")
        );
        Err(ChangeError::Undecided(why).into())
    }
}

impl LinkChange {
    fn applied_to(self, settings: LinkSettings) -> LinkSettings {
        match self {
            Self::Pause => LinkSettings { is_paused: true, ..settings },
            Self::Resume => LinkSettings { is_paused: false, ..settings },
            Self::Limit(bytes_per_s) => LinkSettings { bytes_per_s, ..settings },
        }
    }
}

impl Node {
    /// Applies a link's settings to its sink whenever they change, until the node stops.
    pub(super) async fn follow_link_settings(self: &Arc<Self>, name: &str, sink: &LinkSink) {
        let mut all_settings = Cluster(self.clone()).properties_of(LINK_TERMS);
        loop {
            sink.apply_settings(|| self.link_terms(name));
            if !all_settings.changed().await {
                return;
            }
        }
    }

    pub(in crate::node) async fn on_apply_link_settings(
        self: &Arc<Self>,
        from: NodeId,
        apply: &ApplyLinkSettings,
    ) -> Outcome {
        let driver = &self.consensus.driver;
        if driver.state().epoch < apply.epoch && !driver.pull(self, from).await {
            return Err(Failure::new(FailureCode::NotReady));
        }

        let sink = self.links.sinks.lock().get(&apply.link).and_then(Weak::upgrade);
        if let Some(sink) = sink {
            sink.apply_settings(|| self.link_terms(&apply.link));
            sink.drain().await;
        }
        Ok(().encode())
    }

    async fn has_applied(
        self: &Arc<Self>,
        member: NodeId,
        apply: &ApplyLinkSettings,
        change: LinkChange,
    ) -> bool {
        if member == self.shared.me {
            return self.on_apply_link_settings(member, apply).await.is_ok();
        }
        match self.ask_within(member, apply, APPLIED_WITHIN).await {
            // Releases up to 0.1.6 apply settings between two rounds, so only a running copy ignores a pause.
            Err(failure) if failure.code == FailureCode::Unsupported => {
                let reports = self.ask(member, &AskLinks {}).await;
                reports.is_ok_and(|reports| change != LinkChange::Pause || !reports.is_copying(&apply.link))
            }
            applied => applied.is_ok(),
        }
    }
}
