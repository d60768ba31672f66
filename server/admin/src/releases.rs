//! The earlier releases, by the version numbers that messages and help texts use.
//!
//! `docs/operating/upgrading.md` has the same table for operators.

/// A release before this build.
#[derive(Debug)]
#[non_exhaustive]
pub struct Release {
    /// The version number.
    pub version: &'static str,
    /// The abbreviated hash of the released commit.
    pub commit: &'static str,
    /// The newest format of the cluster state that the release reads.
    pub state_format_max: u32,
}

/// All earlier releases, oldest first.
pub const RELEASES: &[Release] = &[
    Release { version: "0.1.0", commit: "c30bbff", state_format_max: 1 },
    Release { version: "0.1.1", commit: "f49355a", state_format_max: 2 },
    Release { version: "0.1.2", commit: "cfab08f", state_format_max: 5 },
    Release { version: "0.1.3", commit: "1249768", state_format_max: 7 },
    Release { version: "0.1.4", commit: "e978518", state_format_max: 10 },
    Release { version: "0.1.5", commit: "e5449c5", state_format_max: 11 },
    Release { version: "0.1.6", commit: "0e67a07", state_format_max: 12 },
];

/// Returns a sentence for a help text: `step` needs `state_format`, and so rules out a downgrade.
///
/// The result is empty if every release reads the format.
pub fn downgrade_notice(step: &str, state_format: u32) -> String {
    newest_unable_to_read(state_format)
        .map(|release| format!("{step} rules out a downgrade to release {} or older.", release.version))
        .unwrap_or_default()
}

/// Returns the newest release that can't read a format of the cluster state.
pub(crate) fn newest_unable_to_read(state_format: u32) -> Option<&'static Release> {
    RELEASES.iter().rfind(|release| release.state_format_max < state_format)
}

/// Names the release of a node that reports `VERSION` or `VERSION+COMMIT` in its status.
///
/// Releases up to 0.1.4 all report the version 0.1.0, so only a commit tells them apart.
pub(crate) fn describe(reported: &str) -> String {
    if reported == "0.1.0" {
        return format!("0.1.4 or older (reports {reported})");
    }

    let commit = reported.strip_prefix("0.1.0+");
    match RELEASES.iter().find(|release| Some(release.commit) == commit) {
        Some(release) => format!("{} (reports {reported})", release.version),
        None => reported.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_notice_names_the_newest_release_that_lacks_the_format() {
        assert_eq!(
            downgrade_notice("A split", 7),
            "A split rules out a downgrade to release 0.1.2 or older."
        );
        assert_eq!(downgrade_notice("A feed", 8), "A feed rules out a downgrade to release 0.1.3 or older.");
        assert_eq!(downgrade_notice("A put", 1), "");
    }

    #[test]
    fn a_release_that_misreports_its_version_is_named_by_its_commit() {
        assert_eq!(describe("0.1.0+e978518"), "0.1.4 (reports 0.1.0+e978518)");
        assert_eq!(describe("0.1.0"), "0.1.4 or older (reports 0.1.0)");

        for reported in ["0.1.0+abcdef0", "0.1.5", "0.1.5+abcdef0"] {
            assert_eq!(describe(reported), reported);
        }
    }
}
