//! Inflates the body of a request that has a `Content-Encoding`.

use crate::error::ApiError;
use flate2::read::{MultiGzDecoder, ZlibDecoder};
use std::io::Read;

/// DynamoDB's error for a body that it can't inflate. Unlike others with status 500, it has changed nothing.
pub(crate) const UNREADABLE: &str = "InternalFailure";
/// Deflate shrinks no text further.
const RATIO_MAX: usize = 1_032;

#[derive(Clone, Copy)]
pub(crate) enum ContentEncoding {
    Gzip,
    Deflate,
}

impl ContentEncoding {
    /// Parses the header, which is empty if the request has none.
    pub(crate) fn parse(header: &str) -> Result<Option<Self>, ApiError> {
        match header.trim().to_ascii_lowercase().as_str() {
            "" | "identity" => Ok(None),
            "gzip" | "x-gzip" => Ok(Some(Self::Gzip)),
            "deflate" => Ok(Some(Self::Deflate)),
            other => {
                Err(unreadable(&format!("The Content-Encoding '{other:.100}' is neither gzip nor deflate")))
            }
        }
    }

    pub(crate) fn inflated_bytes_max(body: &[u8], limit: usize) -> usize {
        body.len().saturating_mul(RATIO_MAX).min(limit)
    }

    pub(crate) fn inflate(self, body: &[u8], limit: usize) -> Result<Vec<u8>, ApiError> {
        let decoder: Box<dyn Read> = match self {
            Self::Gzip => Box::new(MultiGzDecoder::new(body)),
            Self::Deflate => Box::new(ZlibDecoder::new(body)),
        };

        let mut text = Vec::new();
        match decoder.take(limit as u64 + 1).read_to_end(&mut text) {
            Err(error) => Err(unreadable(&format!("The body does not have its Content-Encoding: {error}"))),
            Ok(0) => Err(unreadable("The compressed body is empty")),
            Ok(bytes) if bytes > limit => {
                Err(ApiError::validation(format!("The body inflates to more than {limit} bytes"))
                    .with_status(413))
            }
            Ok(_) => Ok(text),
        }
    }
}

fn unreadable(why: &str) -> ApiError {
    ApiError::new(UNREADABLE, format!("{why}; nothing was changed")).with_status(500)
}

#[cfg(test)]
mod tests {
    use super::*;
    use flate2::{
        Compression,
        read::{GzEncoder, ZlibEncoder},
    };

    fn all(mut reader: impl Read) -> Vec<u8> {
        let mut bytes = Vec::new();
        reader.read_to_end(&mut bytes).unwrap();
        bytes
    }

    #[test]
    fn a_body_inflates_within_its_limit_or_is_refused() {
        let gzip = |text: &[u8]| all(GzEncoder::new(text, Compression::fast()));
        let inflate = |header: &str, body: &[u8]| {
            let encoding = ContentEncoding::parse(header).map_err(|error| error.status)?;
            encoding.unwrap().inflate(body, 4).map_err(|error| error.status)
        };

        assert_eq!(inflate("GZIP", &[gzip(b"ab"), gzip(b"cd")].concat()), Ok(b"abcd".into()));
        assert_eq!(
            inflate("deflate", &all(ZlibEncoder::new(&b"ab"[..], Compression::fast()))),
            Ok(b"ab".into())
        );
        assert_eq!(inflate("gzip", &gzip(b"abcde")), Err(413));
        assert_eq!(inflate("gzip", gzip(b"ab").split_last().unwrap().1), Err(500));
        for (header, body) in [("gzip", "{}"), ("deflate", "{}"), ("gzip", ""), ("deflate", ""), ("br", "{}")]
        {
            assert_eq!(inflate(header, body.as_bytes()), Err(500), "{header} {body}");
        }
    }
}
