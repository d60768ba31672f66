//! The step of a start that gives the node its cluster state.

use super::start::StartError;
use crate::{
    consensus::{DecidedFile, DecidedState, Record, Replica},
    env::Env,
    membership::{DataDir, DataDirError},
    node::{
        NodeConfig, Origin,
        consensus::safeguards::SafeguardsFile,
        membership::{addresses, discovery::PeerDirectory, joining},
    },
    ring::Occupant,
    transport::Transport,
};
use rondel_proto::id::Lineage;
use std::{path::PathBuf, sync::Arc};

/// Loads this node's consensus state, or bootstraps or joins a cluster if it has none.
pub(super) async fn take_part(
    joiner: &joining::Joiner<'_>,
    safeguards: &SafeguardsFile,
    bulk: &Transport,
    peers: Option<&dyn PeerDirectory>,
) -> Result<(Replica, DecidedFile), StartError> {
    let joining::Joiner { env, config, data, transport, .. } = *joiner;
    let me = Occupant { node: data.node(), store: data.store() };
    let (disk, path): (_, PathBuf) = (data.disk(), data.decided_path());
    let open = {
        let (disk, path) = (disk.clone(), path.clone());
        env.block(move || DecidedFile::open(disk, &path, me)).await??
    };
    if let Some((file, record)) = open {
        check_cluster(config, data, &record.state, &safeguards.current().earlier_lineages)?;
        addresses::check_move(config, &record.state, me.node, [transport, bulk]).await?;
        took_part(env, data).await?;
        return Ok((Replica::new(record, data.start_nonce()), file));
    }
    if data.took_part() {
        return Err(DataDirError::DecidedMissing { path }.into());
    }
    let record = match &config.origin {
        Origin::Found(founding) => {
            if let Some(peers) = peers
                && let Some(joined) = joiner.discover(peers, founding.founders).await
            {
                joined
            } else {
                Record::new(me, joining::found(env, config, founding, data, joiner.at).await?)
            }
        }
        Origin::Join(token) => joiner.join(token).await?,
    };
    let written = record.clone();
    let file = env.block(move || DecidedFile::create(disk, &path, &written)).await??;
    took_part(env, data).await?;
    Ok((Replica::new(record, data.start_nonce()), file))
}

/// Checks that the data directory belongs to the cluster of the configured join token.
fn check_cluster(
    config: &NodeConfig,
    data: &DataDir,
    found: &DecidedState,
    earlier: &[Lineage],
) -> Result<(), DataDirError> {
    let ancestor = found.ancestor.as_ref().map(|ancestor| ancestor.lineage);
    let known = |lineage: Lineage| {
        lineage == found.lineage || Some(lineage) == ancestor || earlier.contains(&lineage)
    };
    match &config.origin {
        Origin::Join(token) if !known(token.lineage()) => Err(DataDirError::OtherCluster {
            path: data.path().to_owned(),
            found: found.lineage.to_string(),
            expected: token.lineage().to_string(),
        }),
        _ => Ok(()),
    }
}

async fn took_part(env: &Env, data: &Arc<DataDir>) -> Result<(), StartError> {
    let data = data.clone();
    Ok(env.block(move || data.set_took_part()).await??)
}
