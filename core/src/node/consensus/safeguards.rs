//! Consensus safeguards that must survive a restart: whether the data directory was rolled back, and whether the
//! cluster state has forked.
//!
//! The file is created only when there is something to record.

use crate::{
    cause::Cause,
    consensus::DecidedState,
    durable::Durable,
    env::Env,
    membership::{DataDir, DataDirError},
    node::{Node, StartError},
};
use rondel_proto::{
    id::{Lineage, NodeId},
    wire,
};
use std::sync::Arc;
use tokio::sync::{Mutex, watch};

/// The content of the file.
#[wire(crate = rondel_proto, released = none)]
#[derive(PartialEq, Eq, Default)]
pub(crate) struct Safeguards {
    /// The node may have forgotten votes, and has not yet seen an entry of its own committed.
    pub(crate) is_unconfirmed: bool,
    /// Ignored once the node follows a different lineage from the fork's.
    pub(crate) fork: Option<KnownFork>,
    /// The lineages that the node has followed before. Its configuration may have a join token of any of them.
    pub(crate) earlier_lineages: Vec<Lineage>,
}

/// A fork that only an operator can end.
#[wire(crate = rondel_proto, released = none)]
#[derive(PartialEq, Eq)]
pub(crate) struct KnownFork {
    /// The lineage of this node's branch.
    pub(crate) lineage: Lineage,
    /// The last known states of the members on other branches; empty if none of them has answered yet.
    pub(crate) branches: Vec<Branch>,
    /// Why this node must stay out of service until the fork is resolved.
    pub(crate) withdrawal: Option<String>,
}

/// A cluster state, and the nodes that have it.
#[wire(crate = rondel_proto, released = none)]
#[derive(PartialEq, Eq)]
pub(crate) struct Branch {
    pub(crate) nodes: Vec<NodeId>,
    pub(crate) state: DecidedState,
}

/// The safeguards of a running node.
pub(crate) struct SafeguardsFile {
    current: watch::Sender<Arc<Safeguards>>,
    /// Held while the file is written.
    pub(in crate::node) writing: Mutex<()>,
}

impl SafeguardsFile {
    pub(crate) async fn open(env: &Env, data: &DataDir) -> Result<Self, StartError> {
        let (disk, path) = (data.disk(), data.safeguards_path());
        let open = move || Durable::open(disk, &path).map_err(|error| DataDirError::of_file(&path, error));
        let kept: Safeguards = env.block(open).await??.map(|(_, kept)| kept).unwrap_or_default();
        Ok(Self { current: watch::Sender::new(Arc::new(kept)), writing: Mutex::default() })
    }

    pub(crate) fn current(&self) -> Arc<Safeguards> {
        self.current.borrow().clone()
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<Arc<Safeguards>> {
        self.current.subscribe()
    }
}

impl Safeguards {
    pub(crate) fn fork_in(&self, lineage: Lineage) -> Option<&KnownFork> {
        self.fork.as_ref().filter(|fork| fork.lineage == lineage)
    }
}

impl Node {
    /// Changes the safeguards at once in memory, and then on disk. Returns false if the disk has failed, which takes
    /// the node out of service.
    pub(crate) async fn change_safeguards(&self, change: impl FnOnce(&mut Safeguards)) -> bool {
        let is_changed = self.consensus.safeguards.current.send_if_modified(|current| {
            let before = current.clone();
            change(Arc::make_mut(current));
            *current != before
        });
        // An unchanged record waits too, since another task may still be writing the same change.
        let _writing = self.consensus.safeguards.writing.lock().await;
        if !is_changed {
            return true;
        }
        let written = self.write_durably(|| {
            let (disk, path, record) =
                (self.data.disk(), self.data.safeguards_path(), self.consensus.safeguards.current());
            move || {
                Durable::create(disk, &path, &*record)
                    .map(drop)
                    .map_err(|error| DataDirError::of_file(&path, error))
            }
        });
        let written = written.await;
        if let Ok(Err(error)) = &written {
            self.fail(&format!("{}: {error}", Cause::DirectoryUnwritable));
        }
        matches!(written, Ok(Ok(())))
    }
}
