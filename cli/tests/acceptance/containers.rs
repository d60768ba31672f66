//! The shell scripts of the image and the Helm chart, run against mock programs.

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

fn script(path: &str) -> Command {
    let mut shell = Command::new("sh");
    shell.arg("-u").arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy").join(path));
    shell.envs([("DOMAIN", ".n"), ("NAMESPACE", "db"), ("SERVICE", "rondel")]);
    shell
}

fn host() -> tempfile::TempDir {
    let folder = tempfile::tempdir().unwrap();
    program(folder.path(), "uname", "echo rondel-0");
    program(folder.path(), "sleep", ":");
    folder
}

#[test]
fn the_wrapper_lists_all_hosts_as_peers_and_leaves_a_configured_address_alone() {
    let host = host();
    program(
        host.path(),
        "rondel",
        "echo $RONDEL_CLUSTER_FOUNDERS $RONDEL_CLUSTER_PEERS $RONDEL_ADVERTISE_HOST",
    );
    let started = |name, value| {
        run(host.path(), script("container/rondel-member").env("FOUNDERS", "1").env(name, value)).0
    };

    assert_eq!(started("MEMBERS", "2"), "1 rondel-0.n:8093,rondel-1.n:8093 rondel-0.n");
    assert_eq!(started("FALLBACK_DOMAIN", ".m"), "1 rondel-0.n:8093,rondel-0.m:8093 rondel-0.n");
    assert_eq!(started("RONDEL_CONFIG", "rondel.toml"), "1 rondel-0.n:8093");
}

#[test]
fn neither_failed_lookups_nor_a_leftover_size_shorten_the_list_of_peers() {
    let host = host();
    program(host.path(), "rondel-member", "echo $MEMBERS $RONDEL_ADVERTISE_HOST $RONDEL_LISTEN_PB");
    let dns = "case $2 in
        rondel-0-address) echo 'fd00::9  rondel-0-address.db.svc.example';;
        rondel-3-address.*) echo >> $0.calls; [ $(wc -l < $0.calls) -gt 2 ];;
        rondel-[0124]-address.db.svc.example. | rondel-size-[45].db.svc.example.) ;;
        *) exit 2;;
    esac";
    program(host.path(), "getent", dns);

    let (started, log) =
        run(host.path(), script("helm/rondel/files/start.sh").env("RONDEL_LISTEN_PB", "0.0.0.0:8087"));
    assert_eq!(started, "5 fd00::9 [::]:8087");
    assert!(log.starts_with("waiting for the Service rondel-size-N"), "{log}");
}

#[test]
fn a_stopping_pod_waits_for_a_peer_that_catches_up_but_not_for_one_that_is_down() {
    let host = host();
    let rondel = "[ $1 = cluster ] || exit 0
        echo >> $0.calls
        echo 'waiting: rondel-0 is needed: rondel-1 is down'
        [ $(wc -l < $0.calls) -ge 3 ] || echo 'error: rondel-0 is needed: rondel-1 is catching up'
        exit 6";
    program(host.path(), "rondel", rondel);

    run(host.path(), script("helm/rondel/files/pre-stop.sh").args(["100", "5"]));
    assert_eq!(fs::read(host.path().join("rondel.calls")).unwrap().len(), 3);
}

#[test]
fn a_scale_down_decommissions_the_removed_pods_unless_all_have_left() {
    let host = host();
    let dns = "case $2 in
        kubernetes.default) echo '10.0.0.1  kubernetes.default.svc.example';;
        rondel-[0-5]-address.db.svc.example.) ;;
        *) exit 2;;
    esac";
    program(host.path(), "getent", dns);
    program(
        host.path(),
        "rondel",
        "case $* in status*rondel-5.*) echo it has left its cluster;; *) echo $*;; esac",
    );
    let scaled_to =
        |replicas| run(host.path(), script("helm/rondel/files/scale-down.sh").env("REPLICAS", replicas)).0;

    assert_eq!(scaled_to("3"), "cluster decommission --ignore-missing rondel-3 rondel-4 rondel-5");
    assert_eq!(scaled_to("5"), "");
    assert_eq!(scaled_to("6"), "");
}
