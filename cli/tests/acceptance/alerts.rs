//! Alerting rules: for each injected fault, Debian's Prometheus with the rules of `deploy/` fires exactly the expected
//! alert.

use crate::harness::{
    Authority, Dev, Http, Node, Running, eventually, finds, free_ports, json, look_for, skipped,
};
use std::{collections::BTreeSet, fmt::Write as _, fs, path::Path, process::Command};
use tempfile::TempDir;

const RULES: &str = include_str!("../../../deploy/prometheus/alerts.yml");
const TESTS: &str = include_str!("../../../deploy/prometheus/alerts.test.yml");

/// The rules with their waits and windows shortened to a few seconds.
fn impatient_rules() -> String {
    let shorter = |rules: String, (long, short): (&str, &str)| rules.replace(long, short);
    let windows = ["[3m]", "[5m]", "[10m]"].map(|window| (window, "[10s]"));
    let waits = ["1m", "2m", "5m", "10m", "30m", "1h", "2h"].map(|wait| format!("        for: {wait}\n"));
    let waits = waits.iter().map(|wait| (&**wait, "        for: 2s\n"));
    let link_lag = ("(rondel_core_link_lag_seconds) > 60", "(rondel_core_link_lag_seconds) > 15");
    // The test machine's own disk may have less than a tenth free. `rondel doctor` warns at this share.
    let disk = ("rondel_disk_size_bytes < 0.1", "rondel_disk_size_bytes < 0.03");
    let stalls = ("rondel_core_stalls_total[15m]", "rondel_core_stalls_total[10s]");
    windows.into_iter().chain(waits).chain([link_lag, disk, stalls]).fold(RULES.to_owned(), shorter)
}

/// A Prometheus with the shortened rules that scrapes each cluster as one job.
pub(crate) struct Prometheus {
    at: String,
    _process: Running,
    _folder: TempDir,
}

impl Prometheus {
    /// Returns `None` and reports a skipped test if Prometheus is not installed.
    pub(crate) fn of(jobs: &[(&str, Vec<&str>)]) -> Option<Self> {
        if Command::new("prometheus").arg("--version").output().is_err() {
            skipped("RONDEL_TEST_PROMETHEUS", "Debian's package `prometheus` is not installed");
            return None;
        }
        let folder = tempfile::tempdir().unwrap();
        let mut config =
            "global: { scrape_interval: 1s, evaluation_interval: 1s }\nrule_files: [alerts.yml]\nscrape_configs:\n"
                .to_owned();
        for (job, targets) in jobs {
            writeln!(config, "  - {{ job_name: {job}, static_configs: [{{ targets: {targets:?} }}] }}")
                .unwrap();
        }
        let path = |name| folder.path().join(name);
        fs::write(path("prometheus.yml"), config).unwrap();
        fs::write(path("alerts.yml"), impatient_rules()).unwrap();
        let at = format!("127.0.0.1:{}", free_ports(1));
        let mut command = Command::new("prometheus");
        command
            .arg(format!("--config.file={}", path("prometheus.yml").display()))
            .arg(format!("--storage.tsdb.path={}", path("data").display()))
            .arg(format!("--web.listen-address={at}"));
        let mut process = Running::spawn(&mut command);
        eventually("a Prometheus that serves", || {
            assert!(process.runs(), "{}", process.err());
            std::net::TcpStream::connect(&at).ok()?;
            (Http::connect(&at).get("/-/ready").status == 200).then_some(())
        });
        Some(Self { at, _process: process, _folder: folder })
    }

    /// One that watches this cluster, as the job `rondel`.
    pub(crate) fn of_cluster(dev: &Dev) -> Option<Self> {
        let admins = dev.admins();
        Self::of(&[("rondel", admins.iter().map(String::as_str).collect())])
    }

    /// Starts a Prometheus, if installed, and waits until it fires exactly these alerts.
    #[track_caller]
    pub(crate) fn finds(dev: &Dev, alerts: &[&str]) {
        Self::of_cluster(dev).iter().for_each(|prometheus| prometheus.fires("rondel", alerts));
    }

    /// Evaluates an expression, and returns the value of each series.
    #[track_caller]
    pub(crate) fn query(&self, expression: &str) -> Vec<f64> {
        let encoded = expression.bytes().map(|byte| format!("%{byte:02X}")).collect::<Vec<_>>().concat();
        let answer = json(&Http::connect(&self.at).get(&format!("/api/v1/query?query={encoded}")).text());
        assert_eq!(answer["status"], "success", "{expression}: {answer}");

        let series = answer["data"]["result"].as_array().unwrap();
        series.iter().map(|series| series["value"][1].as_str().unwrap().parse().unwrap()).collect()
    }

    /// Those that fire for a cluster.
    pub(crate) fn firing(&self, job: &str) -> BTreeSet<String> {
        let told = json(&Http::connect(&self.at).get("/api/v1/alerts").text());
        let alerts = told["data"]["alerts"].as_array().unwrap();
        let is_of_job = |labels: &serde_json::Value| labels["job"] == job;
        let firing = alerts.iter().filter(|alert| alert["state"] == "firing" && is_of_job(&alert["labels"]));
        firing.map(|alert| alert["labels"]["alertname"].as_str().unwrap().to_owned()).collect()
    }

    /// Waits until these fire for a cluster, and no others.
    #[track_caller]
    pub(crate) fn fires(&self, job: &str, alerts: &[&str]) {
        self.fires_while(job, alerts, || {});
    }

    /// Like `fires`, but repeats the fault before each check.
    #[track_caller]
    pub(crate) fn fires_while(&self, job: &str, alerts: &[&str], mut cause: impl FnMut()) {
        let wanted: BTreeSet<String> = alerts.iter().map(ToString::to_string).collect();
        let mut seen = BTreeSet::new();
        let as_wanted = look_for(|| {
            cause();
            seen = self.firing(job);
            seen.retain(|alert| wanted.contains(alert) || !is_about_this_machine(alert));
            (seen == wanted).then_some(())
        });
        assert!(as_wanted.is_some(), "{job}: {seen:?} fire instead of {wanted:?}");
    }
}

/// Whether an alert rightly reports that the disk of the machine which runs the tests is nearly full.
pub(crate) fn is_about_this_machine(alert: &str) -> bool {
    let disk = fs4::statvfs(std::env::temp_dir()).unwrap();
    alert == "RondelDiskNearlyFull" && disk.available_space() < disk.total_space() / 10
}

/// Single-node alerts. Cluster failures are in [`super::failures`].
#[test]
fn an_alert_fires_by_its_fault_and_ends_with_it() {
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().join(name).display().to_string();
    let crowded = Node::with_files(Path::new(&path("crowded")), 600);
    let authority = Authority::new("ours");
    authority.issue_until("localhost", &path("old"), 7);
    let [cert, key] =
        ["cert", "key"].map(|what| format!("tls.{what}={}.{}", path("old"), what.replace("cert", "crt")));
    let old = Node::start(Path::new(&path("old")), &["--set", &cert, "--set", &key]);
    let jobs = [("rondel-crowded", vec![crowded.admin()]), ("rondel-old", vec![old.admin()])];
    let Some(prometheus) = Prometheus::of(&jobs) else { return };
    prometheus.fires("rondel-old", &["RondelCertificateEnds"]);
    finds(&["--admin", old.admin()], "certificate-ends", &[" expires in ", "tls.cert and tls.key"]);
    authority.issue_until("localhost", &path("old"), 90);
    prometheus.fires("rondel-old", &[]);

    prometheus.fires("rondel-crowded", &[]);
    let crowd: Vec<_> = (0..600).map_while(|_| std::net::TcpStream::connect(crowded.pb()).ok()).collect();
    prometheus.fires("rondel-crowded", &["RondelClientsTurnedAway"]);
    drop(crowd);
    prometheus.fires("rondel-crowded", &[]);
}

/// Tests the rules on synthetic series, including those that need an hour or a broken disk.
#[test]
fn the_rules_fire_in_their_cases_and_in_no_other() {
    if Command::new("promtool").arg("--version").output().is_err() {
        return skipped("RONDEL_TEST_PROMETHEUS", "Debian's package `prometheus` is not installed");
    }
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("alerts.yml"), RULES).unwrap();
    fs::write(folder.path().join("alerts.test.yml"), TESTS).unwrap();
    let tested = Command::new("promtool")
        .args(["test", "rules", "alerts.test.yml"])
        .current_dir(folder.path())
        .output();
    let tested = tested.unwrap();
    assert!(tested.status.success(), "{}", String::from_utf8_lossy(&tested.stderr));
    let names = RULES.lines().filter_map(|line| line.trim().strip_prefix("- alert: "));
    let untested: Vec<_> = names
        .filter(|name| {
            !TESTS.contains(&format!("\"{name}\"")) && !TESTS.contains(&format!("alertname: {name}\n"))
        })
        .collect();
    assert!(untested.is_empty(), "{untested:?}");
}
