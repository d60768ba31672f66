//! The examples of the manual: each command does what the page says, and prints what it shows.

use crate::{
    backup_undo::quiet_second,
    harness::{Dev, Node, RONDEL, Running, eventually, free_ports, rondel, skipped},
    python_client,
};
use std::{fs, os::unix::fs::symlink, path::Path, process::Command};

/// The page with the patches for Riak's Python client, which the programs of other pages import.
pub(crate) const MIGRATION_PAGE: &str = include_str!("../../../docs/using/migrating.md");

/// The pages that a reader can try in one cluster: none changes what another one shows. Those that list all types, or all
/// buckets, come first.
const PAGES: [&str; 12] = [
    include_str!("../../../docs/using/http.md"),
    include_str!("../../../docs/using/data-model.md"),
    include_str!("../../../docs/using/quorums.md"),
    include_str!("../../../docs/using/data-types.md"),
    include_str!("../../../docs/using/ranges.md"),
    include_str!("../../../docs/using/search.md"),
    include_str!("../../../docs/using/transactions.md"),
    include_str!("../../../docs/using/data-modelling.md"),
    include_str!("../../../docs/using/consistency.md"),
    include_str!("../../../docs/using/import-and-export.md"),
    include_str!("../../../docs/using/search-queries.md"),
    include_str!("../../../docs/using/hooks.md"),
];

/// These pages end with a section that needs another cluster.
const FEEDS_PAGE: &str = include_str!("../../../docs/using/feeds.md");
const S3_REPLICATION_PAGE: &str = include_str!("../../../docs/using/s3-replication.md");
const WEBHOOKS: &str = "## Webhooks";
const S3_EVENTS: &str = "## Event notifications";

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
    let (feeds, _) = FEEDS_PAGE.split_once(WEBHOOKS).unwrap();
    for page in PAGES.into_iter().chain([feeds]) {
        match &python {
            Err(why) if page.contains("\n$ python ") => skipped("RONDEL_TEST_PYTHON", why),
            _ => {
                save_programs(page, &pb, folder.path());
                are_true(page, folder.path(), &preamble, &[]);
            }
        }
    }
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

/// One node plays all the machines that these pages name.
#[test]
fn the_examples_that_name_a_cluster_are_true() {
    let cluster = Dev::start(1);
    let folder = tempfile::tempdir().unwrap();
    symlink(cluster.dir(), folder.path().join("rondel-dev")).unwrap();
    let http = cluster.address("node1", "http");
    // The page saves a profile, which must not be the user's.
    let environment = [("XDG_CONFIG_HOME", folder.path().to_str().unwrap())];

    let pages =
        [include_str!("../../../docs/using/commands.md"), include_str!("../../../docs/operating/cluster.md")];
    for page in pages {
        let mut page = page.to_owned();
        for host in ["db1", "db2", "192.0.2.1", "192.0.2.2", "192.0.2.3"] {
            page = page.replace(&format!("{host}:8098"), &http);
        }
        are_true(&page, folder.path(), "", &environment);
    }
}

/// The page's receiver accepts the signature of a node, and prints what the page shows.
#[test]
fn the_examples_for_webhooks_are_true() {
    if Command::new("python3").arg("--version").output().is_err() {
        return skipped("RONDEL_TEST_PYTHON", "python3 can't be run");
    }
    let folder = tempfile::tempdir().unwrap();
    let port = free_ports(1);
    let (_, webhooks) = FEEDS_PAGE.split_once(WEBHOOKS).unwrap();
    let page = webhooks.replace("9000", &port.to_string());
    let (setup, rest) = page.split_once("Start the receiver").unwrap();
    are_true(setup, folder.path(), "", &[]);

    let receiver = Running::spawn(Command::new("python3").arg("receiver.py").current_dir(folder.path()));
    let [url, secret] = webhook_settings(port, folder.path());
    let cluster = Dev::with(1, &[url.as_str(), secret.as_str()]);
    symlink(cluster.dir(), folder.path().join("rondel-dev")).unwrap();
    are_true(rest, folder.path(), "", &[]);

    let shown = rest.split("```text\n").nth(1).unwrap().lines().next().unwrap();
    let is_printed = || receiver.out().lines().any(|printed| line_fits(shown, printed)).then_some(());
    eventually("the change in the receiver's output", is_printed);
}

/// The pages need a cluster with S3 and the webhook target `shop`. They cause no event, so nothing listens there.
#[test]
fn the_examples_for_s3_are_true() {
    if Command::new("aws").arg("--version").output().is_err() {
        return skipped("RONDEL_TEST_AWS", "the AWS CLI can't be run");
    }
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("shop.secret"), format!("{}=", "A".repeat(43))).unwrap();
    let [url, secret] = webhook_settings(free_ports(1), folder.path());
    let cluster = Dev::with_s3(3, &[url.as_str(), secret.as_str()]);
    symlink(cluster.dir(), folder.path().join("rondel-dev")).unwrap();

    are_true_with_aws(include_str!("../../../docs/using/s3.md"), folder.path(), "");
    // These continue with the bucket and the access key of that page.
    let (_, events) = S3_REPLICATION_PAGE.split_once(S3_EVENTS).unwrap();
    for page in [include_str!("../../../docs/using/s3-access.md"), events] {
        are_true_with_aws(page, folder.path(), ". rondel-dev/s3.env");
    }
}

#[test]
fn the_examples_for_s3_replication_are_true() {
    if Command::new("aws").arg("--version").output().is_err() {
        return skipped("RONDEL_TEST_AWS", "the AWS CLI can't be run");
    }
    let west = Dev::with_s3(1, &[]);
    let urls = format!("s3_remotes.west.urls=http://{}", west.address("node1", "s3"));
    let key = format!("s3_remotes.west.credentials_file={}", west.dir().join("s3.env").display());
    let source = Dev::with_s3(1, &[urls.as_str(), key.as_str()]);
    let folder = tempfile::tempdir().unwrap();
    symlink(west.dir(), folder.path().join("west")).unwrap();
    symlink(source.dir(), folder.path().join("rondel-dev")).unwrap();

    let (replication, _) = S3_REPLICATION_PAGE.split_once(S3_EVENTS).unwrap();
    are_true_with_aws(replication, folder.path(), "");
}

/// The Python client's tests run the page's programs, because they have boto3.
#[test]
fn the_examples_for_dynamodb_are_true() {
    if Command::new("aws").arg("--version").output().is_err() {
        return skipped("RONDEL_TEST_AWS", "the AWS CLI can't be run");
    }
    let cluster = Dev::with_flags(1, &["--s3", "--dynamodb"], &[], Vec::new());
    let folder = tempfile::tempdir().unwrap();
    symlink(cluster.dir(), folder.path().join("rondel-dev")).unwrap();

    are_true_with_aws(include_str!("../../../docs/using/dynamodb.md"), folder.path(), "");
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
pub(crate) fn are_true_with_python(page: &str) {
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

/// With the AWS CLI, which gets its endpoint from the command `setup`, or from the page itself.
#[track_caller]
fn are_true_with_aws(page: &str, folder: &Path, setup: &str) {
    // The CLI must not fall back to Amazon, or to the profile of the user who runs the test.
    let preamble = "unset AWS_PROFILE AWS_SESSION_TOKEN AWS_ENDPOINT_URL AWS_ENDPOINT_URL_S3
        aws() { command aws --endpoint-url \"${AWS_ENDPOINT_URL:?}\" \"$@\"; }\n";
    let environment =
        [("AWS_EC2_METADATA_DISABLED", "true"), ("AWS_CONFIG_FILE", "/dev/null"), ("NO_PROXY", "127.0.0.1")];
    are_true(page, folder, &format!("{preamble}{setup}\n"), &environment);
}

/// The settings of the webhook target `shop`, whose secret is in `folder`.
fn webhook_settings(port: u16, folder: &Path) -> [String; 2] {
    [
        format!("webhooks.shop.url=http://127.0.0.1:{port}/"),
        format!("webhooks.shop.secret_file={}", folder.join("shop.secret").display()),
    ]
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

/// Saves each block that the page introduces with "Save it as `NAME`".
fn save_files(page: &str, folder: &Path) {
    for rest in page.split("Save it as `").skip(1) {
        let (name, rest) = rest.split_once('`').unwrap();
        let (_language, content) = rest.split("```").nth(1).unwrap().split_once('\n').unwrap();
        fs::write(folder.join(name), content).unwrap();
    }
}

/// Types all commands of a page into one shell, after a `preamble`, and compares what they print.
#[track_caller]
fn are_true(page: &str, folder: &Path, preamble: &str, environment: &[(&str, &str)]) {
    let examples = examples(page);
    assert!(!examples.is_empty());
    save_files(page, folder);

    // `xargs` needs the binary on the path.
    let directory = Path::new(RONDEL).parent().unwrap().display();
    let mut script = format!("PATH='{directory}':$PATH\nrondel() {{ '{RONDEL}' \"$@\"; }}\n{preamble}");
    // A loop that waits in vain must end the shell, and so fail the test.
    script.push_str("sleep() { [ $((sleeps += 1)) -le 60 ] || exit; command sleep \"$@\"; }\n");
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

/// The commands of all blocks that show a console. Indented lines directly below a command continue it.
fn examples(page: &str) -> Vec<Example> {
    let blocks = page.split("```console\n").skip(1).map(|rest| rest.split("```").next().unwrap());
    let mut examples: Vec<Example> = Vec::new();
    for line in blocks.flat_map(str::lines) {
        match line.strip_prefix("$ ") {
            Some(command) => examples.push(Example { command: command.to_owned(), shown: String::new() }),
            None => {
                let example = examples.last_mut().expect("a block begins with a command");
                if example.shown.is_empty() && line.starts_with("    ") {
                    example.command.extend(["\n", line]);
                } else {
                    example.shown.extend([line.trim_end(), "\n"]);
                }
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
