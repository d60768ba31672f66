//! The examples of the manual: each command does what the page says, and prints what it shows.

use crate::{
    backup_undo::quiet_second,
    harness::{Dev, Node, RONDEL, eventually, rondel, skipped},
    python_client,
};
use std::{fs, os::unix::fs::symlink, path::Path, process::Command};

/// The page with the patches for Riak's Python client, which the programs of other pages import.
pub(crate) const MIGRATION_PAGE: &str = include_str!("../../../docs/using/moving-from-riak.md");

/// The pages that a reader can try in one cluster: none changes what another one shows. Those that list all types, or all
/// buckets, come first.
const PAGES: [&str; 17] = [
    include_str!("../../../docs/using/bucket-types.md"),
    include_str!("../../../docs/using/http.md"),
    include_str!("../../../docs/using/data-model.md"),
    include_str!("../../../docs/using/quorums.md"),
    include_str!("../../../docs/using/siblings.md"),
    include_str!("../../../docs/using/data-types.md"),
    include_str!("../../../docs/using/indexes.md"),
    include_str!("../../../docs/using/ranges.md"),
    include_str!("../../../docs/using/search.md"),
    include_str!("../../../docs/using/search-facets.md"),
    include_str!("../../../docs/using/mapreduce.md"),
    include_str!("../../../docs/using/feeds.md"),
    include_str!("../../../docs/using/transactions.md"),
    include_str!("../../../docs/using/data-modelling.md"),
    include_str!("../../../docs/using/consistency.md"),
    include_str!("../../../docs/using/import-and-export.md"),
    include_str!("../../../docs/using/search-schemas.md"),
];

#[test]
fn the_examples_of_all_pages_are_true_one_after_the_other() {
    if Command::new("curl").arg("--version").output().is_err() {
        return skipped("RONDEL_TEST_CURL", "curl can't be run");
    }
    let cluster = Dev::start(3);
    let folder = tempfile::tempdir().unwrap();
    symlink(cluster.dir(), folder.path().join("rondel-dev")).unwrap();
    // Some pages kill another one.
    let (pb, http) = (cluster.address("node2", "pb"), cluster.address("node2", "http"));
    let python = python_client::environment();
    let preamble = preamble(&http, python.as_deref().unwrap_or(Path::new("false")));
    save_programs(MIGRATION_PAGE, &pb, folder.path());
    for page in PAGES {
        match &python {
            Err(why) if page.contains("\n$ python ") => skipped("RONDEL_TEST_PYTHON", why),
            _ => {
                save_programs(page, &pb, folder.path());
                are_true(page, folder.path(), &preamble, &[]);
            }
        }
    }
}

/// A second node plays Riak's, from which the page copies.
#[test]
fn the_examples_for_moving_from_riak_are_true() {
    let folder = tempfile::tempdir().unwrap();
    let riak = Node::start(&folder.path().join("riak"), &["--set", "buckets.default.allow_mult=false"]);
    riak.serves();
    for (key, value) in [("ghent", "Gent"), ("bruges", "Brugge")] {
        rondel(["kv", "set", "cities", key, value, "--hosts", riak.pb()]).ok();
    }
    rondel(["bucket-type", "create", "maps", "datatype=map", "--activate", "--admin", riak.admin()]).ok();
    let fields = [
        "address_map.city_register=London",
        "name_register=Ada",
        "tags_set=+red",
        "vip_flag=on",
        "visits_counter=+2",
    ];
    rondel(["dt", "map", "update", "people", "ada", "--hosts", riak.pb()].into_iter().chain(fields)).ok();
    let page = MIGRATION_PAGE.replace("riak1:8087", riak.pb()).replace("riak1:8098", riak.http());
    are_true_with_python(&page);
}

/// It turns security on, which no other page expects.
#[test]
fn the_examples_for_security_are_true() {
    if Command::new("curl").arg("--version").output().is_err() {
        return skipped("RONDEL_TEST_CURL", "curl can't be run");
    }
    let folder = tempfile::tempdir().unwrap();
    let node = Node::start(&folder.path().join("data"), &[]);
    node.serves();
    let environment = [("RONDEL_ADMIN", node.admin()), ("RONDEL_HOSTS", node.pb())];
    let page = include_str!("../../../docs/operating/security.md");
    are_true(page, folder.path(), &preamble(node.http(), Path::new("false")), &environment);
}

/// It needs a cluster with S3, and the AWS CLI, which gets its endpoint from the page's first command.
#[test]
fn the_examples_for_s3_are_true() {
    if Command::new("aws").arg("--version").output().is_err() {
        return skipped("RONDEL_TEST_AWS", "the AWS CLI can't be run");
    }
    let cluster = Dev::with_s3(3, &[]);
    let folder = tempfile::tempdir().unwrap();
    symlink(cluster.dir(), folder.path().join("rondel-dev")).unwrap();
    // The CLI must not fall back to Amazon, or to the profile of the user who runs the test.
    let preamble = "unset AWS_PROFILE AWS_SESSION_TOKEN AWS_ENDPOINT_URL AWS_ENDPOINT_URL_S3
        aws() { command aws --endpoint-url \"${AWS_ENDPOINT_URL:?}\" \"$@\"; }\n";
    let environment =
        [("AWS_EC2_METADATA_DISABLED", "true"), ("AWS_CONFIG_FILE", "/dev/null"), ("NO_PROXY", "127.0.0.1")];
    are_true(include_str!("../../../docs/using/s3.md"), folder.path(), preamble, &environment);
}

#[test]
fn the_tour_is_true() {
    if Command::new("curl").arg("--version").output().is_err() {
        return skipped("RONDEL_TEST_CURL", "curl can't be run");
    }
    let cluster = Dev::with_s3(3, &[]);
    let folder = tempfile::tempdir().unwrap();
    symlink(cluster.dir(), folder.path().join("rondel-dev")).unwrap();

    are_true(include_str!("../../../docs/using/tour.md"), folder.path(), "", &[("NO_PROXY", "127.0.0.1")]);
}

/// What one cluster had comes back in another, which is empty.
#[test]
fn the_examples_for_backups_are_true() {
    let folder = tempfile::tempdir().unwrap();
    let page = include_str!("../../../docs/operating/backup.md");
    let [old, new] = ["old", "new"].map(|name| Node::start(&folder.path().join(name), &[]));
    let run = |node: &Node, part: &str| {
        node.serves();
        are_true(part, folder.path(), "", &[("RONDEL_ADMIN", node.admin()), ("RONDEL_HOSTS", node.pb())]);
    };

    let (setup, rest) = page.split_once("## Undoing a mistake").unwrap();
    run(&old, setup);
    let deployed = quiet_second();
    let (deploy, rest) = rest.split_once("You roll the deploy back").unwrap();
    run(&old, deploy);
    let stopped = quiet_second();

    let rest = rest.replace("2026-12-01T10:00", &deployed).replace("2026-12-01T10:20", &stopped);
    let (rewind, recovery) = rest.split_once("## Disaster recovery").unwrap();
    run(&old, rewind);
    run(&new, recovery);
}

/// Two clusters are linked, and what one has arrives in the other.
#[test]
fn the_examples_for_links_are_true() {
    let folder = tempfile::tempdir().unwrap();
    let nodes = ["east", "west"].map(|name| Node::start(&folder.path().join(name), &[]));
    let mut page = include_str!("../../../docs/operating/links.md").to_owned();
    for (name, node) in ["east1", "west1"].iter().zip(&nodes) {
        node.serves();
        page =
            page.replace(&format!("{name}:8087"), node.pb()).replace(&format!("{name}:8093"), node.admin());
    }
    let (before, after) = page.split_once("A few seconds later").unwrap();
    are_true(before, folder.path(), "", &[]);
    for (node, key) in nodes.iter().zip(["bob", "ann"]) {
        let is_there =
            || (rondel(["kv", "get", "carts", key, "--hosts", node.pb()]).code == Some(0)).then_some(());
        eventually("a cart of the other cluster", is_there);
    }
    are_true(after, folder.path(), "", &[]);
}

/// With Riak's client for Python, and the programs of the page.
#[track_caller]
fn are_true_with_python(page: &str) {
    let python = match python_client::environment() {
        Ok(python) => python,
        Err(why) => return skipped("RONDEL_TEST_PYTHON", &why),
    };
    let folder = tempfile::tempdir().unwrap();
    let node = Node::start(&folder.path().join("data"), &[]);
    node.serves();
    [MIGRATION_PAGE, page].iter().for_each(|page| save_programs(page, node.pb(), folder.path()));
    let environment = [("RONDEL_ADMIN", node.admin()), ("RONDEL_HOSTS", node.pb())];
    are_true(page, folder.path(), &preamble(node.http(), &python), &environment);
}

/// The pages name the ports that a node has by default, and Python as it is called in its environment.
fn preamble(http: &str, python: &Path) -> String {
    format!(
        "curl() {{ command curl -sS --connect-to 127.0.0.1:8098:{http} \"$@\"; }}\npython() {{ '{}' \"$@\"; }}\n",
        python.display()
    )
}

/// Saves the programs in Python whose first line is the name of a file; they ask the node at this address.
pub(crate) fn save_programs(page: &str, pb: &str, folder: &Path) {
    let (_, port) = pb.split_once(':').unwrap();
    let page = page.replace("127.0.0.1:8087", pb).replace(": 8087", &format!(": {port}"));
    for program in page.split("```python\n").skip(1).map(|rest| rest.split("```").next().unwrap()) {
        let name = program.lines().next().and_then(|line| line.strip_prefix("# "));
        if let Some(name) = name.filter(|name| name.ends_with(".py")) {
            fs::write(folder.join(name), program).unwrap();
        }
    }
}

/// Types all commands of a page into one shell, after a `preamble`, and compares what they print.
#[track_caller]
fn are_true(page: &str, folder: &Path, preamble: &str, environment: &[(&str, &str)]) {
    let examples = examples(page);
    assert!(!examples.is_empty());
    let mut script = format!("rondel() {{ '{RONDEL}' \"$@\"; }}\n{preamble}");
    for Example { command, .. } in &examples {
        script.extend(["{ ", command, "\n} 2>&1\nprintf '\\0'\n"]);
    }
    let mut shell = Command::new("sh");
    shell.args(["-c", &script]).current_dir(folder).envs(environment.iter().copied());
    let out = String::from_utf8(shell.output().unwrap().stdout).unwrap();
    let mut printed = out.split('\0');
    for Example { command, shown } in examples {
        let printed = printed.next().unwrap();
        let printed: String = printed.lines().map(|line| format!("{}\n", line.trim_end())).collect();
        assert!(fits(&shown, &printed), "$ {command}\n{printed}instead of\n{shown}");
    }
}

/// A command of a page, and what stands below it.
#[derive(Debug)]
struct Example {
    command: String,
    shown: String,
}

/// The commands of all blocks that show a console.
fn examples(page: &str) -> Vec<Example> {
    let blocks = page.split("```console\n").skip(1).map(|rest| rest.split("```").next().unwrap());
    let mut examples: Vec<Example> = Vec::new();
    for line in blocks.flat_map(str::lines) {
        match line.strip_prefix("$ ") {
            Some(command) => examples.push(Example { command: command.to_owned(), shown: String::new() }),
            None => {
                let example = examples.last_mut().expect("a block begins with a command");
                example.shown.push_str(line.trim_end());
                example.shown.push('\n');
            }
        }
    }
    examples
}

/// Whether this was printed, where each `…` stands for a part of a line that is different each time. A bucket type may
/// have been created on another page.
fn fits(shown: &str, printed: &str) -> bool {
    let lines = || shown.lines().zip(printed.lines());
    shown.lines().count() == printed.lines().count()
        && lines().all(|(shown, printed)| line_fits(shown, printed))
}

fn line_fits(shown: &str, printed: &str) -> bool {
    match shown.split_once('…') {
        None if printed.ends_with(" is active already, with these properties") => {
            shown.ends_with(" created and activated") && shown.split(' ').next() == printed.split(' ').next()
        }
        Some((before, after)) => printed.strip_prefix(before).is_some_and(|rest| {
            let mut ends = rest.char_indices().skip(1).map(|(at, _)| at).chain([rest.len()]);
            !rest.is_empty() && ends.any(|end| line_fits(after, &rest[end..]))
        }),
        None => shown == printed,
    }
}
