//! The messages between a node and a worker. Both run the same program, so the format has no versions.
//!
//! A frame is a length and that many bytes. A message is a frame whose content is a sequence of frames.

use std::time::Duration;

/// The size limit of a message.
pub const FRAME_BYTES_MAX: usize = 128 << 20;

/// A function's code, and the argument that every call of it gets last.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Function {
    /// JavaScript source, or a WebAssembly module.
    pub code: Vec<u8>,
    /// A JSON value.
    pub arg: String,
}

/// Asks a worker to call a function.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Request {
    /// The function to load first; `None` for that of the previous request.
    pub function: Option<Function>,
    /// The time that the function's clock shows, in milliseconds since 1970.
    pub now_ms: u64,
    /// The CPU time that one call may take.
    pub budget: Duration,
    /// The leading arguments of each call, as a non-empty JSON array.
    pub calls: Vec<Vec<u8>>,
}

/// A worker's answer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Response {
    /// The results of the first calls. A result of JavaScript is valid JSON, but one of WebAssembly need not be.
    pub results: Vec<Vec<u8>>,
    /// Why the function could not be loaded, or why the next call has failed.
    pub error: Option<String>,
}

impl Request {
    /// Returns the message with its length.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let (code, arg) = self.function.as_ref().map_or((&[][..], ""), |it| (&it.code, &it.arg));
        let budget_ms = u64::try_from(self.budget.as_millis()).unwrap_or(u64::MAX);
        let head = [code, arg.as_bytes(), &self.now_ms.to_le_bytes(), &budget_ms.to_le_bytes()];
        message(&head, &self.calls)
    }

    /// Parses a message without its length.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let fields = fields(bytes)?;
        let [code, arg, now_ms, budget_ms, calls @ ..] = &fields[..] else { return None };
        let number = |bytes: &[u8]| bytes.try_into().ok().map(u64::from_le_bytes);
        let arg = String::from_utf8(arg.to_vec()).ok()?;
        Some(Self {
            function: (!arg.is_empty()).then(|| Function { code: code.to_vec(), arg }),
            now_ms: number(now_ms)?,
            budget: Duration::from_millis(number(budget_ms)?),
            calls: calls.iter().map(|call| call.to_vec()).collect(),
        })
    }
}

impl Response {
    /// Returns the message with its length.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let error = self.error.as_deref();
        message(&[&[u8::from(error.is_some())], error.unwrap_or_default().as_bytes()], &self.results)
    }

    /// Parses a message without its length.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let fields = fields(bytes)?;
        let [[has_failed], error, results @ ..] = &fields[..] else { return None };
        let error = (*has_failed != 0).then(|| String::from_utf8_lossy(error).into_owned());
        Some(Self { results: results.iter().map(|result| result.to_vec()).collect(), error })
    }
}

fn message(head: &[&[u8]], rest: &[Vec<u8>]) -> Vec<u8> {
    // A length that does not fit exceeds `FRAME_BYTES_MAX`, so the receiver refuses the message.
    let length = |bytes: usize| u32::try_from(bytes).unwrap_or(u32::MAX).to_le_bytes();
    let fields = || head.iter().copied().chain(rest.iter().map(Vec::as_slice));
    let bytes = fields().map(|field| 4 + field.len()).sum();
    let mut out = Vec::with_capacity(4 + bytes);
    out.extend(length(bytes));
    for field in fields() {
        out.extend(length(field.len()));
        out.extend_from_slice(field);
    }
    out
}

fn fields(mut bytes: &[u8]) -> Option<Vec<&[u8]>> {
    let mut fields = Vec::new();
    while !bytes.is_empty() {
        let (length, rest) = bytes.split_first_chunk()?;
        let (field, rest) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
        fields.push(field);
        bytes = rest;
    }
    Some(fields)
}
