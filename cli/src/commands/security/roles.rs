//! `rondel security add-user`, `alter-user`, `del-user` and their counterparts for groups.

use super::{apply, done_with};
use crate::{
    failure::failure,
    output::Output,
    targets::{AdminHosts, ByName},
};
use anyhow::Context;
use clap::Args;
use rondel_admin::api::security::{ChangeRole, RoleAction};
use std::{
    collections::BTreeMap,
    io::{self, Read as _},
};

const PATH: &str = "/v1/security/role";
/// More than the longest password, so that the node refuses a longer input instead of storing its beginning.
const INPUT_BYTES_MAX: u64 = 64 << 10;

#[derive(Args, Debug)]
pub(crate) struct Change {
    /// The name of the user or group
    name: String,
    /// groups=A,B, password=TEXT, or any other NAME=VALUE to store. An empty value removes the option
    #[arg(value_name = "NAME=VALUE")]
    options: Vec<String>,
    /// Read the password from standard input; other local users can see a command line
    #[arg(long)]
    password_stdin: bool,
    #[command(flatten)]
    hosts: AdminHosts,
}

pub(super) async fn change(
    wanted: Change,
    r#do: RoleAction,
    is_group: bool,
    output: Output,
) -> anyhow::Result<()> {
    let Change { name, options, password_stdin, hosts } = wanted;
    if r#do == RoleAction::Alter && options.is_empty() && !password_stdin {
        output.warn("no change is named; give NAME=VALUE, such as groups=web, or --password-stdin");
    }

    let mut request = request(r#do, name, is_group);
    for option in &options {
        add_option(&mut request, option)?;
    }
    if password_stdin {
        if request.password.is_some() {
            return Err(failure("two passwords are given", "leave out password=… or --password-stdin"));
        }
        let text = rondel_import::decode_text(io::stdin().lock())
            .and_then(|text| io::read_to_string(text.take(INPUT_BYTES_MAX)))
            .context("cannot read the password")?;
        let password = text.trim_end_matches(['\r', '\n']);
        if password.is_empty() {
            return Err(failure("the password is empty", "write it to the command's standard input"));
        }
        request.password = Some(password.to_owned());
    }
    let mut warnings = apply(&hosts, PATH, &request).await?.warnings;
    if request.password.as_deref() == Some("") {
        warnings.push(format!("the password is empty, so {} can't log in by password", request.name));
    }
    let verb = if r#do == RoleAction::Add { "added" } else { "changed" };
    done_with(output, format!("{} {verb}", request.name), warnings)
}

pub(super) async fn remove(
    ByName { name, hosts }: ByName,
    is_group: bool,
    output: Output,
) -> anyhow::Result<()> {
    let request = request(RoleAction::Remove, name, is_group);
    let warnings = apply(&hosts, PATH, &request).await?.warnings;
    done_with(output, format!("{} removed", request.name), warnings)
}

fn request(r#do: RoleAction, name: String, is_group: bool) -> ChangeRole {
    ChangeRole { r#do, name, is_group, password: None, groups: None, options: BTreeMap::new() }
}

/// Adds `NAME=VALUE` to a request. A misspelt `password` is refused, since it would be stored and listed in clear text.
fn add_option(request: &mut ChangeRole, option: &str) -> anyhow::Result<()> {
    let (name, value) = option.split_once('=').with_context(|| {
        format!(
            "invalid option `{option}`: expected \
        NAME=VALUE"
        )
    })?;
    let lower = name.trim().to_lowercase();
    let meant = match lower.as_str() {
        "password" | "groups" | "roles" => None,
        "group" => Some("groups"),
        "pass" | "pw" | "pwd" => Some("password"),
        other => {
            (strsim::damerau_levenshtein(other, "password") <= 2 && other != "passport").then_some("password")
        }
    };
    // An empty value removes an option that an earlier release has stored.
    if let Some(meant) = meant.filter(|_| !value.is_empty()) {
        return Err(failure(
            format!("`{name}` would be stored as a free-form option, and would not set the {meant}"),
            format!("write {meant}=…, or give the option another name"),
        ));
    }
    request.set_option(name, value);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn password_and_groups_count_in_any_case_and_near_misses_are_refused() {
        let mut request = request(RoleAction::Alter, "ann".into(), false);
        for option in ["Password=a=b", "GROUPS=web, ops", "Room=7", "passport=1", "passwd="] {
            add_option(&mut request, option).unwrap();
        }
        assert_eq!(request.password.as_deref(), Some("a=b"));
        assert_eq!(request.groups.as_deref().unwrap(), ["web", "ops"]);
        assert_eq!(request.options.keys().collect::<Vec<_>>(), ["Room", "passport", "passwd"]);
        for option in ["passwd=x", "Pasword=x", "pwd=x", "group=web", "rosebud"] {
            assert!(add_option(&mut request, option).is_err(), "{option}");
        }
    }
}
