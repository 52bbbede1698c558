//! The requests of HTTP clients to a proxy: CONNECT, and plain ones with a URL. Pure.

use evenkeel_core::model::{Host, NodeAddress};

use super::error::{Parsed, ProxyError};
use crate::http::h1::head::{HeadScanner, ScanResult, leading_empty_lines_length, parse_request, too_long_error};
use crate::http::message::{Method, RequestError, RequestHead};

/// Parses the head of a CONNECT request or of a plain proxy request; `None`: it is incomplete.
pub(super) fn parse_http_request(bytes: &[u8]) -> Parsed<(NodeAddress, RequestHead)> {
    let start = match leading_empty_lines_length(bytes) {
        Ok(start) => start,
        Err(error) => return Some(Err(error.into())),
    };
    Some(match HeadScanner::default().find_head_end(&bytes[start..]) {
        ScanResult::More => return None,
        ScanResult::Whole(length) => {
            parse_http_head(&bytes[start..start + length]).map(|found| (start + length, found))
        }
        ScanResult::BareLineFeed => Err(RequestError::bad_request("lines must end with CR LF").into()),
        ScanResult::TooLong => Err(too_long_error(bytes).into()),
    })
}

fn parse_http_head(bytes: &[u8]) -> Result<(NodeAddress, RequestHead), ProxyError> {
    let mut head = RequestHead::default();
    let target = String::from_utf8_lossy(bytes.split(|byte| *byte == b' ').nth(1).unwrap_or_default());
    let destination = match parse_request(bytes, false, &mut head) {
        // Other listeners do not allow this method.
        Err(RequestError { status: 405, .. }) if head.method == Method::Connect => target.into_owned(),
        Err(error) => return Err(error.into()),
        // A web page can make a browser send such a request to any port.
        Ok(()) if target.starts_with(['/', '*']) => {
            return Err(RequestError::bad_request("this is a proxy, and the request names no URL").into());
        }
        Ok(()) => format!("http://{}", String::from_utf8_lossy(&head.authority)),
    };

    let address = parse_destination(&destination).ok_or(ProxyError::BAD_DESTINATION)?;
    Ok((address, head))
}

/// Parses `host:port` or a URL without a path. Each host gets one form, so that routes cannot be bypassed by another.
pub(crate) fn parse_destination(text: &str) -> Option<NodeAddress> {
    // Unlike in the names of nodes, a hyphen may be wherever an underscore may be.
    let address: NodeAddress = text.replace('-', "_").parse().ok()?;
    let host = match address.host {
        Host::Ip(ip) => Host::Ip(ip.to_canonical()),
        Host::Name(name) => {
            let from_host = text.split_once("://").map_or(text, |(_, rest)| rest);
            let with_hyphens = from_host.get(..name.trim_end_matches('.').len())?;
            Host::Name(with_hyphens.to_ascii_lowercase().into())
        }
    };
    Some(NodeAddress { host, ..address })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_has_one_destination_or_an_error() {
        for (head, expected) in [
            ("CONNECT Example.COM.:443 HTTP/1.0\r\n\r\n", Ok("example.com:443")),
            (
                "\r\nCONNECT [::ffff:10.0.0.1]:22 HTTP/1.1\r\nHost: other\r\n\r\n",
                Ok("10.0.0.1:22"),
            ),
            ("GET http://a.test/b?c HTTP/1.1\r\nHost: other\r\n\r\n", Ok("a.test:80")),
            (
                "CONNECT -A_b-.c--d.test.:443 HTTP/1.1\r\n\r\n",
                Ok("-a_b-.c--d.test:443"),
            ),
            ("GET http://a-.test/ HTTP/1.1\r\nHost: other\r\n\r\n", Ok("a-.test:80")),
            ("CONNECT a.test HTTP/1.1\r\n\r\n", Err(400)),
            ("CONNECT a.test:0 HTTP/1.1\r\n\r\n", Err(400)),
            ("CONNECT unix:/run/docker.sock HTTP/1.1\r\n\r\n", Err(400)),
            ("GET /b HTTP/1.1\r\nHost: a.test\r\n\r\n", Err(400)),
            ("GET http://ada@a.test/ HTTP/1.1\r\nHost: a.test\r\n\r\n", Err(400)),
            ("GET https://a.test/ HTTP/1.1\r\nHost: a.test\r\n\r\n", Err(421)),
            ("\u{4}\u{1}", Err(400)),
        ] {
            let parsed = parse_http_request(head.as_bytes())
                .unwrap()
                .map_err(|error| error.status);
            let parsed = parsed.map(|(length, (to, _))| (length, format!("{}:{}", to.host, to.port)));
            assert_eq!(parsed, expected.map(|to| (head.len(), to.to_owned())), "{head}");
            assert!(
                expected.is_err() || (0..head.len()).all(|end| parse_http_request(&head.as_bytes()[..end]).is_none())
            );
        }
    }
}
