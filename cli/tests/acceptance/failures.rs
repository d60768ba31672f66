//! The failures of `docs/operating/operations.md`, injected in turn. `rondel doctor` and the dashboard report each, one alert
//! fires, and the documented remedy fixes it.

use crate::{
    alerts::Prometheus,
    harness::{Clocks, Dev, Http, Node, eventually, finds, json, member, rondel, send},
};
use nix::sys::signal::Signal;
use std::{
    fs,
    path::Path,
    process::Command,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    thread,
    time::Duration,
};

/// What a node leaves free on its disk.
const RESERVE: u64 = 64 << 20;

/// A monitored cluster.
struct Ward {
    dev: Dev,
    prometheus: Option<Prometheus>,
}

impl Ward {
    fn new(dev: Dev) -> Self {
        let prometheus = Prometheus::of_cluster(&dev);
        Self { dev, prometheus }
    }

    /// Waits until `doctor`, the dashboard and these alerts report the problem, with all these words.
    #[track_caller]
    fn suffers(&self, rule: &str, page_of: &str, words: &[&str], alerts: &[&str]) {
        let dir = self.dev.dir();
        finds(&["--dir", dir.to_str().unwrap()], rule, words);
        let page = self.dev.address(page_of, "admin");
        finds(&["--admin", &page], rule, words);
        eventually("a page that says it", || {
            let told = json(&Http::connect(&page).get("/v1/status?of=all").text());
            told["findings"].as_array()?.iter().find(|finding| finding["rule"] == rule).map(drop)
        });
        self.alerts(alerts);
    }

    #[track_caller]
    fn alerts(&self, alerts: &[&str]) {
        if let Some(prometheus) = &self.prometheus {
            prometheus.fires("rondel", alerts);
        }
    }

    /// Waits until the cluster is healthy.
    #[track_caller]
    fn is_well(&self) {
        let dir = self.dev.dir();
        eventually("a doctor who is content", || {
            (rondel([Path::new("doctor"), Path::new("--dir"), &dir]).code == Some(0)).then_some(())
        });
        self.alerts(&[]);
    }
}

#[test]
fn what_befalls_a_cluster_is_named_once_and_goes_by_its_remedy() {
    let clocks = Clocks::new();
    let reserve = format!("store.disk_reserve_bytes={RESERVE}");
    let mut dev = Dev::in_environment(3, &[&reserve], clocks.environment());
    dev.interrupt();
    let disk = dev.start_again_in_room("node2", "size=320m");
    if disk.is_none() {
        dev.start_again();
    }
    let ward = Ward::new(dev);
    let dev = &ward.dev;
    dev.load("b", 100);
    ward.is_well();

    // The clock of a machine is wrong.
    let node3 = dev.pid("node3").unwrap();
    clocks.set(node3, -10);
    eventually("a measured clock offset of about ten seconds", || {
        let behind_ms = dev.status_of("node3")["node"]["vitals"]["clock_behind_ms"].as_i64()?;
        (9_000..=11_000).contains(&behind_ms).then_some(())
    });
    let words = ["the clock of node3 is ", "s behind the others", "`timedatectl`"];
    ward.suffers("clock-off", "node1", &words, &["RondelClocksApart"]);
    clocks.set(node3, 0);
    ward.is_well();

    // Another program fills the disk.
    if let Some(disk) = disk {
        let file = disk.join("core.4711");
        let free = fs4::available_space(&disk).unwrap();
        fs::File::create(&file).unwrap();
        let length = (free - RESERVE / 2).to_string();
        let filled = Command::new("fallocate").args(["--length", &length]).arg(&file).status().unwrap();
        assert!(filled.success());
        ward.suffers(
            "disk-full",
            "node1",
            &["node2: the disk is full", "free some space"],
            &["RondelDiskFull"],
        );
        let dir = dev.dir();
        assert!(
            rondel([Path::new("status"), Path::new("--dir"), &dir]).ok().contains("node2: store disk-full")
        );
        dev.load("while full", 500);
        ward.alerts(&["RondelDiskFull"]);
        fs::remove_file(file).unwrap();
        ward.is_well();
        dev.settle();
    }

    // A node dies.
    dev.steer("kill", "node3").ok();
    let words = ["node3 is down", "restart it", "`rondel cluster leave node3 --force`"];
    ward.suffers("node-down", "node1", &words, &["RondelNodeDoesNotServe"]);
    dev.load("while down", 500);
    ward.alerts(&["RondelNodeDoesNotServe"]);
    let fail = || drop(dev.kv_at("node1", &["put", "b", "key", "strict", "--pw", "all"]).fails(5, &[]));
    (0..20).for_each(|_| fail());
    if let Some(prometheus) = &ward.prometheus {
        prometheus.fires_while("rondel", &["RondelNodeDoesNotServe", "RondelRequestsFail"], fail);
    }
    let words = ["requests to node1 failed", "start nodes that are down", "(PR, PW)"];
    ward.suffers("requests-fail", "node1", &words, &["RondelNodeDoesNotServe"]);
    dev.steer("start", "node3").ok();
    dev.settle();
    ward.alerts(&[]);

    // Its address was given to another program.
    let at = member(&dev.status(), "node2")["address"].as_str().unwrap().to_owned();
    let (host, port) = at.rsplit_once(':').unwrap();
    let bulk = format!("{host}:{}", port.parse::<u16>().unwrap() + 1);
    dev.steer("stop", "node2").ok();
    let stranger = dev.scratch("stranger");
    let stranger = Node::start(&stranger, &["--founders", "1", "--cluster", &at, "--bulk", &bulk]);
    let words = ["another process answers at the address of node2", &at, "find which process listens there"];
    ward.suffers("address-taken", "node1", &words, &["RondelNodeDoesNotServe"]);
    stranger.into_process().ended_by(Signal::SIGTERM).ok();
    dev.steer("start", "node2").ok();
    dev.settle();
    ward.alerts(&[]);

    // Most nodes are down, and then all.
    dev.steer("kill", "node2").ok();
    dev.steer("kill", "node3").ok();
    let words = ["2 of the 3 voters", "start the nodes that are down"];
    ward.suffers("majority-down", "node1", &words, &["RondelMajorityDown", "RondelCapabilityUnavailable"]);
    dev.steer("kill", "node1").ok();
    finds(&["--dir", dev.dir().to_str().unwrap()], "no-node-answers", &["start the nodes", "--admin"]);
    ward.alerts(&["RondelNoNodeServes"]);
    ["node1", "node2", "node3"].iter().for_each(|name| drop(dev.steer("start", name).ok()));
    dev.settle();
    ward.alerts(&[]);

    // A node that does not stay up.
    dev.steer("kill", "node2").ok();
    dev.steer("start", "node2").ok();
    let words = ["node2 was started more than three times", "`journalctl -k`"];
    ward.suffers("restarts", "node1", &words, &["RondelNodeRestarts"]);
}

#[test]
fn a_node_that_is_left_of_three_goes_on_alone_when_the_others_are_gone_for_good() {
    let dev = Dev::start(3);
    dev.load("b", 100);
    dev.settle();
    dev.steer("kill", "node2").ok();
    dev.steer("kill", "node3").ok();
    finds(
        &["--dir", dev.dir().to_str().unwrap()],
        "majority-down",
        &["permanently lost: `rondel cluster recover --unsafe`"],
    );
    dev.members(&["recover", "--unsafe"]).ok();
    ["node2", "node3"].iter().for_each(|name| drop(dev.members(&["leave", name, "--force"]).ok()));
    dev.members(&["plan"]).ok();
    dev.members(&["commit"]).ok();
    let admin = dev.address("node1", "admin");
    rondel(["transfers", "--wait", "--admin", &admin]).ok();
    let file = dev.scratch("b");
    dev.kv(&["import", file.to_str().unwrap(), "--verify"]).ok();
    finds(&["--admin", &admin], "under-replicated", &["add nodes: `rondel cluster token`"]);
}

/// Ends what goes on beside a test, also if the test fails.
struct Ends<'a>(&'a AtomicBool);

impl Drop for Ends<'_> {
    fn drop(&mut self) {
        self.0.store(true, Relaxed);
    }
}

#[test]
#[expect(clippy::disallowed_methods, reason = "real processes take real time")]
fn a_node_that_answers_late_is_named_while_clients_wait_for_it() {
    // No import comes first: its writes queue on a busy machine, and would dominate every peer's mean latency for minutes.
    let ward = Ward::new(Dev::start(3));
    let dev = &ward.dev;
    ward.is_well();
    let node2 = dev.pid("node2").unwrap();
    let is_over = AtomicBool::new(false);
    thread::scope(|beside| {
        let _ends = Ends(&is_over);
        // A node is slow only relative to the others, whose latency grows on a busy machine. So every write waits for a
        // whole freeze, and the node then runs until it has answered, however long it has to wait for a CPU.
        beside.spawn(|| {
            let mut http = Http::connect(&dev.address("node1", "http"));
            // Writes to one key would be refused at once after its hundredth sibling.
            for key in (0_u64..).take_while(|_| !is_over.load(Relaxed)) {
                send(node2, Signal::SIGSTOP);
                thread::scope(|client| {
                    client.spawn(|| http.put(&format!("/buckets/b/keys/new{key}?w=all"), &[], "for all"));
                    thread::sleep(Duration::from_millis(500));
                    send(node2, Signal::SIGCONT);
                });
                thread::sleep(Duration::from_millis(100));
            }
        });
        // Freezes can also lengthen the measured round trip, and the remedy then names the network first.
        let words = ["node2 is slow", "is read last", "its disk and its load"];
        ward.suffers("slow", "node1", &words, &["RondelNodeStalls", "RondelRequestsSlow"]);
    });
    ward.is_well();
}

#[test]
fn a_linked_cluster_that_is_gone_is_missed_until_it_is_back() {
    let alone = ["cluster.replicas=1", "doctor.link_lag_s=15"];
    let (east, west) = (Ward::new(Dev::with(1, &alone)), Dev::with(1, &alone));
    let said = |dev: &Dev, words: &[&str]| {
        let dir = dev.dir();
        rondel(words.iter().copied().chain(["--dir", dir.to_str().unwrap()])).ok()
    };
    let token = said(&east.dev, &["link", "offer", "west"]);
    said(&west, &["link", "accept", "east", token.trim()]);
    eventually("a link at rest", || said(&east.dev, &["link"]).contains("equal").then_some(()));
    west.steer("kill", "node1").ok();
    let words =
        ["the replication lag of node1 behind a linked cluster", "`rondel link` shows what blocks the link"];
    east.suffers("link-lags", "node1", &words, &["RondelLinkLags"]);
    eventually("a lost connection", || said(&east.dev, &["link"]).contains("no connection").then_some(()));
    west.steer("start", "node1").ok();
    eventually("a link that has caught up", || said(&east.dev, &["link"]).contains("equal").then_some(()));
    east.is_well();
}
