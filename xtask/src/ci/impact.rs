//! Works out which packages and steps a set of changed files can affect. In doubt, it includes them.

use crate::workspace::WorkspacePackage;
use std::{collections::BTreeSet, path::Path};

/// A change to a file that begins with one of these can affect every check. So can a change to a manifest.
const AFFECT_EVERYTHING: [&str; 9] = [
    ".cargo/",
    ".ci/",
    "Cargo.lock",
    "clippy.toml",
    "xtask/budget.toml",
    "xtask/rustc-wrapper.sh",
    "xtask/seconds.toml",
    "xtask/slow-tests.txt",
    "xtask/src/",
];

/// Folders that lie in a package, and are no input of its build.
const OUTSIDE_THE_BUILD: [&str; 10] = [
    "client/python/",
    "client/typescript/",
    "xtask/kubernetes/",
    "xtask/models/",
    "xtask/mutants/",
    "xtask/netns/",
    "xtask/openapi",
    "xtask/packages/",
    "xtask/site/",
    "xtask/web/",
];

/// The folders of a package that other packages do not link.
const TEST_FOLDERS: [&str; 3] = ["tests", "examples", "benches"];

pub(super) const BINARY_PACKAGE: &str = "rondel";

/// The consequences of a change.
pub(super) struct ChangeImpact {
    files: Vec<String>,
    affects_everything: bool,
    /// The packages that contain a changed file.
    edited: BTreeSet<String>,
    /// The packages whose library or program can behave differently.
    rebuilt: BTreeSet<String>,
    /// The packages whose tests can give another result.
    tested: BTreeSet<String>,
}

impl ChangeImpact {
    /// `sources` has the path and text of each Rust file. Tests read files outside their packages, such as the manual's pages.
    pub(super) fn of(
        files: Vec<String>,
        packages: &[WorkspacePackage],
        sources: &[(String, String)],
    ) -> Self {
        let mut edited = BTreeSet::new();
        let mut rebuilt = BTreeSet::new();
        for file in &files {
            let Some(package) = owner(file, packages) else { continue };
            edited.insert(package.name.clone());

            let is_below = |folder: &&str| Path::new(file).starts_with(package.folder().join(folder));
            if !TEST_FOLDERS.iter().any(is_below) {
                add_with_dependents(&package.name, packages, &mut rebuilt);
            }
        }

        let mut tested: BTreeSet<String> = edited.union(&rebuilt).cloned().collect();
        for package in packages {
            if package.dependencies.iter().any(|dependency| rebuilt.contains(&dependency.name)) {
                tested.insert(package.name.clone());
            }
        }
        for (path, text) in sources {
            if files.iter().any(|file| may_read(text, file)) {
                tested.extend(owner(path, packages).map(|package| package.name.clone()));
            }
        }

        let is_global =
            |file: &String| file.ends_with("Cargo.toml") || begins_with_any(file, &AFFECT_EVERYTHING);
        Self { affects_everything: files.iter().any(is_global), files, edited, rebuilt, tested }
    }

    pub(super) fn edits(&self, package: &str) -> bool {
        self.edited.contains(package)
    }

    pub(super) fn affects_tests_of(&self, package: &str) -> bool {
        self.affects_everything || self.tested.contains(package)
    }

    /// Whether the change can affect a step of CI. It can affect any step that this function does not know.
    pub(super) fn affects_step(&self, step: &str) -> bool {
        let touches = |beginnings: &[&str]| self.files.iter().any(|file| begins_with_any(file, beginnings));
        let has_type =
            |endings: &[&str]| self.files.iter().any(|file| endings.iter().any(|end| file.ends_with(end)));
        let changes_binary = self.rebuilt.contains(BINARY_PACKAGE);

        let is_affected = match step {
            "budget" => false,
            "clippy" => !self.edited.is_empty(),
            "main-processes" | "processes" => self.tested.contains(BINARY_PACKAGE),
            "safety-store" => self.tested.contains("rondel-store"),
            "safety-core" => self.tested.contains("xtask-core-scenarios"),
            "safety-scenarios" => self.tested.contains("xtask-scenarios"),
            "workflows" => touches(&[".github/"]),
            "manual" => touches(&["docs/", "xtask/site/"]) || has_type(&[".md"]),
            // The clients' checks run the manual's examples, and the first lints all Python.
            "python" => {
                changes_binary
                    || touches(&["client/python/", "client/cases/", "docs/", "README"])
                    || has_type(&[".py"])
            }
            "typescript" => {
                changes_binary || touches(&["client/typescript/", "client/cases/", "docs/", "README"])
            }
            "console" => changes_binary,
            "netns" | "histories" => {
                changes_binary
                    || self.tested.contains("xtask-history")
                    || touches(&["xtask/netns/", "client/python/", "client/typescript/"])
                    || touches(&["docs/operating/production.md"])
            }
            _ if step.contains("seeds") || step.starts_with("replay-") => self.tested.contains("xtask-sim"),
            _ => true,
        };
        is_affected || self.affects_everything
    }
}

fn owner<'a>(file: &str, packages: &'a [WorkspacePackage]) -> Option<&'a WorkspacePackage> {
    if begins_with_any(file, &OUTSIDE_THE_BUILD) {
        return None;
    }
    let containing = packages.iter().filter(|package| Path::new(file).starts_with(package.folder()));
    containing.max_by_key(|package| package.folder().components().count())
}

fn add_with_dependents(name: &str, packages: &[WorkspacePackage], found: &mut BTreeSet<String>) {
    if !found.insert(name.to_owned()) {
        return;
    }
    for package in packages {
        if package.dependencies.iter().any(|used| used.name == name && !used.is_only_for_tests()) {
            add_with_dependents(&package.name, packages, found);
        }
    }
}

/// Whether Rust code names the first two parts of the file's path, or a relative path that ends with the first.
fn may_read(code: &str, file: &str) -> bool {
    let parts: Vec<&str> = file.split('/').take(2).collect();
    let names = [parts.join("/"), format!("../{}\"", parts[0])];

    let mut statements = code.lines().filter(|line| !line.trim_start().starts_with("//"));
    statements.any(|line| names.iter().any(|name| line.contains(name)))
}

fn begins_with_any(file: &str, beginnings: &[&str]) -> bool {
    beginnings.iter().any(|beginning| file.starts_with(beginning))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workspace;

    fn impact(file: &str) -> ChangeImpact {
        let sources = [
            ("cli/src/a.rs".to_owned(), "root.join(\"../docs\").join(page)".to_owned()),
            ("dt/src/a.rs".to_owned(), "include_str!(\"../../deploy/helm/a.yml\")".to_owned()),
            ("kv/src/a.rs".to_owned(), "// See docs/using and deploy/helm.".to_owned()),
        ];
        ChangeImpact::of(vec![file.to_owned()], &workspace::packages().unwrap(), &sources)
    }

    fn steps(file: &str) -> Vec<&'static str> {
        let impact = impact(file);
        let all = ["tidy", "clippy", "processes", "seeds-pairs", "python", "typescript", "manual", "budget"];
        all.into_iter().filter(|step| impact.affects_step(step)).collect()
    }

    #[test]
    fn a_change_affects_the_crates_above_it_and_none_below() {
        let kernel = impact("core/replica/src/lib.rs");
        assert!(kernel.edits("rondel-replica") && !kernel.edits("rondel-core"));
        assert!(kernel.affects_tests_of("xtask-core-scenarios") && kernel.affects_tests_of("rondel-s3"));
        assert!(!kernel.affects_tests_of("rondel-ring"));

        let service = impact("s3/src/lib.rs");
        assert!(service.affects_tests_of("xtask-scenarios"));
        assert!(!service.affects_tests_of("xtask-core-scenarios"));
    }

    #[test]
    fn a_file_affects_the_tests_that_read_it() {
        assert_eq!(Vec::from_iter(impact("docs/using/http.md").tested), ["rondel"]);
        assert_eq!(Vec::from_iter(impact("deploy/helm/a.yml").tested), ["rondel-dt"]);
    }

    #[test]
    fn only_a_change_of_the_binary_runs_the_checks_of_all_clients() {
        assert_eq!(steps("client/typescript/src/index.ts"), ["tidy", "typescript"]);
        assert_eq!(steps("cli/tests/acceptance/main.rs"), ["tidy", "clippy", "processes"]);
        assert_eq!(
            steps("kv/src/lib.rs"),
            ["tidy", "clippy", "processes", "seeds-pairs", "python", "typescript"]
        );
    }

    #[test]
    fn a_manifest_affects_everything() {
        assert_eq!(steps("dt/Cargo.toml").len(), 8);
        assert!(impact("Cargo.lock").affects_tests_of("rondel-ring"));
    }
}
