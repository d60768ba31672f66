//! A webhook receiver on the loopback interface.

use super::json;
use parking_lot::Mutex;
use serde_json::Value;
use std::{
    collections::BTreeMap,
    io::{self, BufRead as _, BufReader, Read, Write},
    net::TcpListener,
    sync::Arc,
    thread,
};
use tokio_rustls::rustls::{
    ServerConfig, ServerConnection, StreamOwned,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject as _},
};

/// Records requests, and responds as its rule says. Its threads end with the process.
#[derive(Clone)]
pub(crate) struct Receiver(Arc<Mutex<(Rule, Vec<Post>)>>);

/// Returns the status for a request's body, or `None` to never respond.
type Rule = fn(&str) -> Option<u16>;

#[derive(Debug, Clone)]
pub(crate) struct Post {
    /// Counts the receiver's connections.
    pub(crate) connection: usize,
    pub(crate) request_line: String,
    pub(crate) headers: BTreeMap<String, String>,
    pub(crate) body: String,
    pub(crate) status: Option<u16>,
}

#[expect(clippy::disallowed_methods, reason = "real nodes connect to it")]
impl Receiver {
    /// Serves HTTP, or HTTPS with the files that [`Authority::issue`](super::Authority::issue) has written.
    pub(crate) fn start(listener: TcpListener, certificate: Option<&str>, rule: Rule) -> Self {
        let tls = certificate.map(tls_config);
        let receiver = Self(Arc::new(Mutex::new((rule, Vec::new()))));
        let handle = receiver.clone();

        thread::spawn(move || {
            for (connection, stream) in listener.incoming().flatten().enumerate() {
                let receiver = receiver.clone();
                let tls = tls.clone().map(|config| ServerConnection::new(config).unwrap());
                thread::spawn(move || match tls {
                    Some(tls) => receiver.serve(connection, StreamOwned::new(tls, stream)),
                    None => receiver.serve(connection, stream),
                });
            }
        });
        handle
    }

    pub(crate) fn respond(&self, rule: Rule) {
        self.0.lock().0 = rule;
    }

    pub(crate) fn posts(&self) -> Vec<Post> {
        self.0.lock().1.clone()
    }

    /// Returns the last accepted change of each key.
    pub(crate) fn accepted(&self) -> BTreeMap<String, Value> {
        let posts = self.posts().into_iter().filter(|post| post.status == Some(200));
        let changes = posts.flat_map(|post| json(&post.body)["changes"].as_array().unwrap().clone());
        changes.map(|change| (change["key"].as_str().unwrap().to_owned(), change)).collect()
    }

    fn serve(&self, connection: usize, stream: impl Read + Write) -> Option<()> {
        let mut stream = BufReader::new(stream);
        loop {
            let mut lines = stream.by_ref().lines().map_while(io::Result::ok);
            let request_line = lines.next()?;
            let header =
                |line: String| line.split_once(": ").map(|(name, value)| (name.into(), value.into()));
            let headers: BTreeMap<String, String> = lines.map_while(header).collect();

            let mut body = vec![0; headers.get("content-length")?.parse().ok()?];
            stream.read_exact(&mut body).ok()?;
            let body = String::from_utf8(body).unwrap();

            let (rule, posts) = &mut *self.0.lock();
            let status = rule(&body);
            posts.push(Post { connection, request_line, headers, body, status });
            if let Some(status) = status {
                let response =
                    format!("HTTP/1.1 {status} hunter2\r\nlocation: /\r\ncontent-length: 7\r\n\r\nhunter2");
                stream.get_mut().write_all(response.as_bytes()).ok()?;
            }
        }
    }
}

fn tls_config(file: &str) -> Arc<ServerConfig> {
    let certificate = CertificateDer::from_pem_file(format!("{file}.crt")).unwrap();
    let key = PrivateKeyDer::from_pem_file(format!("{file}.key")).unwrap();

    let builder = ServerConfig::builder_with_provider(rondel_core::env::tls_crypto().into());
    let builder = builder.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
    builder.with_single_cert(vec![certificate], key).unwrap().into()
}
