//! Admin routes for issuing and revoking users' certificates.

use super::{JsonBody, Node, authority, bad};
use crate::{
    api::{
        security::{Certificate, CertificateRequest, Outcome, RevokeCertificate},
        status::NodeStatus,
    },
    serve::{
        cluster::{Answer, ErrorResponse, running},
        status_rpc::{self, AskStatus},
    },
};
use axum::{Json, extract::State, http::StatusCode};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use rondel_access::{AccessError, Fingerprint};
use rondel_pki::CertificateInfo;
use rondel_server::tls;

pub(super) async fn issue(
    State(node): State<Node>,
    wanted: JsonBody<CertificateRequest>,
) -> Answer<Certificate> {
    let Json(CertificateRequest { user }) = wanted?;
    let Some(stamp) = node.access()?.certificate_stamp(&user) else {
        return Err(AccessError::Unknown("user", user).into());
    };
    let authorities = authority::get_or_create(&node).await?;
    let now = running(&node.node)?.env().unix_time();
    let issued = tls::issue_stamped(authorities.issuer(), &user, stamp, now).map_err(unable)?;
    let mut warnings = Vec::new();
    if authorities.next().is_some() {
        warnings.push(
            "the certificate is from the old CA: issue another after `rondel security rotate-ca switch`"
                .into(),
        );
    }
    if node.authorizer.guard().is_some_and(|guard| !guard.tls().accepts(&issued.certificate)) {
        warnings.push(
            "this node refuses the certificate unless tls.client_ca includes `rondel security ca`".into(),
        );
    }
    Ok(Json(Certificate { certificate: issued.certificate, key: Some(issued.key), warnings }))
}

pub(super) async fn revoke(State(node): State<Node>, wanted: JsonBody<RevokeCertificate>) -> Answer<Outcome> {
    let (access, Json(RevokeCertificate { user, certificate, all })) = (node.access()?, wanted?);
    match (certificate, all) {
        (Some(base64), false) => {
            let advice = "name the file with the user's certificate";
            let der = BASE64_STANDARD.decode(base64).map_err(|error| bad(error, advice))?;
            let info = CertificateInfo::parse(&der).map_err(|error| bad(error, advice))?;
            let subject = info.common_name.clone().unwrap_or_default();
            if subject != user {
                return Err(bad(format!("the certificate is for `{subject}`, not for `{user}`"), advice));
            }
            let issuer = rondel_server::tls::claimed_issuer(&info, access.authorities().as_ref());
            access
                .revoke_certificate_of(issuer, &user, &Fingerprint::of(&info.signed_bytes), info.not_after_s)
                .await?;
        }
        (None, true) if access.authority().is_none() => {
            let advice = "revoke a certificate of another CA with --file, or in tls.client_crl";
            return Err(bad("the cluster's CA has issued no certificate", advice));
        }
        (None, true) => access.revoke_certificates(&user).await?,
        _ => {
            return Err(bad(
                "give either `certificate` or `all`",
                "use `rondel security revoke-certificate`",
            ));
        }
    }
    let others = status_rpc::of_others::<NodeStatus, _>(running(&node.node)?, AskStatus {}).await;
    let older = others.into_values().filter(|other| !other.checks_revocations);
    let warning =
        |other: NodeStatus| format!("{} accepts revoked certificates until it is upgraded", other.name);
    Ok(Json(Outcome { unchanged: None, warnings: older.map(warning).collect() }))
}

pub(super) fn unable(error: impl ToString) -> ErrorResponse {
    ErrorResponse {
        status: StatusCode::INTERNAL_SERVER_ERROR,
        message: format!("cannot issue a certificate: {}", error.to_string()),
        advice: "see the node's log",
    }
}
