//! Ends a form after its file. S3 ignores later fields, such as a submit button, but s3s refuses them.

use bytes::Bytes;
use futures_util::{Stream, StreamExt as _, TryStreamExt as _, future, stream};
use memchr::memmem::Finder;

/// Passes on the file with which `rest` begins, and then closes the form.
///
/// It reads `rest` to its end first, so that a body that fails after the file still fails the upload.
pub(super) fn close_after_file<E, S: Stream<Item = Result<Bytes, E>>>(
    rest: S,
    boundary: &str,
) -> impl Stream<Item = Result<Bytes, E>> + use<E, S> {
    let mut file = FileEnd::new(boundary);
    let frames = rest.map(Some).chain(stream::iter([None]));
    let frames = frames.map(move |frame| match frame {
        Some(frame) => frame.map(|frame| file.cut(frame)),
        None if file.is_found => Ok(Bytes::from_static(b"--\r\n")),
        None => Ok(Bytes::new()),
    });
    frames.try_filter(|frame| future::ready(!frame.is_empty()))
}

/// Searches consecutive frames for the delimiter after the file.
struct FileEnd {
    delimiter: Finder<'static>,
    /// The last bytes of the earlier frames, in which the delimiter may have begun.
    tail: Vec<u8>,
    is_found: bool,
}

impl FileEnd {
    fn new(boundary: &str) -> Self {
        let delimiter = Finder::new(&format!("\r\n--{boundary}")).into_owned();
        Self { delimiter, tail: Vec::new(), is_found: false }
    }

    /// Returns the part of `frame` up to the end of the delimiter.
    fn cut(&mut self, frame: Bytes) -> Bytes {
        if self.is_found {
            return Bytes::new();
        }

        let (earlier, length) = (self.tail.len(), self.delimiter.needle().len());
        self.tail.extend_from_slice(&frame);
        if let Some(at) = self.delimiter.find(&self.tail) {
            self.is_found = true;
            return frame.slice(..at + length - earlier);
        }

        self.tail.drain(..self.tail.len().saturating_sub(length - 1));
        frame
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt as _;

    fn close(frames: Vec<Result<Bytes, ()>>) -> Result<Vec<u8>, ()> {
        let closed = close_after_file(stream::iter(frames), "b");
        closed.try_collect::<Vec<_>>().now_or_never().unwrap().map(|frames| frames.concat())
    }

    fn split(text: &'static str, bytes: usize) -> Vec<Result<Bytes, ()>> {
        text.as_bytes().chunks(bytes).map(|frame| Ok(Bytes::from_static(frame))).collect()
    }

    #[test]
    fn what_follows_the_file_is_dropped_however_the_body_is_split() {
        for rest in
            ["a\r\n--\r\n--b--", "a\r\n--\r\n--b--\r\nepilogue", "a\r\n--\r\n--b\r\nsubmit\r\n--b--\r\n"]
        {
            for bytes in 1..=rest.len() {
                assert_eq!(close(split(rest, bytes)).unwrap(), b"a\r\n--\r\n--b--\r\n");
            }
        }
    }

    #[test]
    fn a_truncated_or_failed_body_is_not_closed() {
        assert_eq!(close(split("a\r\n--", 2)).unwrap(), b"a\r\n--");

        let mut failed = split("a\r\n--b--", 2);
        failed.push(Err(()));
        assert_eq!(close(failed), Err(()));
    }
}
