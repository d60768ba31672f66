//! The official Python client's own test suite, against a node.
//!
//! It takes Python 3.11, the last release that the client runs on, and pip, which fetches the client once into `target`.
//! Without them the test is skipped, or fails if `RONDEL_TEST_PYTHON` is `required`.

use crate::{
    harness::{Authority, Node, rondel, skipped},
    manual::{MIGRATION_PAGE, save_programs},
};
use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

const PYTHON: &str = "python3.11";
const REQUIREMENTS: &str = include_str!("python/requirements.txt");
const OLD_COLLECTIONS: &str = include_str!("python/old_collections.py");
const SECURE: &str = include_str!("python/secure.py");

/// What the suite tries: its own switches.
const PARTS: [&str; 9] = [
    "RUN_KV",
    "RUN_CLIENT",
    "RUN_POOL",
    "RUN_RESOLVE",
    "RUN_BTYPES",
    "RUN_INDEXES",
    "RUN_DATATYPES",
    "RUN_MAPREDUCE",
    "RUN_YZ",
];
/// Tests of these parts that are left out, and why.
const LEFT_OUT: [(&str, &str); 4] = [
    ("test_pool_close", "the client's own mistake: it looks for connections over HTTP, which it has none of"),
    (
        "test_store_binary_object_from_file_should_use_default_mimetype",
        "it stores a README that its package lacks, of a type that Python has learnt since",
    ),
    (
        "test_iteration",
        "the client's own race, without any server: it waits for ever for a connection that was free before",
    ),
    ("test_removes_bad_resource", "the suite's own mistake: it raises an exception without its argument"),
];
/// So many pass, of which a hundred need no server.
const PASSED_MIN: usize = 259;

#[test]
fn the_python_client_s_own_suite_passes_over_protocol_buffers() {
    the_suite_passes_over("pbc");
}

#[test]
fn the_python_client_s_own_suite_passes_over_http() {
    the_suite_passes_over("http");
}

fn the_suite_passes_over(protocol: &str) {
    let python = match environment() {
        Ok(python) => python,
        Err(why) => return skipped("RONDEL_TEST_PYTHON", &why),
    };
    let folder = tempfile::tempdir().unwrap();
    // The suite wants a name of Riak's own clusters, and the default type as Riak has it.
    let flags = ["--name", "riak@127.0.0.1", "--set", "buckets.default.allow_mult=false"];
    let node = Node::start(&folder.path().join("data"), &flags);
    node.serves();
    let types = [
        ("no_siblings", r#"{"props":{"allow_mult":"false"}}"#),
        ("write_once", r#"{"props":{"write_once":true}}"#),
        ("mr", r#"{"props":{}}"#),
        ("counters", r#"{"props":{"datatype":"counter"}}"#),
        ("sets", r#"{"props":{"datatype":"set"}}"#),
        ("gsets", r#"{"props":{"datatype":"gset"}}"#),
        ("maps", r#"{"props":{"datatype":"map"}}"#),
        ("hlls", r#"{"props":{"datatype":"hll"}}"#),
    ];
    for (name, props) in types {
        rondel(["bucket-type", "create", name, props, "--activate", "--admin", node.admin()]).ok();
    }

    let [(host, pb_port), (_, http_port)] = [node.pb(), node.http()].map(|at| at.split_once(':').unwrap());
    let left_out = LEFT_OUT.map(|(name, _)| name).join(" or ");
    let mut suite = Command::new(python);
    suite.args(["-W", "ignore", "-m", "pytest", "-q", "-rs", "--tb=short", "--timeout=120"]);
    suite.args(["-p", "no:cacheprovider", "-k", &format!("not ({left_out})"), "--pyargs", "riak.tests"]);
    suite.envs(PARTS.map(|part| (part, "1"))).current_dir(folder.path());
    suite.envs([("RIAK_TEST_HOST", host), ("RIAK_TEST_PROTOCOL", protocol)]);
    suite.envs([("RIAK_TEST_PB_PORT", pb_port), ("RIAK_TEST_HTTP_PORT", http_port)]);
    let ran = suite.output().unwrap();
    let out = String::from_utf8_lossy(&ran.stdout);
    assert!(ran.status.success(), "{out}\n{}", String::from_utf8_lossy(&ran.stderr));
    // A test skips itself where a feature seems to be missing; the others belong to parts that are not tried.
    let of_other_parts = |line: &str| line.ends_with(" is 0") || line.ends_with(" Only available on pbc");
    let gave_up = out.lines().filter(|line| line.starts_with("SKIPPED") && !of_other_parts(line));
    assert_eq!(gave_up.collect::<Vec<_>>(), [""; 0]);
    let passed = out.lines().last().and_then(|line| line.split(" passed").next()?.parse::<usize>().ok());
    assert!(passed.is_some_and(|passed| passed >= PASSED_MIN), "{out}");
}

#[test]
fn the_python_client_s_security_tests_pass_over_protocol_buffers() {
    the_security_tests_pass_over("pbc", "not test_security_disabled");
}

#[test]
fn the_python_client_s_security_tests_pass_over_http() {
    // One test expects that certificates are not taken over HTTP.
    let left_out = "not test_security_disabled and not test_security_cert_authentication";
    the_security_tests_pass_over("http", left_out);
}

/// With users as in Riak's own test clusters, and certificates made for this run.
fn the_security_tests_pass_over(protocol: &str, which: &str) {
    let python = match environment() {
        Ok(python) => python,
        Err(why) => return skipped("RONDEL_TEST_PYTHON", &why),
    };
    let folder = tempfile::tempdir().unwrap();
    let at = |name: &str| folder.path().join(name).display().to_string();
    let authority = Authority::new("an authority");
    authority.issue("riak-test", &at("server"));
    authority.issue("riakuser", &at("user"));
    fs::write(at("ca.pem"), authority.pem()).unwrap();
    fs::write(at("other.pem"), Authority::new("a stranger").pem()).unwrap();
    fs::write(folder.path().join("secure.py"), SECURE).unwrap();
    save_programs(MIGRATION_PAGE, "127.0.0.1:8087", folder.path());
    let tls = [("cert", "server.crt"), ("key", "server.key"), ("client_ca", "ca.pem")];
    let tls = tls.map(|(key, file)| format!("tls.{key}={}", at(file)));
    let data = folder.path().join("data");
    let node = Node::start(&data, &["--set", &tls[0], "--set", &tls[1], "--set", &tls[2]]);
    node.serves();
    for words in [
        "add-user riakpass password=Test1234",
        "add-user riakuser",
        "grant riak_kv.get,riak_kv.put,riak_kv.list_buckets on any to all",
        "enable --closed",
    ] {
        rondel(["security"].into_iter().chain(words.split(' ')).chain(["--admin", node.admin()])).ok();
    }

    let port = |at: &str| at.rsplit_once(':').unwrap().1.to_owned();
    let mut suite = Command::new(python);
    suite.args(["-W", "ignore", "-m", "pytest", "-q", "--tb=short", "--timeout=120", "-p", "secure"]);
    suite.args(["-p", "no:cacheprovider", "-k", which, "--pyargs", "riak.tests.test_security"]);
    suite.current_dir(folder.path()).env("PYTHONPATH", folder.path());
    suite.envs([("RUN_SECURITY", "1"), ("RIAK_TEST_PROTOCOL", protocol)]);
    suite.envs([("RIAK_TEST_PB_PORT", port(node.pb())), ("RIAK_TEST_HTTP_PORT", port(node.http()))]);
    suite.envs([
        ("RIAK_TEST_SECURITY_CACERT", at("ca.pem")),
        ("RIAK_TEST_SECURITY_BAD_CERT", at("other.pem")),
        ("RIAK_TEST_SECURITY_CERT", at("user.crt")),
        ("RIAK_TEST_SECURITY_KEY", at("user.key")),
    ]);
    let ran = suite.output().unwrap();
    let out = String::from_utf8_lossy(&ran.stdout);
    assert!(ran.status.success(), "{out}\n{}", String::from_utf8_lossy(&ran.stderr));
    let passed = out.lines().last().and_then(|line| line.split(" passed").next()?.parse::<usize>().ok());
    assert!(passed.is_some_and(|passed| passed >= 9), "{out}");
}

/// The Python with the client, made on the first run.
pub(crate) fn environment() -> Result<PathBuf, String> {
    let target = Path::new(env!("CARGO_TARGET_TMPDIR"));
    let name = REQUIREMENTS.lines().next().unwrap().replace("==", "-");
    let environment = target.join(format!("python-{name}"));
    let python = |environment: &Path| environment.join("bin/python");
    if python(&environment).exists() {
        return Ok(python(&environment));
    }
    // Made beside its place, so that it is there whole or not at all.
    let scratch = tempfile::tempdir_in(target).unwrap();
    let made = scratch.path().join("made");
    run(Command::new(PYTHON).args(["-m", "venv"]).arg(&made))?;
    let requirements = scratch.path().join("requirements.txt");
    fs::write(&requirements, REQUIREMENTS).unwrap();
    run(Command::new(python(&made)).args(["-m", "pip", "install", "-q", "-r"]).arg(&requirements))?;
    let packages = made.join(format!("lib/{PYTHON}/site-packages"));
    // Python runs this import at every start. Debian's own `sitecustomize` would hide a module of that name.
    fs::write(packages.join("old_collections.py"), OLD_COLLECTIONS).unwrap();
    fs::write(packages.join("old_collections.pth"), "import old_collections\n").unwrap();
    // Another run may have been faster.
    let _ = fs::rename(&made, &environment);
    Ok(python(&environment))
}

fn run(command: &mut Command) -> Result<(), String> {
    let named = format!("{:?}", command.get_program());
    match command.output() {
        Ok(ran) if ran.status.success() => Ok(()),
        Ok(ran) => Err(format!("{named} fails: {}", String::from_utf8_lossy(&ran.stderr).trim())),
        Err(error) => Err(format!("{named} can't be run: {error}")),
    }
}
