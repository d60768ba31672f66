//! A second cluster starts from snapshots of the first, behind a firewall that leaves it only the linked cluster.
//!
//! Deletes in the copy must reach neither of the other two, whose link must keep working.

use super::ledger::KeyLedger;
use crate::sim::combined::{
    driver::{Driver, plain},
    node::Node,
    site::{CheckResult, Site, eventually, failed},
};
use rondel_core::{
    node::{HostPort, OutboundHeldError},
    testing::{Shape, ip},
};
use rondel_kv::DeleteOptions;
use std::{net::SocketAddr, sync::Arc, time::Duration};

const LINKED_CLUSTER: u32 = 100;
const COPIED_CLUSTER: u32 = 200;
/// Long enough for a link to announce addresses, and to compare all keys.
const LINK_WATCH: Duration = Duration::from_secs(40);
const DELETES: usize = 10;

impl Driver {
    pub(super) async fn start_copy(&mut self, ledger: &KeyLedger<'_>) -> CheckResult {
        let linked =
            Site::form(&self.run, Shape { nodes: 1, ..self.site.cluster.shape() }, LINKED_CLUSTER).await;
        let offerer = self.site.first_node().await?;
        let offer = offerer.cluster.operator().offer_link("west").await.map_err(failed("an offer"))?;
        let acceptor = linked.first_node().await?;
        acceptor.cluster.operator().accept_link("east", &offer).await.map_err(failed("a link"))?;
        eventually(&self.control, async || ledger.audit(&linked).await).await?;

        let copy = self.copy_disks();
        let tester = copy.first_node().await?;
        let original_is_down = self.rng.chance(0.5);
        if original_is_down {
            self.site.kill(&self.site.cluster.nodes());
        }
        for key in ledger.keys().iter().take(DELETES) {
            let delete = async || tester.kv.delete(&plain(), key.as_bytes(), DeleteOptions::default()).await;
            eventually(&self.control, async || delete().await.map_err(failed("a delete in the copy")))
                .await?;
        }
        self.control.sleep(LINK_WATCH).await;
        if tester.cluster.check_outbound() != Err(OutboundHeldError::Undecided) {
            return Err("the copy does not wait for its operator".into());
        }

        let operator = tester.cluster.operator();
        eventually(&self.control, async || {
            operator.confirm_copy(false).await.map_err(failed("a confirmation"))
        })
        .await?;
        if original_is_down {
            self.site.start(&self.site.cluster.nodes());
        }
        self.control.sleep(LINK_WATCH).await;

        for (site, name) in [(&self.site, "original"), (&linked, "linked cluster")] {
            let context = |violation| format!("after deletes in a copy, in the {name}: {violation}");
            ledger.audit(site).await.map_err(context)?;
            eventually(&self.control, async || check_link(site).await).await.map_err(context)?;
        }
        Ok(())
    }

    fn copy_disks(&self) -> Arc<Site> {
        let originals = self.site.cluster.nodes();
        let shape =
            Shape { nodes: originals.len().try_into().unwrap_or(u32::MAX), ..self.site.cluster.shape() };
        let copy = Site::assemble(&self.run, shape, COPIED_CLUSTER);
        let machines = copy.cluster.nodes();
        self.control.net().partition(&[&originals, &machines]);

        let address = |machine: &u32| SocketAddr::new(ip(*machine), copy.ports(*machine)[0]).into();
        let seeds: Vec<HostPort> = machines.iter().map(address).collect();
        for (original, machine) in originals.into_iter().zip(machines) {
            let name = self.run.name_number(original);
            self.run.overrides.lock().entry(machine).or_default().name = Some(name);
            self.control.disk(machine).restore(&self.control.disk(original).snapshot());

            let run = self.run.clone();
            let seeds = seeds.clone();
            copy.cluster
                .install(machine, move |builder| Node::add_vnodes(builder, &run).seed_hosts(seeds.clone()));
            copy.cluster.start(machine);
        }
        copy
    }
}

/// Checks that a cluster still has its one link, and that the link works.
async fn check_link(site: &Site) -> CheckResult {
    let node = site.first_node().await?;
    match &node.cluster.operator().links().await[..] {
        [link] if link.errors.is_empty() && link.lag.is_some_and(|lag| lag < LINK_WATCH) => Ok(()),
        links => Err(format!("the links are {links:?}")),
    }
}
