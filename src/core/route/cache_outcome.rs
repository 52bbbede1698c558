//! The results of requests at the cache, and the counters of a route for them.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

macro_rules! outcomes {
    ($($variant:ident = $name:literal, $parameters:literal, $doc:literal;)*) => {
        /// The result of a request at the cache.
        #[derive(Clone, Copy, Debug, Eq, PartialEq)]
        pub enum CacheOutcome {
            $(#[doc = $doc] $variant,)*
        }

        impl CacheOutcome {
            /// All outcomes.
            pub const ALL: &[Self] = &[$(Self::$variant),*];

            /// Returns the word for the outcome in logs, metrics and the API.
            pub fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => $name,)*
                }
            }

            /// Returns the value of `Cache-Status` (RFC 9211).
            pub fn cache_status(self) -> &'static str {
                match self {
                    $(Self::$variant => concat!("evenkeel; ", $parameters, "; detail=", $name),)*
                }
            }

            /// Explains the outcome for users.
            pub fn describe(self) -> &'static str {
                match self {
                    $(Self::$variant => $doc,)*
                }
            }
        }
    };
}

outcomes! {
    Hit = "hit", "hit", "The stored response was fresh.";
    Collapsed = "collapsed", "fwd=miss; collapsed", "The request shared the fetch of another request.";
    Revalidated = "revalidated", "fwd=stale; fwd-status=304", "The node confirmed the stored response.";
    Updating = "updating", "hit", "The stored response was stale, and is fetched in the background.";
    Stale = "stale", "hit", "The stored response was stale, and no node could answer.";
    Miss = "miss", "fwd=miss; stored", "The response was not in the cache yet.";
    Expired = "expired", "fwd=stale; stored", "The stored response was stale, and the node sent a new one.";
    Method = "method", "fwd=method", "Only GET stores a response.";
    Range = "range", "fwd=miss", "The request was for a part of a response that is not stored.";
    Request = "request", "fwd=request", "The request needed a node, or got a status that is only about itself.";
    Personal = "personal", "fwd=miss", "The request was personal, and the response lacked public or s-maxage.";
    Private = "private", "fwd=miss", "The response had Cache-Control: private.";
    NoStore = "no-store", "fwd=miss", "The response had Cache-Control: no-store, or a status that forbids storing it.";
    SetCookie = "set-cookie", "fwd=miss", "The response set a cookie.";
    VaryAll = "vary", "fwd=miss", "The response had Vary: *, or too many names in Vary.";
    NoLifetime = "no-lifetime", "fwd=miss", "The response had no lifetime, and no default applied.";
    TooLarge = "too-large", "fwd=miss", "The response was larger than a 32nd of peer.cache_memory.";
    Stream = "stream", "fwd=miss", "The response was a live stream, had trailers, or did not mark its end.";
    Fallback = "fallback", "fwd=miss", "The response came from the fallback pool.";
    Purged = "purged", "fwd=miss", "A purge came while the response was fetched.";
    Memory = "memory", "fwd=miss", "Running fetches and slow clients used all free memory of the cache.";
    Error = "error", "fwd=miss", "No node answered, or the response was a server error or got an error page.";
    Stopping = "stopping", "fwd=bypass", "The process was ending, and could miss purges.";
}

impl CacheOutcome {
    /// Returns true if no node had to send the body for this request.
    pub fn is_hit(self) -> bool {
        matches!(
            self,
            Self::Hit | Self::Collapsed | Self::Revalidated | Self::Updating | Self::Stale
        )
    }
}

/// Counters of the requests for which a route has switched the cache on.
#[derive(Debug, Default)]
pub struct CacheCounts {
    requests: [AtomicU64; CacheOutcome::ALL.len()],
    /// Bytes of the bodies that clients got with hits.
    pub saved_bytes: AtomicU64,
}

impl CacheCounts {
    /// Counts one request.
    pub fn count(&self, outcome: CacheOutcome) {
        self.requests[outcome as usize].fetch_add(1, Relaxed);
    }

    /// Returns each outcome that has occurred, with its number of requests.
    pub fn requests(&self) -> impl Iterator<Item = (CacheOutcome, u64)> {
        let counts = self.requests.iter().map(|count| count.load(Relaxed));
        let all = CacheOutcome::ALL.iter().copied().zip(counts);
        all.filter(|(_, count)| *count > 0)
    }
}
