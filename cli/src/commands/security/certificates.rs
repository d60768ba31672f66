//! `rondel security certificate`, `revoke-certificate` and `rotate-ca`.

use super::{apply, done_with, warn};
use crate::{
    commands::cluster::change,
    output::Output,
    targets::{AdminHosts, ByName},
};
use anyhow::Context;
use base64::{Engine as _, prelude::BASE64_STANDARD};
use clap::{ArgGroup, Args, ValueEnum};
use rondel_admin::api::{
    certificates::{CaStep, RotateCa},
    security::{Certificate, CertificateRequest, RevokeCertificate},
};
use rondel_pki::PemFile;
use std::path::{Path, PathBuf};

#[derive(Args, Debug)]
#[command(group(ArgGroup::new("which").required(true)))]
pub(crate) struct Revoke {
    /// The user
    name: String,
    /// Revoke the first certificate in this PEM file, which any CA may have issued
    #[arg(long, group = "which")]
    file: Option<PathBuf>,
    /// Revoke every certificate that `rondel security certificate` has issued to the user so far
    #[arg(long, group = "which")]
    all: bool,
    #[command(flatten)]
    hosts: AdminHosts,
}

#[derive(Args, Debug)]
pub(crate) struct Rotate {
    /// The step to take
    step: Step,
    /// Take the step even if a member is down, or users still log in with the old CA
    #[arg(long)]
    anyway: bool,
    #[command(flatten)]
    hosts: AdminHosts,
}

#[derive(ValueEnum, Debug, Clone, Copy)]
enum Step {
    /// Create a new CA, and trust both
    Begin,
    /// Issue certificates from the new CA; all clients must trust it by now
    Switch,
    /// Stop trusting the old CA
    Finish,
    /// Discard the new CA before the switch
    Abort,
}

pub(super) async fn rotate(Rotate { step, anyway, hosts }: Rotate, output: Output) -> anyhow::Result<()> {
    let (step, note) = match step {
        Step::Begin => {
            (CaStep::Begin, "give both CAs to all clients, then run `rondel security rotate-ca switch`")
        }
        Step::Switch => {
            (CaStep::Switch, "give the users new certificates, then run `rondel security rotate-ca finish`")
        }
        Step::Finish => (CaStep::Finish, "the cluster has one CA; clients need to trust only this one"),
        Step::Abort => (CaStep::Abort, "the cluster keeps its CA"),
    };

    let bundle: Certificate = change(&hosts, "/v1/security/rotate-ca", &RotateCa { step, anyway }).await?;
    output.report(&bundle)?;
    warn(output, &bundle.warnings);
    output.note(note);
    Ok(())
}

pub(super) async fn issue(ByName { name: user, hosts }: ByName, output: Output) -> anyhow::Result<()> {
    let issued: Certificate =
        change(&hosts, "/v1/security/certificate", &CertificateRequest { user }).await?;
    output.report(&issued)?;
    warn(output, &issued.warnings);
    Ok(())
}

pub(super) async fn revoke(Revoke { name, file, all, hosts }: Revoke, output: Output) -> anyhow::Result<()> {
    let read = |path: PathBuf| leaf(&path).with_context(|| format!("cannot read {}", path.display()));
    let request = RevokeCertificate { user: name, certificate: file.map(read).transpose()?, all };
    let outcome = apply(&hosts, "/v1/security/revoke-certificate", &request).await?;
    let text = match all {
        true => format!("all certificates that the cluster has issued to {} are revoked", request.user),
        false => format!("the certificate of {} is revoked", request.user),
    };
    done_with(output, text, outcome.warnings)
}

/// Returns the first certificate of a file in Base64. A private key in the file stays on this machine.
fn leaf(path: &Path) -> anyhow::Result<String> {
    Ok(BASE64_STANDARD.encode(&PemFile::parse(&crate::input::read(path)?)?.certificates()?[0]))
}
