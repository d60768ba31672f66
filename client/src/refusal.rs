//! The code of a server's error response.
//!
//! [`ConnectionError::Server`] is released with only a string, which programs compare with Riak's texts. So that string
//! has the code as a tag only if the [`legacy`] table would derive another one.

mod legacy;

use crate::ConnectionError;
use rondel_proto::riak::ErrorCode;

/// Returns the error for a response with this text and, unless the server is too old, a code.
pub(crate) fn error(text: String, sent: Option<ErrorCode>) -> ConnectionError {
    let derived = legacy_code(&text);
    let code = sent.unwrap_or(derived);

    // A hook's message may end like a tag.
    let needs_tag = code != derived || ErrorCode::untag(&text).1.is_some();
    ConnectionError::Server(if needs_tag { code.tag(text) } else { text })
}

/// Returns the code of the string in a [`ConnectionError::Server`].
pub(crate) fn code(text: &str) -> ErrorCode {
    ErrorCode::untag(text).1.unwrap_or_else(|| legacy_code(text))
}

/// Returns a remedy for the string in a [`ConnectionError::Server`].
pub(crate) fn advice(text: &str) -> &'static str {
    match (legacy::classify(ErrorCode::untag(text).0), code(text)) {
        (Some((_, advice)), _) => advice,
        (None, ErrorCode::DiskFull) => {
            "free some space; `rondel status` shows the nodes whose disks are full"
        }
        // The cause is lost data, so all members may be up.
        (None, ErrorCode::Unavailable) if text.contains("see `rondel doctor`") => {
            "`rondel doctor` names the remedy"
        }
        (None, code) if code.is_retryable() => legacy::CHECK_NODES,
        (None, _) => "correct the request, as the error says",
    }
}

fn legacy_code(text: &str) -> ErrorCode {
    legacy::classify(text).map_or(ErrorCode::OutcomeUnknown, |(code, _)| code)
}

/// Adds the remedy to the error of an older server, which names only a message code.
pub(crate) fn explain_unsupported(cause: ConnectionError, feature: &str) -> ConnectionError {
    if cause.code() != Some(ErrorCode::Unsupported) {
        return cause;
    }
    error(format!("the server has no {feature}: upgrade all nodes ({cause})"), cause.code())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::connection::server_error;
    use bytes::BytesMut;
    use rondel_proto::riak::{QuorumName, RiakError, pbc};

    fn received(sent: &RiakError) -> ConnectionError {
        let mut frame = BytesMut::new();
        pbc::put_coded_error(&mut frame, sent);
        server_error(frame.freeze().slice(5..)).unwrap()
    }

    #[test]
    fn the_code_decides_whatever_the_text_says() {
        for text in ["a new sentence", "timeout", "failed", "2 nodes; at most 1", "no [unavailable]"] {
            for &code in ErrorCode::ALL {
                let error = received(&RiakError::coded(code, text));
                assert_eq!(error.code(), Some(code));
                assert_eq!(error.to_string(), text);
                assert_eq!(error.is_final(), !code.is_retryable());
                assert_eq!(error.may_be_done(), code.is_outcome_unknown());
            }
        }
    }

    #[test]
    fn lost_data_is_not_blamed_on_nodes_that_are_down() {
        let advice = |text| received(&RiakError::coded(ErrorCode::Unavailable, text)).advice();
        assert_eq!(advice("n4 was removed: see `rondel doctor`"), "`rondel doctor` names the remedy");
        assert_eq!(advice("0 of the 2 required owners can answer"), legacy::CHECK_NODES);
    }

    #[test]
    fn an_unknown_text_without_a_code_may_have_taken_effect() {
        assert!(error("no [unavailable]".into(), None).may_be_done());
    }

    #[test]
    fn riak_texts_reach_programs_unchanged() {
        for sent in [
            RiakError::MatchFound,
            RiakError::Modified,
            RiakError::NotFound,
            RiakError::Timeout,
            RiakError::Overload,
            RiakError::TooLarge,
            RiakError::TooManySiblings,
            RiakError::NValViolation { n_val: 3 },
            RiakError::Unsatisfied { which: QuorumName::Pw, need: 3, got: 2 },
            RiakError::InvalidBucketType(b"t".into()),
            RiakError::InvalidProps("n_val".into()),
            RiakError::NoElement(b"e".into()),
            RiakError::NoDataType,
            RiakError::UnknownCode(99),
            RiakError::no_type(),
            RiakError::coded(ErrorCode::Conflict, "failed"),
        ] {
            assert!(
                matches!(received(&sent), ConnectionError::Server(text) if text == sent.to_string()),
                "{sent}"
            );
        }
    }
}
