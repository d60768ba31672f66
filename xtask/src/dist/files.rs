//! The files of a package and their installation paths.

use super::{Package, answer, program::Program};
use anyhow::Context;
use std::{
    fs,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    process::Command,
};
use xtask::cargo::{root, run as show_and_run};

/// Files of the repository that are installed as they are.
const COPIES: [(&str, &str); 10] = [
    ("deploy/systemd/rondel.toml", "etc/rondel/rondel.toml"),
    ("deploy/systemd/rondel.service", "usr/lib/systemd/system/rondel.service"),
    ("deploy/systemd/rondel.sysusers.conf", "usr/lib/sysusers.d/rondel.conf"),
    ("deploy/systemd/rondel.sysctl.conf", "usr/lib/sysctl.d/10-rondel.conf"),
    ("deploy/debian/needrestart.conf", "etc/needrestart/conf.d/rondel.conf"),
    ("deploy/debian/lintian-overrides", "usr/share/lintian/overrides/rondel"),
    ("deploy/prometheus/alerts.yml", "usr/share/rondel/prometheus/alerts.yml"),
    ("deploy/prometheus/prometheus.yml", "usr/share/rondel/prometheus/prometheus.yml"),
    ("deploy/grafana/rondel.json", "usr/share/rondel/grafana/rondel.json"),
    ("CHANGELOG.md", "usr/share/doc/rondel/changelog"),
];
/// Where each shell looks for completions.
const COMPLETIONS: [(&str, &str); 3] = [
    ("bash", "usr/share/bash-completion/completions/rondel"),
    ("zsh", "usr/share/zsh/vendor-completions/_rondel"),
    ("fish", "usr/share/fish/vendor_completions.d/rondel.fish"),
];
/// What dpkg runs.
const SCRIPTS: [&str; 3] = ["postinst", "prerm", "postrm"];
const DESCRIPTION: &str = "\
distributed key-value store in the manner of Dynamo and Riak
 Rondel keeps every key on several nodes and has no master: any node takes any
 request, and any node may fail. Riak's clients can use it, over Protocol
 Buffers and HTTP.
 .
 This package has the node, its command line and its manual.";

/// Lays out the files to install.
pub(super) fn lay_out(program: &Program, package: &Package, tree: &Path) -> anyhow::Result<()> {
    let root: PathBuf = root()?;
    for (from, to) in COPIES {
        let text = fs::read(root.join(from)).with_context(|| format!("cannot read {from}"))?;
        write(tree, to, &text, 0o644)?;
    }
    let binary: PathBuf = write(tree, "usr/bin/rondel", &fs::read(program.path())?, 0o755)?;
    if !program.is_static() {
        // Keep the symbols, which backtraces need.
        show_and_run(strip(&binary))?;
    }
    for (shell, to) in COMPLETIONS {
        let script = answer(program.command().args(["completions", shell]))?;
        write(tree, to, (script + "\n").as_bytes(), 0o644)?;
    }
    answer(program.command().arg("man").arg(tree.join("usr/share/man/man1")))?;
    let copyright = fs::read_to_string(root.join("deploy/debian/copyright"))?;
    let licence = fs::read_to_string(root.join("LICENSE-MIT"))?;
    write(tree, "usr/share/doc/rondel/copyright", (copyright + &paragraphs(&licence)).as_bytes(), 0o644)?;
    write(tree, "usr/share/doc/rondel/changelog.Debian", changes(package)?.as_bytes(), 0o644)?;
    compress(&tree.join("usr/share/man/man1"), "")?;
    compress(&tree.join("usr/share/doc/rondel"), "changelog")
}

/// Adds what only dpkg reads.
pub(super) fn add_control(package: &Package, tree: &Path, libraries: &str) -> anyhow::Result<()> {
    let root: PathBuf = root()?;
    let sizes: String =
        answer(Command::new("du").args(["--summarize", "--apparent-size", "--block-size=1024"]).arg(tree))?;
    let size: &str = sizes.split_whitespace().next().context("du tells no size")?;
    let Package { version, architecture, maintainer, .. } = package;
    // The second tool makes the user where there is no systemd, as in a container.
    let depends = format!("{libraries}, systemd | systemd-standalone-sysusers | systemd-sysusers");
    let control = format!(
        "Package: rondel\nVersion: {version}\nArchitecture: {architecture}\nMaintainer: {maintainer}\n\
         Installed-Size: {size}\nDepends: {depends}\nSection: database\nPriority: optional\nDescription: {DESCRIPTION}\n"
    );
    let sums: String = answer(
        Command::new("sh").args(["-c", "find usr -type f | LC_ALL=C sort | xargs md5sum"]).current_dir(tree),
    )?;
    write(tree, "DEBIAN/control", control.as_bytes(), 0o644)?;
    write(tree, "DEBIAN/md5sums", (sums + "\n").as_bytes(), 0o644)?;
    write(tree, "DEBIAN/conffiles", conffiles().as_bytes(), 0o644)?;
    for script in SCRIPTS {
        write(tree, &format!("DEBIAN/{script}"), &fs::read(root.join("deploy/debian").join(script))?, 0o755)?;
    }
    Ok(())
}

/// Lists the files whose changes dpkg keeps in an upgrade.
fn conffiles() -> String {
    COPIES.iter().filter(|(_, to)| to.starts_with("etc/")).map(|(_, to)| format!("/{to}\n")).collect()
}

/// Writes a file with this mode regardless of the umask, in world-readable directories.
fn write(tree: &Path, to: &str, bytes: &[u8], mode: u32) -> anyhow::Result<PathBuf> {
    let path: PathBuf = tree.join(to);
    let folder: &Path = path.parent().context("a file is in a folder")?;
    fs::create_dir_all(folder)?;
    for folder in folder.ancestors().take_while(|folder| folder.starts_with(tree)) {
        fs::set_permissions(folder, fs::Permissions::from_mode(0o755))?;
    }
    fs::write(&path, bytes).with_context(|| format!("cannot write {}", path.display()))?;
    fs::set_permissions(&path, fs::Permissions::from_mode(mode))?;
    Ok(path)
}

fn strip(binary: &Path) -> Command {
    let mut strip = Command::new("strip");
    strip.args(["--strip-debug", "--remove-section=.comment"]).arg(binary);
    strip
}

/// Compresses the files of a folder whose names begin like this, as Debian wants manuals and changelogs to be.
fn compress(folder: &Path, prefix: &str) -> anyhow::Result<()> {
    let mut gzip = Command::new("gzip");
    gzip.args(["--best", "--no-name"]);
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        if entry.file_name().to_string_lossy().starts_with(prefix) {
            fs::set_permissions(entry.path(), fs::Permissions::from_mode(0o644))?;
            gzip.arg(entry.path());
        }
    }
    answer(&mut gzip).map(drop)
}

/// The text of a licence as Debian's control files hold it: indented, with dots for empty lines.
fn paragraphs(text: &str) -> String {
    text.lines().map(|line| if line.is_empty() { " .\n".to_owned() } else { format!(" {line}\n") }).collect()
}

fn changes(package: &Package) -> anyhow::Result<String> {
    let at = format!("--date=@{}", package.committed);
    let date: String = answer(Command::new("date").args(["--utc", "--rfc-email", &at]))?;
    Ok(format!(
        "rondel ({}) unstable; urgency=medium\n\n  * changelog.gz tells what is new.\n\n -- {}  {date}\n",
        package.version, package.maintainer
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_licence_keeps_its_paragraphs() {
        assert_eq!(paragraphs("one\n\ntwo\n"), " one\n .\n two\n");
    }

    #[test]
    fn dpkg_keeps_changes_to_the_files_in_etc() {
        assert_eq!(conffiles(), "/etc/rondel/rondel.toml\n/etc/needrestart/conf.d/rondel.conf\n");
    }
}
