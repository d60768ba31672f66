//! The profile file: named addresses of clusters, with the credentials for each.
//!
//! The file holds passwords. Only its owner can read it, it is replaced atomically, and no error quotes it.

use crate::{
    failure::{Advise, Kind, failure, failure_of},
    targets::Addresses,
};
use anyhow::Context;
use serde::{Deserialize, Serialize};
use std::{
    collections::BTreeMap,
    env,
    fs::{self, DirBuilder, File},
    io::{self, Write as _},
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
};

/// The contents of the profile file.
#[derive(Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct ProfileFile {
    /// The profile of commands that name no cluster.
    pub(crate) default: Option<String>,
    pub(crate) profiles: BTreeMap<String, Profile>,
}

/// The addresses of one cluster, and the credentials for it. It has no `Debug`, which would show the password.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Profile {
    pub(crate) url: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) hosts: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) admin: Vec<String>,
    pub(crate) user: Option<String>,
    pub(crate) password: Option<String>,
    /// A PEM file with the CA certificates.
    pub(crate) ca: Option<PathBuf>,
    /// A PEM file with the user's certificate and key.
    pub(crate) certificate: Option<PathBuf>,
}

impl Profile {
    pub(crate) fn addresses(&self) -> Addresses {
        Addresses { url: self.url.clone(), hosts: self.hosts.clone(), admin: self.admin.clone() }
    }
}

impl ProfileFile {
    /// Returns the file's path, or `None` if the user has no configuration directory.
    pub(crate) fn path() -> Option<PathBuf> {
        // The XDG Base Directory Specification says to ignore relative paths.
        let absolute = |name: &str| env::var_os(name).map(PathBuf::from).filter(|dir| dir.is_absolute());
        let dir = absolute("XDG_CONFIG_HOME").or_else(|| Some(absolute("HOME")?.join(".config")))?;
        Some(dir.join("rondel/profiles.toml"))
    }

    /// Reads the user's file. A missing one has no profiles.
    pub(crate) fn of_user() -> anyhow::Result<Self> {
        Self::path().map_or_else(|| Ok(Self::default()), |path| Self::read(&path))
    }

    fn read(path: &Path) -> anyhow::Result<Self> {
        // A service account may have inherited a home directory that it cannot enter.
        if !path.exists() {
            return Ok(Self::default());
        }
        let text = fs::read_to_string(path)
            .with_context(|| format!("cannot read {}", path.display()))
            .advise(|| "make the file readable, or name a cluster with --url or --dir".into())?;

        toml::from_str(&text).map_err(|error| {
            // The parser's own message may quote a password.
            let offset = error.span().map_or(0, |span| span.start);
            let line = 1 + text.bytes().take(offset).filter(|byte| *byte == b'\n').count();
            let cause = if text.parse::<toml::Table>().is_err() {
                "invalid TOML"
            } else if error.message().starts_with("unknown field") {
                "an unknown key"
            } else {
                "a value of the wrong type"
            };
            failure(
                format!("{} has {cause} in line {line}", path.display()),
                "correct the line, or delete the file and run `rondel profile set` again",
            )
        })
    }

    /// Applies `change` to the file at `path`. Concurrent updates wait for each other.
    ///
    /// # Errors
    /// `change` fails, or the file can't be read or written. The file is then unchanged.
    pub(crate) fn update(
        path: &Path,
        change: impl FnOnce(&mut Self) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        // A symbolic link, as dotfile managers make it, stays a link.
        let path = fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
        let dir = path.parent().context("the profile file has no directory")?;
        let unwritable = || format!("cannot write {}", path.display());
        let advice = || "make the directory writable, or name another one in XDG_CONFIG_HOME".to_owned();
        let _lock = lock_dir(dir).with_context(unwritable).advise(advice)?;

        let mut file = Self::read(&path)?;
        change(&mut file)?;

        let text = toml::to_string(&file).with_context(unwritable)?;
        let text = file.edit_default(&path, &text).unwrap_or(text);
        replace(dir, &path, &text).with_context(unwritable).advise(advice)
    }

    /// Returns the text at `path` with its comments and this default, if that is equivalent to `serialized`.
    fn edit_default(&self, path: &Path, serialized: &str) -> Option<String> {
        let old = fs::read_to_string(path).ok()?;
        let is_default = |line: &str| line.split_once('=').is_some_and(|(key, _)| key.trim() == "default");
        let default = self.default.as_deref().map(|name| format!("default = {}\n", toml::Value::from(name)));

        let mut edited = default.unwrap_or_default();
        edited.extend(old.split_inclusive('\n').filter(|line| !is_default(line)));

        let parsed: Self = toml::from_str(&edited).ok()?;
        (toml::to_string(&parsed).ok()? == serialized).then_some(edited)
    }

    /// Returns the profile of this name.
    pub(crate) fn get(&self, name: &str) -> anyhow::Result<&Profile> {
        self.profiles.get(name).ok_or_else(|| {
            let advice = "`rondel profile list` shows all profiles; `rondel profile set` makes one";
            failure_of(Kind::NotFound, format!("there is no profile `{name}`"), advice)
        })
    }
}

fn lock_dir(dir: &Path) -> io::Result<File> {
    DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    let handle = File::open(dir)?;
    handle.lock()?;
    Ok(handle)
}

fn replace(dir: &Path, path: &Path, text: &str) -> io::Result<()> {
    // A temporary file has mode 0600 from the start.
    let mut temporary = tempfile::NamedTempFile::new_in(dir)?;
    temporary.write_all(text.as_bytes())?;
    temporary.as_file().sync_all()?;
    temporary.persist(path)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt as _;

    #[test]
    fn the_file_is_private_and_survives_a_failed_update() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("rondel/profiles.toml");
        let profile = Profile { password: Some("a \"b\"\n".into()), ..Profile::default() };
        let add = |file: &mut ProfileFile| {
            file.profiles.insert("eu.prod".into(), profile);
            Ok(())
        };
        ProfileFile::update(&path, add).unwrap();
        let fail = |file: &mut ProfileFile| {
            file.profiles.clear();
            anyhow::bail!("no")
        };
        ProfileFile::update(&path, fail).unwrap_err();

        let file = ProfileFile::read(&path).unwrap();
        assert_eq!(file.get("eu.prod").unwrap().password.as_deref(), Some("a \"b\"\n"));
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
    }

    #[test]
    fn a_new_default_keeps_the_comments() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("profiles.toml");
        let profiles = "# Frankfurt\n[profiles.b]\nurl = ['b:1'] # by VPN\n";
        fs::write(&path, format!("default = 'a'\n{profiles}")).unwrap();

        let choose = |file: &mut ProfileFile| {
            file.default = Some("b".into());
            Ok(())
        };
        ProfileFile::update(&path, choose).unwrap();

        assert_eq!(fs::read_to_string(&path).unwrap(), format!("default = \"b\"\n{profiles}"));
    }

    #[test]
    fn a_parse_error_names_the_line_and_does_not_quote_it() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("profiles.toml");
        for (line, cause) in [
            ("password = 271828", "wrong type"),
            ("pasword = '271828'", "unknown key"),
            ("password = '271828", "invalid TOML"),
        ] {
            fs::write(&path, format!("[profiles.a]\n{line}")).unwrap();
            let error = format!("{:#}", ProfileFile::read(&path).err().unwrap());
            assert!(error.contains(&format!("{cause} in line 2")) && !error.contains("271828"), "{error}");
        }
    }
}
