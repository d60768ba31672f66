//! HTTP clients that allocate nothing for a request, so that the counts are those of the nodes.

use super::{BUCKET, NODES};
use bytes::Bytes;
use rondel_core::testing::TestCluster;
use std::io::Write as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream};

pub(super) const PORT: u16 = 8098;

/// A connection to each node. Only one request is in flight at a time.
pub(super) struct HttpClients {
    connections: Vec<DuplexStream>,
    value: Bytes,
    buffer: Vec<u8>,
}

impl HttpClients {
    pub(super) fn connect(cluster: &TestCluster, value: Bytes) -> Self {
        let connections = (0..NODES).map(|node| cluster.control().connect(node, PORT).unwrap()).collect();
        Self { connections, value, buffer: Vec::with_capacity(4 << 10) }
    }

    pub(super) async fn put_all(&mut self, keys: &[(u32, Bytes)]) {
        for (node, key) in keys {
            self.begin("PUT", key);
            write!(self.buffer, "Content-Type: text/plain\r\nContent-Length: {}\r\n\r\n", self.value.len())
                .unwrap();
            self.buffer.extend_from_slice(&self.value);
            self.exchange(*node, b"HTTP/1.1 204", b"\r\n\r\n").await;
        }
    }

    pub(super) async fn get_all(&mut self, keys: &[(u32, Bytes)]) {
        let value = self.value.clone();
        for (node, key) in keys {
            self.begin("GET", key);
            self.buffer.extend_from_slice(b"\r\n");
            self.exchange(*node, b"HTTP/1.1 200", &value).await;
        }
    }

    fn begin(&mut self, method: &str, key: &[u8]) {
        self.buffer.clear();
        write!(
            self.buffer,
            "{method} /v1/buckets/{BUCKET}/keys/{} HTTP/1.1\r\nHost: localhost\r\n",
            key.escape_ascii()
        )
        .unwrap();
    }

    /// Sends the buffer, and reads a response that has this start and end.
    async fn exchange(&mut self, node: u32, start: &[u8], end: &[u8]) {
        let connection = &mut self.connections[node as usize];
        connection.write_all(&self.buffer).await.unwrap();

        self.buffer.clear();
        while !self.buffer.ends_with(end) {
            assert!(connection.read_buf(&mut self.buffer).await.unwrap() > 0);
            assert!(self.buffer.starts_with(start), "{}", self.buffer.escape_ascii());
        }
    }
}
