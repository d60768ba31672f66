//! Checks that the profile `dist` optimises every package that `release`, from which it inherits, does not.

use super::Finding;
use toml::{Table, Value};

/// Checks the workspace's `Cargo.toml`.
pub(super) fn check(text: &str) -> anyhow::Result<Vec<Finding>> {
    let manifest: Table = text.parse()?;
    let overrides = |profile: &str| manifest.get("profile")?.get(profile)?.get("package")?.as_table();
    let level = |profile: &str, package: &str| overrides(profile)?.get(package)?.get("opt-level");

    let mut findings = Vec::new();
    for (package, _) in overrides("release").into_iter().flatten() {
        if level("release", package).is_some() && level("dist", package) != Some(&Value::Integer(3)) {
            let text = format!("[profile.dist.package] needs `{package}.opt-level = 3`");
            findings.push(Finding { path: "Cargo.toml".into(), line: 0, text });
        }
    }
    Ok(findings)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_package_that_dist_leaves_unoptimised_is_found() {
        let release = "profile.release.package.a.opt-level = 0\n";
        assert_eq!(check(release).unwrap().len(), 1);
        assert_eq!(check(&format!("{release}profile.dist.package.a.opt-level = 3")).unwrap(), []);
    }
}
