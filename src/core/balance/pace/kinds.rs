//! Kinds of requests, and the time that each usually takes. Without them, a node that got a few costly requests would
//! look slow.

use rustc_hash::FxHashMap;

use crate::balance::hash::hash_bytes;
use crate::model::RequestKind;

/// Maximum number of kinds that a pool remembers, whatever paths clients send.
const KINDS_MAX: usize = 256;
/// Number of segments of a path that tell kinds apart, as in `/api/v1/orders`.
const SEGMENTS_MAX: usize = 3;
/// Longest segment with a digit that is a word such as `v1` or `oauth2`, and no id.
const WORD_BYTES_MAX: usize = 6;
/// Number of responses from which on the usual time of a kind is known.
const KNOWN_AFTER: u32 = 8;
/// Number of responses over which the usual time is averaged. It must change far more slowly than the speed of a node.
const MEMORY: u32 = 500;
/// The variance of the logarithm of response times that is assumed at first, and the number of responses that it counts
/// for.
const FIRST_VARIANCE: f32 = 0.4;
const FIRST_WEIGHT: u32 = 3;
/// Minimum variance. Below it, the jitter of networks and schedulers would count as evidence.
const VARIANCE_MIN: f32 = 0.05;

impl RequestKind {
    /// Returns the kind of a request for `target`, which may have a query.
    pub fn of(method: &[u8], target: &[u8]) -> Self {
        let path = &target[..memchr::memchr(b'?', target).unwrap_or(target.len())];
        let mut segments = path.split(|byte| *byte == b'/').skip(1).take(SEGMENTS_MAX);
        let extend = |hash: u64, segment: &[u8]| {
            let word = if is_id(segment) { 1 } else { hash_bytes(segment) };
            hash.wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ word
        };

        let family = extend(hash_bytes(method), segments.next().unwrap_or_default());
        Self {
            family: shorten(family),
            exact: shorten(segments.fold(family, extend)),
        }
    }

    /// Returns the kind as a number that is never 0.
    pub(super) fn exact_key(self) -> u32 {
        1 << 16 | u32::from(self.exact)
    }

    pub(super) fn family_key(self) -> u32 {
        2 << 16 | u32::from(self.family)
    }
}

fn is_id(segment: &[u8]) -> bool {
    let starts_as_number = segment.first().is_some_and(u8::is_ascii_digit);
    starts_as_number || segment.len() > WORD_BYTES_MAX && segment.iter().any(u8::is_ascii_digit)
}

fn shorten(hash: u64) -> u16 {
    let [first, second, ..] = hash.wrapping_mul(0x9e37_79b9_7f4a_7c15).to_be_bytes();
    u16::from_be_bytes([first, second])
}

/// The response times of one kind of requests, as logarithms of seconds.
#[derive(Clone, Copy, Debug)]
pub(super) struct UsualTime {
    pub(super) mean: f32,
    variance: f32,
    /// Share of these requests that their node has passed over for later ones.
    pub(super) overtaken: f32,
    pub(super) count: u32,
    /// Number of responses since the table last made room.
    recent: u32,
}

impl Default for UsualTime {
    fn default() -> Self {
        Self {
            mean: 0.0,
            variance: FIRST_VARIANCE,
            overtaken: 0.0,
            count: 0,
            recent: 0,
        }
    }
}

impl UsualTime {
    pub(super) fn is_known(&self) -> bool {
        self.count >= KNOWN_AFTER
    }

    /// Returns the standard deviation of the times that neither the speed nor the load of a node explains.
    pub(super) fn spread(&self) -> f32 {
        self.variance.max(VARIANCE_MIN).sqrt()
    }

    fn add(&mut self, lesson: KindLesson) {
        if self.count > 0 {
            let error = lesson.error.unwrap_or(lesson.log_time - self.mean);
            // A node that has changed must not widen the spread by which the change is noticed.
            let squared = (error * error).min(9.0 * self.variance.max(VARIANCE_MIN));
            self.variance += (squared - self.variance) / (self.count + FIRST_WEIGHT).min(MEMORY) as f32;
        }
        self.count = self.count.saturating_add(1);
        self.recent = self.recent.saturating_add(1);
        self.mean += (lesson.log_time - self.mean) / self.count.min(MEMORY) as f32;
        self.overtaken += (f32::from(lesson.was_overtaken) - self.overtaken) / self.count.min(MEMORY) as f32;
    }
}

/// The part of a response that says something about its kind.
#[derive(Clone, Copy, Debug)]
pub(super) struct KindLesson {
    /// Logarithm of its time without the wait at the node.
    pub(super) log_time: f32,
    /// Difference from the expected logarithm, if there was an expectation.
    pub(super) error: Option<f32>,
    pub(super) was_overtaken: bool,
}

/// The usual times of the frequent kinds of requests to one pool.
#[derive(Debug, Default)]
pub(super) struct KindTable {
    times: FxHashMap<u32, UsualTime>,
    /// Number of all responses.
    count: u32,
    shift: f32,
}

/// Key of the requests whose family is too rare to have a usual time.
const RARE: u32 = 0;

impl KindTable {
    /// Returns the usual time of the narrowest group of requests that has one and includes this kind.
    pub(super) fn usual_time(&self, kind: RequestKind) -> Option<UsualTime> {
        let groups = [kind.exact_key(), kind.family_key(), RARE];
        let mut times = groups.iter().filter_map(|key| self.times.get(key));
        times.find(|time| time.is_known()).copied()
    }

    /// Returns the times of this very kind, however few they are.
    pub(super) fn own_time(&self, kind: RequestKind) -> Option<&UsualTime> {
        self.times.get(&kind.exact_key())
    }

    /// Returns by how much the logarithms of the usual times have moved since they were known, for an average request.
    pub(super) fn shift(&self) -> f32 {
        self.shift
    }

    /// Adds a response to its kind, and to the wider groups for as long as they stand in for it. Returns the time of the
    /// kind itself.
    pub(super) fn add(&mut self, kind: RequestKind, lesson: KindLesson) -> UsualTime {
        self.make_room();
        self.count = self.count.saturating_add(1);
        let exact = *self.add_to_group(kind.exact_key(), lesson);
        if exact.count <= KNOWN_AFTER && self.add_to_group(kind.family_key(), lesson).count <= KNOWN_AFTER {
            self.add_to_group(RARE, lesson);
        }
        exact
    }

    fn add_to_group(&mut self, key: u32, lesson: KindLesson) -> &UsualTime {
        let time = self.times.entry(key).or_default();
        let before = *time;
        time.add(lesson);
        if before.is_known() {
            self.shift += (time.mean - before.mean) * time.count as f32 / self.count as f32;
        }
        time
    }

    /// Forgets the rarest kinds if another three might not fit.
    fn make_room(&mut self) {
        while self.times.len() + 3 > KINDS_MAX {
            self.times.retain(|_, time| {
                time.recent /= 2;
                time.recent > 0
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn get(target: &str) -> RequestKind {
        RequestKind::of(b"GET", target.as_bytes())
    }

    fn lesson(log_time: f32) -> KindLesson {
        KindLesson {
            log_time,
            error: None,
            was_overtaken: false,
        }
    }

    #[test]
    fn ids_and_queries_make_no_other_kind() {
        assert_eq!(get("/orders/17"), get("/orders/4711?page=2"));
        assert_eq!(get("/orders/17"), get("/orders/f81d4fae-7dec-11d0"));
        assert_eq!(get("/a/b/c/d"), get("/a/b/c/e"));
        assert_ne!(get("/api/v1/orders"), get("/api/v1/reports"));
        assert_ne!(get("/api/v1/orders"), get("/api/v2/orders"));
        assert_ne!(get("/orders"), get("/orders/17"));
        assert_ne!(get("/orders"), RequestKind::of(b"POST", b"/orders"));
        assert_eq!(get("*"), get(""));
    }

    #[test]
    fn endless_paths_share_the_time_of_their_family_and_displace_no_frequent_kind() {
        let mut table = KindTable::default();
        for number in 0..20_000_u32 {
            let word: String = number.to_string().bytes().map(|digit| char::from(digit + 49)).collect();
            table.add(get(&format!("/blog/{word}")), lesson(-3.0));
            table.add(get(&format!("/{word}")), lesson(-5.0));
            if number % 10 == 0 {
                table.add(get("/report"), lesson(1.0));
            }
            assert!(table.times.len() <= KINDS_MAX);
        }

        let mean = |target| table.usual_time(get(target)).unwrap().mean;
        assert!((mean("/report") - 1.0).abs() < 0.1);
        assert!((mean("/blog/unseen") + 3.0).abs() < 0.1);
        assert!((mean("/unseen") + 5.0).abs() < 0.1);
    }
}
