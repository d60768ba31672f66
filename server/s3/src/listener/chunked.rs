//! Bounds the memory in which `s3s` decodes an `aws-chunked` body: it buffers each chunk whole, at any declared size.
//!
//! Unsigned chunks are cut into the pieces in which they arrive, because some SDKs send a whole object as one chunk. A
//! signed chunk can't be cut, so its size is limited and reported.

use bytes::Bytes;
use s3s::{S3Result, s3_error};
use std::collections::VecDeque;

/// The largest signed chunk. SDKs send 64 KiB to 1 MiB.
const SIGNED_CHUNK_BYTES_MAX: usize = 16 << 20;
/// The longest line with a chunk's size and signature.
const LINE_BYTES_MAX: usize = 256;
const CRLF: Bytes = Bytes::from_static(b"\r\n");

/// Rewrites an `aws-chunked` body as it arrives.
pub(super) struct Reframer {
    is_signed: bool,
    position: Position,
    line: Vec<u8>,
    /// The size of the largest signed chunk so far.
    pub(super) buffered_bytes: usize,
    /// The number of chunks that have ended.
    pub(super) chunks: u64,
}

#[derive(Clone, Copy)]
enum Position {
    SizeLine,
    /// In a chunk, of which this many bytes are left.
    Data(usize),
    /// In the line break that ends a chunk.
    DataEnd,
    /// After the last chunk. `s3s` limits the trailers.
    Trailers,
}

impl Reframer {
    pub(super) fn new(is_signed: bool) -> Self {
        Self { is_signed, position: Position::SizeLine, line: Vec::new(), buffered_bytes: 0, chunks: 0 }
    }

    /// Appends the rewritten form of the body's next bytes to `output`.
    pub(super) fn push(&mut self, mut input: Bytes, output: &mut VecDeque<Bytes>) -> S3Result<()> {
        while !input.is_empty() {
            match self.position {
                Position::Trailers => output.push_back(std::mem::take(&mut input)),
                Position::Data(left) => {
                    let data = input.split_to(left.min(input.len()));
                    self.position = match left - data.len() {
                        0 => Position::DataEnd,
                        left => Position::Data(left),
                    };
                    if self.is_signed {
                        output.push_back(data);
                    } else {
                        output.extend([format!("{:x}\r\n", data.len()).into(), data, CRLF]);
                    }
                }
                Position::SizeLine | Position::DataEnd => {
                    let end = input.iter().position(|byte| *byte == b'\n').map_or(input.len(), |at| at + 1);
                    if self.line.len() + end > LINE_BYTES_MAX {
                        return Err(malformed());
                    }
                    self.line.extend_from_slice(&input.split_to(end));
                    if self.line.ends_with(b"\n") {
                        self.end_line(output)?;
                    }
                }
            }
        }
        Ok(())
    }

    /// Fails unless the last chunk has arrived.
    pub(super) fn finish(&self) -> S3Result<()> {
        match self.position {
            Position::Trailers => Ok(()),
            _ => Err(s3_error!(IncompleteBody, "the aws-chunked body ends before its last chunk")),
        }
    }

    fn end_line(&mut self, output: &mut VecDeque<Bytes>) -> S3Result<()> {
        let line = std::mem::take(&mut self.line);
        let text = line.strip_suffix(b"\r\n").ok_or_else(malformed)?;
        self.position = match self.position {
            Position::DataEnd if text.is_empty() => {
                self.chunks += 1;
                Position::SizeLine
            }
            Position::DataEnd => return Err(malformed()),
            _ => match parse_size(text).ok_or_else(malformed)? {
                0 => Position::Trailers,
                size if !self.is_signed => Position::Data(size),
                size if size <= SIGNED_CHUNK_BYTES_MAX => {
                    self.buffered_bytes = self.buffered_bytes.max(size);
                    Position::Data(size)
                }
                _ => {
                    return Err(s3_error!(
                        InvalidRequest,
                        "a signed chunk has at most {SIGNED_CHUNK_BYTES_MAX} bytes"
                    ));
                }
            },
        };
        if self.is_signed || matches!(self.position, Position::Trailers) {
            output.push_back(line.into());
        }
        Ok(())
    }
}

fn parse_size(line: &[u8]) -> Option<usize> {
    let digits = line.split(|byte| *byte == b';').next().filter(|it| it.iter().all(u8::is_ascii_hexdigit))?;
    let size = usize::from_str_radix(str::from_utf8(digits).ok()?, 16).ok()?;
    // `s3s` reads only eight digits, so it would disagree about a padded size.
    (digits.len() <= 8 || !digits.starts_with(b"0")).then_some(size)
}

fn malformed() -> s3s::S3Error {
    s3_error!(InvalidRequest, "the aws-chunked body is malformed")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reframe(is_signed: bool, body: &str, step: usize) -> S3Result<String> {
        let (mut reframer, mut output) = (Reframer::new(is_signed), VecDeque::new());
        for piece in body.as_bytes().chunks(step) {
            reframer.push(Bytes::copy_from_slice(piece), &mut output)?;
        }
        reframer.finish()?;
        Ok(String::from_utf8(Vec::from(output).concat()).unwrap())
    }

    #[test]
    fn unsigned_chunks_are_cut_where_the_input_is() {
        let cut = reframe(false, "a\r\n0123\n56789\r\n0\r\nsum:1\r\n\r\n", 8).unwrap();
        assert_eq!(cut, "5\r\n0123\n\r\n5\r\n56789\r\n0\r\nsum:1\r\n\r\n");
    }

    #[test]
    fn signed_chunks_pass_unchanged_however_they_arrive() {
        let body = "3;chunk-signature=a\r\nx\r\n\r\n1;chunk-signature=b\r\ny\r\n0;chunk-signature=c\r\n\r\n";
        for step in 1..=body.len() {
            assert_eq!(reframe(true, body, step).unwrap(), body);
        }
    }

    #[test]
    fn oversized_malformed_and_truncated_bodies_are_refused() {
        for (body, named) in [
            ("1000001;chunk-signature=a\r\n", "at most"),
            ("000000001\r\n", "malformed"),
            ("+1\r\n", "malformed"),
            ("1\r\nxy\r\n", "malformed"),
            (&"1".repeat(300), "malformed"),
            ("1\r\nx\r\n", "ends before"),
        ] {
            assert!(reframe(true, body, 7).unwrap_err().message().unwrap().contains(named), "{body}");
        }
    }
}
