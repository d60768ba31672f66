//! The ageing run: constant live data through years of monthly restarts, yearly replacements and churn of definitions.

use super::{counters::*, *};
use rondel_core::{feed::FeedDefinition, request::IndexQuery, vnode::Vnode as _};
use rondel_kv::{DeleteOptions, GetOptions};
use rondel_server::cleanup::delete_type;

const COSTS: [&str; 5] =
    ["stored bytes", "stored rows", "cluster state, bytes", "metric series", "entries read by a poll"];
const JOBS: u32 = 20;

type MonthlyCosts = [u64; COSTS.len()];

/// Returns the highest of each cost in each year.
fn age(years: u32, months_per_year: u32) -> Vec<MonthlyCosts> {
    let mut peaks = Vec::new();
    simulate(3, GRACE, async |sim, cluster| {
        cluster.node(0).await.put(&bucket("jobs"), "waiting", None).await;
        for year in 0..years {
            let mut peak = MonthlyCosts::default();
            cluster.nodes.join(3 + year).await;
            cluster.nodes.leave(year).await.unwrap();
            cluster.nodes.left(year).await;

            for month in 0..months_per_year {
                let costs = cluster.live_through(&format!("{year:02}-{month:02}")).await;
                peak = std::array::from_fn(|index| peak[index].max(costs[index]));
                sim.skip_time(MONTH);
            }
            peaks.push(peak);
        }
        assert_eq!(cluster.node(years).await.sums().await, [i128::from(3 * years * months_per_year); 2]);
    });
    peaks
}

impl AgeingCluster {
    async fn live_through(&self, month: &str) -> MonthlyCosts {
        for number in self.nodes.nodes() {
            let node = self.restart(number).await;
            self.wait(12).await;
            node.update_live_data().await;
        }

        let node = self.node(self.nodes.nodes()[0]).await;
        node.churn_definitions(month).await;
        for job in (0..JOBS).map(|job| format!("{month}-{job}")) {
            node.put(&bucket("sessions"), &job, Some(1)).await;
            node.put(&bucket("jobs"), &job, None).await;
            node.kv.delete(&bucket("jobs"), job.as_bytes(), DeleteOptions::default()).await.unwrap();
        }

        let skipped_before = node.cluster.skipped_entries();
        let poll =
            IndexQuery { field: rondel_buckets::keys_field(b"default").into(), ..IndexQuery::default() };
        let found = node.cluster.service::<KvVnode>().query(&poll).await.unwrap().entries.len() as u64;
        let entries_read = found + node.cluster.skipped_entries() - skipped_before;

        // Time enough to fold and then to prune, as a real month has.
        self.wait(120).await;
        self.costs(&node, entries_read).await
    }

    async fn costs(&self, node: &AgeingNode, entries_read: u64) -> MonthlyCosts {
        let prefixes = ["carts", "jobs", "sessions"].map(|name| bucket(name).prefix());
        let object_bytes: u64 =
            node.kv.totals(&prefixes).await.unwrap().iter().map(|total| total.bytes).sum();
        let rows = self.nodes.rows(self.nodes.nodes()[0]).await.unwrap().len();
        let series = self.metrics.render().lines().filter(|line| line.starts_with("rondel")).count();

        [
            object_bytes + node.counter_bytes().await,
            rows as u64,
            node.cluster.state_bytes().await,
            series as u64,
            entries_read,
        ]
    }
}

impl AgeingNode {
    async fn update_live_data(&self) {
        self.dt.map(key()).update(increment(), None).await.unwrap();

        let cart = self.kv.get(&bucket("carts"), b"k", GetOptions::default()).await.unwrap();
        let options = PutOptions {
            context: cart.map(|cart| cart.context).unwrap_or_default(),
            ..PutOptions::default()
        };
        self.kv.put(&bucket("carts"), Some(b"k"), Content::text("tea"), options).await.unwrap();
    }

    async fn churn_definitions(&self, name: &str) {
        self.set_and_reset_ttl(name).await;
        self.churn_user(name).await;
        self.churn_search(name).await;
        self.cluster.operator().offer_link(name).await.unwrap();

        self.create_type(name).await;
        delete_type(&self.registry, name.as_bytes()).await.unwrap();

        let feeds = self.cluster.feeds();
        feeds.create(name, &FeedDefinition::new(KvVnode::NAME)).await.unwrap();
        feeds.get(name).unwrap().delete().await.unwrap();
    }
}

#[test]
fn churn_and_a_replacement_leave_no_rows() {
    let [_, rows, ..] = age(1, 2)[0];
    assert_eq!(rows, 3);
}

#[test]
#[ignore = "takes minutes; a step of the soak"]
#[expect(clippy::print_stdout, reason = "the soak keeps the figures in its log")]
fn the_tenth_year_costs_as_much_as_the_first() {
    let peaks = age(10, 12);
    for (index, name) in COSTS.iter().enumerate() {
        println!("{name}: {:?}", peaks.iter().map(|peak| peak[index]).collect::<Vec<_>>());
    }
    assert!(peaks[0].iter().zip(peaks[9]).all(|(first, tenth)| tenth * 10 <= first * 12));
}
