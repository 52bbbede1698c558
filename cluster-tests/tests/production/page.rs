//! Bodies that say whose they are, so that a client notices each foreign, missing or misplaced byte.

/// The path of a page that is only for the person who asks.
pub(super) const PERSONAL_PATH: &str = "/me";
pub(super) const DOWNLOAD_PATH: &str = "/download";
/// The person of a page that everybody may get.
pub(super) const EVERYBODY: &str = "everybody";

/// The lengths of `/page/0`, `/page/1` and so on.
pub(super) const PAGE_BYTES: [usize; 6] = [200, 1_000, 3_000, 16_000, 70_000, 300_000];
const DOWNLOAD_BYTES: usize = 4 << 20;
const LINE_BYTES: usize = 4_096;

#[derive(Clone, Copy, Debug)]
pub(super) struct Page<'p> {
    pub(super) site: &'p str,
    pub(super) target: &'p str,
    pub(super) person: &'p str,
}

impl Page<'_> {
    /// Returns the body in this version. Each of its lines has all these values, and its own position.
    pub(super) fn body(&self, version: u64) -> Vec<u8> {
        let Self { site, target, person } = self;
        let length = self.length();

        let mut body = Vec::with_capacity(length);
        while body.len() < length {
            let line_end = length.min(body.len() + LINE_BYTES);
            body.extend_from_slice(format!("{version} {site} {target} {person} {} ", body.len()).as_bytes());
            body.extend_from_slice(&[b'.'; LINE_BYTES]);
            body.truncate(line_end - 1);
            body.push(b'\n');
        }
        body
    }

    /// Returns the version of a body of this page, or says what else it is.
    pub(super) fn version_of(&self, body: &[u8]) -> Result<u64, String> {
        let beginning = String::from_utf8_lossy(&body[..body.len().min(120)]);
        let version = beginning.split(' ').next().and_then(|word| word.parse().ok());
        match version {
            Some(version) if self.body(version) == body => Ok(version),
            _ => Err(format!(
                "{self:?} has {} bytes that begin with {beginning:?}",
                body.len()
            )),
        }
    }

    fn length(&self) -> usize {
        if self.target == DOWNLOAD_PATH {
            return DOWNLOAD_BYTES;
        }

        let path = self.target.split('?').next().unwrap_or_default();
        let number = path.rsplit('/').next().and_then(|word| word.parse::<usize>().ok());
        PAGE_BYTES[number.unwrap_or(0) % PAGE_BYTES.len()]
    }
}

/// Returns the person of a personal page.
pub(super) fn person(cookie: Option<&str>, user: Option<&str>) -> String {
    format!("{}/{}", cookie.unwrap_or("no-cookie"), user.unwrap_or("no-user"))
}

#[test]
fn a_body_passes_only_as_its_own_page() {
    let page = Page {
        site: "a.test",
        target: "/page/3",
        person: "ada",
    };
    let body = page.body(7);
    assert_eq!((body.len(), page.version_of(&body)), (16_000, Ok(7)));

    let mut reordered = body.clone();
    reordered[LINE_BYTES..3 * LINE_BYTES].rotate_left(LINE_BYTES);
    let foreign = Page { person: "bob", ..page }.body(7);
    for wrong in [&reordered, &foreign, &body[..LINE_BYTES]] {
        assert!(page.version_of(wrong).is_err());
    }
}
