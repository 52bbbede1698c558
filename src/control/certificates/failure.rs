//! The errors of an order, each with its likely cause. Pure.

use evenkeel_core::model::{ChallengeKind, CommandName, PeerId, sanitize_line};
use instant_acme::{Error, Identifier};

/// Phrases by which Let's Encrypt marks the limits of a name whose validations fail. Its other limits have the same
/// type, but name a domain or all names of the order.
const LIMITS_OF_ONE_NAME: [&str; 2] = ["failed authorizations", "prevented from requesting"];

/// The reason why an order has failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum OrderError {
    #[error("{}", describe(.0))]
    Authority(#[from] Error),
    /// The authority did not get the right answer to a challenge.
    #[error("{}", describe(.1))]
    Challenge(ChallengeKind, Error),
    #[error("the authority does not offer the challenge for {0}")]
    NotOffered(String),
    #[error("peer {0} did not confirm the answer to the challenge")]
    SilentPeer(PeerId),
    #[error("command {0} failed: {1}")]
    DnsCommand(CommandName, String),
    #[error("the certificate of the authority cannot be used: {0}")]
    Unusable(String),
    #[error("the order took too long")]
    TimedOut,
}

fn describe(error: &Error) -> String {
    let text = match error {
        Error::Api(problem) => {
            format!(
                "the authority says: {}",
                problem.detail.as_deref().or(problem.r#type.as_deref()).unwrap_or("no")
            )
        }
        error => format!("the request to the authority failed: {error}"),
    };
    sanitize_line(text.trim_end_matches('.'))
}

impl OrderError {
    /// Returns the type of the authority's error without its prefix, such as `rateLimited` (RFC 8555 section 6.7).
    pub(super) fn acme_type(&self) -> Option<&str> {
        let (Self::Authority(Error::Api(problem)) | Self::Challenge(_, Error::Api(problem))) = self else {
            return None;
        };
        problem.r#type.as_deref()?.strip_prefix("urn:ietf:params:acme:error:")
    }

    /// Returns true if the authority does not know the account, or has deactivated it.
    pub(super) fn is_about_account(&self) -> bool {
        matches!(
            (self, self.acme_type()),
            (_, Some("accountDoesNotExist")) | (Self::Authority(_), Some("unauthorized"))
        )
    }

    /// Returns true if the authority has refused the content of a request, so that another request may follow at once.
    pub(super) fn is_refusal(&self) -> bool {
        matches!(self, Self::Authority(Error::Api(_)) | Self::Challenge(_, Error::Api(_)))
            && !matches!(self.acme_type(), Some("rateLimited" | "serverInternal" | "badNonce"))
    }

    /// Returns true if the authority has refused an order because it issues no certificate for this name.
    pub(super) fn rejects_name(&self, name: &str) -> bool {
        let Self::Authority(Error::Api(problem)) = self else {
            return false;
        };
        let detail = problem.detail.as_deref().unwrap_or_default();

        let is_about_names = match self.acme_type() {
            Some("rejectedIdentifier" | "caa" | "compound") => true,
            Some("rateLimited") => LIMITS_OF_ONE_NAME.iter().any(|phrase| detail.contains(phrase)),
            _ => false,
        };
        if !is_about_names {
            return false;
        }

        if !problem.subproblems.is_empty() {
            let mut rejected = problem
                .subproblems
                .iter()
                .filter_map(|subproblem| subproblem.identifier.as_ref());
            return rejected.any(|identifier| matches!(identifier, Identifier::Dns(other) if other == name));
        }

        // Subproblems are optional (RFC 8555 section 6.7.1), so the name may be only in the text.
        let is_separator = |character: char| !character.is_ascii_alphanumeric() && !"*.-".contains(character);
        let mut words = detail.split(is_separator);
        words.any(|word| word.trim_end_matches('.') == name)
    }

    /// Returns the likely cause, and what to do.
    pub(super) fn advice(&self) -> &'static str {
        use ChallengeKind::{Dns, Http, TlsAlpn};
        match (self, self.acme_type().unwrap_or_default()) {
            (_, "caa") => "A CAA record of the name or of a domain above it forbids this authority: add one for it.",
            (_, "rateLimited") => "A rate limit of the authority is reached. The next attempt waits for its end.",
            (_, "externalAccountRequired") => "The authority needs a key: see `evenkeel certificates bind --help`.",
            (_, "rejectedIdentifier") => "The authority issues no certificates for this name: change the name.",
            (Self::Challenge(Dns, _), _) => {
                "The authority did not find the TXT record. Port 53 may be closed, or the NS record may be missing: \
                 `evenkeel certificates check` shows it."
            }
            (Self::Challenge(..), "dns") => "The name has no address in DNS: add an A or AAAA record of your peers.",
            (Self::Challenge(Http, _), "connection") => "Port 80 is closed, or the name leads to another machine.",
            (Self::Challenge(TlsAlpn, _), "connection") => "Port 443 is closed, or the name leads to another machine.",
            (Self::Challenge(..), _) => "The name leads to another server: check all of its A and AAAA records.",
            (Self::NotOffered(_), _) => "Set another `challenge` in the [[certificate]].",
            (Self::SilentPeer(_), _) => "Upgrade that peer if it is older, or check the network between the peers.",
            (Self::DnsCommand(..), _) => "Every peer with listeners needs this [[command]]. The log has its output.",
            (Self::Authority(Error::Api(_)), kind) if kind != "serverInternal" => "Check the settings in [acme].",
            _ => {
                "The authority may be down. Check `directory` and `tls` in [acme], and whether the peers can reach it."
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use instant_acme::Problem;

    use super::*;

    #[test]
    fn only_errors_about_single_names_leave_a_name_out() {
        for (kind, detail, expected) in [
            ("rejectedIdentifier", "not for www.a.test.", [false, true]),
            ("rateLimited", "5 failed authorizations for 'www.a.test'", [false, true]),
            ("rateLimited", "prevented from requesting a.test", [true, false]),
            ("rateLimited", "50 certificates for 'a.test'", [false, false]),
        ] {
            let r#type = Some(format!("urn:ietf:params:acme:error:{kind}"));
            let problem = Problem {
                r#type,
                detail: Some(detail.to_owned()),
                status: None,
                subproblems: Vec::new(),
            };
            let error = OrderError::Authority(problem.into());

            assert_eq!(
                ["a.test", "www.a.test"].map(|name| error.rejects_name(name)),
                expected,
                "{detail}"
            );
        }
    }
}
