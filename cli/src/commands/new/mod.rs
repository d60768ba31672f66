//! `rondel new`: scaffolds a project on `rondel-core`, with an entity or a vnode, a `main` and simulator tests.

use crate::{
    failure::{Advise as _, Kind, failure, failure_of},
    output::{Output, Report, shell_word},
};
use anyhow::Context;
use clap::Args;
use serde::Serialize;
use std::{
    fs,
    io::{self, Write},
    path::{Path, PathBuf},
};

/// The paths and templates of each kind of project.
const ENTITY_FILES: &[(&str, &str)] = &[
    ("README.md", include_str!("readme.md.txt")),
    ("src/lib.rs", include_str!("lib.rs.txt")),
    ("src/main.rs", include_str!("main.rs.txt")),
    ("tests/failures.rs", include_str!("failures.rs.txt")),
    ("tests/upgrade.rs", include_str!("upgrade.rs.txt")),
];
const VNODE_FILES: &[(&str, &str)] = &[
    ("README.md", include_str!("vnode/readme.md.txt")),
    ("src/lib.rs", include_str!("vnode/lib.rs.txt")),
    ("src/main.rs", include_str!("vnode/main.rs.txt")),
    ("tests/handoff.rs", include_str!("vnode/handoff.rs.txt")),
];
/// Template placeholders for the crate name and the package name.
const CRATE: &str = "NAME_OF_CRATE";
const PACKAGE: &str = "NAME-OF-PACKAGE";
/// Rust keywords, cargo's directory names, and crates that the project would shadow.
const RESERVED: &str = "Self abstract alloc as async await become box break build const continue core crate deps do dyn else enum \
                        examples extern false final fn for gen if impl in incremental let loop macro match mod move mut override \
                        priv proc_macro pub ref return rondel_app rondel_core self static std struct super test tokio trait true \
                        try type typeof unsafe unsized use virtual where while yield";

/// What to make, and from where it takes its dependencies.
#[derive(Args, Debug)]
pub(crate) struct Options {
    /// The directory to create, which also names the project
    name: PathBuf,
    /// Take `rondel-core` from a checkout of Rondel; without it, from the one that this binary was built in, if there is one
    #[arg(long, value_name = "DIR", conflicts_with = "git")]
    path: Option<PathBuf>,
    /// Take `rondel-core` from a git repository
    #[arg(long, value_name = "URL")]
    git: Option<String>,
    /// Begin with a vnode that has replicas and a disk, in place of an entity
    #[arg(long)]
    vnode: bool,
}

#[derive(Serialize)]
struct ProjectReport {
    dir: PathBuf,
    #[serde(skip)]
    subject: &'static str,
}

impl Report for ProjectReport {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        let dir = shell_word(&self.dir.display().to_string());
        writeln!(out, "created {dir}: {}. Next:\n", self.subject)?;
        writeln!(out, "    cd {dir}")?;
        writeln!(out, "    cargo test                        # three simulated nodes, of which each fails")?;
        writeln!(out, "    cargo run -- --data alone         # one real node; README.md has three")
    }
}

/// Creates the project's directory and files.
pub(crate) fn run(options: &Options, output: Output) -> anyhow::Result<()> {
    let dir = &options.name;
    let name = package(dir)?;
    let source = source(options)?;
    fs::create_dir(dir)
        .with_context(|| format!("cannot create {}", dir.display()))
        .advise(|| "choose a directory that does not exist, inside one that does".into())?;

    let templates = if options.vnode { VNODE_FILES } else { ENTITY_FILES };
    let common = [
        ("Cargo.toml", manifest(&name, &source, is_in_workspace(dir))),
        (".gitignore", "/target\n/alone\n/a\n/b\n/c\n".to_owned()),
    ];
    for (file, text) in
        templates.iter().map(|(file, template)| (*file, filled(template, &name))).chain(common)
    {
        let file = dir.join(file);
        let parent = file.parent().unwrap_or(dir);
        let written = fs::create_dir_all(parent).and_then(|()| fs::write(&file, text));
        written.with_context(|| format!("cannot write {}", file.display()))?;
    }

    let subject = match options.vnode {
        true => "statistics that the vnodes of three nodes keep on their disks",
        false => "a counter for each word, replicated on several nodes",
    };
    Ok(output.report(&ProjectReport { dir: dir.clone(), subject })?)
}

/// Returns the directory's name, if it is a valid package and crate name.
fn package(dir: &Path) -> anyhow::Result<String> {
    let name = dir.file_name().and_then(|name| name.to_str()).unwrap_or_default();
    let is_word = name.starts_with(|first: char| first.is_ascii_alphabetic())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
    if is_word && !RESERVED.split(' ').any(|word| word == name.replace('-', "_")) {
        return Ok(name.to_owned());
    }
    Err(failure_of(
        Kind::Usage,
        format!("`{name}` can't be the name of a program"),
        "use letters, digits, `-` and `_`, begin with a letter, and avoid names that Rust or cargo reserves",
    ))
}

/// Returns a function that maps a crate's directory in the repository to a dependency entry for `Cargo.toml`.
fn source(options: &Options) -> anyhow::Result<impl Fn(&str) -> String + use<>> {
    let quoted = |text: &str| toml::Value::from(text).to_string();
    let from_git = options.git.as_deref().map(|url| format!("git = {}", quoted(url)));
    let checkout = match &options.path {
        Some(path) => Some(path.canonicalize().ok().filter(|path| is_checkout(path)).ok_or_else(|| {
            failure(
                format!("{} has no `core/app`", path.display()),
                "name the top directory of a checkout of Rondel",
            )
        })?),
        None => std::env::current_exe()
            .ok()
            .and_then(|program| program.ancestors().find(|folder| is_checkout(folder)).map(Path::to_owned)),
    };
    if from_git.is_none() && checkout.is_none() {
        return Err(failure_of(
            Kind::Usage,
            "this `rondel` does not know where cargo finds `rondel-core`",
            "name a checkout of Rondel with `--path DIR`, or its repository with `--git URL`",
        ));
    }
    Ok(move |folder: &str| match (&from_git, &checkout) {
        (None, Some(checkout)) => format!("path = {}", quoted(&checkout.join(folder).display().to_string())),
        _ => from_git.clone().unwrap_or_default(),
    })
}

fn is_checkout(folder: &Path) -> bool {
    folder.join("core/app/Cargo.toml").is_file()
}

/// Whether cargo would look for the new package in a workspace around it, and not find it there.
fn is_in_workspace(dir: &Path) -> bool {
    let Ok(dir) = std::path::absolute(dir) else { return false };
    let manifests =
        dir.ancestors().skip(1).filter_map(|folder| fs::read_to_string(folder.join("Cargo.toml")).ok());
    manifests.into_iter().any(|manifest| manifest.contains("[workspace"))
}

fn manifest(name: &str, source: &impl Fn(&str) -> String, is_in_workspace: bool) -> String {
    let workspace =
        if is_in_workspace { "\n# It belongs to no workspace around it.\n[workspace]\n" } else { "" };
    format!(
        r#"[package]
name = "{name}"
version = "0.1.0"
edition = "2024"

[dependencies]
rondel-app = {{ {app} }}
rondel-core = {{ {core}, default-features = false }}
# Reads lines while the node serves.
tokio = {{ version = "1", features = ["io-std", "io-util", "macros"] }}

[dev-dependencies]
# `testing` is the simulator, which production builds leave out.
rondel-core = {{ {core}, default-features = false, features = ["testing"] }}

# Optimised dependencies make the simulator several times faster. Your own code still compiles quickly.
[profile.dev.package."*"]
opt-level = "s"
debug = false
incremental = false
{workspace}"#,
        app = source("core/app"),
        core = source("core"),
    )
}

fn filled(template: &str, name: &str) -> String {
    template.replace(CRATE, &name.replace('-', "_")).replace(PACKAGE, name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{failure::kind, output::Format};

    fn made(name: &Path, git: Option<&str>) -> anyhow::Result<()> {
        let options =
            Options { name: name.to_owned(), path: None, git: git.map(str::to_owned), vnode: false };
        run(&options, Output::new(Format::Json))
    }

    #[test]
    fn a_program_has_its_name_wherever_it_needs_it() {
        let folder = tempfile::tempdir().unwrap();
        let dir = folder.path().join("tea-Time2");
        made(&dir, Some("https://example.org/\"rondel\".git")).unwrap();
        let read = |file: &str| fs::read_to_string(dir.join(file)).unwrap();
        let manifest: toml::Table = read("Cargo.toml").parse().unwrap();
        assert_eq!(manifest["package"]["name"].as_str(), Some("tea-Time2"));
        let git = manifest["dependencies"]["rondel-app"]["git"].as_str();
        assert_eq!(git, Some("https://example.org/\"rondel\".git"));
        assert_eq!(manifest["dependencies"]["rondel-core"].get("features"), None);
        assert!(read("src/main.rs").contains("use ::tea_Time2::"));
        for file in ["README.md", "src/lib.rs", "src/main.rs", "tests/failures.rs", "tests/upgrade.rs"] {
            assert!(!read(file).contains("NAME"), "{file}");
        }
        assert!(made(&dir, None).is_err(), "what is there stays as it is");
    }

    #[test]
    fn names_that_cargo_or_rust_refuse_are_refused_at_once() {
        let folder = tempfile::tempdir().unwrap();
        for name in ["fn", "2048", "tea time", "core", "build", "naïve", "rondel-core", "-x", "_", "self"] {
            let error = made(&folder.path().join(name), None).unwrap_err();
            assert_eq!(kind(&error), Kind::Usage, "{name}");
        }
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 0);
    }
}
