"""The requests of the training.

The compiler makes code that never runs here small instead of fast, so each kind of traffic needs a line. Clients, nodes,
sizes and header fields differ from those of the benchmark, which would otherwise measure its own training.
"""

from dataclasses import dataclass

FILES = 3000
USER, PASSWORD = "trainee", "only for the training"


@dataclass(frozen=True)
class Traffic:
    """Similar requests. `{}` in the URL is the number of each, and PORT in an option the port of the listener."""

    listener: str
    url: str
    count: int
    options: tuple[str, ...] = ()
    status: int = 200
    clients: int = 24


def fields(*lines: str) -> tuple[str, ...]:
    return tuple(f"-H{line}" for line in lines)


def post(file: str) -> tuple[str, ...]:
    return ("--data-binary", f"@{file}", "-HExpect:")


HTTP2 = ("--http2",)
CLOSE = fields("Connection: close")
GRPC = HTTP2 + post("form") + fields("Content-Type: application/grpc", "TE: trailers")
BROWSER = fields(
    "User-Agent: Mozilla/5.0 (Macintosh; Intel Mac OS X 14.7; rv:140.0) Gecko/20100101 Firefox/140.0",
    "Accept: text/html,*/*;q=0.5",
    "Accept-Language: fr-CH,fr;q=0.7",
    "Cookie: basket=81d2; theme=dark; consent=2026-05-05T09:30:00Z",
    "Referer: https://shop.test/html/900/start",
    "Priority: u=0, i",
)
COMPRESSED = fields("Accept-Encoding: br, gzip, zstd")

# The sizes of the files that clients send, by their names.
BODIES = {"form": 700, "photo": 45_000, "video": 3_000_000}

TRAFFIC = [
    # Ordinary requests.
    Traffic("http", "http://app.test/json/900/{}", 20_000),
    Traffic("http", "http://shop.test/html/3000/list?page={}", 15_000, BROWSER),
    Traffic("http", "http://www.shop.test/json/400/{}", 8_000, clients=1),
    Traffic("https", "https://shop.test/json/1500/{}", 10_000),
    Traffic("https", "https://app.test/json/1500/{}", 15_000, HTTP2),
    Traffic("logged_https", "https://shop.test/html/40000/{}", 5_000, BROWSER),
    Traffic("logged_https", "https://shop.test/html/40000/{}", 8_000, BROWSER + HTTP2),
    Traffic("logged_http", "http://api.test/v2/json/5000/{}", 5_000, fields("X-Forwarded-For: 192.0.2.7")),
    Traffic("https", "https://team.test/stream/9000/{}", 2_000, ("--user", f"{USER}:{PASSWORD}"), clients=1),
    Traffic("http", "http://queue.test/json/900/{}", 6_000),
    Traffic("http", "http://shop.test/moved/80/{}", 1_000, status=302),
    Traffic("http", "http://shop.test/missing/300/{}", 1_000, status=404),
    Traffic("http", "http://old.test/{}", 1_000, status=302),
    # New connections.
    Traffic("http", "http://shop.test/json/900/{}", 6_000, CLOSE),
    Traffic("https", "https://shop.test/json/900/{}", 500, CLOSE),
    Traffic("https", "https://shop.test/json/900/{}", 500, CLOSE + ("--no-sessionid",)),
    Traffic("https", "https://shop.test/json/900/{}", 200, CLOSE + ("--tls-max", "1.2")),
    # Large bodies.
    Traffic("http", "http://shop.test/image/3000000/{}", 200),
    Traffic("https", "https://shop.test/image/3000000/{}", 100),
    Traffic("https", "https://shop.test/image/3000000/{}", 100, HTTP2),
    Traffic("http", "http://shop.test/json/200/{}", 3_000, post("form")),
    Traffic("http", "http://shop.test/json/200/{}", 3_000, post("photo")),
    Traffic("https", "https://shop.test/json/200/{}", 500, post("photo") + fields("Transfer-Encoding: chunked")),
    Traffic("https", "https://shop.test/json/200/{}", 2_000, post("photo") + HTTP2),
    Traffic("https", "https://shop.test/json/200/{}", 40, post("video") + HTTP2, clients=2),
    # Compression. Its loops run so often that more of it would make all other code look rare.
    Traffic("logged_https", "https://shop.test/html/90000/{}", 60, fields("Accept-Encoding: gzip")),
    Traffic("logged_https", "https://shop.test/html/90000/{}", 30, fields("Accept-Encoding: br")),
    Traffic("logged_https", "https://shop.test/stream/9000/{}", 1_000, COMPRESSED + HTTP2),
    # Static files. The first reading of each needs another thread.
    *[Traffic("http", "http://files.test/assets/{}.css", FILES)] * 4,
    Traffic("https", "https://files.test/assets/{}.css", FILES, BROWSER + COMPRESSED + HTTP2),
    Traffic("http", "http://files.test/assets/1.css?version={}", 6_000),
    Traffic("http", "http://files.test/assets/1.css?version={}", 1_000, fields("If-None-Match: *"), status=304),
    Traffic("https", "https://files.test/video.mp4?part={}", 500, HTTP2 + ("--range", "9000-400000"), status=206),
    # The cache.
    Traffic("http", "http://cached.test/json/2500/popular#{}", 8_000),
    Traffic("https", "https://cached.test/stream/9000/popular#{}", 4_000, COMPRESSED + HTTP2),
    Traffic("http", "http://cached.test/json/3000/{}", 2_000),
    # Other ways to nodes.
    Traffic("https", "https://http2.test/json/1500/{}", 6_000, HTTP2),
    Traffic("https", "https://http2.test/grpc/600/{}", 5_000, GRPC),
    Traffic("http", "http://encrypted.test/html/9000/{}", 2_000),
    Traffic("http", "http://home.test/json/2500/{}", 8_000),
    Traffic("http", "http://home.test/image/3000000/{}", 20, clients=2),
    # Relays, which also serve WebSockets, MQTT and PostgreSQL.
    Traffic("tcp", "http://app.test/json/900/{}", 15_000),
    Traffic("tcp", "http://app.test/json/900/{}", 3_000, CLOSE),
    Traffic("tcp", "http://app.test/image/3000000/{}", 100),
    Traffic("exits", "http://far.test/json/9000/{}", 500, CLOSE + ("--proxytunnel", "--proxy", "http://127.0.0.1:PORT")),
    Traffic("exits", "http://far.test/json/9000/{}", 500, CLOSE + ("--proxy", "socks5h://127.0.0.1:PORT")),
    # The API.
    Traffic("api", "http://localhost/metrics#{}", 20, clients=1),
]
