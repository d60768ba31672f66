//! The least that a get or a put can cost on tokio and quinn. `cargo xtask bench peers` starts three of these servers.
//!
//! A get asks one peer for a digest. A put goes to both peers, and is answered once one has acknowledged it. No server stores
//! anything, and every get returns the same value.
//!
//! Usage: `xtask-bare CLIENT_ADDRESS OWN_PEER_ADDRESS PEER_ADDRESS PEER_ADDRESS`, in directories with one parent.

#![forbid(unsafe_code)]
#![expect(clippy::disallowed_methods, reason = "a benchmark runs in the real world")]

mod peer;

use anyhow::{Context as _, bail};
use bytes::{Bytes, BytesMut};
use futures_util::future::select;
use peer::Peer;
use rondel_proto::riak::{
    Code,
    messages::{RpbContent, RpbGetResp, RpbPutResp},
    pbc,
};
use std::{env, net::SocketAddr, num::NonZero, thread};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const VALUE: &[u8] = &[7; 1_024];
/// As long as the causal context of an object with one actor.
const CONTEXT: &[u8] = &[1; 39];
const READ_BYTES: usize = 16 << 10;

fn main() -> anyhow::Result<()> {
    let addresses = env::args().skip(1).map(|address| address.parse()).collect::<Result<Vec<_>, _>>()?;
    let &[for_clients, for_peers, first, second] = &addresses[..] else { bail!("pass four addresses") };

    // The nodes of `rondel dev` divide the cores likewise.
    let workers = (thread::available_parallelism().map_or(1, NonZero::get) / 3).max(1);
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(workers).enable_all().build()?;
    runtime.block_on(run(for_clients, for_peers, [first, second]))
}

async fn run(for_clients: SocketAddr, for_peers: SocketAddr, peers: [SocketAddr; 2]) -> anyhow::Result<()> {
    let endpoint = peer::listen(for_peers)?;
    let first = Peer::connect(&endpoint, peers[0]).await?;
    let second = Peer::connect(&endpoint, peers[1]).await?;

    let listener = TcpListener::bind(for_clients).await?;
    loop {
        let (client, _) = listener.accept().await?;
        client.set_nodelay(true)?;
        // An error closes the connection, which the client reports.
        tokio::spawn(serve(client, [first.clone(), second.clone()]));
    }
}

async fn serve(mut client: TcpStream, [first, second]: [Peer; 2]) -> anyhow::Result<()> {
    let mut received = BytesMut::new();
    let mut out = BytesMut::new();
    loop {
        let Some(frame) = pbc::take_frame(&mut received, pbc::FRAME_BYTES_MAX)? else {
            received.reserve(READ_BYTES);
            if client.read_buf(&mut received).await? == 0 {
                return Ok(());
            }
            continue;
        };

        let vclock = Some(Bytes::from_static(CONTEXT));
        match Code::from_number(frame.code).context("an unknown request")? {
            Code::RpbGetReq => {
                first.ask(frame.payload).await?;
                let content = RpbContent { value: Bytes::from_static(VALUE), ..RpbContent::default() };
                pbc::put(&mut out, &RpbGetResp { content: vec![content], vclock, unchanged: None })?;
            }
            Code::RpbPutReq => {
                let either = select(first.ask(frame.payload.clone()), second.ask(frame.payload));
                either.await.factor_first().0?;
                pbc::put(&mut out, &RpbPutResp { vclock, ..RpbPutResp::default() })?;
            }
            Code::RpbGetServerInfoReq => pbc::put_empty(&mut out, Code::RpbGetServerInfoResp),
            other => bail!("{other:?} is no get or put"),
        }
        client.write_all(&out).await?;
        out.clear();
    }
}
