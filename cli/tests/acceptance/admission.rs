//! Every route of every listener passes admission: authentication, billing, rate limits, revocation and auditing.

mod routes;

use crate::{
    harness::{Dev, Http, PATIENCE, eventually, json, rondel},
    s3_client::S3,
};
use rondel_access::Permission;
use rondel_proto::riak::{messages::RpbAuthReq, pbc};
use routes::{Request, Route};
use std::{
    io::{Read as _, Write as _},
    net::TcpStream,
};

/// `ann:x` and `bob:x`. Both users are trusted on this machine.
const ANN: &str = "Authorization: Basic YW5uOng=";
const BOB: &str = "Authorization: Basic Ym9iOng=";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Outcome {
    /// The request has reached its operation, which may have failed.
    Served,
    Denied,
    RateLimited,
}

#[test]
fn every_route_is_authenticated_billed_limited_revocable_and_audited() {
    let node = Fixture::start();
    let routes = routes::of_data();

    for route in routes.iter().chain(&routes::of_operators()) {
        node.assert_denied(route, false);
    }
    for code in routes::other_message_codes(&routes) {
        let response = exchange(&mut node.connect_pb(false), &[0, 0, 0, 1, code]);
        assert!(response.contains("unsupported"), "the table lacks message code {code}: {response}");
    }

    for route in &routes {
        let before = node.requests_billed();
        assert_eq!(node.send(route, true), Outcome::Served, "{}", route.name);
        eventually(&format!("the bill for {}", route.name), || {
            (node.requests_billed() > before).then_some(())
        });
    }

    node.run("quota set --user ann requests=0");
    for route in routes.iter().chain(&routes::of_users()) {
        assert_eq!(node.send(route, true), Outcome::RateLimited, "{}", route.name);
    }
    node.run("quota set --user ann requests=100000");

    let revoke = format!("security revoke {} on any from ann", data_permissions());
    open_s3_transfers_end(&node, &revoke);
    // Every user may list the buckets and feeds that it owns.
    for route in routes.iter().filter(|route| {
        !["ListBuckets", "GET /feeds"].contains(&&*route.name)
            && !["/data/s3/buckets", "/data/dynamodb/tables"].iter().any(|path| route.name.contains(path))
    }) {
        node.assert_denied(route, true);
    }

    node.run(&format!("security grant {} on any to ann", data_permissions()));
    open_s3_transfers_end(&node, "security del-user ann");
    assert_eq!(node.ann.get("/").status, 403);
    let key_refused = format!(r#""result":"denied","more":"S3 access key {}"#, node.key_id);
    for event in ["riak_kv.mapreduce", "search.query", "s3:PutObject", "rondel.administer", &key_refused] {
        let is_logged =
            || node.dev.log("node1").lines().any(|line| line.contains(event) && line.contains("denied"));
        eventually(event, || is_logged().then_some(()));
    }
}

fn open_s3_transfers_end(node: &Fixture, revocation: &str) {
    let begin = |method, target, length| {
        let mut connection = Http::connect(&node.address("s3"));
        connection.send(node.ann.head(method, target, &[("expect", "100-continue")], length).as_bytes());
        assert!(connection.answer(true).status <= 200);
        connection
    };
    let download = begin("GET", "/docs/large", 0);
    let uploads = ["/docs/late", "/docs?policy"].map(|target| begin("PUT", target, routes::POLICY.len()));

    node.run(revocation);
    for mut upload in uploads {
        upload.send(routes::POLICY.as_bytes());
        assert_eq!(upload.answer(false).status, 403);
    }
    let mut rest = Vec::new();
    let _ = download.into_stream().read_to_end(&mut rest);
    assert!(rest.len() < LARGE_BYTES - (1 << 20), "the download has continued");
}

/// Far more than the sockets buffer.
const LARGE_BYTES: usize = 24 << 20;

/// A node in enforcing mode. `ann` has all permissions on data, and `bob` watches.
struct Fixture {
    dev: Dev,
    ann: S3,
    key_id: String,
}

impl Fixture {
    fn start() -> Self {
        let dev = Dev::with_s3(1, &[]);
        let owner = S3::new(&dev.address("node1", "s3"), dev.s3_key());
        assert_eq!(owner.put("/docs", b"").status, 200);
        assert_eq!(owner.put("/docs/large", &vec![0; LARGE_BYTES]).status, 200);

        run(&dev, "kv set fed k v");
        for command in [
            r#"bucket-type create sets {"props":{"datatype":"set"}}"#,
            "bucket-type activate sets",
            r#"bucket-type create bank {"props":{"consistent":true}}"#,
            "bucket-type activate bank",
            "feed create f fed",
            "feed create g fed",
            "security add-user ann",
            "security add-user bob",
            "security add-source all 127.0.0.0/8 trust",
            "security grant rondel.view,rondel.administer on any to bob",
            &format!("security grant {} on any to ann", data_permissions()),
            "security enable --closed",
        ] {
            run(&dev, command);
        }

        let key = json(&run(&dev, "security add-key ann --format json"));
        let [key_id, secret] = ["id", "secret"].map(|field| key[field].as_str().unwrap().to_owned());
        Self { ann: S3::new(&dev.address("node1", "s3"), (key_id.clone(), secret)), key_id, dev }
    }

    fn run(&self, command: &str) {
        run(&self.dev, command);
    }

    fn address(&self, listener: &str) -> String {
        self.dev.address("node1", listener)
    }

    /// The audit log merges repeated denials, so this checks the count of those that have reached it.
    fn assert_denied(&self, route: &Route, is_ann: bool) {
        let denials = || -> u64 {
            let metrics = self.report("/metrics");
            let name = r#"rondel_admission_refusals_total{reason="denied"} "#;
            metrics.lines().find_map(|line| line.strip_prefix(name)).unwrap().parse().unwrap()
        };

        let before = denials();
        assert_eq!(self.send(route, is_ann), Outcome::Denied, "{}", route.name);
        assert!(denials() > before, "the denial of {} is not audited", route.name);
    }

    fn requests_billed(&self) -> u64 {
        let today = time::OffsetDateTime::now_utc();
        let usage = json(&self.report(&format!("/v1/usage/{}-{:02}", today.year(), u8::from(today.month()))));
        let lines = usage["lines"].as_array().unwrap().iter().filter(|line| line["user"] == "ann");
        lines.map(|line| line["requests"].as_u64().unwrap()).sum()
    }

    fn report(&self, path: &str) -> String {
        Http::connect(&self.address("admin")).ask("GET", path, &[BOB], b"").text()
    }

    fn connect_pb(&self, is_ann: bool) -> TcpStream {
        let mut stream = TcpStream::connect(self.address("pb")).unwrap();
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        if is_ann {
            let login = routes::frame(&RpbAuthReq { user: "ann".into(), password: "x".into() });
            assert_eq!(exchange(&mut stream, &login), "");
        }
        stream
    }

    /// Sends a route's request as `ann` or as a guest. A batch reports the outcome in its body.
    fn send(&self, route: &Route, is_ann: bool) -> Outcome {
        let response = match &route.request {
            Request::Message(frame) => exchange(&mut self.connect_pb(is_ann), frame),
            Request::Http { listener, method, target, body } => {
                let headers = ["Content-Type: application/json", ANN];
                let mut connection = Http::connect(&self.address(listener));
                let answer =
                    connection.ask(method, target, &headers[..=usize::from(is_ann)], body.as_bytes());
                format!("status {}: {}", answer.status, answer.text())
            }
            Request::S3 { method, target, headers, body } => {
                let answer = match (is_ann, route.name.as_str()) {
                    (true, "PostObject") => {
                        self.ann.post_form("docs", "2999-01-01T00:00:00Z", &[("key", "", "k")], "f")
                    }
                    (true, _) => self.ann.send(method, target, headers, body.as_bytes()),
                    (false, _) => {
                        S3::anonymous(&self.address("s3")).send(method, target, headers, body.as_bytes())
                    }
                };
                format!("S3 status {}: {}", answer.status, answer.text())
            }
        };

        let has_any = |signs: &[&str]| signs.iter().any(|sign| response.contains(sign));
        if has_any(&["status 401", "status 403", "AccessDenied", "unauthenticated", "permission_denied"]) {
            Outcome::Denied
        } else if has_any(&["status 429", "S3 status 503", "rate_limited"]) {
            Outcome::RateLimited
        } else {
            Outcome::Served
        }
    }
}

fn run(dev: &Dev, command: &str) -> String {
    rondel(command.split(' ').chain(["--dir", dev.dir().to_str().unwrap()])).ok()
}

fn data_permissions() -> String {
    let words = Permission::ALL.iter().map(|permission| permission.word());
    Vec::from_iter(words.filter(|word| !word.starts_with("rondel."))).join(",")
}

/// Sends a frame, and returns the payload of the response's first frame as text.
fn exchange(stream: &mut TcpStream, frame: &[u8]) -> String {
    stream.write_all(frame).unwrap();

    let mut length = [0; 4];
    stream.read_exact(&mut length).unwrap();
    let mut response = vec![0; pbc::claimed_bytes(&length).unwrap()];
    stream.read_exact(&mut response).unwrap();
    String::from_utf8_lossy(&response[1..]).into_owned()
}
