//! The workloads: what the clients request and how, and what the proxies do with it.

use crate::many_sites;

/// The task of the proxy.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Job {
    /// Forwards requests to nodes over HTTP/1.1.
    Forward,
    /// The same, with an access log in the format `combined`. Clients send the header fields of a browser.
    Site,
    /// The same as `Forward`, and compresses the responses with gzip at level 4.
    Gzip,
    /// The same as `Forward`, with a rate limit that counts each request. Only for Evenkeel.
    Limit,
    /// Serves one response of a node from its cache.
    Cache,
    /// The same as `Forward`, through a second proxy, with encryption between the two.
    Pair,
    /// Forwards requests to nodes over HTTP/2.
    Http2Nodes,
    /// Forwards unary gRPC calls.
    Grpc,
    /// Relays TCP connections.
    Relay,
    /// Serves static files.
    Files,
    /// Serves many static files, which clients request at random.
    ManyFiles(FileSetup),
    /// The same as `Forward`, for many sites with their own pools and certificates, which clients request at random.
    ManySites,
    /// The same as `Forward`, for large bodies from far away. The rivals get windows of 8 MiB for HTTP/2.
    Distant,
}

/// The surroundings in which a proxy opens static files.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum FileSetup {
    /// The file system of the temporary folder.
    Plain,
    /// The same, and clients accept compressed files, so that the proxies look for copies. There are none.
    Copies,
    /// The same as `Plain`, and Evenkeel cannot use openat2(2), as in the service of its package.
    Sandbox,
    /// overlayfs, as in the image of a container.
    Overlay,
}

/// A group for the key exchange of TLS.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum TlsGroup {
    X25519,
    P384,
    X25519MlKem768,
}

impl TlsGroup {
    /// Returns the name that OpenSSL has for the group.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::X25519 => "X25519",
            Self::P384 => "P-384",
            Self::X25519MlKem768 => "X25519MLKEM768",
        }
    }
}

/// The protocol between clients and proxy.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Protocol {
    Http,
    Https,
    /// HTTP/2 over TLS, with eight streams on each connection.
    Http2,
}

/// The way in which clients send their requests.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Clients {
    /// Each keeps its connection, and sends a request as soon as it has the last response.
    Usual,
    /// The same, with this number of clients instead of `--connections`.
    Exactly(u32),
    /// Each request has a new connection. With TLS, it resumes the session of an earlier one.
    Reconnecting,
    /// Each request has a new connection, with a full TLS handshake.
    Strangers,
    /// They send requests on a schedule, at half of the greatest throughput that any of the proxies has.
    Paced,
}

/// A workload.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct Work {
    /// The name on the command line.
    pub(crate) name: &'static str,
    pub(crate) title: &'static str,
    pub(crate) job: Job,
    pub(crate) protocol: Protocol,
    pub(crate) path: &'static str,
    pub(crate) clients: Clients,
    /// The only group that clients offer for the key exchange; `None`: they offer [`USUAL_GROUPS`].
    pub(crate) group: Option<TlsGroup>,
    /// The number of workers of each proxy. With more than one, no process is bound to a core.
    pub(crate) workers: u32,
    /// The highest ratio to the best rival that Evenkeel is to have, in percent.
    pub(crate) target_percent: Option<u32>,
}

/// The groups that OpenSSL 3.0 offers for the key exchange, unless the settings of a machine reorder them.
pub(crate) const USUAL_GROUPS: &str = "X25519:P-256:X448:P-521:P-384";
/// The path to which clients post 64 KiB.
pub(crate) const UPLOAD_PATH: &str = "/upload";

/// Small responses over kept HTTP/1.1 connections. The other workloads are described by their differences.
pub(crate) const HTTP: Work = Work {
    name: "http",
    title: "128 bytes, HTTP/1.1",
    job: Job::Forward,
    protocol: Protocol::Http,
    path: "/small",
    clients: Clients::Usual,
    group: None,
    workers: 1,
    target_percent: Some(100),
};
const HTTPS: Work = Work {
    name: "https",
    title: "128 bytes, HTTPS",
    protocol: Protocol::Https,
    ..HTTP
};
const HTTP2: Work = Work {
    name: "http2",
    title: "128 bytes, HTTP/2",
    protocol: Protocol::Http2,
    ..HTTP
};
const TCP: Work = Work {
    name: "tcp",
    title: "128 bytes, TCP relay",
    job: Job::Relay,
    ..HTTP
};
const RESUME: Work = Work {
    name: "resume",
    title: "resumed TLS session, default groups",
    clients: Clients::Reconnecting,
    ..HTTPS
};
const HANDSHAKE: Work = Work {
    name: "handshake",
    title: "full TLS handshake, default groups",
    clients: Clients::Strangers,
    ..HTTPS
};
const MANY_FILES: Work = Work {
    name: "files",
    title: "20,000 files of 10 KiB at random",
    job: Job::ManyFiles(FileSetup::Plain),
    ..HTTP
};
const HIT: Work = Work {
    name: "hit",
    title: "128 bytes from the cache",
    job: Job::Cache,
    path: "/cached/small",
    ..HTTP
};
const PAIR: Work = Work { job: Job::Pair, ..HTTP };

/// The proxies of `--distance`.
pub(crate) const DISTANT: Work = Work {
    job: Job::Distant,
    ..HTTP2
};

/// The workloads of a run that names none, in the order of the report.
pub(crate) const USUAL: [Work; 40] = [
    Work {
        name: "site",
        title: "page of a site, HTTPS",
        job: Job::Site,
        path: "/page",
        ..HTTPS
    }
    .target(80),
    Work {
        name: "site-http2",
        title: "page of a site, HTTP/2",
        job: Job::Site,
        path: "/page",
        ..HTTP2
    }
    .target(80),
    Work {
        name: "file",
        title: "static file of 10 KiB, HTTP/1.1",
        job: Job::Files,
        path: "/10k",
        ..HTTP
    }
    .target(110),
    Work {
        name: "file-http2",
        title: "static file of 200 KiB, HTTP/2",
        job: Job::Files,
        path: "/200k",
        ..HTTP2
    }
    .target(110),
    MANY_FILES.target(110),
    Work {
        name: "files-copies",
        title: "20,000 files, with a search for compressed copies",
        job: Job::ManyFiles(FileSetup::Copies),
        ..MANY_FILES
    }
    .without_target(),
    Work {
        name: "files-sandbox",
        title: "20,000 files, without `openat2`",
        job: Job::ManyFiles(FileSetup::Sandbox),
        ..MANY_FILES
    }
    .without_target(),
    Work {
        name: "files-overlay",
        title: "20,000 files, on overlayfs",
        job: Job::ManyFiles(FileSetup::Overlay),
        ..MANY_FILES
    }
    .without_target(),
    Work {
        name: "gzip",
        title: "50 KiB of HTML, gzip at level 4",
        job: Job::Gzip,
        path: "/text.html",
        ..HTTP
    }
    .target(86),
    HIT,
    Work {
        name: "hit-page",
        title: "page of 16 KiB from the cache",
        path: "/cached/page",
        ..HIT
    },
    HTTP.target(95),
    HTTPS,
    HTTP2.target(90),
    TCP,
    Work {
        name: "one-client",
        title: "128 bytes, one client",
        clients: Clients::Exactly(1),
        ..HTTP
    },
    Work {
        name: "crowd",
        title: "128 bytes, 5,000 clients",
        clients: Clients::Exactly(5_000),
        ..HTTP
    },
    Work {
        name: "half-load",
        title: "128 bytes, half of the greatest load",
        clients: Clients::Paced,
        ..HTTP
    }
    .without_target(),
    Work {
        name: "two-workers",
        title: "128 bytes, two workers",
        workers: 2,
        ..HTTP
    }
    .without_target(),
    Work {
        name: "connect",
        title: "new connection, HTTP/1.1",
        clients: Clients::Reconnecting,
        ..HTTP
    },
    RESUME.without_target(),
    HANDSHAKE.without_target(),
    Work {
        name: "resume-x25519",
        title: "resumed, all with X25519",
        group: Some(TlsGroup::X25519),
        ..RESUME
    },
    Work {
        name: "full-x25519",
        title: "full handshake, all with X25519",
        group: Some(TlsGroup::X25519),
        ..HANDSHAKE
    },
    Work {
        name: "resume-mlkem",
        title: "resumed, all with X25519MLKEM768",
        group: Some(TlsGroup::X25519MlKem768),
        ..RESUME
    },
    Work {
        name: "full-mlkem",
        title: "full handshake, all with X25519MLKEM768",
        group: Some(TlsGroup::X25519MlKem768),
        ..HANDSHAKE
    },
    Work {
        name: "resume-p384",
        title: "resumed, all with P-384",
        group: Some(TlsGroup::P384),
        ..RESUME
    }
    .without_target(),
    Work {
        name: "full-p384",
        title: "full handshake, all with P-384",
        group: Some(TlsGroup::P384),
        ..HANDSHAKE
    }
    .without_target(),
    Work {
        name: "sites",
        title: "128 bytes, 1,000 sites at random",
        job: Job::ManySites,
        ..HTTP
    },
    Work {
        name: "sites-tls",
        title: "full handshake with X25519, 1,000 sites at random",
        job: Job::ManySites,
        group: Some(TlsGroup::X25519),
        ..HANDSHAKE
    },
    Work {
        name: "tcp-connect",
        title: "new connection, TCP relay",
        clients: Clients::Reconnecting,
        ..TCP
    },
    Work {
        name: "http-1m",
        title: "1 MiB, HTTP/1.1",
        path: "/1m",
        ..HTTP
    }
    .target(90),
    Work {
        name: "https-1m",
        title: "1 MiB, HTTPS",
        path: "/1m",
        ..HTTPS
    },
    Work {
        name: "http2-1m",
        title: "1 MiB, HTTP/2",
        path: "/1m",
        ..HTTP2
    },
    Work {
        name: "tcp-1m",
        title: "1 MiB, TCP relay",
        path: "/1m",
        ..TCP
    }
    .target(58),
    Work {
        name: "post",
        title: "POST of 64 KiB, HTTP/1.1",
        path: UPLOAD_PATH,
        ..HTTP
    }
    .target(95),
    Work {
        name: "post-http2",
        title: "POST of 64 KiB, HTTP/2",
        path: UPLOAD_PATH,
        ..HTTP2
    }
    .target(95),
    Work {
        name: "http2-nodes",
        title: "128 bytes, HTTP/2 on both sides",
        job: Job::Http2Nodes,
        ..HTTP2
    }
    .target(81),
    Work {
        name: "grpc",
        title: "gRPC, 128 bytes each way",
        job: Job::Grpc,
        path: "/call.grpc",
        ..HTTP2
    }
    .target(47),
    Work {
        name: "pair",
        title: "128 bytes, two proxies in a row",
        ..PAIR
    }
    .target(150),
];

/// The workloads that are measured only if they are named.
const FURTHER: [Work; 2] = [
    // With more clients, no download would end within a short round.
    Work {
        name: "pair-1m",
        title: "1 MiB, two proxies in a row",
        path: "/1m",
        clients: Clients::Exactly(4),
        ..PAIR
    }
    .without_target(),
    Work {
        name: "limit",
        title: "128 bytes, with a rate limit",
        job: Job::Limit,
        ..HTTP
    }
    .without_target(),
];

impl Work {
    const fn target(self, percent: u32) -> Self {
        Self {
            target_percent: Some(percent),
            ..self
        }
    }

    const fn without_target(self) -> Self {
        Self {
            target_percent: None,
            ..self
        }
    }

    /// Returns the workload with this name.
    pub(crate) fn parse(name: &str) -> Result<Self, String> {
        USUAL
            .into_iter()
            .chain(FURTHER)
            .find(|work| work.name == name)
            .ok_or_else(|| format!("use one of these:\n{}", list()))
    }

    /// Returns a host name that the proxies serve.
    pub(crate) fn host(self) -> String {
        let last_site = many_sites::hosts().last();
        match last_site {
            Some(host) if self.job == Job::ManySites => host,
            _ => "bench.test".to_owned(),
        }
    }

    /// Returns the header field with which the clients of many files accept compressed copies, if they do.
    pub(crate) fn accepted_encodings(self) -> Option<&'static str> {
        (self.job == Job::ManyFiles(FileSetup::Copies)).then_some("Accept-Encoding: gzip, deflate, br, zstd")
    }

    /// Returns whether clients use TLS.
    pub(crate) fn is_over_tls(self) -> bool {
        self.protocol != Protocol::Http
    }

    /// Returns this core if the processes are bound to cores.
    pub(crate) fn bound_to(self, core: usize) -> Option<usize> {
        (self.workers == 1).then_some(core)
    }
}

/// Returns the names and titles of all workloads, one on each line.
pub(crate) fn list() -> String {
    USUAL
        .iter()
        .chain(&FURTHER)
        .map(|work| format!("  {:<14} {}", work.name, work.title))
        .collect::<Vec<_>>()
        .join("\n")
}
