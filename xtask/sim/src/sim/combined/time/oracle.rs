//! Sets clocks wrong, and judges timestamps, TTLs and last-write-wins by the true time.
//!
//! It excuses only what the rules in `core/membership/src/cluster_time` allow. Nodes may be ahead while most voters are.
//! They may be behind by their downtime while most voters are. A node that restarts with a wrong clock may do either until
//! it has polled. During cuts, failed requests are left to the availability oracle. Otherwise all must succeed.
//!
//! A write's timestamp must lie within its request. A value must be found until it expires, and not afterwards. Of two
//! blind writes that are over 6 s apart, the later must win. Every node must know the right time within 12 s after the
//! clocks are corrected.

use super::counts::{TimeCheck, TimeCounts};
use crate::sim::combined::{
    node::Node,
    site::{CheckResult, DETECTION, Site, eventually, failed, within},
};
use rondel_core::{env::Rng, request::Need, testing::Control};
use rondel_kv::{Bucket, Content, GetOptions, PropsChange, PutOptions};
use std::{fmt::Display, sync::Arc, time::Duration};

/// The error that cluster time may have.
const TOLERANCE: Duration = Duration::from_secs(3);
/// Ten seconds, ten minutes, two hours, three days and a year.
const SKEWS_S: [u64; 5] = [10, 600, 7_200, 3 * 86_400, 365 * 86_400];
const TTLS_S: [u64; 4] = [1, 2, 8, 60];
/// A request that runs into a cut must not hold up the next ones.
const REQUEST_MAX: Duration = Duration::from_millis(500);
/// How long a request may take without a cut.
const FAULTLESS_REQUEST_MAX: Duration = Duration::from_secs(5);
const CORRECTION_POLL: Duration = Duration::from_millis(100);

pub(super) struct TimeOracle<'a> {
    site: &'a Site,
    control: &'a Control,
    rng: Rng,
    bucket: Bucket,
    clocks: Vec<WrongClock>,
    /// The number of voters that are a majority.
    majority: usize,
    is_corrected: bool,
    /// Whether wrong clocks are the only fault.
    must_succeed: bool,
    values: Vec<ExpiringValue>,
    /// A key that waits for its second write, and when its first one ended.
    contested: Option<(String, Duration)>,
    /// The keys whose second write must win, and whether a link was cut during it.
    overwritten: Vec<(String, bool)>,
    counts: TimeCounts,
}

#[derive(Debug)]
struct WrongClock {
    node: u32,
    skew: Duration,
    is_ahead: bool,
    is_voter: bool,
    starts: u64,
    /// When the node must know the time after its last restart.
    synced_by: Duration,
}

/// The times that the nodes may have believed during a request.
#[derive(Debug, Clone, Copy)]
struct TimeWindow {
    earliest: Duration,
    latest: Duration,
}

#[derive(Debug, Clone)]
struct ExpiringValue {
    key: String,
    ttl: Duration,
    written: TimeWindow,
}

impl<'a> TimeOracle<'a> {
    /// Sets the clocks of the nodes `wrong`, mostly in the same direction.
    pub(super) async fn begin(site: &'a Site, wrong: &[u32], mut rng: Rng) -> CheckResult<Self> {
        let control = &site.run.control;
        let first = site.first_node().await?;
        let bucket = create_bucket(control, &first).await?;

        let members = first.cluster.members().borrow().clone();
        let mut voters = members.voters;
        if voters.len() < 3 {
            voters = members.members.iter().map(|member| member.node).collect();
        }

        let are_most_ahead = rng.chance(0.5);
        let mut clocks = Vec::new();
        for &node in wrong {
            let is_voter = voters.contains(&site.node(node).await?.cluster.node());
            let skew = Duration::from_secs(SKEWS_S[rng.index(SKEWS_S.len())]);
            let is_ahead = are_most_ahead != rng.chance(0.2);

            let now = control.true_time();
            control.set_unix_time(node, if is_ahead { now + skew } else { now - skew });
            clocks.push(WrongClock {
                node,
                skew,
                is_ahead,
                is_voter,
                starts: control.starts(node),
                synced_by: now,
            });
        }

        Ok(Self {
            site,
            control,
            rng,
            bucket,
            clocks,
            majority: voters.len() / 2 + 1,
            is_corrected: false,
            must_succeed: false,
            values: Vec::new(),
            contested: None,
            overwritten: Vec::new(),
            counts: TimeCounts::default(),
        })
    }

    /// Makes every later failure of a request a violation.
    pub(super) fn require_success(&mut self) {
        self.must_succeed = true;
    }

    pub(super) fn counts(&self) -> &TimeCounts {
        &self.counts
    }

    pub(super) fn explain(&self, violation: &str) -> String {
        format!("{violation}\nwith {:?}", self.clocks)
    }

    /// Sends requests through a node with a wrong clock, and through any node.
    pub(super) async fn judge_round(&mut self) -> CheckResult {
        let nodes = self.site.cluster.nodes();
        let mut entries = [self.clocks[0].node, nodes[self.rng.index(nodes.len())]];
        self.rng.shuffle(&mut entries);

        for entry in entries {
            let Some(node) = self.serving(entry) else { continue };
            self.write_expiring(&node).await?;
            if let Some(value) = self.rng.choose(&self.values).cloned() {
                self.read_expiring(&node, &value).await?;
            }
            self.write_contested(&node).await?;
        }
        Ok(())
    }

    /// Corrects the clocks of the settled cluster, and checks that they have left no harm.
    pub(super) async fn finish(&mut self) -> CheckResult {
        self.correct_clocks().await?;
        self.require_success();

        let node = self.site.node(self.clocks[0].node).await?;
        self.write_expiring(&node).await?;
        for value in std::mem::take(&mut self.values) {
            self.read_expiring(&node, &value).await?;
        }

        for (key, had_cut) in std::mem::take(&mut self.overwritten) {
            // The second write may still be on its way from a fallback.
            eventually(self.control, async || match self.read(&node, &key, Need::All).await? {
                Some(values) if values == [b"newer"] => Ok(()),
                values => Err(format!("the later write of the key {key} does not win: {values:?}")),
            })
            .await?;
            self.counts.count(TimeCheck::LastWriteWins, had_cut);
        }
        Ok(())
    }

    async fn correct_clocks(&mut self) -> CheckResult {
        let corrected_at = self.control.true_time();
        self.clocks.iter().for_each(|clock| self.control.set_unix_time(clock.node, corrected_at));

        for number in self.site.cluster.nodes() {
            let env = self.site.node(number).await?.cluster.env().clone();
            while Duration::from_millis(env.unix_ms()).abs_diff(self.control.true_time()) > CORRECTION_POLL {
                if self.control.true_time() > corrected_at + DETECTION {
                    return Err(format!("node {number} keeps a wrong time after the correction"));
                }
                self.control.sleep(CORRECTION_POLL).await;
            }
        }
        self.is_corrected = true;
        Ok(())
    }

    async fn write_expiring(&mut self, node: &Node) -> CheckResult {
        let key = self.site.run.next_version().to_string();
        let ttl = Duration::from_secs(TTLS_S[self.rng.index(TTLS_S.len())]);
        let options =
            PutOptions { ttl: Some(ttl), pw: Some(Need::Quorum), return_body: true, ..PutOptions::default() };

        let began = self.control.true_time();
        let put = node.kv.put(&self.bucket, Some(key.as_bytes()), Content::text("value"), options);
        let Some(stored) = self.send(put).await? else { return Ok(()) };
        let written = self.window_since(began);

        for sibling in stored.object.iter().flat_map(|object| &object.siblings) {
            let stamp = Duration::from_micros(sibling.last_modified_us());
            if !(written.earliest..=written.latest).contains(&stamp) {
                return Err(format!(
                    "a write through node {} has the timestamp {stamp:?}, outside {written:?}",
                    node.number
                ));
            }
            self.counts.count(TimeCheck::Timestamp, self.has_cut());
        }
        self.values.push(ExpiringValue { key, ttl, written });
        Ok(())
    }

    async fn read_expiring(&mut self, node: &Node, value: &ExpiringValue) -> CheckResult {
        let began = self.control.true_time();
        let Some(found) = self.read(node, &value.key, Need::Quorum).await? else { return Ok(()) };
        let read = self.window_since(began);

        // Each window includes the tolerance, which applies only once.
        let expected = if read.latest - TOLERANCE < value.written.earliest + value.ttl {
            TimeCheck::StillLive
        } else if read.earliest + TOLERANCE > value.written.latest + value.ttl {
            TimeCheck::Expired
        } else {
            return Ok(());
        };
        if found.is_empty() != (expected == TimeCheck::Expired) {
            return Err(format!("at {began:?}, {value:?} is not {expected:?} on node {}", node.number));
        }
        self.counts.count(expected, self.has_cut());
        Ok(())
    }

    /// Sends one of two blind writes to a key. One replica suffices, so they can be on different sides of a cut.
    async fn write_contested(&mut self, node: &Node) -> CheckResult {
        let began = self.control.true_time();
        let earliest = self.window_since(began).earliest;
        let (key, text) = match self.contested.clone() {
            None => (self.site.run.next_version().to_string(), "older"),
            Some((key, first_ended)) if first_ended < earliest => (key, "newer"),
            Some(_) => return Ok(()),
        };

        let options =
            PutOptions { w: Some(Need::Count(1)), dw: Some(Need::Count(1)), ..PutOptions::default() };
        let put = node.kv.put(&self.bucket, Some(key.as_bytes()), Content::text(text), options);
        let Some(_) = self.send(put).await? else { return Ok(()) };

        let written = self.window_since(began);
        match self.contested.take() {
            None => self.contested = Some((key, written.latest)),
            Some((_, first_ended)) if first_ended < written.earliest => {
                self.overwritten.push((key, self.has_cut()))
            }
            Some(_) => {}
        }
        Ok(())
    }

    /// Returns the live values of a key, or `None` if the read fails.
    async fn read(&self, node: &Node, key: &str, owners: Need) -> CheckResult<Option<Vec<Vec<u8>>>> {
        let options = GetOptions { r: Some(owners), pr: Some(owners), ..GetOptions::default() };
        let Some(found) = self.send(node.kv.get(&self.bucket, key.as_bytes(), options)).await? else {
            return Ok(None);
        };

        let siblings = found.into_iter().flat_map(|found| found.siblings);
        Ok(Some(
            siblings.filter(|sibling| !sibling.is_deleted()).map(|sibling| sibling.content.value).collect(),
        ))
    }

    /// Returns the response to a request, or `None` if a cut may have made it fail.
    async fn send<T>(
        &self,
        request: impl Future<Output = Result<T, impl Display>>,
    ) -> CheckResult<Option<T>> {
        if !self.must_succeed {
            return Ok(within(self.control, REQUEST_MAX, request).await.and_then(Result::ok));
        }

        let response = within(self.control, FAULTLESS_REQUEST_MAX, request).await;
        response.ok_or("a request hangs without a cut")?.map(Some).map_err(failed("without a cut, a request"))
    }

    /// Returns the window of a request that ends now.
    fn window_since(&mut self, began: Duration) -> TimeWindow {
        let now = self.control.true_time();
        for clock in &mut self.clocks {
            let starts = self.control.starts(clock.node);
            if std::mem::replace(&mut clock.starts, starts) != starts {
                clock.synced_by = now + DETECTION;
            }
        }

        let excused = |is_ahead| {
            let clocks = self.clocks.iter().filter(|clock| clock.is_ahead == is_ahead && !self.is_corrected);
            let is_majority = clocks.clone().filter(|clock| clock.is_voter).count() >= self.majority;
            let believed = clocks.filter(|clock| is_majority || began < clock.synced_by);
            believed.map(|clock| clock.skew).max().unwrap_or_default()
        };
        // A crash also loses the uptime that the node has not saved, so only the length of the run bounds the downtime.
        let has_restarts = self.site.cluster.nodes().iter().any(|node| self.control.starts(*node) > 1);
        let downtime = if has_restarts { self.control.elapsed() } else { Duration::ZERO };

        TimeWindow {
            earliest: began - TOLERANCE - excused(false).min(downtime),
            latest: now + TOLERANCE + excused(true),
        }
    }

    fn serving(&self, number: u32) -> Option<Arc<Node>> {
        let is_serving = self.site.cluster.is_serving(number) && !self.control.is_paused(number);
        self.site.running(number).filter(|_| is_serving)
    }

    fn has_cut(&self) -> bool {
        self.control.net().has_faults()
    }
}

async fn create_bucket(control: &Control, node: &Node) -> CheckResult<Bucket> {
    let bucket = Bucket::new("clocks").expect("the name is not empty");
    let mut change = PropsChange::default();
    for (name, value) in [("allow_mult", "false"), ("last_write_wins", "true")] {
        change.set_text(name, value).map_err(failed("parsing a property"))?;
    }

    eventually(control, async || {
        node.kv.buckets().set_bucket_props(&bucket, &change).await.map_err(failed("a change of properties"))
    })
    .await?;
    Ok(bucket)
}
