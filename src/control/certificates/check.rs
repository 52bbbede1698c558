//! Finds out before an order whether an authority could prove a name: the peers publish an answer to an invented
//! challenge, and this peer asks for it as an authority would.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use evenkeel_core::http_client::{self, BoxError};
use evenkeel_core::model::{AcmeAuthority, ChallengeKind, SiteName};
use evenkeel_core::sys::{NameResolver, Rng};
use evenkeel_core::tls::{CHALLENGE_PATH, Challenge};
use http_body_util::Full;
use hyper::Request;
use hyper::header::{HOST, USER_AGENT};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::authority::AuthorityClient;
use super::challenges::PublishedAnswers;
use super::handle::CertificateHandle;

/// Time for each request. The whole check has to fit into a request to the API.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

/// The result of one part of a check.
#[derive(Clone, Debug, Deserialize, JsonSchema, Serialize)]
pub struct CheckFinding {
    /// False if this would make an order fail.
    pub ok: bool,
    /// The finding, with advice if it is a problem.
    pub message: String,
}

fn passed(message: String) -> CheckFinding {
    CheckFinding { ok: true, message }
}

fn failed(message: String) -> CheckFinding {
    CheckFinding { ok: false, message }
}

/// Checks whether an order for a name could succeed: the challenge reaches this cluster, and CAA records allow the
/// authority. Orders nothing. The name need not be in the catalog.
pub async fn check_name(handle: &CertificateHandle, name: &SiteName) -> Vec<CheckFinding> {
    let state = handle.shared_entries.context().state.load();
    let resolver = NameResolver::from_system_files();
    let acme = state.applied.catalog.acme();
    let certificates = state.applied.catalog.certificates();
    let uses_dns = name.is_wildcard()
        || certificates
            .iter()
            .any(|wanted| wanted.names.contains(name) && wanted.uses_dns(name));

    let challenge_check = async {
        match acme.and_then(|acme| acme.dns_command.as_ref()) {
            Some(command) if uses_dns => vec![passed(format!(
                "Command {command} writes the TXT record; it was not run."
            ))],
            _ => check_challenge(handle, name, uses_dns, &resolver).await,
        }
    };
    let (mut findings, authority_finding) =
        tokio::join!(challenge_check, check_authority(handle, acme, name, &resolver));
    findings.push(authority_finding);
    findings
}

async fn check_challenge(
    handle: &CertificateHandle,
    name: &SiteName,
    uses_dns: bool,
    resolver: &NameResolver,
) -> Vec<CheckFinding> {
    let token = format!("{:016x}", Rng::new().bits());
    let kind = if uses_dns {
        ChallengeKind::Dns
    } else {
        ChallengeKind::Http
    };
    let challenge = Challenge {
        kind,
        host: name.host().to_owned(),
        key_authorization: format!("{token}.check"),
    };

    // Checks at the same time rarely get the same entry, and the number of entries has a limit.
    let mut answers = PublishedAnswers::new(handle, None, &format!("check{}", &token[..1]));
    let findings = match answers.publish(vec![challenge.clone()]).await {
        Err(error) => vec![failed(format!("The check cannot begin: {error}. {}", error.advice()))],
        Ok(()) if uses_dns => vec![check_txt_record(name, &challenge, resolver).await],
        Ok(()) => check_addresses(&challenge, &token, resolver).await,
    };
    answers.withdraw().await;
    findings
}

async fn check_txt_record(name: &SiteName, challenge: &Challenge, resolver: &NameResolver) -> CheckFinding {
    let record = name.challenge_name();
    let why = match resolver.txt_records(&record).await {
        Ok(texts) if texts.contains(&challenge.dns_value()) => {
            return passed(format!("The peers answer DNS queries for {record}."));
        }
        Ok(_) => "another server answers".to_owned(),
        Err(error) => error,
    };

    let advice = "where any name of the peers may follow NS. Add [dns] to the settings of the peers, and open port \
        53 for UDP and TCP";
    failed(format!(
        "Queries for {record} do not reach the peers: {why}. Add the record `{}`, {advice}.",
        name.delegation()
    ))
}

async fn check_addresses(challenge: &Challenge, token: &str, resolver: &NameResolver) -> Vec<CheckFinding> {
    let host = &challenge.host;
    let addresses = match resolver.resolve_uncached(&format!("{host}.")).await {
        Ok(resolved) => resolved.addresses,
        Err(error) => {
            return vec![failed(format!(
                "{error}. Add A or AAAA records with the addresses of your peers."
            ))];
        }
    };
    let checks = addresses
        .into_iter()
        .map(|address| check_address(address, challenge.clone(), token.to_owned()));
    let mut findings = checks.collect::<JoinSet<_>>().join_all().await;
    findings.sort_by(|a, b| a.message.cmp(&b.message));
    findings
}

/// Requests the answer to an HTTP challenge from port 80 of an address, as the authority would.
async fn check_address(address: IpAddr, challenge: Challenge, token: String) -> CheckFinding {
    let Challenge {
        host,
        key_authorization,
        ..
    } = challenge;
    let Ok(Ok(stream)) = timeout(REQUEST_TIMEOUT, TcpStream::connect(SocketAddr::new(address, 80))).await else {
        let advice = "Check that a peer runs there, with a listener on this port, and that no firewall blocks it";
        return failed(format!(
            "{host} leads to {address}, where port 80 is closed for this peer. {advice}."
        ));
    };

    let gives_expected_answer = async {
        let request = Request::get(format!("{CHALLENGE_PATH}{token}"))
            .header(HOST, &host)
            .header(USER_AGENT, http_client::USER_AGENT);
        let response = http_client::send_request(Box::new(stream), request.body(Full::default())?).await?;
        let answer = response.into_body().read_to_end(1_024).await?;
        Ok::<_, BoxError>(answer == key_authorization)
    };
    let is_this_cluster = matches!(timeout(REQUEST_TIMEOUT, gives_expected_answer).await, Ok(Ok(true)));
    if is_this_cluster {
        passed(format!(
            "{host} leads to {address}, where a peer of this cluster answers."
        ))
    } else {
        failed(format!(
            "{host} leads to {address}, where another server answers. Correct its DNS record."
        ))
    }
}

/// Checks that the authority responds, and that the CAA records of the name allow it to issue certificates.
async fn check_authority(
    handle: &CertificateHandle,
    acme: Option<&AcmeAuthority>,
    name: &SiteName,
    resolver: &NameResolver,
) -> CheckFinding {
    let Some(acme) = acme else {
        return failed("The catalog has no [acme]. Add it, which accepts the terms of the authority.".to_owned());
    };

    let client = AuthorityClient::new(handle, acme);
    let (description, caa_records) = tokio::join!(
        timeout(REQUEST_TIMEOUT, client.description()),
        find_caa_restriction(name, resolver)
    );
    let cannot_reach = |why: &str| failed(format!("The authority {} cannot be reached: {why}.", acme.directory));
    let description = match description {
        Ok(Ok(description)) => description,
        Ok(Err(error)) => return cannot_reach(&error.to_string()),
        Err(_) => return cannot_reach("no response"),
    };
    let restriction = match caa_records {
        Ok(restriction) => restriction,
        Err(error) => return failed(format!("The CAA records of {} cannot be read: {error}.", name.host())),
    };

    // The names by which CAA records refer to this authority, such as "letsencrypt.org".
    let identities: Vec<&str> = description["caaIdentities"]
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(|id| id.as_str())
        .collect();
    // If the authority publishes no such name, the records cannot be checked.
    if let Some(id) = identities.first()
        && let Some(restriction) = restriction
        && !restriction.allows_any(&identities)
    {
        let domain = restriction.domain;
        return failed(format!(
            "The CAA records of {domain} do not allow the authority. Add one for \"{id}\"."
        ));
    }
    passed("The authority responds, and no CAA record is known to forbid it.".to_owned())
}

/// The authorities that may issue certificates, according to the CAA records of a domain.
struct CaaRestriction {
    domain: String,
    allowed: Vec<String>,
}

impl CaaRestriction {
    fn allows_any(&self, identities: &[&str]) -> bool {
        self.allowed
            .iter()
            .any(|allowed| identities.iter().any(|id| id.eq_ignore_ascii_case(allowed)))
    }
}

/// Returns the restriction of the nearest domain with CAA records; `None`: all authorities are allowed (RFC 8659).
async fn find_caa_restriction(name: &SiteName, resolver: &NameResolver) -> Result<Option<CaaRestriction>, String> {
    let host_and_parents = std::iter::successors(Some(name.host()), |domain| {
        domain.split_once('.').map(|(_, parent)| parent)
    });
    for domain in host_and_parents {
        let records = resolver.caa_records(domain).await?;
        if records.is_empty() {
            continue;
        }

        let allowed = allowed_authorities(name, &records);
        if allowed.is_empty() {
            return Ok(None);
        }
        let domain = domain.to_owned();
        return Ok(Some(CaaRestriction { domain, allowed }));
    }
    Ok(None)
}

/// Returns the authorities that CAA records list for a name. Each record is a tag and a value.
fn allowed_authorities(name: &SiteName, records: &[(String, String)]) -> Vec<String> {
    let tag = if name.is_wildcard() && records.iter().any(|(tag, _)| tag == "issuewild") {
        "issuewild"
    } else {
        "issue"
    };
    // Parameters may follow the authority: "letsencrypt.org; validationmethods=dns-01".
    let values = records
        .iter()
        .filter(|(record_tag, _)| record_tag == tag)
        .filter_map(|(_, value)| value.split(';').next());
    values.map(|value| value.trim().to_owned()).collect()
}
