//! The text of `rondel security`.

use crate::output::{Report, Table, visible};
use indicatif::HumanDuration;
use rondel_admin::api::security::{Certificate, Roles, Security, UngrantedAccess};
use serde::Serialize;
use std::{
    io::{self, Write},
    time::Duration,
};

impl Report for Security {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        match self.security.as_str() {
            "off" => writeln!(out, "security is off: all requests are allowed"),
            "open" => writeln!(
                out,
                "security is on, in permissive mode (open): unauthenticated clients are guests, and keep their access"
            ),
            _ => writeln!(out, "security is enforcing (closed): requests without a grant are refused"),
        }
    }
}

/// The requests that enforcing mode would refuse, for `rondel security preview`.
#[derive(Serialize)]
pub(crate) struct Preview {
    pub(crate) would_refuse: Vec<UngrantedAccess>,
    /// Members that have not been asked.
    pub(crate) not_asked: Vec<String>,
}

impl Report for Preview {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        if self.would_refuse.is_empty() {
            writeln!(out, "no recent request would be refused")?;
        }
        let mut table = Table::new(["FROM", "USER", "LAST", "PERMISSION", "ON"]);
        for request in &self.would_refuse {
            table.row([
                request.from.clone().unwrap_or_default(),
                visible(request.user.as_deref().unwrap_or("guest").as_bytes()),
                HumanDuration(Duration::from_millis(request.last_ms)).to_string(),
                request.permission.clone(),
                visible(request.on.as_bytes()),
            ]);
        }
        table.write(out)?;
        match self.not_asked.is_empty() {
            true => Ok(()),
            false => writeln!(
                out,
                "not asked: {}. Name all admin listeners with --admin, or run this on each node",
                self.not_asked.join(", ")
            ),
        }
    }
}

impl Report for Roles {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        let mut table = Table::new(["NAME", "KIND", "GROUPS", "PASSWORD", "OPTIONS"]);
        for (name, role) in &self.roles {
            let options = role.options.iter().map(|(name, value)| format!("{name}={value}"));
            let kind = match name.as_str() {
                "all" => "all authenticated users",
                "guest" => "everybody",
                _ if role.is_group => "group",
                _ => "user",
            };
            table.row([
                visible(name.as_bytes()),
                kind.to_owned(),
                visible(role.groups.join(", ").as_bytes()),
                if role.has_password { "set" } else { "" }.to_owned(),
                visible(options.collect::<Vec<_>>().join(", ").as_bytes()),
            ]);
        }
        table.write(out)
    }
}

/// The grants of users and groups.
#[derive(Serialize)]
pub(crate) struct Grants(pub(crate) Roles);

impl Report for Grants {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        let mut table = Table::new(["WHO", "ON", "PERMISSIONS"]);
        for (name, role) in &self.0.roles {
            for (on, permissions) in &role.grants {
                let permissions = permissions.iter().cloned().collect::<Vec<_>>().join(", ");
                table.row([visible(name.as_bytes()), on.clone(), permissions]);
            }
        }
        table.write(out)
    }
}

/// The authentication sources of users.
#[derive(Serialize)]
pub(crate) struct Sources(pub(crate) Roles);

impl Report for Sources {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        let mut table = Table::new(["WHO", "FROM", "BY"]);
        for (name, role) in &self.0.roles {
            for (network, proof) in &role.sources {
                table.row([visible(name.as_bytes()), network.clone(), proof.clone()]);
            }
        }
        for name in &self.0.without_source {
            table.row([visible(name.as_bytes()), "nowhere".to_owned(), "(no source applies)".to_owned()]);
        }
        if self.0.roles.values().all(|role| role.sources.is_empty()) {
            table.row(["all".to_owned(), "anywhere".to_owned(), "password or certificate".to_owned()]);
        }
        table.write(out)
    }
}

impl Report for Certificate {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        write!(out, "{}{}", self.certificate, self.key.as_deref().unwrap_or_default())
    }
}
