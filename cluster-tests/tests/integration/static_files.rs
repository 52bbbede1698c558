//! Tests of static files: range and conditional requests, caching, and files that must not be served.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

use cluster_tests::need;
use cluster_tests::node::TestNode;
use cluster_tests::pattern::Pattern;
use cluster_tests::peer::Peer;
use cluster_tests::raw::RawClient;
use cluster_tests::settings::Settings;
use cluster_tests::wait::wait_until;

/// Starts a peer that serves this folder under `/static/`, and as a single-page application under `/app/`.
fn start(node: &TestNode, site: &Path) -> Peer {
    let routes = format!(
        "[[files]]\nname = \"site\"\nroot = {site:?}\n[[route]]\nname = \"static\"\nwhen = {{ path = \"/static/*\" \
            }}\n[route.then]\nrewrite = {{ prefix = \"/static/\", to = \"/\" }}\nfiles = {{ folder = \"site\", cache \
            = \"365d\", immutable = true }}\n[[route]]\nname = \"app\"\nwhen = {{ path = \"/app/*\" \
            }}\n[route.then]\nrewrite = {{ prefix = \"/app/\", to = \"/\" }}\nfiles = {{ folder = \"site\", cache = \
            \"1h\", fallback = \"/index.html\" }}\n[[route]]\nname = \"elsewhere\"\nwhen = {{ path = \"/elsewhere/*\" \
            }}\nthen = {{ files = {{ folder = \"other\" }} }}\n"
    );
    let settings = Settings::one("web", "http", [node.address()]);
    Peer::start_file(&format!("{}{routes}", settings.evenkeel_toml()), &[])
}

/// Creates the folder `site` with files for the tests.
fn create_site(folder: &Path) -> std::path::PathBuf {
    let site = folder.join("site");
    fs::create_dir_all(site.join("sub")).expect("a temporary folder takes a file");
    fs::create_dir_all(site.join(".git")).expect("a temporary folder takes a file");
    fs::write(site.join("index.html"), "<p>index").expect("a temporary folder takes a file");
    fs::write(site.join("sub/index.html"), "<p>sub").expect("a temporary folder takes a file");
    fs::write(site.join("app.js"), "let a = 1;\n").expect("a temporary folder takes a file");
    fs::write(site.join("empty.txt"), "").expect("a temporary folder takes a file");
    fs::write(site.join("large.bin"), Pattern::shared().body(3_000_000)).expect("a temporary folder takes a file");
    fs::write(site.join(".env"), "secret").expect("a temporary folder takes a file");
    fs::write(site.join(".git/config"), "secret").expect("a temporary folder takes a file");
    fs::write(site.join("with space.txt"), "space").expect("a temporary folder takes a file");
    fs::write(folder.join("outside.txt"), "secret").expect("a temporary folder takes a file");
    symlink(folder.join("outside.txt"), site.join("link.txt")).expect("a temporary folder takes a file");
    symlink("app.js", site.join("inner.js")).expect("a temporary folder takes a file");
    site
}

#[test]
fn files_support_range_and_conditional_requests() {
    let (node, folder) = (TestNode::start("a"), tempfile::tempdir().unwrap());
    let peer = start(&node, &create_site(folder.path()));
    let mut client = RawClient::connect(peer.listener("web"));
    let script = client.get("/static/app.js");
    assert_eq!((script.status, script.text().as_str()), (200, "let a = 1;\n"));
    assert_eq!(script.field("content-type"), Some("text/javascript; charset=utf-8"));
    assert_eq!(script.field("cache-control"), Some("public, max-age=31536000, immutable"));
    assert_eq!(script.field("content-length"), Some("11"));
    let (tag, modified) = (script.field("etag").unwrap().to_owned(), script.field("last-modified").unwrap().to_owned());
    let request = |path: &str, fields: &str| format!("GET {path} HTTP/1.1\r\nHost: a\r\n{fields}\r\n");
    for condition in [format!("If-None-Match: {tag}\r\n"), format!("If-Modified-Since: {modified}\r\n")] {
        let unchanged = client.request(request("/static/app.js", &condition)).unwrap();
        assert_eq!(
            (unchanged.status, unchanged.body.len(), unchanged.field("etag")),
            (304, 0, Some(tag.as_str())),
            "{condition}"
        );
        assert_eq!(unchanged.field("cache-control"), Some("public, max-age=31536000, immutable"));
    }
    assert_eq!(client.request(request("/static/app.js", "If-None-Match: \"other\"\r\n")).unwrap().status, 200);
    assert_eq!(client.request(request("/static/app.js", "If-Match: \"other\"\r\n")).unwrap().status, 412);

    let large = client.get("/static/large.bin");
    assert_eq!((large.body.len(), Pattern::shared().difference(0, &large.body)), (3_000_000, None));
    let part = client.request(request("/static/large.bin", "Range: bytes=1000000-1999999\r\n")).unwrap();
    assert_eq!((part.status, part.field("content-range")), (206, Some("bytes 1000000-1999999/3000000")));
    assert_eq!((part.body.len(), Pattern::shared().difference(1_000_000, &part.body)), (1_000_000, None));
    let end = client.request(request("/static/large.bin", "Range: bytes=-5\r\n")).unwrap();
    assert_eq!((end.status, end.body.len()), (206, 5));
    for (file, range, bytes) in [("large.bin", "-9000000", 3_000_000), ("empty.txt", "0-", 0), ("empty.txt", "-5", 0)] {
        let all = client.request(request(&format!("/static/{file}"), &format!("Range: bytes={range}\r\n"))).unwrap();
        let result = (all.status, all.body.len(), all.field("content-range"));
        assert_eq!(result, (200, bytes, None), "{file} {range}: a range that covers the whole file returns all of it");
    }
    assert_eq!(client.request(request("/static/large.bin", "Range: bytes=-0\r\n")).unwrap().status, 416);
    let beyond = client.request(request("/static/large.bin", "Range: bytes=5000000-\r\n")).unwrap();
    assert_eq!((beyond.status, beyond.field("content-range")), (416, Some("bytes */3000000")));
    let tag = large.field("etag").unwrap();
    let (unchanged, changed) =
        (format!("If-Range: {tag}\r\nRange: bytes=0-9\r\n"), "If-Range: \"other\"\r\nRange: bytes=0-9\r\n");
    assert_eq!(client.request(request("/static/large.bin", &unchanged)).unwrap().status, 206);
    assert_eq!(
        client.request(request("/static/large.bin", changed)).unwrap().body.len(),
        3_000_000,
        "the file has changed"
    );

    let head = client.request(request("/static/large.bin", "").replace("GET", "HEAD")).unwrap();
    assert_eq!((head.status, head.field("content-length"), head.body.len()), (200, Some("3000000"), 0));
    let post = client.request("POST /static/app.js HTTP/1.1\r\nHost: a\r\nContent-Length: 0\r\n\r\n").unwrap();
    assert_eq!((post.status, post.field("allow")), (405, Some("GET, HEAD")));
    assert_eq!(client.get("/static/with%20space.txt").text(), "space", "one connection serves all requests");
    assert_eq!(client.get("/").text(), "a\n", "other paths go to the node");
}

#[test]
fn hidden_files_and_files_outside_the_folder_are_not_served() {
    let (node, folder) = (TestNode::start("a"), tempfile::tempdir().unwrap());
    let site = create_site(folder.path());
    std::process::Command::new("mkfifo").arg(site.join("pipe")).status().unwrap();
    let peer = start(&node, &site);
    for path in [
        "/static/.env",
        "/static/%2eenv",
        "/static/.git/config",
        "/static/sub/../.env",
        "/static/../outside.txt",
        "/static/%2e%2e/outside.txt",
        "/static/..%2foutside.txt",
        "/static/sub%2f..%2f..%2foutside.txt",
        "/static//etc/passwd",
        "/static/%00",
        "/static/link.txt",
        "/static/pipe",
        "/static/none",
        "/static/app.js/",
        "/elsewhere/app.js",
    ] {
        let response = RawClient::connect(peer.listener("web")).get(path);
        // A path that leaves `/static/` does not match the route, so it goes to the node.
        let is_from_node = path.contains("outside") && response.text() == "a\n";
        assert!(
            is_from_node || matches!(response.status, 400 | 404),
            "{path}: {} {}",
            response.status,
            response.text()
        );
        assert!(
            !response.text().contains("secret") && !response.text().contains("root:"),
            "{path}: {}",
            response.text()
        );
    }
    assert_eq!(
        RawClient::connect(peer.listener("web")).get("/static/inner.js").text(),
        "let a = 1;\n",
        "symbolic links inside the folder work"
    );
    wait_until("the name of the unknown folder in the log", || peer.log().contains("folder=other"));
}

#[test]
fn folders_have_an_index_and_applications_a_fallback_page() {
    let (node, folder) = (TestNode::start("a"), tempfile::tempdir().unwrap());
    let peer = start(&node, &create_site(folder.path()));
    let mut client = RawClient::connect(peer.listener("web"));
    assert_eq!(client.get("/static/").text(), "<p>index");
    assert_eq!(client.get("/static/sub/").text(), "<p>sub");
    let redirect = client.get("/static/sub?a=b");
    assert_eq!((redirect.status, redirect.field("location")), (307, Some("/static/sub/?a=b")));
    let page = client.get("/app/orders/17");
    assert_eq!((page.status, page.text().as_str(), page.field("cache-control")), (200, "<p>index", Some("no-cache")));
    assert_eq!(client.get("/app/app.js").field("cache-control"), Some("public, max-age=3600"));
}

#[test]
#[ignore = "system: needs curl"]
fn precompressed_files_are_served() {
    let curl = need::program("curl");
    let (node, folder) = (TestNode::start("a"), tempfile::tempdir().unwrap());
    let site = create_site(folder.path());
    let gzip = std::process::Command::new("gzip").args(["-k", "-9"]).arg(site.join("app.js")).status().unwrap();
    assert!(gzip.success());
    let peer = start(&node, &site);
    let url = format!("http://{}/static/app.js", peer.listener("web"));
    let output = std::process::Command::new(curl).args(["-s", "--compressed", "-i", &url]).output().unwrap();
    let response = String::from_utf8_lossy(&output.stdout).to_ascii_lowercase();
    assert!(response.contains("content-encoding: gzip") && response.contains("vary: accept-encoding"), "{response}");
    assert!(response.ends_with("let a = 1;\n"), "{response}");
    assert_eq!(RawClient::connect(peer.listener("web")).get("/static/app.js").field("content-encoding"), None);
}

#[test]
fn clients_that_do_not_read_a_large_file_use_little_memory() {
    let (node, folder) = (TestNode::start("a"), tempfile::tempdir().unwrap());
    let site = create_site(folder.path());
    let huge = fs::File::create(site.join("huge.bin")).unwrap();
    huge.set_len(2 << 30).unwrap();
    let peer = start(&node, &site);
    let memory = || cluster_tests::procfs::resident_bytes(peer.pid());
    let before = memory();
    let clients: Vec<RawClient> = (0..16)
        .map(|_| {
            let mut client = RawClient::connect(peer.listener("web"));
            client.send("GET /static/huge.bin HTTP/1.1\r\nHost: a\r\n\r\n").unwrap();
            assert_eq!(client.head().unwrap().field("content-length"), Some("2147483648"));
            client
        })
        .collect();
    let growth = memory().saturating_sub(before);
    assert!(growth < 64 << 20, "{growth} bytes for {} clients that do not read", clients.len());
}
