//! Cluster discovery in containers: `deploy/container/rondel-member`, run against a mock `rondel`.

use std::{fs, os::unix::fs::PermissionsExt as _, path::Path, process::Command};

fn program(dir: &Path, name: &str, text: &str) {
    let path = dir.join(name);
    fs::write(&path, format!("#!/bin/sh\n{text}\n")).unwrap();
    fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
}

/// Runs a script with this directory first on its `PATH`.
fn run(dir: &Path, script: &mut Command) -> (String, String) {
    let path = format!("{}:{}", dir.display(), std::env::var("PATH").unwrap());
    let ran = script.env("PATH", path).output().unwrap();
    assert!(ran.status.success(), "{ran:?}");
    let text = |bytes: Vec<u8>| String::from_utf8(bytes).unwrap().trim().to_owned();
    (text(ran.stdout), text(ran.stderr))
}

/// What becomes of the host with this number, of three. `answers` are the lines of a `case` over the arguments of `rondel`;
/// the n-th request has the number `$n`. The credentials can't be used.
fn started(number: u32, founders: &str, answers: &str) -> (String, String) {
    started_with(&[], number, founders, answers)
}

fn started_with(variables: &[(&str, &str)], number: u32, founders: &str, answers: &str) -> (String, String) {
    let folder = tempfile::tempdir().unwrap();
    let dir = folder.path();
    program(dir, "uname", &format!("echo rondel-{number}"));
    program(dir, "sleep", ":");
    let rondel = format!(
        "n=$(($(cat {count} 2> /dev/null || echo 0) + 1)); echo $n > {count}\n\
         silent() {{ echo \"error: no node answers: $*\" >&2; exit 5; }}\n\
         [ \"$1\" != status ] || [ -z \"$RONDEL_CA$RONDEL_CERTIFICATE$RONDEL_PASSWORD_FILE\" ] || silent\n\
         case \"$*\" in\n\
         {answers}\nstart*) echo \"join=${{RONDEL_CLUSTER_JOIN:-}} founders=${{RONDEL_CLUSTER_FOUNDERS:-}}\";;\n\
         *) silent 'Connection refused';;\nesac",
        count = dir.join("count").display()
    );
    program(dir, "rondel", &rondel);
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy/container/rondel-member");
    let credentials = ["RONDEL_CA", "RONDEL_CERTIFICATE", "RONDEL_PASSWORD_FILE"].map(|name| (name, "none"));
    let settings = [("FOUNDERS", founders), ("MEMBERS", "3"), ("RONDEL_NODE_DIR", dir.to_str().unwrap())];
    run(dir, Command::new("sh").arg(script).envs(credentials).envs(settings).envs(variables.iter().copied()))
}

const STARTING: &str = r#"{"serving":false,"reason":"it is starting: it opens its store"}"#;
const FORMING: &str = r#"{"serving":false,"reason":"it waits to be let in","forming":true}"#;

#[test]
fn the_first_host_starts_a_cluster_only_where_no_other_has_one() {
    let [founds, joins] = ["join= founders=1", "join=token founders="];
    assert_eq!(started(0, "1", ""), (founds.into(), String::new()), "nobody is there");
    assert_eq!(started(0, "1", "'cluster token'*) echo token;;").0, joins, "it has lost its disk");
    let waiting = format!("'status --health'*) echo '{FORMING}'; exit 1;;");
    assert_eq!(started(0, "1", &waiting).0, founds, "they wait for this one");
    // They have a cluster, and can't let anybody in yet.
    let later = format!(
        "'cluster token'*) [ $n -gt 40 ] && echo token || {{ echo 'error: the node is starting' >&2; exit 5; }};;\n\
         'status --health'*) echo '{STARTING}'; exit 1;;"
    );
    let (started, told) = started(0, "1", &later);
    assert_eq!(started, joins);
    assert_eq!(told.matches("the node is starting").count(), 1, "{told}");
}

/// As after a power cut: the others come up later, and open their stores.
#[test]
fn the_first_host_waits_for_the_other_founders_before_it_starts_a_cluster() {
    assert_eq!(started(0, "3", ""), ("join= founders=3".into(), String::new()), "they wait for this one");
    let later = format!(
        "'cluster token'*) [ $n -gt 100 ] && echo token || silent 'the node is starting';;\n\
         'status --health'*) [ $n -gt 40 ] || silent 'failed to lookup address information'\n\
         [ $n -gt 60 ] || silent 'Connection refused'\n\
         echo '{STARTING}'; exit 1;;"
    );
    let (started, told) = started(0, "3", &later);
    assert_eq!(started, "join=token founders=");
    assert_eq!(told.matches("waiting for rondel-1 to start").count(), 1, "{told}");
}

#[test]
fn the_first_host_waits_for_an_unreachable_host_that_is_no_founder() {
    let pending = "'cluster token'*) [ $n -gt 60 ] && echo token || silent 'timed out';;\n\
                   'status --health'*) silent 'timed out';;";
    assert_eq!(started(0, "1", pending).0, "join=token founders=");
}

#[test]
fn a_host_advertises_its_name_and_has_seeds_unless_it_is_configured_otherwise() {
    let answers =
        "'cluster token'*) echo token;;\nstart*) echo $RONDEL_ADVERTISE_HOST $RONDEL_CLUSTER_SEED;;";
    let names = |variables: &[(&str, &str)]| started_with(variables, 0, "3", answers).0;

    assert_eq!(names(&[("DOMAIN", ".n")]), "rondel-0.n rondel-0.n:8099,rondel-1.n:8099,rondel-2.n:8099");
    assert_eq!(names(&[("RONDEL_ADVERTISE_HOST", "a"), ("RONDEL_CLUSTER_SEED", "b:1")]), "a b:1");
    assert_eq!(names(&[("RONDEL_CONFIG", "rondel.toml")]), "");
}

/// Their number in the pods' template would restart all nodes whenever it changes.
#[test]
fn a_pod_counts_the_hosts_by_their_addresses() {
    let chart =
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy/helm/rondel/templates/statefulset.yaml");
    let chart = fs::read_to_string(chart).unwrap();
    let (_, command) = chart.split_once("- |\n").unwrap();
    let (command, _) = command.split_once("env:\n").unwrap();
    let folder = tempfile::tempdir().unwrap();
    let dir = folder.path();
    program(dir, "uname", "echo rondel-0");
    program(dir, "rondel-member", "echo $MEMBERS $RONDEL_ADVERTISE_HOST");
    let own = "rondel-0-address) echo '10.0.0.9  rondel-0-address.db.svc.example';;";
    let of_five = "rondel-[0-4]-address.db.svc.example.) n=${2#*-}; echo \"10.0.0.${n%%-*}  ${2%.}\";;";
    for (others, counted) in [(of_five, "5 10.0.0.9"), ("*) echo \"192.0.2.1  $2\";;", "4 10.0.0.9")] {
        program(dir, "getent", &format!("case $2 in\n{own}\n{others}\n*) exit 2;;\nesac"));
        let settings = [("FOUNDERS", "3"), ("DOMAIN", ".nodes"), ("NAMESPACE", "db"), ("SERVICE", "rondel")];
        let (started, _) = run(dir, Command::new("sh").args(["-euc", command]).envs(settings));
        assert_eq!(started, counted);
    }
}

#[test]
fn a_host_that_is_refused_says_so_once_and_goes_on() {
    let answers = "'cluster members'*) [ $n -gt 9 ] && echo 'rondel-0 valid' || { echo 'error: security is on' >&2; exit 1; };;\n\
                   'cluster token'*) echo token;;";
    let (started, told) = started(1, "3", answers);
    assert!(started.ends_with("join=token founders="), "{started}");
    assert_eq!(told.matches("security is on").count(), 1, "{told}");
}

#[test]
fn a_host_asks_by_the_fallback_names_after_the_others() {
    let answers = "'cluster members'*) echo 'rondel-1 valid';;\n'cluster token'*) echo $4;;";
    let joined = |variables| started_with(variables, 2, "3", answers).0;
    assert!(joined(&[]).ends_with("join=rondel-0:8093,rondel-1:8093 founders="));
    let both = joined(&[("DOMAIN", ".n.db.svc"), ("FALLBACK_DOMAIN", ".n")]);
    let admins = "rondel-0.n.db.svc:8093,rondel-1.n.db.svc:8093,rondel-0.n:8093,rondel-1.n:8093";
    assert!(both.contains(&format!("join={admins} ")), "{both}");
}
