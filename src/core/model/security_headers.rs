//! Sets of security headers for responses.

use crate::settings::Choice;

/// A set of security headers that is added to responses. Headers that a response already has are not changed, because
/// its author knows better what it needs.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub enum SecurityHeaders {
    /// No headers.
    #[default]
    Off,
    /// Headers that break hardly any website.
    Basic,
    /// Headers that a website must be designed for: it contains no frames, cannot be framed, and loads scripts only
    /// from itself.
    Strict,
}

const NO_SNIFF: (&str, &str) = ("X-Content-Type-Options", "nosniff");
/// Name of the HSTS header (RFC 6797). It is only valid over HTTPS, and ignored elsewhere.
const STRICT_TRANSPORT: &str = "Strict-Transport-Security";

const BASIC: [(&str, &str); 4] = [
    NO_SNIFF,
    ("X-Frame-Options", "SAMEORIGIN"),
    ("Referrer-Policy", "strict-origin-when-cross-origin"),
    (STRICT_TRANSPORT, "max-age=31536000"),
];

const STRICT: [(&str, &str); 8] = [
    NO_SNIFF,
    ("X-Frame-Options", "DENY"),
    ("Referrer-Policy", "no-referrer"),
    (
        "Content-Security-Policy",
        "default-src 'self'; base-uri 'self'; form-action 'self'; frame-ancestors 'none'; object-src 'none'",
    ),
    (
        "Permissions-Policy",
        "camera=(), geolocation=(), microphone=(), payment=(), usb=()",
    ),
    ("Cross-Origin-Opener-Policy", "same-origin"),
    ("Cross-Origin-Resource-Policy", "same-origin"),
    (STRICT_TRANSPORT, "max-age=63072000; includeSubDomains"),
];

impl SecurityHeaders {
    /// Setting type for a set of security headers.
    pub const SETTING: Choice<Self> =
        Choice::new(&[("off", Self::Off), ("basic", Self::Basic), ("strict", Self::Strict)]);

    /// Returns the headers of the set. `over_tls`: the client is connected over TLS.
    pub fn fields(self, over_tls: bool) -> impl Iterator<Item = (&'static str, &'static str)> {
        let all: &[_] = match self {
            Self::Off => &[],
            Self::Basic => &BASIC,
            Self::Strict => &STRICT,
        };
        all.iter()
            .copied()
            .filter(move |(name, _)| over_tls || *name != STRICT_TRANSPORT)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strict_transport_security_is_sent_only_over_tls() {
        for set in [SecurityHeaders::Basic, SecurityHeaders::Strict] {
            let has = |over_tls| set.fields(over_tls).any(|(name, _)| name == STRICT_TRANSPORT);
            assert!(has(true) && !has(false), "{set:?}");
            assert!(set.fields(false).any(|field| field == NO_SNIFF), "{set:?}");
        }
        assert_eq!(SecurityHeaders::Off.fields(true).count(), 0);
    }
}
