//! The fields of a message head: the received bytes, and the position of each field in them.

use std::ops::Range;

use evenkeel_core::model::bounds::CONNECTION_OPTIONS_MAX;

use crate::buffer;

/// Maximum number of header field positions whose memory is kept between requests.
const PLACES_KEPT_MAX: usize = 32;
/// Length of the longest name in [`KnownField`], in bytes.
const NAME_BYTES_MAX: usize = "proxy-authorization".len();

/// The header fields that the proxy acts upon. All others are forwarded unchanged.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum KnownField {
    Connection,
    ContentLength,
    Date,
    Expect,
    Forwarded,
    Host,
    Http2Settings,
    KeepAlive,
    MaxForwards,
    ProxyAuthenticate,
    ProxyAuthorization,
    ProxyConnection,
    Te,
    TransferEncoding,
    Upgrade,
    Via,
    /// Any other field whose name begins with `X-Forwarded-`.
    XForwarded,
    XForwardedFor,
    XForwardedHost,
    XForwardedProto,
    XRealIp,
    /// The name of a known header field with another sign instead of a hyphen. Nodes that turn field names into
    /// variables (CGI and its successors) cannot tell the two apart, so the field would bypass the rules for the real
    /// one.
    Disguised,
    /// A field with which some servers and frameworks serve another page than the one in the request line. Routes,
    /// logins and the cache would then have decided about the wrong page.
    PathOverride,
    Other,
}

impl KnownField {
    /// Returns the known header field with this name, in upper or lower case.
    pub(crate) fn from_name(name: &[u8]) -> Self {
        match Self::from_listed_name(name) {
            Self::Other => Self::classify_unknown_name(name),
            known => known,
        }
    }

    /// Returns the bit of this field in [`Fields::occurring`].
    fn bit(self) -> u32 {
        1 << self as u32
    }

    fn from_listed_name(name: &[u8]) -> Self {
        // The length and the first letter leave one candidate. `| 0x20` gives a letter in lower case.
        let (field, lower): (Self, &[u8]) = match name.len() {
            2 => (Self::Te, b"te"),
            3 => (Self::Via, b"via"),
            4 if name[0] | 0x20 == b'h' => (Self::Host, b"host"),
            4 => (Self::Date, b"date"),
            6 => (Self::Expect, b"expect"),
            7 => (Self::Upgrade, b"upgrade"),
            9 if name[0] | 0x20 == b'f' => (Self::Forwarded, b"forwarded"),
            9 if name[0] | 0x20 == b'p' => (Self::PathOverride, b"path-info"),
            9 => (Self::XRealIp, b"x-real-ip"),
            10 if name[0] | 0x20 == b'c' => (Self::Connection, b"connection"),
            10 => (Self::KeepAlive, b"keep-alive"),
            11 => (Self::PathOverride, b"script-name"),
            12 => (Self::MaxForwards, b"max-forwards"),
            13 if name[2] | 0x20 == b's' => (Self::PathOverride, b"x-script-name"),
            13 => (Self::PathOverride, b"x-rewrite-url"),
            14 if name[0] | 0x20 == b'c' => (Self::ContentLength, b"content-length"),
            14 if name[0] | 0x20 == b'x' => (Self::PathOverride, b"x-original-url"),
            14 => (Self::Http2Settings, b"http2-settings"),
            15 => (Self::XForwardedFor, b"x-forwarded-for"),
            16 if name[0] | 0x20 == b'p' => (Self::ProxyConnection, b"proxy-connection"),
            16 => (Self::XForwardedHost, b"x-forwarded-host"),
            17 if name[0] | 0x20 == b't' => (Self::TransferEncoding, b"transfer-encoding"),
            17 => (Self::XForwardedProto, b"x-forwarded-proto"),
            18 => (Self::ProxyAuthenticate, b"proxy-authenticate"),
            19 => (Self::ProxyAuthorization, b"proxy-authorization"),
            _ => return Self::Other,
        };

        if name.eq_ignore_ascii_case(lower) {
            field
        } else {
            Self::Other
        }
    }

    /// Classifies a name that [`Self::from_listed_name`] does not recognize. For example, `X-Forwarded-Port` is
    /// `XForwarded`, `X_Forwarded_Port` and `Content.Length` are `Disguised`, and `My_Field` is `Other`.
    fn classify_unknown_name(name: &[u8]) -> Self {
        const FORWARDED: &[u8] = b"x-forwarded-";

        let has_non_hyphen_separator = has_non_hyphen_separator(name);
        let is_forwarded = name.len() > FORWARDED.len()
            && name
                .iter()
                .zip(FORWARDED)
                .all(|(&byte, &lower)| sign_to_hyphen(byte).eq_ignore_ascii_case(&lower));
        if is_forwarded {
            return if has_non_hyphen_separator {
                Self::Disguised
            } else {
                Self::XForwarded
            };
        }
        if !has_non_hyphen_separator {
            return Self::Other;
        }

        let mut buffer = [0; NAME_BYTES_MAX];
        let Some(with_hyphens) = buffer.get_mut(..name.len()) else {
            return Self::Other;
        };
        for (target, &byte) in with_hyphens.iter_mut().zip(name) {
            *target = sign_to_hyphen(byte);
        }

        match Self::from_listed_name(with_hyphens) {
            known @ (Self::Other | Self::PathOverride) => known,
            _ => Self::Disguised,
        }
    }

    /// Returns true if the field applies to a single connection, even if `Connection` does not name it (RFC 9110
    /// section 7.6.1).
    pub(crate) fn is_hop_by_hop(self) -> bool {
        matches!(
            self,
            Self::Connection
                | Self::Http2Settings
                | Self::KeepAlive
                | Self::ProxyAuthenticate
                | Self::ProxyAuthorization
                | Self::ProxyConnection
                | Self::Te
                | Self::TransferEncoding
                | Self::Upgrade
        )
    }
}

/// Compares two names of header fields. Case is ignored, and all signs are equal.
pub(crate) fn eq_ignore_case_and_separator(a: &[u8], b: &[u8]) -> bool {
    a.len() == b.len()
        && a.iter()
            .zip(b)
            .all(|(&a, &b)| sign_to_hyphen(a).eq_ignore_ascii_case(&sign_to_hyphen(b)))
}

fn has_non_hyphen_separator(name: &[u8]) -> bool {
    name.iter().any(|&byte| sign_to_hyphen(byte) != byte)
}

/// Returns a hyphen for any sign. In the names of variables, PHP writes `-` and `.` as `_`, and some CGI servers do
/// that with all signs.
fn sign_to_hyphen(byte: u8) -> u8 {
    if byte.is_ascii_alphanumeric() { byte } else { b'-' }
}

/// The fields of a message head, in the order in which they were received.
#[derive(Clone, Debug, Default)]
pub(crate) struct Fields {
    bytes: Vec<u8>,
    places: Vec<FieldPosition>,
    /// One bit for each [`KnownField`] that may occur, so that looking for an absent one costs nothing.
    occurring: u32,
}

#[derive(Clone, Debug)]
struct FieldPosition {
    start: u32,
    /// The end of the name, and the start of the value.
    middle: u32,
    end: u32,
    known: KnownField,
    /// True if the field is not forwarded, because `Connection` names it or the proxy replaces it.
    dropped: bool,
}

impl FieldPosition {
    fn name(&self) -> Range<usize> {
        self.start as usize..self.middle as usize
    }

    fn value(&self) -> Range<usize> {
        self.middle as usize..self.end as usize
    }
}

/// One field of a message head.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Field<'a> {
    pub(crate) name: &'a [u8],
    pub(crate) value: &'a [u8],
    pub(crate) known: KnownField,
    pub(crate) dropped: bool,
}

/// The options in the `Connection` field that apply to the connection itself.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(crate) struct ConnectionOptions {
    pub(crate) close: bool,
    pub(crate) keep_alive: bool,
    pub(crate) upgrade: bool,
}

impl Fields {
    /// Reads the fields that this peer has written for HTTP/1.
    pub(crate) fn from_written_lines(lines: &[u8]) -> Self {
        let mut fields = Self::default();
        for line in lines.split(|&byte| byte == b'\n') {
            if let Some(colon) = memchr::memchr(b':', line) {
                fields.push(&line[..colon], line[colon + 1..].trim_ascii());
            }
        }
        fields
    }

    /// Removes all fields of the message head, and keeps the memory.
    pub(crate) fn clear(&mut self) {
        self.bytes.clear();
        self.places.clear();
        self.occurring = 0;
    }

    /// Replaces all fields with those of another head, and keeps the memory.
    pub(crate) fn copy_from(&mut self, other: &Self) {
        self.bytes.clone_from(&other.bytes);
        self.places.clone_from(&other.places);
        self.occurring = other.occurring;
    }

    /// Removes all fields, and frees memory that only a large head needed.
    pub(crate) fn clear_and_shrink(&mut self) {
        buffer::clear_and_shrink(&mut self.bytes);
        self.places.clear();
        self.occurring = 0;
        if self.places.capacity() > PLACES_KEPT_MAX {
            self.places = Vec::new();
        }
    }

    /// Returns the memory that the fields of a message head occupy, in bytes.
    pub(crate) fn capacity_bytes(&self) -> usize {
        self.bytes.capacity() + self.places.capacity() * size_of::<FieldPosition>()
    }

    /// Returns the size of all names and values in bytes.
    pub(crate) fn text_bytes(&self) -> usize {
        self.bytes.len()
    }

    /// Makes room for this number of further fields, whose names and values have this size in bytes.
    pub(crate) fn reserve(&mut self, count: usize, text_bytes: usize) {
        self.places.reserve(count);
        self.bytes.reserve(text_bytes);
    }

    /// Returns true if there is no field.
    pub(crate) fn is_empty(&self) -> bool {
        self.places.is_empty()
    }

    /// Appends a field to the message head.
    pub(crate) fn push(&mut self, name: &[u8], value: &[u8]) {
        self.push_classified(name, value);
    }

    /// Appends a field to the message head, and returns which one it is.
    pub(crate) fn push_classified(&mut self, name: &[u8], value: &[u8]) -> KnownField {
        let start = self.bytes.len();
        self.bytes.extend_from_slice(name);
        self.bytes.extend_from_slice(value);

        let known = KnownField::from_name(name);
        self.occurring |= known.bit();

        // The limit of a head is far below 4 GiB.
        let position = |offset: usize| u32::try_from(offset).unwrap_or(u32::MAX);
        self.places.push(FieldPosition {
            start: position(start),
            middle: position(start + name.len()),
            end: position(self.bytes.len()),
            known,
            dropped: false,
        });
        known
    }

    /// Appends a field that this peer sets itself. Unlike a field of a client with the same name, it is always
    /// forwarded.
    pub(crate) fn push_own(&mut self, name: &[u8], value: &[u8]) {
        self.push(name, value);
        if let Some(place) = self.places.last_mut() {
            place.known = KnownField::Other;
            self.occurring |= KnownField::Other.bit();
        }
    }

    /// Drops every field with this name, in upper or lower case.
    pub(crate) fn drop_field(&mut self, name: &[u8]) {
        for place in &mut self.places {
            place.dropped |= self.bytes[place.name()].eq_ignore_ascii_case(name);
        }
    }

    /// Drops every field with this name, like [`Self::drop_field`], and treats all signs as hyphens. Nodes that turn
    /// field names into variables cannot tell them apart.
    pub(crate) fn drop_field_and_variants(&mut self, name: &[u8]) {
        for place in &mut self.places {
            place.dropped |= eq_ignore_case_and_separator(&self.bytes[place.name()], name);
        }
    }

    /// Removes the fields that [`Self::drop_field_and_variants`] would drop, so that routes and logs do not see them.
    pub(crate) fn remove_field_and_variants(&mut self, name: &[u8]) {
        self.places
            .retain(|place| !eq_ignore_case_and_separator(&self.bytes[place.name()], name));
    }

    /// Returns true if `name` has another sign in place of a hyphen, such as `X_User`, beside the field `X-User`.
    pub(crate) fn has_original_of(&self, name: &[u8]) -> bool {
        let is_original = |field: Field<'_>| {
            !field.dropped && eq_ignore_case_and_separator(field.name, name) && !has_non_hyphen_separator(field.name)
        };
        has_non_hyphen_separator(name) && self.iter().any(is_original)
    }

    /// Returns all fields of the message head, including dropped ones.
    pub(crate) fn iter(&self) -> impl DoubleEndedIterator<Item = Field<'_>> {
        self.places.iter().map(|place| Field {
            name: &self.bytes[place.name()],
            value: &self.bytes[place.value()],
            known: place.known,
            dropped: place.dropped,
        })
    }

    /// Returns the values of all occurrences of a field, in order.
    pub(crate) fn values(&self, known: KnownField) -> impl DoubleEndedIterator<Item = &[u8]> {
        let places = if self.occurring & known.bit() == 0 {
            &[]
        } else {
            &self.places[..]
        };
        places
            .iter()
            .filter(move |place| place.known == known)
            .map(|place| &self.bytes[place.value()])
    }

    /// Returns the values of all fields with this name, in upper or lower case. Dropped fields are ignored.
    pub(crate) fn values_named(&self, name: &'static str) -> impl Iterator<Item = &[u8]> {
        self.iter()
            .filter(|field| !field.dropped && field.name.eq_ignore_ascii_case(name.as_bytes()))
            .map(|field| field.value)
    }

    /// Returns each cookie of a request, as `name=value`.
    pub(crate) fn cookies(&self) -> impl Iterator<Item = &[u8]> {
        let cookies = self
            .values_named("cookie")
            .flat_map(|value| value.split(|byte| *byte == b';'));
        cookies.map(<[u8]>::trim_ascii).filter(|cookie| !cookie.is_empty())
    }

    /// Removes the cookies of a request that `is_removed` selects, and keeps the others.
    pub(crate) fn remove_cookies(&mut self, is_removed: impl Fn(&[u8]) -> bool) {
        if !self.cookies().any(&is_removed) {
            return;
        }

        let others: Vec<&[u8]> = self.cookies().filter(|cookie| !is_removed(cookie)).collect();
        let others = others.join(&b"; "[..]);
        self.drop_field(b"cookie");
        if !others.is_empty() {
            self.push(b"Cookie", &others);
        }
    }

    /// Returns the first value of the field with this name, in upper or lower case. Dropped fields are ignored.
    pub(crate) fn first_value(&self, name: &[u8]) -> Option<&[u8]> {
        self.iter()
            .find(|field| !field.dropped && field.name.eq_ignore_ascii_case(name))
            .map(|field| field.value)
    }

    /// Returns the first value that was received for the field with this name, even if the field was dropped.
    pub(crate) fn first_value_including_dropped(&self, name: &[u8]) -> Option<&[u8]> {
        self.iter()
            .find(|field| field.name.eq_ignore_ascii_case(name))
            .map(|field| field.value)
    }

    /// Parses `Connection` and drops the fields that it names, except those that only this proxy may drop or set: a
    /// sender must not be able to remove framing, `Host` or the address of the client. Returns `None` if there are more
    /// than [`CONNECTION_OPTIONS_MAX`] options, which no legitimate sender needs.
    pub(crate) fn apply_connection_options(&mut self) -> Option<ConnectionOptions> {
        let mut options = ConnectionOptions::default();
        let mut count = 0;

        for index in 0..self.places.len() {
            if self.places[index].known != KnownField::Connection {
                continue;
            }

            let value = &self.bytes[self.places[index].value()];
            for option in list_elements([value].into_iter()) {
                count += 1;
                if count > CONNECTION_OPTIONS_MAX {
                    return None;
                }

                if option.eq_ignore_ascii_case(b"close") {
                    options.close = true;
                } else if option.eq_ignore_ascii_case(b"keep-alive") {
                    options.keep_alive = true;
                } else if option.eq_ignore_ascii_case(b"upgrade") {
                    options.upgrade = true;
                } else {
                    for place in self.places.iter_mut().filter(|place| place.known == KnownField::Other) {
                        place.dropped |= self.bytes[place.name()].eq_ignore_ascii_case(option);
                    }
                }
            }
        }
        Some(options)
    }
}

/// Returns the elements of a comma-separated list, without surrounding white space and empty elements (RFC 9110 section
/// 5.6.1).
pub(crate) fn list_elements<'a>(values: impl Iterator<Item = &'a [u8]>) -> impl Iterator<Item = &'a [u8]> {
    values
        .flat_map(|value| value.split(|&byte| byte == b','))
        .map(<[u8]>::trim_ascii)
        .filter(|item| !item.is_empty())
}

/// Returns true if the bytes are a token (RFC 9110 section 5.6.2).
pub(crate) fn is_token(bytes: &[u8]) -> bool {
    !bytes.is_empty() && bytes.iter().all(|&byte| is_token_byte(byte))
}

pub(crate) fn is_token_byte(byte: u8) -> bool {
    static IS_TOKEN_BYTE: [bool; 256] = {
        let mut table = [false; 256];
        let mut byte = b'!';
        while byte <= b'~' {
            table[byte as usize] =
                !matches!(byte, b'"' | b'(' | b')' | b',' | b'/' | b':'..=b'@' | b'['..=b']' | b'{' | b'}');
            byte += 1;
        }
        table
    };
    IS_TOKEN_BYTE[usize::from(byte)]
}

/// Returns true if every byte is allowed in the value of a header field (RFC 9110 section 5.5).
pub(crate) fn is_field_value(value: &[u8]) -> bool {
    // Without an early end, many bytes are checked at once.
    value.iter().fold(true, |is_valid, &byte| {
        is_valid & ((byte >= 0x20 && byte != 0x7f) | (byte == b'\t'))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn known_fields_are_recognized_in_any_case() {
        for (name, known) in [
            ("Host", KnownField::Host),
            ("DATE", KnownField::Date),
            ("te", KnownField::Te),
            ("Transfer-encoding", KnownField::TransferEncoding),
            ("X-Forwarded-Proto", KnownField::XForwardedProto),
            ("x-forwarded-port", KnownField::XForwarded),
            ("X-Forwarded-Server", KnownField::XForwarded),
            ("x-forwarded-prefix", KnownField::XForwarded),
            ("Proxy-Authenticate", KnownField::ProxyAuthenticate),
            ("hosts", KnownField::Other),
            ("hose", KnownField::Other),
            ("X-Forwarded-Client-Cert", KnownField::XForwarded),
            ("x-forwarded-pore", KnownField::XForwarded),
            ("X-Forwarded-", KnownField::Other),
            ("X-Forward", KnownField::Other),
            ("X_Forwarded_For", KnownField::Disguised),
            ("x-forwarded_for", KnownField::Disguised),
            ("X-Forwarded-Client_Cert", KnownField::Disguised),
            ("X_Real-IP", KnownField::Disguised),
            ("transfer_encoding", KnownField::Disguised),
            ("Content_Length", KnownField::Disguised),
            ("proxy_authorization", KnownField::Disguised),
            ("X.Forwarded.Host", KnownField::Disguised),
            ("X-Forwarded-Client~Cert", KnownField::Disguised),
            ("x+real!ip", KnownField::Disguised),
            ("X.Request.Id", KnownField::Other),
            ("X_Request_Id", KnownField::Other),
            ("a_name_that_is_longer_than_any_that_is_known", KnownField::Other),
            ("_", KnownField::Other),
            ("", KnownField::Other),
        ] {
            assert_eq!(KnownField::from_name(name.as_bytes()), known, "{name}");
        }
    }

    #[test]
    fn connection_options_drop_fields_except_protected_ones() {
        let mut fields = Fields::default();
        for name in ["X-Secret", "Host", "Content-Length", "X-Forwarded-For", "X-End"] {
            fields.push(name.as_bytes(), b"1");
        }
        fields.push(b"Connection", b"x-secret, host,, content-length");
        fields.push(b"connection", b"Keep-Alive, x-forwarded-for, X-None");
        let options = fields.apply_connection_options();
        assert_eq!(
            options,
            Some(ConnectionOptions {
                keep_alive: true,
                ..ConnectionOptions::default()
            })
        );
        let dropped: Vec<bool> = fields.iter().map(|field| field.dropped).collect();
        assert_eq!(dropped, [true, false, false, false, false, false, false]);
    }

    #[test]
    fn too_many_connection_options_are_rejected() {
        for (count, is_read) in [
            (CONNECTION_OPTIONS_MAX, true),
            (CONNECTION_OPTIONS_MAX + 1, false),
            (14_000, false),
        ] {
            let mut fields = Fields::default();
            fields.push(b"Connection", vec!["a"; count].join(",").as_bytes());
            assert_eq!(fields.apply_connection_options().is_some(), is_read, "{count}");
        }
    }

    #[test]
    fn a_list_may_span_several_fields() {
        let values: [&[u8]; 3] = [b" a ,, b", b"", b"\tc"];
        let items: Vec<&[u8]> = list_elements(values.into_iter()).collect();
        assert_eq!(items, [b"a", b"b", b"c"]);
    }
}
