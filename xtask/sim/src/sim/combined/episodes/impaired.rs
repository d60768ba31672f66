//! Episodes of routine operation, in which at most one node is impaired, and so every request must succeed.

use crate::sim::combined::{
    client::Contract,
    driver::Driver,
    site::{CheckResult, DETECTION, eventually, failed},
};
use rondel_core::{consensus::Wish, testing::Spoil};
use std::collections::BTreeSet;

/// A rate limit at which the few rows of a run take as long as a large disk's.
const SLOW_BYTES_PER_S: u64 = 64;
/// The default limit of transfers.
const FAST_BYTES_PER_S: u64 = 64 << 20;

impl Driver {
    pub(super) async fn rebuild(&mut self) -> CheckResult {
        let nodes = self.shuffled_nodes();
        let impaired = nodes[0];
        // After a restart of all nodes, the intact ones must come to trust each other without the third.
        let restarted = if self.rng.chance(0.5) { &nodes[..] } else { &nodes[..1] };
        self.site.stop(restarted).await;
        let disk = self.control.disk(impaired);
        if self.rng.chance(0.8) {
            let file = self.pick_data_file();
            let runs = disk.read_files(|path| path.extension().is_some_and(|it| it == "run"));
            let run = runs.get(self.rng.index(2 * runs.len() + 1));
            disk.spoil(self.pick(&Spoil::ALL), |path| {
                run.map_or(path.ends_with(file), |(run, _)| run == path)
            });
        }
        self.run.overrides.lock().entry(impaired).or_default().refill_bytes_per_s = Some(SLOW_BYTES_PER_S);
        self.site.start(restarted);

        self.with_clients(Contract::OWNERS, async |driver| {
            driver.control.sleep(DETECTION).await;
            disk.spoil(Spoil::Garble, |path| {
                path.extension().is_some_and(|it| it == "seg") && path.iter().any(|it| it == "search")
            });
            driver.control.sleep(DETECTION).await;
            driver.expect_availability(&nodes).await
        })
        .await?;

        self.run.overrides.lock().entry(impaired).or_default().refill_bytes_per_s = None;
        self.site.cluster.restart(impaired);
        Ok(())
    }

    pub(super) async fn join_with_node_down(&mut self) -> CheckResult {
        self.with_clients(Contract::DEFAULT, Self::join_slowly).await
    }

    async fn join_slowly(&mut self) -> CheckResult {
        let down = [self.pick(&self.site.cluster.nodes())];
        self.join().await?;
        self.limit_transfers(SLOW_BYTES_PER_S);
        self.commit().await?;

        self.site.kill_during_transfer(&down).await?;
        self.control.sleep(DETECTION).await;
        self.expect_availability(&self.site.all_but(&down)).await?;

        self.limit_transfers(FAST_BYTES_PER_S);
        self.site.start(&down);
        Ok(())
    }

    pub(super) async fn change_ring(&mut self) -> CheckResult {
        let node = self.any_node().await?;
        let operator = &node.cluster;
        let partitions = operator.ring().map_or(0, |ring| ring.partitions.len());
        let staged = match self.rng.below(3) {
            0 if partitions < 16 => operator.operator().stage_partitions(16).await,
            1 if operator.operator().fallback_bound().is_none() => {
                operator.operator().stage_fallbacks(Some(2)).await
            }
            _ => {
                // The version makes the capacity differ from any earlier one.
                let capacity = 300 + self.run.next_version();
                operator.operator().stage(Wish::SetCapacity { node: operator.node(), capacity }).await
            }
        };
        staged.map_err(failed("staging a change of the ring"))?;
        self.commit().await?;
        self.expect_availability(&self.site.cluster.nodes()).await?;

        // The clients' hints and stray rows may keep the cluster from settling, so only the moves are awaited.
        eventually(&self.control, async || {
            match operator.operator().transfers().await.arriving.values().sum() {
                0_usize => Ok(()),
                slots => Err(format!("{slots} slots do not move")),
            }
        })
        .await?;
        for row in operator.stored_rows().await.map_err(failed("listing rows"))? {
            let owners: BTreeSet<_> = operator.owners_of(row.position).into_iter().collect();
            if owners.len() < 3 {
                return Err(format!("only {owners:?} own the three replicas of {:?}", row.position));
            }
        }
        Ok(())
    }

    pub(super) async fn change_addresses(&mut self) -> CheckResult {
        let mut moved = self.shuffled_nodes();
        moved.truncate(1 + self.rng.index(moved.len() - 1));
        self.site.kill_during_transfer(&moved).await?;
        self.pause(DETECTION).await;
        for number in &moved {
            self.run.overrides.lock().entry(*number).or_default().port_offset += 2;
        }
        self.site.start(&moved);

        let witness = self.node_among(&self.site.all_but(&moved)).await?;
        for number in moved {
            let address = self.site.node(number).await?.cluster.listen_addr().to_string();
            eventually(&self.control, async || {
                let is_known =
                    witness.cluster.members().borrow().members.iter().any(|member| member.addr == address);
                is_known
                    .then_some(())
                    .ok_or_else(|| format!("the cluster does not adopt the address {address}"))
            })
            .await?;
        }
        Ok(())
    }

    /// Joins a new node, which gets its slots with the next commit.
    pub(in crate::sim::combined) async fn join(&mut self) -> CheckResult {
        let number = self.new_node();
        eventually(&self.control, async || self.site.cluster.admit(number).await.map_err(failed("a join")))
            .await?;
        self.site.node(number).await.map(drop)
    }

    pub(in crate::sim::combined) async fn commit(&self) -> CheckResult {
        eventually(&self.control, async || {
            self.site.cluster.commit().await.map(drop).map_err(failed("a commit"))
        })
        .await
    }

    fn limit_transfers(&self, bytes_per_s: u64) {
        let cluster = &self.site.cluster;
        for node in cluster.nodes().into_iter().filter_map(|number| cluster.running(number)) {
            node.operator().limit_transfers(bytes_per_s);
        }
    }
}
