use super::*;
use crate::remote::Client;
use parking_lot::Mutex;
use rustls::{ServerConfig, ServerConnection, StreamOwned, pki_types::PrivatePkcs8KeyDer};
use std::{
    io::{BufRead as _, BufReader, Write as _},
    net::TcpListener,
    panic::AssertUnwindSafe,
};

const LISTING: &str = "<ListBucketResult><Contents><Key>k</Key></Contents></ListBucketResult>\n";
const CUT_OFF: &str = "the request to the S3 server failed: the connection has ended before the response";

/// How the server ends a connection.
#[derive(Clone, Copy, PartialEq)]
enum End {
    CloseNotify,
    Abrupt,
}

/// The heads of the requests that have arrived, and the retries that the client has reported.
#[derive(Default)]
struct Log {
    requests: Vec<String>,
    retries: Vec<String>,
}

/// Runs `work` against a server that sends each response on its own connection. The requests must have no body.
fn converse(responses: &[&str], end: End, work: impl FnOnce(&Client)) -> Log {
    let identity = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    let key = PrivatePkcs8KeyDer::from(identity.signing_key.serialize_der());
    let tls = ServerConfig::builder_with_provider(Arc::new(runtime::crypto()))
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![identity.cert.der().clone()], key.into());
    let tls = Arc::new(tls.unwrap());
    let mut bundle = tempfile::NamedTempFile::new().unwrap();
    bundle.write_all(identity.cert.pem().as_bytes()).unwrap();

    let log = Arc::new(Mutex::new(Log::default()));
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoint = format!("https://{}", listener.local_addr().unwrap());
    let mut config = S3Config::new(endpoint, "id".into(), "rosebud".into());
    config.ca_bundle = Some(bundle.path().into());
    let client_log = AssertUnwindSafe(Arc::clone(&log));
    config.on_retry = Some(Arc::new(move |message: &str| client_log.lock().retries.push(message.to_owned())));

    let responses: Vec<String> = responses.iter().map(|&response| response.to_owned()).collect();
    let server_log = Arc::clone(&log);
    let serve = move || {
        for response in responses {
            let (socket, _) = listener.accept().unwrap();
            let mut stream = StreamOwned::new(ServerConnection::new(Arc::clone(&tls)).unwrap(), socket);
            let lines = BufReader::new(&mut stream).lines().map(Result::unwrap);
            let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
            server_log.lock().requests.push(head.join("\n"));

            stream.write_all(response.as_bytes()).unwrap();
            if end == End::CloseNotify {
                stream.conn.send_close_notify();
            }
            stream.flush().unwrap();
        }
    };
    runtime::thread("s3-server", serve).unwrap();

    work(&Client::new("s3://bucket", &config).unwrap());
    std::mem::take(&mut *log.lock())
}

fn get(client: &Client) -> Vec<u8> {
    client.get("k").unwrap().unwrap().body
}

#[test]
fn a_request_has_the_headers_that_firewalls_expect() {
    let log = converse(&["HTTP/1.1 204 No Content\r\n\r\n"], End::CloseNotify, |client| {
        client.delete("k", None).unwrap();
    });
    assert!(log.requests[0].contains("\naccept: */*") && log.requests[0].contains("\nuser-agent: rondel/"));
}

#[test]
fn each_retry_is_reported_without_secrets() {
    let responses = [
        "HTTP/1.0 500 Error\r\n\r\n<Error><Code>Internal</Code></Error>",
        "HTTP/1.0 502 Error\r\n\r\n<Error><Message>rosebud</Message></Error>",
        "HTTP/1.0 200 OK\r\n\r\nwhole",
    ];
    let log = converse(&responses, End::CloseNotify, |client| assert_eq!(get(client), b"whole"));
    assert_eq!(
        log.retries,
        [
            "the S3 server answers 500: Internal; trying again (attempt 2 of 12)",
            "the S3 server answers 502: (a message that quotes the request); trying again (attempt 3 of 12)",
        ]
    );
}

#[test]
fn a_response_that_shows_its_end_needs_no_close_notify() {
    let large = "x".repeat(100_000);
    let responses = [
        "HTTP/1.0 200 OK\r\ncontent-length: 5\r\n\r\nwhole",
        "HTTP/1.1 200 OK\r\nconnection: close\r\ntransfer-encoding: chunked\r\n\r\n5\r\nwhole\r\n0\r\n\r\n",
        &format!("HTTP/1.0 206 Partial\r\ncontent-range: bytes 1-100000/100001\r\n\r\n{large}"),
        &format!("HTTP/1.0 200 OK\r\n\r\n{LISTING}"),
        "HTTP/1.0 404 Not Found\r\n\r\n",
        "HTTP/1.0 200 OK\r\n\r\n",
    ];
    let log = converse(&responses, End::Abrupt, |client| {
        assert_eq!(get(client), b"whole");
        assert_eq!(get(client), b"whole");
        assert!(client.get_range("k", 1..200_000).unwrap() == large.as_bytes());
        assert_eq!(client.list("").unwrap(), [("k".to_owned(), 0)]);
        assert!(client.get("k").unwrap().is_none());
        client.put("k", b"").unwrap();
    });
    assert!(log.retries.is_empty(), "{:?}", log.retries);
}

#[test]
fn an_object_that_may_be_cut_off_is_read_again() {
    let short_range = "HTTP/1.0 206 Partial\r\ncontent-range: bytes 0-4/5\r\n\r\nwho";
    for (response, end, cause) in [
        ("HTTP/1.0 200 OK\r\ncontent-le", End::Abrupt, CUT_OFF),
        ("HTTP/1.0 200 OK\r\ncontent-length: 5\r\n\r\nwho", End::Abrupt, CUT_OFF),
        ("HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n3\r\nwho\r\n", End::Abrupt, CUT_OFF),
        (short_range, End::Abrupt, "may be cut off"),
        (short_range, End::CloseNotify, CUT_OFF),
        ("HTTP/1.0 200 OK\r\n\r\nwho", End::Abrupt, "close_notify"),
        // A file may contain anything.
        (&format!("HTTP/1.0 200 OK\r\n\r\n{LISTING}"), End::Abrupt, "close_notify"),
    ] {
        let responses = [response, "HTTP/1.0 200 OK\r\ncontent-length: 5\r\n\r\nwhole"];
        let log = converse(&responses, end, |client| {
            assert_eq!(client.get_range("k", 0..9).unwrap(), b"whole", "{response}");
        });
        assert!(log.retries[0].contains(cause), "{response}: {:?}", log.retries);
    }
}

#[test]
fn a_listing_that_is_cut_off_is_read_again() {
    let whole = format!("HTTP/1.0 200 OK\r\n\r\n{LISTING}");
    let log = converse(&["HTTP/1.0 200 OK\r\n\r\n<ListBucketResult>", &whole], End::Abrupt, |client| {
        assert_eq!(client.list("").unwrap().len(), 1);
    });
    assert_eq!(log.retries.len(), 1);
}

fn reply(status: u16, message: &str) -> Reply {
    let body = format!("<Error><Code>Denied</Code><Message>{message}</Message><Url>u</Url></Error>");
    Reply { status, headers: HeaderMap::new(), body: body.into_bytes() }
}

#[test]
fn the_other_blocks_of_a_bundle_are_left_out() {
    let authority = "-----BEGIN CERTIFICATE-----\n\
        MIIBMDCB46ADAgECAhRb/R42k4h0/vI6pTloacj6WrDSXTAFBgMrZXAwDTELMAkG\n\
        A1UEAwwCczMwIBcNMjcwMTAzMDIzMzE0WhgPMjEyNjEyMTAwMjMzMTRaMA0xCzAJ\n\
        BgNVBAMMAnMzMCowBQYDK2VwAyEArxalUq0/ApNoaFZjcnlOFoVtc1pGeoJ1DUs7\n\
        sXbuKGejUzBRMB0GA1UdDgQWBBTtmoafYf+GLScwulNHBIc0cUc5zjAfBgNVHSME\n\
        GDAWgBTtmoafYf+GLScwulNHBIc0cUc5zjAPBgNVHRMBAf8EBTADAQH/MAUGAytl\n\
        cANBAIsrs27IpqcJtmrhY4TGyZvzxNN6/yPVnx29ugnHU9v4N0I8k1AR0uprLeka\n\
        w/B5iI24VC5HuFSuqOSoZmsbLgo=\n\
        -----END CERTIFICATE-----\n";
    let others =
        "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n-----BEGIN X509 CRL-----\n?\n";
    assert_eq!(usable_certificates(&format!("{others}{authority}")), authority);
}

#[test]
fn an_error_has_the_server_s_message_unless_that_quotes_a_signed_url_or_a_secret() {
    let transport =
        Transport::new(&S3Config::new(String::new(), "id".into(), "rosebud".into()), "http://s3").unwrap();
    let error = |message| transport.failure(&reply(403, message)).to_string();
    assert_eq!(error("no\u{1b} entry"), "the S3 server answers 403: Denied: no entry");
    assert_eq!(error("can&apos;t&#27;"), "the S3 server answers 403: Denied: can't");
    for message in [
        "bad key rosebud",
        "rose&#98;ud",
        "<![CDATA[X-Amz-Signature=f00]]>",
        "/b/k?X-Amz-Signature=f00",
        "X-Amz-Signature%3Df00",
    ] {
        assert!(error(message).ends_with("Denied: (a message that quotes the request)"), "{message}");
    }
}

#[test]
fn an_error_document_with_status_200_fails_only_a_completion() {
    assert!(reply(200, "").is_transient(Method::Post));
    assert!(!reply(200, "").is_transient(Method::Get));
    assert!(!reply(403, "").is_transient(Method::Post));
}

#[test]
fn slow_down_is_a_rate_limit_and_other_unavailability_is_not() {
    let slow_down = Reply { body: b"<Error><Code>SlowDown</Code></Error>".into(), ..reply(503, "") };
    assert!(slow_down.is_throttled() && reply(429, "").is_throttled());
    assert!(!reply(503, "").is_throttled());
}
