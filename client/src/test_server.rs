//! A mock server with scripted responses.

use crate::{connection::next_frame, runtime};
use bytes::BytesMut;
use rondel_proto::riak::{Coded, pbc, pbc::Frame};
use std::{
    future::Future,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};
use tokio::{io::AsyncWriteExt as _, net::TcpListener};

pub(crate) struct TestServer {
    pub(crate) address: String,
    connections: Arc<AtomicUsize>,
}

impl TestServer {
    /// Starts a server that responds with `answer`, and closes the connection if that returns `None`.
    pub(crate) async fn start(answer: impl Fn(Frame) -> Option<Vec<u8>> + Send + Sync + 'static) -> Self {
        Self::on(TcpListener::bind("127.0.0.1:0").await.unwrap(), answer)
    }

    /// As [`TestServer::start`], on this listener.
    pub(crate) fn on(
        listener: TcpListener,
        answer: impl Fn(Frame) -> Option<Vec<u8>> + Send + Sync + 'static,
    ) -> Self {
        let address = listener.local_addr().unwrap().to_string();
        let connections = Arc::new(AtomicUsize::new(0));
        let (accepted, answer) = (connections.clone(), Arc::new(answer));
        runtime::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                accepted.fetch_add(1, Ordering::Relaxed);
                let answer = answer.clone();
                runtime::spawn(async move {
                    let mut received = BytesMut::new();
                    while let Ok(frame) = next_frame(&mut stream, &mut received).await {
                        let Some(answer) = answer(frame) else { return };
                        stream.write_all(&answer).await.unwrap();
                    }
                });
            }
        });
        Self { address, connections }
    }

    /// How many connections there have been.
    pub(crate) fn connections(&self) -> usize {
        self.connections.load(Ordering::Relaxed)
    }

    /// Returns an address that refuses connections.
    pub(crate) async fn dead_address() -> String {
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        // The socket stays bound without listening, or the server of another test could get its port.
        std::mem::ManuallyDrop::new(socket).local_addr().unwrap().to_string()
    }
}

pub(crate) fn frame<M: Coded>(message: &M) -> Vec<u8> {
    let mut out = BytesMut::new();
    pbc::put(&mut out, message).unwrap();
    out.to_vec()
}

pub(crate) fn run<F: Future>(test: F) -> F::Output {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(test)
}
