//! Checks that relative links in the documents point to existing files and headings.

use super::Finding;
use std::{fs, path::Path};

/// Checks the inline links `[text](target)` of one Markdown file.
pub(super) fn check(path: &Path, text: &str, root: &Path) -> Vec<Finding> {
    let folder = root.join(path).parent().map(Path::to_path_buf).unwrap_or_default();
    let mut findings = Vec::new();
    for (index, line) in text.lines().enumerate() {
        for target in targets(line).filter(|target| is_relative(target)) {
            let (file, anchor) = target.split_once('#').unwrap_or((target, ""));
            let exists = match (file, anchor) {
                ("", anchor) => has_anchor(text, anchor),
                (file, "") => folder.join(file).exists(),
                (file, anchor) => {
                    fs::read_to_string(folder.join(file)).is_ok_and(|page| has_anchor(&page, anchor))
                }
            };
            if !exists {
                let text = format!("the link to `{target}` leads nowhere");
                findings.push(Finding { path: path.to_path_buf(), line: index + 1, text });
            }
        }
    }
    findings
}

/// Whether a page has a heading with this anchor, as GitHub derives it: lower case, with dashes for spaces.
fn has_anchor(page: &str, anchor: &str) -> bool {
    let headings =
        page.lines().filter(|line| line.starts_with('#')).map(|line| line.trim_start_matches('#').trim());
    let is_kept = |letter: &char| letter.is_alphanumeric() || matches!(letter, '-' | '_');
    let slug =
        |heading: &str| heading.to_lowercase().replace(' ', "-").chars().filter(is_kept).collect::<String>();
    headings.map(slug).any(|slug| slug == anchor)
}

fn targets(line: &str) -> impl Iterator<Item = &str> {
    line.split("](").skip(1).filter_map(|rest| rest.split(')').next())
}

fn is_relative(target: &str) -> bool {
    !target.contains("://") && !target.starts_with("mailto:")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_that_leads_nowhere_is_found_with_its_line() {
        let folder = tempfile::tempdir().unwrap();
        std::fs::create_dir(folder.path().join("docs")).unwrap();
        std::fs::write(folder.path().join("docs/install.md"), "## Build\n").unwrap();
        let text = "[a](docs/install.md#build)\n[b](docs/gone.md) [c](https://example.org/gone) [d](#here-too)\n\
                    # Here, `too`\n[e](docs/install.md#gone)\n";
        let found = check(Path::new("README.md"), text, folder.path());
        assert_eq!(found.iter().map(|finding| finding.line).collect::<Vec<_>>(), [2, 4]);
        assert_eq!(found[0].to_string(), "README.md:2: the link to `docs/gone.md` leads nowhere");
    }
}
