//! Sends notifications over HTTP: one POST request, over a connection of its own.

use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use evenkeel_core::http_client::{self, BoxedStream, ResponseBody, SecretUrl};
use evenkeel_core::model::{TlsName, Transport, sanitize_line};
use evenkeel_core::sys::NameResolver;
use evenkeel_core::tls::{ClientHandshakeError, InnerProtocol, NodeTls};
use http_body_util::Full;
use hyper::header::{CONTENT_TYPE, HOST, HeaderName, HeaderValue, USER_AGENT};
use hyper::{Request, Response};
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use super::format::MessageFormat;
use super::reply::ReceiverReply;
use super::secret::Redactor;

/// The header that identifies repeated requests (a draft of the IETF HTTP working group).
const IDEMPOTENCY_KEY: &str = "idempotency-key";
/// Maximum length of a response body that is read, in bytes.
const ANSWER_BYTES_MAX: usize = 4_096;
/// The timeout for reading the response body.
const BODY_TIMEOUT: Duration = Duration::from_secs(1);

/// A webhook: its URL and how to send requests to it.
#[derive(Clone, PartialEq)]
pub struct Webhook {
    /// URL to which notifications are posted.
    pub url: SecretUrl,
    /// Headers of the request in addition to the usual ones. They replace usual ones of the same name.
    pub headers: Vec<(HeaderName, HeaderValue)>,
    /// The TLS profile; `None`: the system's trusted certificates.
    pub tls: Option<TlsName>,
    /// The timeout for the request, from the lookup of the host name to the response headers.
    pub timeout: Duration,
    /// The format of the message body.
    pub format: MessageFormat,
}

/// Prints the names of the headers without their values.
impl fmt::Debug for Webhook {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            url,
            headers,
            tls,
            timeout,
            format,
        } = self;
        f.debug_struct("Webhook")
            .field("url", url)
            .field("headers", &headers.iter().map(|(name, _)| name).collect::<Vec<_>>())
            .field("tls", tls)
            .field("timeout", timeout)
            .field("format", format)
            .finish()
    }
}

/// The reason why a request to a webhook got no response. It does not reveal the URL.
#[derive(Debug, thiserror::Error)]
enum PostError {
    #[error("the host name in its URL cannot be resolved: {0}")]
    Resolve(String),
    #[error("cannot connect: {0}")]
    Connect(String),
    #[error("the TLS connection failed: {0}")]
    Tls(String),
    #[error("the connection failed before the response: {0}")]
    Exchange(String),
    #[error("no response within {} s", .0.as_secs_f32())]
    Timeout(Duration),
}

impl Webhook {
    /// Posts a message. A repeated message has the same `id`.
    pub(super) async fn post(&self, id: &str, body: Bytes, names: &NameResolver, tls: &NodeTls) -> ReceiverReply {
        let redactor = self.redactor();
        let attempt = timeout(self.timeout, self.try_post(id, body, names, tls, &redactor)).await;
        let (response, ip) = match attempt.unwrap_or(Err(PostError::Timeout(self.timeout))) {
            Ok(response) => response,
            Err(error) => return ReceiverReply::failed(error.to_string()),
        };

        let redactor = redactor.with_host(&ip);
        let status = response.status();
        let text = read_response_text(response.into_body()).await;
        let is_taken = status.is_success() && !self.format.is_error_text(&text);

        let separator = if text.is_empty() { "" } else { ": " };
        // Redact only the response. If the secret URL contains a word such as "service", redacting the whole message
        // would remove that word from the fixed text too.
        let text = format!(
            "the service responded with {status}{separator}{}",
            redactor.redact(&text)
        );
        ReceiverReply {
            is_taken,
            status: Some(status.as_u16()),
            text: sanitize_line(&text),
        }
    }

    /// Returns a redactor for the secrets of this webhook.
    fn redactor(&self) -> Redactor {
        let headers = self.headers.iter().filter_map(|(_, value)| value.to_str().ok());
        let address = &self.url.address;
        Redactor::new(
            [&*self.url.path]
                .into_iter()
                .chain(headers)
                .chain(self.format.secrets()),
        )
        .with_host(&address.authority())
        .with_host(&address.host.to_string())
    }

    /// Connects and posts the body. Returns the response, and the IP address from which it came.
    async fn try_post(
        &self,
        id: &str,
        body: Bytes,
        names: &NameResolver,
        tls: &NodeTls,
        redactor: &Redactor,
    ) -> Result<(Response<ResponseBody>, String), PostError> {
        let redact = |error: &dyn fmt::Display| redactor.redact(&error.to_string());
        let address = &self.url.address;

        let transport = match (&self.tls, address.tls) {
            (Some(profile), _) => Transport::Profile(profile.clone()),
            (None, true) => Transport::Tls,
            (None, false) => Transport::Plain,
        };
        let tls_setup = tls
            .of(&transport, InnerProtocol::Http, &address.host)
            .map_err(|error| PostError::Tls(redact(&error)))?;

        let stream = http_client::connect(&address.host, address.port, names).await;
        let stream = stream.map_err(|error| match error.ip {
            Some(_) => PostError::Connect(redact(&error)),
            None => PostError::Resolve(redact(&error)),
        })?;
        let ip = stream
            .peer_addr()
            .map(|peer| peer.ip().to_canonical().to_string())
            .unwrap_or_default();

        let stream: BoxedStream = match tls_setup {
            None => Box::new(stream),
            Some((config, name)) => {
                let handshake = TlsConnector::from(config).connect(name.clone(), stream).await;
                let encrypted =
                    handshake.map_err(|error| handshake_error(&ClientHandshakeError::new(error, name), redactor))?;
                Box::new(encrypted)
            }
        };

        let request = self
            .build_request(id, body)
            .map_err(|error| PostError::Exchange(redact(&error)))?;

        let response = http_client::send_request(stream, request)
            .await
            .map_err(|error| PostError::Exchange(redact(&error)))?;
        Ok((response, ip))
    }

    /// Builds the POST request. Configured headers replace default headers of the same name.
    fn build_request(&self, id: &str, body: Bytes) -> hyper::http::Result<Request<Full<Bytes>>> {
        let SecretUrl { address, path } = &self.url;
        let mut request = Request::post(&**path)
            .header(HOST, address.authority())
            .header(CONTENT_TYPE, "application/json")
            .header(IDEMPOTENCY_KEY, id)
            .header(USER_AGENT, http_client::USER_AGENT);
        if let Some(headers) = request.headers_mut() {
            for (name, value) in &self.headers {
                // Many servers reject a request with two hosts or two content types.
                headers.insert(name, value.clone());
            }
        }

        request.body(Full::new(body))
    }
}

/// Describes a failed TLS handshake without revealing the secret URL.
fn handshake_error(error: &ClientHandshakeError, redactor: &Redactor) -> PostError {
    let is_name_mismatch = error.advice().is_some();
    if is_name_mismatch {
        // The original error lists the names in the certificate, which are similar to the host name.
        PostError::Tls("its certificate is not valid for the host name in the URL".to_owned())
    } else {
        PostError::Tls(redactor.redact(&error.error().to_string()))
    }
}

/// Reads the beginning of a response body. The status alone decides whether the message was accepted, so a body that
/// does not end is not an error.
async fn read_response_text(mut body: ResponseBody) -> String {
    let reading = async {
        while body.buffer.len() < ANSWER_BYTES_MAX {
            if !body.fill_buffer().await? {
                return Ok(true);
            }
        }
        Ok::<_, hyper::Error>(false)
    };
    // After a timeout or an error, the part that was read is used.
    let is_whole = matches!(timeout(BODY_TIMEOUT, reading).await, Ok(Ok(true)));
    let text = String::from_utf8_lossy(&body.buffer).into_owned();
    // A secret that is cut in two would not be recognized, so an incomplete last word is dropped.
    if is_whole {
        text
    } else {
        text.trim_end_matches(|c: char| !c.is_whitespace()).to_owned()
    }
}

#[cfg(test)]
mod tests {
    use evenkeel_core::tls::ClientConfigs;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    #[test]
    fn the_path_of_a_url_is_parsed_and_never_displayed() {
        let url: SecretUrl = "https://hooks.example/services/T0/B0/secret?x=1".parse().unwrap();
        assert_eq!(
            (url.to_string().as_str(), &*url.path),
            ("https://hooks.example/...", "/services/T0/B0/secret?x=1")
        );
        assert_eq!(format!("{url:?}"), "SecretUrl(***)");
        assert_eq!(&*"http://10.0.0.1:9".parse::<SecretUrl>().unwrap().path, "/");
        for invalid in [
            "",
            "hooks.example/x",
            "ftp://a/x",
            "http://",
            "http://a/b c",
            "http://a/#b",
        ] {
            assert!(invalid.parse::<SecretUrl>().is_err(), "{invalid}");
        }
    }

    const SECRETS: [&str; 3] = ["T0K3Npath", "S1GNature", "B34rer-of-n3ws"];

    fn webhook(scheme: &str, authority: &str) -> Webhook {
        let header = format!("Bearer {}", SECRETS[2]);
        Webhook {
            url: format!("{scheme}://{authority}/hook/{}?sig={}", SECRETS[0], SECRETS[1])
                .parse()
                .unwrap(),
            headers: vec![(
                HeaderName::from_static("x-token"),
                HeaderValue::try_from(header).unwrap(),
            )],
            tls: None,
            timeout: Duration::from_secs(60),
            format: MessageFormat::PagerDuty {
                routing_key: "R0ut1ngK3y".into(),
            },
        }
    }

    async fn post(webhook: &Webhook) -> ReceiverReply {
        let tls = NodeTls::from(ClientConfigs::trusting([]).unwrap());
        webhook
            .post(
                "id-7",
                Bytes::from_static(b"{}"),
                &NameResolver::from_system_files(),
                &tls,
            )
            .await
    }

    /// Starts a server that sends `response` to one client, and returns its address and the request.
    async fn start_server(response: String) -> (String, tokio::task::JoinHandle<String>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let authority = listener.local_addr().unwrap().to_string();
        let request = tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut read = Vec::new();
            // A TLS handshake begins with this byte.
            let is_tls = |read: &[u8]| read.first() == Some(&0x16);
            while !read.ends_with(b"{}") && !is_tls(&read) && stream.read_buf(&mut read).await.unwrap() > 0 {}
            stream.write_all(response.as_bytes()).await.unwrap();
            String::from_utf8_lossy(&read).into_owned()
        });
        (authority, request)
    }

    #[tokio::test]
    async fn a_notice_is_delivered_only_if_the_response_is_a_success() {
        let (authority, request) = start_server("HTTP/1.1 204 No Content\r\n\r\n".into()).await;
        let reply = post(&webhook("http", &authority)).await;
        assert_eq!(
            (reply.is_taken, reply.status, reply.text.as_str()),
            (true, Some(204), "the service responded with 204 No Content")
        );
        let request = request.await.unwrap();
        assert!(
            request.starts_with("POST /hook/T0K3Npath?sig=S1GNature HTTP/1.1\r\n"),
            "{request}"
        );
        assert!(request.contains("x-token: Bearer B34rer-of-n3ws\r\n"), "{request}");
        assert!(request.contains("idempotency-key: id-7\r\n"), "{request}");
        let (authority, _) = start_server("HTTP/1.1 500 Oh\r\ncontent-length: 6\r\n\r\nbroken".into()).await;
        let error = post(&webhook("http", &authority)).await.into_result().unwrap_err();
        assert_eq!(error, "the service responded with 500 Internal Server Error: broken");
    }

    #[tokio::test]
    async fn headers_of_the_webhook_replace_the_usual_ones() {
        let (authority, request) = start_server("HTTP/1.1 204 No Content\r\n\r\n".into()).await;
        let headers = [
            ("host", "alerts.internal"),
            ("content-type", "application/vnd.alerts+json"),
        ];
        let headers = headers.map(|(name, value)| (HeaderName::from_static(name), HeaderValue::from_static(value)));
        let reply = post(&Webhook {
            headers: headers.to_vec(),
            ..webhook("http", &authority)
        })
        .await;
        assert!(reply.is_taken, "{reply:?}");
        let request = request.await.unwrap();
        for (name, value) in headers {
            let prefix = format!("{name}: ");
            let sent: Vec<_> = request.lines().filter_map(|line| line.strip_prefix(&prefix)).collect();
            assert_eq!(sent, [value.to_str().unwrap()], "{request}");
        }
    }

    /// The status is enough: a notice that was accepted is not sent again because the response body is incomplete.
    #[tokio::test]
    async fn an_incomplete_response_body_is_not_an_error() {
        let (authority, _) = start_server("HTTP/1.1 200 OK\r\ncontent-length: 99\r\n\r\ntaken and".into()).await;
        let reply = post(&webhook("http", &authority)).await;
        assert_eq!(
            (reply.is_taken, reply.text.as_str()),
            (true, "the service responded with 200 OK: taken")
        );
    }

    #[tokio::test]
    async fn replies_and_errors_contain_no_secret() {
        let echo = format!(
            "no {} at /hook/{}?sig={} for {} and r0ut1ngk3y",
            SECRETS[0].to_lowercase(),
            SECRETS[0],
            SECRETS[1],
            SECRETS[2]
        );
        let long = format!("{}{}", "x ".repeat(ANSWER_BYTES_MAX / 2 - 2), SECRETS[0]);
        let mut replies = Vec::new();
        for response in [
            format!("HTTP/1.1 404 Not Found\r\ncontent-length: {}\r\n\r\n{echo}", echo.len()),
            format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{long}", long.len()),
            format!(
                "HTTP/1.1 302 Found\r\nlocation: /hook/{}\r\ncontent-length: 0\r\n\r\n",
                SECRETS[0]
            ),
            format!("no HTTP, but {echo}\r\n\r\n"),
            String::new(),
        ] {
            replies.push(post(&webhook("http", &start_server(response).await.0)).await);
        }
        assert_eq!(
            replies[0].text,
            "the service responded with 404 Not Found: no *** at *** for *** and ***"
        );
        // A server without TLS, a port without a listener, and a server that does not respond in time.
        replies.push(post(&webhook("https", &start_server("no TLS".into()).await.0)).await);
        let unused = TcpListener::bind("127.0.0.1:0")
            .await
            .unwrap()
            .local_addr()
            .unwrap()
            .to_string();
        replies.push(post(&webhook("http", &unused)).await);
        let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let with_short_timeout = Webhook {
            timeout: Duration::from_millis(50),
            ..webhook("http", &silent.local_addr().unwrap().to_string())
        };
        replies.push(post(&with_short_timeout).await);
        for (index, reply) in replies.iter().enumerate() {
            assert_eq!(reply.is_taken, index == 1, "{reply:?}");
            assert!(!reply.text.is_empty(), "{index}");
        }
        for (reply, cause) in replies[5..].iter().zip([
            "the TLS connection failed: ",
            "cannot connect: Connection refused",
            "no response within 0.05 s",
        ]) {
            assert!(reply.text.starts_with(cause), "{}", reply.text);
        }
        let output = format!("{replies:?} {with_short_timeout:?}").to_lowercase();
        assert!(!output.contains("127.0.0.1"), "{output}");
        for secret in SECRETS.into_iter().chain(["R0ut1ngK3y", "T0K3"]) {
            assert!(!output.contains(&secret.to_lowercase()), "{secret}: {output}");
        }
    }

    #[tokio::test]
    async fn a_response_does_not_reveal_the_host() {
        let text = "nginx at LOCALHOST, 127.0.0.1";
        let response = format!(
            "HTTP/1.1 502 Bad Gateway\r\ncontent-length: {}\r\n\r\n{text}",
            text.len()
        );
        let (authority, _) = start_server(response).await;
        let reply = post(&webhook("http", &authority.replace("127.0.0.1", "localhost"))).await;
        assert_eq!(
            reply.text,
            "the service responded with 502 Bad Gateway: nginx at ***, ***"
        );
    }

    #[test]
    fn errors_about_urls_contain_no_password() {
        for url in [
            "https://ada:S3cret@hooks.example/x",
            "https://S3cret secret/x",
            "https://a:S3cret/x",
            "https://S3cret",
        ] {
            if let Err(error) = url.parse::<SecretUrl>() {
                assert!(!format!("{error} {error:?}").contains("S3cret"), "{error:?}");
            }
        }
        assert!("https://ada:S3cret@hooks.example/x".parse::<SecretUrl>().is_err());
    }

    #[test]
    fn the_api_path_is_added_if_it_is_missing() {
        let path = |url: &str| {
            url.parse::<SecretUrl>()
                .unwrap()
                .with_api("/api/v2/alerts")
                .path
                .to_string()
        };
        assert_eq!(path("http://am:9093"), "/api/v2/alerts");
        assert_eq!(path("http://am:9093/am/"), "/am/api/v2/alerts");
        assert_eq!(path("http://am:9093/am?x=1"), "/am/api/v2/alerts?x=1");
        assert_eq!(path("http://am:9093/api/v2/alerts?x=1"), "/api/v2/alerts?x=1");
    }
}
