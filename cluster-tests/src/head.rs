//! A strict parser for HTTP/1.1 heads and bodies (RFC 9112), which detects invalid output of a proxy.

/// The start line and header fields of a request or response, unchanged. Each character stands for one byte.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Head {
    /// The request line or status line, without its line end.
    pub start: String,
    /// Field names as sent, and values without surrounding whitespace.
    pub fields: Vec<(String, String)>,
}

/// How the length of a body is determined (RFC 9112 section 6).
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Framing {
    /// There is no body.
    Empty,
    /// The body has a `Content-Length`.
    Counted(u64),
    /// The body is chunked.
    Chunked,
    /// The body ends when the connection is closed.
    UntilClose,
}

/// Converts bytes to text, one character per byte.
pub fn text(bytes: &[u8]) -> String {
    bytes.iter().map(|&byte| char::from(byte)).collect()
}

/// Converts text made by [`text`] back to bytes.
pub fn bytes(text: &str) -> Vec<u8> {
    text.chars()
        .map(|character| u8::try_from(character).expect("a character that stands for a byte"))
        .collect()
}

/// Returns the length of the head at the start of `bytes`, including its empty line; `None` if the head is incomplete.
pub fn length(bytes: &[u8]) -> Option<usize> {
    bytes
        .windows(4)
        .position(|window| window == b"\r\n\r\n")
        .map(|at| at + 4)
}

impl Head {
    /// Parses a head that ends with an empty line.
    pub fn parse(bytes: &[u8]) -> Result<Self, String> {
        let head = bytes.strip_suffix(b"\r\n\r\n").ok_or("no empty line ends the head")?;
        let head = text(head);
        let mut lines = head.split("\r\n");
        let start = lines.next().unwrap_or_default().to_owned();
        if let Some(wrong) = head
            .replace("\r\n", "")
            .chars()
            .find(|&c| c != '\t' && (c < ' ' || c == '\x7f'))
        {
            return Err(format!("{wrong:?} within the head"));
        }
        let mut fields = Vec::new();
        for line in lines {
            let (name, value) = line.split_once(':').ok_or_else(|| format!("no colon in {line:?}"))?;
            if name.is_empty() || !name.bytes().all(is_token) {
                return Err(format!("field name {name:?}"));
            }
            fields.push((name.to_owned(), value.trim_matches([' ', '\t']).to_owned()));
        }
        Ok(Self { start, fields })
    }

    /// Returns the values of all fields with this name.
    pub fn all<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        self.fields
            .iter()
            .filter(move |(found, _)| found.eq_ignore_ascii_case(name))
            .map(|(_, value)| value.as_str())
    }

    /// Returns the value of the first field with this name.
    pub fn field(&self, name: &str) -> Option<&str> {
        self.fields
            .iter()
            .find(|(found, _)| found.eq_ignore_ascii_case(name))
            .map(|(_, value)| value.as_str())
    }

    /// Returns whether a list field contains this member, ignoring case.
    pub fn lists(&self, name: &str, member: &str) -> bool {
        self.all(name)
            .flat_map(|value| value.split(','))
            .any(|found| found.trim().eq_ignore_ascii_case(member))
    }

    /// Returns the method of a request.
    pub fn method(&self) -> &str {
        self.start.split(' ').next().unwrap_or_default()
    }

    /// Returns the target of a request.
    pub fn target(&self) -> &str {
        self.start.split(' ').nth(1).unwrap_or_default()
    }

    /// Returns the status code of a response.
    pub fn status(&self) -> Result<u16, String> {
        let mut words = self.start.splitn(3, ' ');
        let version = words.next().unwrap_or_default();
        let status = words.next().unwrap_or_default();
        if !matches!(version, "HTTP/1.1" | "HTTP/1.0") || status.len() != 3 {
            return Err(format!("status line {:?}", self.start));
        }
        status.parse().map_err(|_| format!("status line {:?}", self.start))
    }

    /// Returns whether the connection stays open after this message (RFC 9112 section 9.3).
    pub fn keeps_alive(&self) -> bool {
        if self.start.contains("HTTP/1.0") {
            self.lists("connection", "keep-alive")
        } else {
            !self.lists("connection", "close")
        }
    }

    /// Returns how the length of this request's body is determined.
    pub fn request_framing(&self) -> Result<Framing, String> {
        Ok(self.declared_framing()?.unwrap_or(Framing::Empty))
    }

    /// Returns how the length of this response's body is determined, for a request with this method.
    pub fn response_framing(&self, method: &str) -> Result<Framing, String> {
        let status = self.status()?;
        if method == "HEAD" || status < 200 || status == 204 || status == 304 {
            return Ok(Framing::Empty);
        }
        Ok(self.declared_framing()?.unwrap_or(Framing::UntilClose))
    }

    fn declared_framing(&self) -> Result<Option<Framing>, String> {
        let mut codings = self.all("transfer-encoding");
        let mut lengths = self.all("content-length");
        match (codings.next(), lengths.next()) {
            (Some(_), Some(_)) => Err("both Transfer-Encoding and Content-Length".into()),
            (Some(coding), None) if coding.eq_ignore_ascii_case("chunked") && codings.next().is_none() => {
                Ok(Some(Framing::Chunked))
            }
            (Some(coding), None) => Err(format!("Transfer-Encoding: {coding}")),
            (None, Some(length)) => {
                let digits = !length.is_empty() && length.bytes().all(|byte| byte.is_ascii_digit());
                match length.parse() {
                    Ok(length) if digits && lengths.next().is_none() => Ok(Some(Framing::Counted(length))),
                    _ => Err(format!("Content-Length: {length}")),
                }
            }
            (None, None) => Ok(None),
        }
    }
}

/// An incremental parser for a body.
#[derive(Debug)]
pub struct Body {
    at: BodyState,
    /// The incomplete line of a chunk size or trailer.
    line: Vec<u8>,
    /// The trailer lines, unchanged.
    pub trailers: Vec<String>,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum BodyState {
    Counted(u64),
    Size,
    Chunk(u64),
    ChunkEnd,
    Trailer,
    UntilClose,
    Done,
}

/// Greatest length of a chunk size line or trailer line.
const LINE_BYTES_MAX: usize = 8 * 1024;

impl Body {
    /// Creates a parser for a body with this framing.
    pub fn new(framing: Framing) -> Self {
        let at = match framing {
            Framing::Empty | Framing::Counted(0) => BodyState::Done,
            Framing::Counted(length) => BodyState::Counted(length),
            Framing::Chunked => BodyState::Size,
            Framing::UntilClose => BodyState::UntilClose,
        };
        Self {
            at,
            line: Vec::new(),
            trailers: Vec::new(),
        }
    }

    /// Returns whether the body is complete; always false if it ends when the connection is closed.
    pub fn is_done(&self) -> bool {
        self.at == BodyState::Done
    }

    /// Returns whether the connection may be closed now without cutting the body.
    pub fn may_end(&self) -> bool {
        matches!(self.at, BodyState::Done | BodyState::UntilClose)
    }

    /// Parses `input` up to the end of the body, passes the content to `sink`, and returns the number of bytes
    /// consumed.
    pub fn feed(&mut self, input: &[u8], sink: &mut dyn FnMut(&[u8])) -> Result<usize, String> {
        let mut taken = 0;
        while taken < input.len() && self.at != BodyState::Done {
            let rest = &input[taken..];
            taken += match self.at {
                BodyState::UntilClose => {
                    sink(rest);
                    rest.len()
                }
                BodyState::Counted(left) | BodyState::Chunk(left) => {
                    let part = usize::try_from(left).unwrap_or(usize::MAX).min(rest.len());
                    sink(&rest[..part]);
                    let left = left - part as u64;
                    self.at = match (self.at, left) {
                        (BodyState::Counted(_), 0) => BodyState::Done,
                        (BodyState::Counted(_), _) => BodyState::Counted(left),
                        (_, 0) => BodyState::ChunkEnd,
                        (_, _) => BodyState::Chunk(left),
                    };
                    part
                }
                BodyState::Size | BodyState::ChunkEnd | BodyState::Trailer | BodyState::Done => self.feed_line(rest)?,
            };
        }
        Ok(taken)
    }

    fn feed_line(&mut self, rest: &[u8]) -> Result<usize, String> {
        let part = rest
            .iter()
            .position(|&byte| byte == b'\n')
            .map_or(rest.len(), |at| at + 1);
        self.line.extend_from_slice(&rest[..part]);
        if self.line.len() > LINE_BYTES_MAX {
            return Err("a line is too long within a chunked body".into());
        }
        if self.line.last() == Some(&b'\n') {
            let line = std::mem::take(&mut self.line);
            let line = line.strip_suffix(b"\r\n").ok_or("a bare LF within a chunked body")?;
            self.at = self.after_line(&text(line))?;
        }
        Ok(part)
    }

    fn after_line(&mut self, line: &str) -> Result<BodyState, String> {
        match self.at {
            BodyState::Size => {
                let size = line.split(';').next().unwrap_or_default();
                let hex = !size.is_empty() && size.bytes().all(|byte| byte.is_ascii_hexdigit());
                match u64::from_str_radix(size, 16) {
                    Ok(0) if hex => Ok(BodyState::Trailer),
                    Ok(size) if hex => Ok(BodyState::Chunk(size)),
                    _ => Err(format!("chunk size {line:?}")),
                }
            }
            BodyState::ChunkEnd if line.is_empty() => Ok(BodyState::Size),
            BodyState::ChunkEnd => Err(format!("{line:?} behind a chunk")),
            _ if line.is_empty() => Ok(BodyState::Done),
            _ => {
                self.trailers.push(line.to_owned());
                Ok(BodyState::Trailer)
            }
        }
    }
}

fn is_token(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&byte)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_chunked_body_is_parsed_in_pieces_of_any_size() {
        let wire = b"5;ext=1\r\nhello\r\n1\r\n!\r\n0\r\nA: b\r\n\r\nNEXT";
        for step in 1..wire.len() {
            let mut body = Body::new(Framing::Chunked);
            let mut got = Vec::new();
            let mut taken = 0;
            for part in wire.chunks(step) {
                taken += body.feed(part, &mut |bytes| got.extend_from_slice(bytes)).unwrap();
            }
            assert!(body.is_done());
            assert_eq!(
                (got.as_slice(), taken),
                (&b"hello!"[..], wire.len() - 4),
                "in steps of {step}"
            );
            assert_eq!(body.trailers, ["A: b"]);
        }
        for wrong in ["g\r\n", "\r\n", "5\nhello", "1\r\nab\r\n", "0x5\r\n"] {
            assert!(
                Body::new(Framing::Chunked).feed(wrong.as_bytes(), &mut |_| ()).is_err(),
                "{wrong:?}"
            );
        }
    }

    #[test]
    fn ambiguous_framing_is_an_error() {
        for wrong in [
            "Content-Length: 5\r\nContent-Length: 5",
            "Content-Length: +5",
            "Content-Length: 5\r\nTransfer-Encoding: chunked",
            "Transfer-Encoding: gzip, chunked",
        ] {
            let head = Head::parse(format!("HTTP/1.1 200 OK\r\n{wrong}\r\n\r\n").as_bytes()).unwrap();
            assert!(head.response_framing("GET").is_err(), "{wrong}");
        }
    }
}
