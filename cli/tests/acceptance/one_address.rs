//! The CLI with a single address: listener discovery, profiles, and the commands for a bucket's properties.

use crate::harness::{Ended, Node, RONDEL, Running, json};
use std::{fs, io::Write as _, path::Path, process::Command};

/// Runs a command line in `folder`, which also holds the profiles. Leading `NAME=VALUE` words are variables.
fn run(folder: &Path, line: &str, input: &str) -> Ended {
    let mut command = Command::new("env");
    command.args(line.split(' ').map(|word| if word == "rondel" { RONDEL } else { word }));
    command.current_dir(folder).env("XDG_CONFIG_HOME", folder);

    let mut process = Running::spawn(&mut command);
    process.stdin().write_all(input.as_bytes()).unwrap();
    process.ended()
}

#[test]
fn any_one_address_or_a_profile_serves_all_commands() {
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    let node = Node::start(&folder.join("data"), &[]);
    node.serves();
    let cli = |line: &str| run(folder, line, "");
    let url = format!("http://{}", node.http());

    // A command that fell back to this local cluster would fail.
    fs::create_dir(folder.join("rondel-dev")).unwrap();
    fs::write(folder.join("rondel-dev/cluster.json"), r#"{"nodes":[]}"#).unwrap();
    for variable in [
        format!("RONDEL_URL={url}"),
        format!("RONDEL_URL=http://{}", node.admin()),
        format!("RONDEL_HOSTS={}", node.pb()),
        format!("RONDEL_ADMIN={}", node.admin()),
    ] {
        for command in ["kv set carts ann eggs", "search status", "bucket show carts"] {
            let ended = cli(&format!("{variable} rondel {command}"));
            assert_eq!((ended.code, ended.err.as_str()), (Some(0), ""), "{variable} {command}");
        }
    }
    cli(&format!("rondel lock nightly --hosts {} -- true", node.pb())).ok();

    cli(&format!("rondel profile set open {url}")).ok();
    cli("rondel kv get carts ann").fails(5, &["local cluster"]);
    cli("rondel profile use open").ok();
    cli("rondel kv get carts ann --dir rondel-dev").fails(5, &["local cluster"]);
    assert!(cli("rondel kv set carts bob [1]").err.contains("--content-type application/json"));
    let named = format!("using the profile `open` ({})\n", node.http());
    assert_eq!(cli("rondel kv set carts bob [1] --content-type text/plain").err, named);

    let allow_mult =
        || json(&cli("rondel bucket show a/é --format json").ok())["props"]["allow_mult"] == true;
    let inherited = allow_mult();
    cli(&format!("rondel bucket set a/é allow_mult={}", !inherited)).ok();
    assert_eq!(allow_mult(), !inherited);
    cli("rondel bucket reset a/é").ok();
    assert_eq!(allow_mult(), inherited);
    cli("rondel bucket set a/é nval=2").fails(1, &["did you mean n_val"]);
    cli("rondel bucket set a/é tll=2 --format json").warns(&["`tll` has no effect"]);
    cli("rondel bucket show carts --type absent").fails(4, &["absent"]);

    run(folder, "rondel security add-user ann --password-stdin", "rosebud\n").ok();
    cli("rondel security grant riak_kv.get,riak_core.get_bucket on default carts to ann").ok();
    cli("rondel security enable --closed").ok();
    fs::write(folder.join("ca.pem"), cli("rondel security ca").ok()).unwrap();
    let set =
        format!("rondel profile set prod https://{} --ca ca.pem --user ann --password-stdin", node.http());
    run(folder, &set, "rosebud\n").ok();
    cli("RONDEL_USER=bob rondel bucket show carts --profile prod").ok();
    assert!(run(folder, "rondel shell --profile prod", "get carts ann\n").ok().contains("eggs"));

    cli("rondel profile use prod").ok();
    assert!(cli("rondel kv get carts ann").ok().contains("eggs"));
    cli(&format!("rondel kv get carts ann --url {url}")).fails(1, &["authenticate"]);
    cli(&format!("RONDEL_HOSTS={} rondel kv get carts ann", node.pb())).fails(1, &["authenticate"]);
    cli(&format!("rondel kv get carts ann --profile prod --hosts {}", node.pb())).fails(2, &["--profile"]);
    let listed = cli("rondel profile list --format json").ok();
    assert!(listed.contains("ann") && !listed.contains("rosebud"), "{listed}");

    cli("rondel profile remove prod").ok();
    cli("rondel kv get carts ann").fails(5, &["local cluster"]);
    cli("RONDEL_PROFILE=prod rondel status").fails(4, &["no profile `prod`"]);
}

#[test]
fn an_erase_does_not_choose_between_the_default_profile_and_a_running_local_cluster() {
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    let node = Node::start(&folder.join("data"), &[]);
    node.serves();
    let cli = |line: &str| run(folder, line, "");
    cli(&format!("rondel profile set prod http://{}", node.http())).ok();
    cli("rondel profile use prod").ok();

    fs::create_dir(folder.join("rondel-dev")).unwrap();
    let local_cluster = |pid: Option<u32>, http: &str| {
        let entry =
            serde_json::json!({"name": "n", "pid": pid, "dir": "d", "pb": "", "admin": "", "http": http});
        fs::write(folder.join("rondel-dev/cluster.json"), format!(r#"{{"nodes":[{entry}]}}"#)).unwrap();
    };
    let erase = "rondel kv erase carts --all";

    local_cluster(Some(7), "");
    cli("rondel kv set carts ann tea --format json").warns(&["`prod`", "not the local cluster"]);
    cli(erase).fails(2, &["--profile prod", "--dir rondel-dev"]);
    assert!(run(folder, "rondel shell", "erase carts --all\n").err.contains("nothing was deleted"));
    assert_eq!(cli("rondel kv get carts ann").err, "");
    cli(&format!("{erase} --dry-run")).ok();
    assert!(cli(&format!("{erase} --profile prod")).ok().contains("deleted 1 object"));
    assert!(cli(&format!("RONDEL_PROFILE=prod {erase}")).err.starts_with("using the profile `prod`"));

    // Neither a stopped cluster nor the profile's own is a second candidate.
    local_cluster(None, "");
    cli(erase).ok();
    local_cluster(Some(7), node.http());
    cli(erase).ok();
}
