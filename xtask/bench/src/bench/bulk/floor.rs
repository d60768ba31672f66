//! Hardware floors: the CPU time of the steps that any replicated S3 put needs.

use super::{GIB, MIB};
use anyhow::{Context, anyhow};
use md5::{Digest, Md5};
use nix::{libc::O_DIRECT, time::ClockId};
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use std::{
    fmt,
    fs::File,
    hint::black_box,
    io::{Read, Write},
    net::{Ipv4Addr, TcpListener, TcpStream},
    os::unix::fs::OpenOptionsExt,
    path::Path,
    time::Duration,
};

/// How often each step processes 1 MiB.
const STEPS: usize = 128;
/// The size of a QUIC packet on loopback.
const PACKET_BYTES: usize = 6500;
/// Fits in a socket's buffer, so that one thread can send and then receive.
const SEND_BYTES: usize = 32 << 10;
const DIRECT_IO_ALIGNMENT: usize = 4096;

/// CPU seconds per GiB.
pub(super) struct Floors {
    copy: f64,
    copy_to_fresh_pages: f64,
    md5: f64,
    aes_gcm: f64,
    loopback: f64,
    direct_append: f64,
    buffered_append: f64,
}

impl Floors {
    /// Measures this machine, and the file system of `dir`.
    pub(super) fn measure(dir: &Path) -> anyhow::Result<Self> {
        let mut buffer = vec![0; MIB + DIRECT_IO_ALIGNMENT];
        let padding = buffer.as_ptr().align_offset(DIRECT_IO_ALIGNMENT);
        let chunk = &mut buffer[padding..][..MIB];
        fastrand::fill(chunk);

        let mut memory = vec![0; STEPS * MIB];
        let mut copy = |step| {
            black_box(&mut memory)[step * MIB..][..MIB].copy_from_slice(chunk);
            Ok(())
        };
        Ok(Self {
            copy_to_fresh_pages: per_gib(&mut copy)?,
            copy: per_gib(&mut copy)?,
            md5: per_gib(|_| Ok(Md5::digest(&*chunk)))?,
            aes_gcm: encrypt(chunk)?,
            loopback: loopback(chunk)?,
            direct_append: append(dir, O_DIRECT, chunk)
                .with_context(|| format!("cannot write to {} with O_DIRECT", dir.display()))?,
            buffered_append: append(dir, 0, chunk)?,
        })
    }

    /// The floor of a put. The coordinator receives and hashes the bytes, and encrypts and sends them to two replicas,
    /// which decrypt them. All three nodes copy and write them.
    pub(super) fn put(&self) -> f64 {
        2.5 * self.loopback + self.md5 + 4.0 * self.aes_gcm + 3.0 * (self.copy + self.direct_append)
    }
}

impl fmt::Display for Floors {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { copy, copy_to_fresh_pages, md5, aes_gcm, loopback, direct_append, buffered_append } = self;
        write!(
            out,
            "The floor of a put is {:.2} CPU s/GiB, from loopback TCP {loopback:.2}, MD5 {md5:.2}, AES-GCM {aes_gcm:.2},\n\
             a copy {copy:.2} ({copy_to_fresh_pages:.2} into fresh pages), and a synced direct append {direct_append:.2} \
             ({buffered_append:.2} buffered).",
            self.put()
        )
    }
}

/// The cost of a step that processes 1 MiB, in CPU seconds per GiB.
fn per_gib<T>(mut step: impl FnMut(usize) -> anyhow::Result<T>) -> anyhow::Result<f64> {
    let cpu = || ClockId::CLOCK_THREAD_CPUTIME_ID.now().map(Duration::from);
    let before = cpu()?;
    for number in 0..STEPS {
        black_box(step(number)?);
    }
    Ok((cpu()? - before).as_secs_f64() * GIB / (STEPS * MIB) as f64)
}

fn encrypt(chunk: &mut [u8]) -> anyhow::Result<f64> {
    let failed = |_| anyhow!("AES-GCM failed");
    let key = LessSafeKey::new(UnboundKey::new(&AES_256_GCM, &[0; 32]).map_err(failed)?);
    per_gib(|_| {
        chunk.chunks_mut(PACKET_BYTES).try_for_each(|packet| {
            let nonce = Nonce::assume_unique_for_key([0; 12]);
            key.seal_in_place_separate_tag(nonce, Aad::empty(), packet).map(drop).map_err(failed)
        })
    })
}

fn loopback(chunk: &mut [u8]) -> anyhow::Result<f64> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let mut sender = TcpStream::connect(listener.local_addr()?)?;
    let (mut receiver, _) = listener.accept()?;
    sender.set_nodelay(true)?;
    per_gib(|_| {
        for piece in chunk.chunks_mut(SEND_BYTES) {
            sender.write_all(piece)?;
            receiver.read_exact(piece)?;
        }
        Ok(())
    })
}

fn append(dir: &Path, flags: i32, chunk: &[u8]) -> anyhow::Result<f64> {
    let temporary = tempfile::NamedTempFile::new_in(dir)?;
    let mut file = File::options().write(true).custom_flags(flags).open(temporary.path())?;
    per_gib(|_| {
        file.write_all(chunk)?;
        Ok(file.sync_data()?)
    })
}
