//! `rondel security`: users, groups, grants, and whether they are checked. Words and order are those of
//! `riak-admin security`.

use super::cluster::{change, get};
use crate::{
    admin_client,
    failure::{Advise, failure},
    output::{Output, Report, Table},
    reports::security::{Grants, Preview, Sources},
    rt,
    targets::{AdminHosts, ByName},
};
use anyhow::Context;
use clap::{ArgAction, Args, Subcommand};
use rondel_access::Permission;
use rondel_admin::api::security::{
    Certificate, CertificateRequest, ChangeRole, Grant, RoleAction, Roles, Security, Source, Switch,
};
use serde::Serialize;
use serde_json::{Value, json};
use std::{
    collections::{BTreeMap, BTreeSet},
    io::{self, Read, Write},
};

const PATH: &str = "/v1/security";

/// What to do about users and what they may do.
#[derive(Subcommand, Debug)]
pub(crate) enum Command {
    /// Say whether requests are checked
    Status(AdminHosts),
    /// Turn security on. Guests may do what clients did before, until it is closed
    Enable(Enable),
    /// Show what `close` would refuse
    Preview(AdminHosts),
    /// Refuse what has not been granted
    Close(Close),
    /// End all checks. Users and grants stay
    Disable(AdminHosts),
    /// Add a user: `add-user ann groups=web --password-stdin`
    AddUser(Change),
    /// Change a user. What is not named stays
    AlterUser(Change),
    /// Remove a user, with what was granted to it
    DelUser(ByName),
    /// Add a group, whose members have what is granted to it
    AddGroup(Change),
    /// Change a group. What is not named stays
    AlterGroup(Change),
    /// Remove a group, with what was granted to it
    DelGroup(ByName),
    /// Allow something: `grant riak_kv.get,riak_kv.put on default carts to web`
    Grant(Words),
    /// Allow it no longer: `revoke riak_kv.put on default carts from web`
    Revoke(Words),
    /// Say how users log in from a network: `add-source all 10.0.0.0/8 certificate`
    AddSource(AddSource),
    /// Say nothing of that any more: `del-source all 10.0.0.0/8`
    DelSource(DelSource),
    /// List users and groups
    #[command(visible_aliases = ["print-users", "print-groups"])]
    Users(AdminHosts),
    /// List what has been granted
    #[command(visible_alias = "print-grants")]
    Grants(AdminHosts),
    /// List how users log in
    #[command(visible_alias = "print-sources")]
    Sources(AdminHosts),
    /// List what can be granted
    Permissions,
    /// Print the certificate of the cluster's own authority: with it clients know all nodes
    Ca(AdminHosts),
    /// Print a certificate and its key with which a user logs in
    Certificate(ByName),
}

#[derive(Args, Debug)]
pub(crate) struct Enable {
    /// Close it at once: for a cluster without clients
    #[arg(long)]
    closed: bool,
    #[command(flatten)]
    hosts: AdminHosts,
}

#[derive(Args, Debug)]
pub(crate) struct Close {
    /// Whoever is refused, and whatever member is down
    #[arg(long)]
    anyway: bool,
    #[command(flatten)]
    hosts: AdminHosts,
}

#[derive(Args, Debug)]
pub(crate) struct Change {
    /// Its name
    name: String,
    /// groups=A,B for those that it belongs to, password=TEXT, or anything else to remember. An empty value removes it
    #[arg(value_name = "NAME=VALUE")]
    options: Vec<String>,
    /// Read the password from standard input: on the command line other users of the machine see it
    #[arg(long)]
    password_stdin: bool,
    #[command(flatten)]
    hosts: AdminHosts,
}

#[derive(Args, Debug)]
pub(crate) struct Words {
    /// PERMISSION,... on any, TYPE or TYPE BUCKET, then to|from all|guest|NAME,...
    #[arg(required = true)]
    words: Vec<String>,
    #[command(flatten)]
    hosts: AdminHosts,
}

#[derive(Args, Debug)]
pub(crate) struct AddSource {
    /// Users and groups, or `all`
    #[arg(value_delimiter = ',', required = true, num_args = 1, action = ArgAction::Set)]
    whose: Vec<String>,
    /// Such as 10.0.0.0/8
    network: String,
    /// trust, password or certificate
    by: String,
    #[command(flatten)]
    hosts: AdminHosts,
}

#[derive(Args, Debug)]
pub(crate) struct DelSource {
    /// Users and groups, or `all`
    #[arg(value_delimiter = ',', required = true, num_args = 1, action = ArgAction::Set)]
    whose: Vec<String>,
    /// Such as 10.0.0.0/8
    network: String,
    #[command(flatten)]
    hosts: AdminHosts,
}

/// Something was done.
#[derive(Serialize)]
struct Done {
    done: String,
}

impl Report for Done {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        writeln!(out, "{}", self.done)
    }
}

/// Every permission, with what it allows.
#[derive(Serialize)]
struct Permissions(BTreeMap<&'static str, &'static str>);

impl Report for Permissions {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        let mut table = Table::new(["PERMISSION", "ALLOWS TO"]);
        self.0.iter().for_each(|(name, about)| table.row([(*name).to_owned(), (*about).to_owned()]));
        table.write(out)
    }
}

/// Asks a node, or has it change something.
pub(crate) fn run(command: Command, output: Output) -> anyhow::Result<()> {
    rt::single_threaded()?.block_on(async {
        match command {
            Command::Status(hosts) => Ok(output.report(&get::<Security>(&hosts, PATH).await?)?),
            Command::Enable(Enable { closed: true, hosts }) => {
                switch(&hosts, "closed", true).await?;
                done(output, "security is closed: what has not been granted is refused")
            }
            Command::Enable(Enable { hosts, .. }) => {
                let now = switch(&hosts, "open", false).await?;
                // A setup that runs again must not let anybody in.
                let said = match now["security"].as_str() {
                    Some("closed") => {
                        "security stays closed: what has not been granted is refused. To open it, \
                         `rondel security disable` it first"
                    }
                    _ => {
                        "security is on. Clients without a login are guests, and may do what they did before"
                    }
                };
                done(output, said)
            }
            Command::Preview(hosts) => Ok(output.report(&preview(&hosts).await?)?),
            Command::Close(Close { anyway, hosts }) => close(&hosts, anyway, output).await,
            Command::Disable(hosts) => {
                switch(&hosts, "off", false).await?;
                done(output, "security is off: everybody may do everything")
            }
            Command::AddUser(change) => role(change, RoleAction::Add, false, output).await,
            Command::AlterUser(change) => role(change, RoleAction::Alter, false, output).await,
            Command::DelUser(name) => remove(name, false, output).await,
            Command::AddGroup(change) => role(change, RoleAction::Add, true, output).await,
            Command::AlterGroup(change) => role(change, RoleAction::Alter, true, output).await,
            Command::DelGroup(name) => remove(name, true, output).await,
            Command::Grant(Words { words, hosts }) => grant(&hosts, &words, false, output).await,
            Command::Revoke(Words { words, hosts }) => grant(&hosts, &words, true, output).await,
            Command::AddSource(AddSource { whose, network, by, hosts }) => {
                source(&hosts, Source { whose, network, proof: Some(by) }, output).await
            }
            Command::DelSource(DelSource { whose, network, hosts }) => {
                source(&hosts, Source { whose, network, proof: None }, output).await
            }
            Command::Users(hosts) => Ok(output.report(&roles(&hosts).await?)?),
            Command::Grants(hosts) => Ok(output.report(&Grants(roles(&hosts).await?))?),
            Command::Sources(hosts) => Ok(output.report(&Sources(roles(&hosts).await?))?),
            Command::Permissions => {
                let all = Permission::ALL.iter().map(|permission| (permission.word(), permission.about()));
                Ok(output.report(&Permissions(all.collect()))?)
            }
            Command::Ca(hosts) => {
                Ok(output.report(&change::<Certificate>(&hosts, "/v1/security/ca", &json!({})).await?)?)
            }
            Command::Certificate(ByName { name: user, hosts }) => {
                let wanted = CertificateRequest { user };
                Ok(output
                    .report(&change::<Certificate>(&hosts, "/v1/security/certificate", &wanted).await?)?)
            }
        }
    })
}

pub(super) fn done(output: Output, done: impl Into<String>) -> anyhow::Result<()> {
    Ok(output.report(&Done { done: done.into() })?)
}

async fn roles(hosts: &AdminHosts) -> anyhow::Result<Roles> {
    get(hosts, "/v1/security/roles").await
}

async fn switch(hosts: &AdminHosts, to: &str, anyway: bool) -> anyhow::Result<Value> {
    let wanted = Switch { to: to.to_owned(), anyway };
    change::<Value>(hosts, "/v1/security/switch", &wanted).await
}

/// What each node has served that closing would refuse: each knows only what it has served itself.
async fn preview(hosts: &AdminHosts) -> anyhow::Result<Preview> {
    let (mut would_refuse, mut members, mut asked) = (Vec::new(), BTreeSet::new(), BTreeSet::new());
    for host in hosts.resolve()? {
        let Ok(answer) = admin_client::get(&host, PATH).await else { continue };
        if !answer.status.is_success() {
            continue;
        }
        let told: Security = admin_client::decode(&answer, &host, PATH)?;
        asked.insert(told.node);
        members.extend(told.members);
        would_refuse.extend(told.would_refuse);
    }
    if asked.is_empty() {
        // Says why.
        get::<Security>(hosts, PATH).await?;
    }
    would_refuse.sort_by_key(|request| request.last_ms);
    let mut seen = BTreeSet::new();
    would_refuse.retain(|request| {
        let kind =
            (request.from.clone(), request.user.clone(), request.permission.clone(), request.on.clone());
        seen.insert(kind)
    });
    Ok(Preview { would_refuse, not_asked: members.difference(&asked).cloned().collect() })
}

async fn close(hosts: &AdminHosts, anyway: bool, output: Output) -> anyhow::Result<()> {
    if !anyway {
        let Preview { would_refuse, not_asked } = preview(hosts).await?;
        if !would_refuse.is_empty() {
            return Err(failure(
                "some requests that are served now would be refused",
                "see `rondel security preview`, or close with --anyway",
            ));
        }
        if !not_asked.is_empty() {
            return Err(failure(
                format!("nobody knows what these members have served: {}", not_asked.join(", ")),
                "name the admin listeners of all members with --admin, or close with --anyway",
            ));
        }
    }
    switch(hosts, "closed", anyway).await?;
    done(output, "security is closed: what has not been granted is refused")
}

async fn role(wanted: Change, r#do: RoleAction, is_group: bool, output: Output) -> anyhow::Result<()> {
    let Change { name, options, password_stdin, hosts } = wanted;
    let mut said =
        ChangeRole { r#do, name, is_group, password: None, groups: None, options: BTreeMap::new() };
    for option in options {
        let (name, value) = option.split_once('=').with_context(|| format!("`{option}` is no NAME=VALUE"))?;
        let list = || value.split(',').filter(|name| !name.is_empty()).map(str::to_owned).collect();
        match name {
            "password" => said.password = Some(value.to_owned()),
            // Riak 2.0 called groups roles.
            "groups" | "roles" => said.groups = Some(list()),
            _ => drop(said.options.insert(name.to_owned(), value.to_owned())),
        }
    }
    if password_stdin {
        let mut text = String::new();
        io::stdin().lock().read_to_string(&mut text).context("cannot read the password")?;
        let password = text.trim_end_matches(['\r', '\n']);
        if password.is_empty() {
            return Err(failure("the password is empty", "write it to the command's standard input"));
        }
        said.password = Some(password.to_owned());
    }
    change::<Value>(&hosts, "/v1/security/role", &said).await?;
    let what = if r#do == RoleAction::Add { "added" } else { "changed" };
    done(output, format!("{} {what}", said.name))
}

async fn remove(ByName { name, hosts }: ByName, is_group: bool, output: Output) -> anyhow::Result<()> {
    let (password, groups, options) = (None, None, BTreeMap::new());
    let said = ChangeRole { r#do: RoleAction::Remove, name, is_group, password, groups, options };
    change::<Value>(&hosts, "/v1/security/role", &said).await?;
    done(output, format!("{} removed", said.name))
}

async fn source(hosts: &AdminHosts, source: Source, output: Output) -> anyhow::Result<()> {
    change::<Value>(hosts, "/v1/security/source", &source).await?;
    done(output, "done")
}

async fn grant(hosts: &AdminHosts, words: &[String], revoke: bool, output: Output) -> anyhow::Result<()> {
    let wanted = read_grant(words, revoke).advise(|| {
        let example = if revoke {
            "revoke riak_kv.put on default carts from web"
        } else {
            "grant riak_kv.get on any to ann"
        };
        format!("say it like `rondel security {example}`")
    })?;
    change::<Value>(hosts, "/v1/security/grant", &wanted).await?;
    done(output, if revoke { "revoked" } else { "granted" })
}

/// Reads `PERMISSION,... on any|TYPE [BUCKET] to|from NAME,...`
fn read_grant(words: &[String], revoke: bool) -> anyhow::Result<Grant> {
    let last = if revoke { "from" } else { "to" };
    let on = words.iter().position(|word| word == "on").context("there is no `on`")?;
    // A bucket may be called `to`.
    let to = words.iter().rposition(|word| word == last).filter(|to| *to > on);
    let to = to.with_context(|| format!("there is no `{last}`"))?;
    let list = |words: &[String]| -> Vec<String> {
        let names = words.iter().flat_map(|word| word.split(',')).map(str::trim);
        names.filter(|name| !name.is_empty()).map(str::to_owned).collect()
    };
    let (permissions, whose) = (list(&words[..on]), list(&words[to + 1..]));
    let (r#type, bucket) = match &words[on + 1..to] {
        [kind] => (kind.clone(), None),
        [kind, bucket] => (kind.clone(), Some(bucket.clone())),
        _ => anyhow::bail!(
            "between `on` and `{last}` stands `any`, a bucket type, or a bucket type and a bucket"
        ),
    };
    anyhow::ensure!(!permissions.is_empty(), "there is no permission before `on`");
    anyhow::ensure!(!whose.is_empty(), "there is nobody behind `{last}`");
    Ok(Grant { permissions, r#type, bucket, whose, revoke })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str, revoke: bool) -> anyhow::Result<Grant> {
        read_grant(&text.split(' ').map(str::to_owned).collect::<Vec<_>>(), revoke)
    }

    #[test]
    fn grants_are_said_as_in_riak() {
        let grant = read("riak_kv.get,riak_kv.put on default carts to ann,web", false).unwrap();
        assert_eq!(grant.permissions, ["riak_kv.get", "riak_kv.put"]);
        assert_eq!((grant.r#type.as_str(), grant.bucket.as_deref()), ("default", Some("carts")));
        assert_eq!(grant.whose, ["ann", "web"]);
        assert_eq!(read("riak_kv.get, riak_kv.put on any to all", false).unwrap().permissions.len(), 2);
        assert_eq!(read("riak_kv.get on t to to ann", false).unwrap().bucket.as_deref(), Some("to"));
        assert!(read("riak_kv.get on any from all", true).unwrap().revoke);
        for wrong in
            ["riak_kv.get to ann", "on any to ann", "riak_kv.get on any", "a on b c d to e", "a on b to"]
        {
            assert!(read(wrong, false).is_err(), "{wrong}");
        }
    }
}
