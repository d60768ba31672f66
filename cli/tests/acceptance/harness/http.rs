//! A raw HTTP client.

use super::PATIENCE;
use rondel_client::tls::client_config;
use std::{
    io::{BufRead as _, BufReader, Read, Write},
    net::TcpStream,
    time::Duration,
};
use tokio_rustls::rustls::{ClientConnection, StreamOwned, pki_types::ServerName};

pub(crate) struct Http<S = TcpStream>(BufReader<S>);

/// A connection over TLS.
pub(crate) type Secure = StreamOwned<ClientConnection, TcpStream>;

#[derive(Debug)]
pub(crate) struct Answer {
    pub(crate) status: u16,
    pub(crate) headers: Vec<(String, String)>,
    pub(crate) body: Vec<u8>,
}

impl Answer {
    #[track_caller]
    pub(crate) fn header(&self, name: &str) -> &str {
        let found = self.headers.iter().find(|(given, _)| given.eq_ignore_ascii_case(name));
        &found.unwrap_or_else(|| panic!("no {name} in {self:?}")).1
    }

    /// Whether a header has exactly this name, with these capitals.
    pub(crate) fn spells(&self, name: &str) -> bool {
        self.headers.iter().any(|(given, _)| given == name)
    }

    pub(crate) fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }
}

impl Http {
    pub(crate) fn connect(address: &str) -> Self {
        let stream = TcpStream::connect(address).unwrap();
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        Self(BufReader::new(stream))
    }

    /// Waits this long for responses, for a request with a long timeout of its own.
    pub(crate) fn waiting(self, patience: Duration) -> Self {
        self.0.get_ref().set_read_timeout(Some(patience)).unwrap();
        self
    }

    pub(crate) fn into_stream(self) -> TcpStream {
        self.0.into_inner()
    }
}

impl Http<Secure> {
    /// Over TLS, with a node that this authority knows.
    pub(crate) fn secure(address: &str, authority: &str) -> Self {
        Self(BufReader::new(begin_tls(Http::connect(address).into_stream(), authority)))
    }
}

/// The client's end of TLS, with a node that this authority knows. The handshake comes with the first bytes.
pub(crate) fn begin_tls(stream: TcpStream, authority: &str) -> Secure {
    let config = client_config(authority.as_bytes(), None).unwrap();
    let node = ServerName::IpAddress(stream.peer_addr().unwrap().ip().into());
    StreamOwned::new(ClientConnection::new(config, node).unwrap(), stream)
}

impl<S: Read + Write> Http<S> {
    /// Sends a request with its length, and reads the answer. Headers are whole lines.
    #[track_caller]
    pub(crate) fn ask(&mut self, method: &str, path: &str, headers: &[&str], body: &[u8]) -> Answer {
        let lines: String = headers.iter().map(|line| format!("{line}\r\n")).collect();
        let length = body.len();
        let head =
            format!("{method} {path} HTTP/1.1\r\nHost: node\r\nContent-Length: {length}\r\n{lines}\r\n");
        self.send(head.as_bytes());
        self.send(body);
        self.answer(method == "HEAD")
    }

    #[track_caller]
    pub(crate) fn get(&mut self, path: &str) -> Answer {
        self.ask("GET", path, &[], b"")
    }

    /// Writes a text.
    #[track_caller]
    pub(crate) fn put(&mut self, path: &str, headers: &[&str], text: &str) -> Answer {
        self.ask("PUT", path, &[&["Content-Type: text/plain"], headers].concat(), text.as_bytes())
    }

    /// Sends bytes as they are. The listener may have given up on them before they are all sent.
    pub(crate) fn send(&mut self, bytes: &[u8]) {
        let _ = self.0.get_mut().write_all(bytes);
    }

    /// Reads an answer, with or without a body.
    #[track_caller]
    pub(crate) fn answer(&mut self, without_body: bool) -> Answer {
        let first = self.line();
        let status = first.split(' ').nth(1).and_then(|status| status.parse().ok());
        let mut answer = Answer { status: status.expect(&first), headers: Vec::new(), body: Vec::new() };
        loop {
            let line = self.line();
            let Some((name, value)) = line.split_once(": ") else { break };
            answer.headers.push((name.to_owned(), value.to_owned()));
        }
        if without_body || matches!(answer.status, 100 | 204 | 304) {
            return answer;
        }
        if answer.headers.iter().any(|(name, _)| name.eq_ignore_ascii_case("transfer-encoding")) {
            loop {
                let length = usize::from_str_radix(&self.line(), 16).unwrap();
                self.read_into(&mut answer.body, length);
                self.line();
                if length == 0 {
                    return answer;
                }
            }
        }
        let length = answer.header("content-length").parse().unwrap();
        self.read_into(&mut answer.body, length);
        answer
    }

    /// Whether the listener has closed the connection.
    pub(crate) fn is_closed(&mut self) -> bool {
        self.0.fill_buf().map_or(true, <[u8]>::is_empty)
    }

    fn read_into(&mut self, body: &mut Vec<u8>, length: usize) {
        let before = body.len();
        body.resize(before + length, 0);
        self.0.read_exact(&mut body[before..]).unwrap();
    }

    fn line(&mut self) -> String {
        let mut line = String::new();
        self.0.read_line(&mut line).unwrap();
        line.trim_end().to_owned()
    }
}
