//! Uploads wait on the disk until they are complete. Those that cannot wait reach their node as they arrive, and never
//! seem to succeed if the node has not read them.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use cluster_tests::disk::Disk;
use cluster_tests::head::Framing;
use cluster_tests::node::{Behavior, BodyRead, TestNode, Then};
use cluster_tests::pattern::Pattern;
use cluster_tests::peer::Peer;
use cluster_tests::process::{Process, Spawn};
use cluster_tests::raw::RawClient;
use cluster_tests::settings::Settings;
use cluster_tests::time_limit::assert_in_time;
use cluster_tests::wait::{WAIT_TIMEOUT, pause, wait_until};
use cluster_tests::{need, ports};
use evenkeel::sys;
use rustix::process::Signal;

const CHUNKED: &str = "Transfer-Encoding: chunked";
const SHORT_WAIT: &str = "buffer_wait = '100ms'";

/// An upload of the shared pattern.
struct Upload {
    client: RawClient,
    is_chunked: bool,
    sent: u64,
}

impl Upload {
    fn begin(peer: &Peer, path: &str, fields: &str) -> Self {
        let mut client = RawClient::connect(peer.listener("web"));
        let head = format!("PUT {path} HTTP/1.1\r\nHost: test\r\n{fields}\r\n\r\n");
        client.send(head).expect("the peer reads the head");
        Self {
            client,
            is_chunked: fields.contains(CHUNKED),
            sent: 0,
        }
    }

    /// Sends this many more bytes, unless the peer closes the connection after its response.
    fn send(&mut self, bytes: u64) {
        let end = self.sent + bytes;
        while self.sent < end {
            let length = usize::try_from((end - self.sent).min(100_000)).expect("a small number");
            let part = Pattern::shared().at(self.sent, length);
            let sent = if self.is_chunked {
                self.client
                    .send([format!("{:x}\r\n", part.len()).as_bytes(), part, b"\r\n"].concat())
            } else {
                self.client.send(part)
            };
            if sent.is_err() {
                return;
            }
            self.sent += part.len() as u64;
        }
    }

    /// Ends the body, and returns the status and the text of the response.
    fn finish(&mut self) -> (u16, String) {
        self.finish_with("")
    }

    /// Ends the body with these lines of trailers.
    fn finish_with(&mut self, trailers: &str) -> (u16, String) {
        if self.is_chunked {
            let _ = self.client.send(format!("0\r\n{trailers}\r\n"));
        }
        let response = self.client.read_response("PUT").expect("a response");
        (response.status, response.text())
    }

    /// Ends an upload to `/digest`, and asserts that its node has got every byte.
    #[track_caller]
    fn assert_arrives(&mut self) {
        self.assert_arrives_with("");
    }

    #[track_caller]
    fn assert_arrives_with(&mut self, trailers: &str) {
        let digest = format!("{} {:016x}\n", self.sent, Pattern::shared().digest(self.sent));
        assert_eq!(self.finish_with(trailers), (200, digest));
    }
}

fn start_peer(node: SocketAddr, pool_line: &str) -> Peer {
    Peer::start(&Settings::one("web", "http", [node]).pool_line(pool_line))
}

fn last_length(node: &TestNode) -> Option<u64> {
    let mut uploads = node
        .seen()
        .requests
        .into_iter()
        .filter(|seen| seen.line.starts_with("PUT "));
    let upload = uploads.next_back().expect("an upload");
    upload.field("content-length")?.parse().ok()
}

#[test]
fn a_node_gets_a_large_upload_only_when_it_is_complete_and_with_its_length() {
    let node = TestNode::start("a");
    let peer = start_peer(node.address(), "");
    for fields in [CHUNKED, "Content-Length: 7000003"] {
        node.forget();
        let mut upload = Upload::begin(&peer, "/digest", fields);
        upload.send(1_500_000);
        pause(Duration::from_millis(400));
        upload.send(5_500_000);
        pause(Duration::from_millis(200));
        assert_eq!(node.seen().requests.len(), 0, "{fields}");

        upload.send(3);
        upload.assert_arrives();
        assert_eq!(last_length(&node), Some(7_000_003), "{fields}");
        assert_eq!(upload.client.get("/").status, 200, "the connection stays usable");
    }
}

#[test]
fn trailers_give_way_to_a_length_unless_the_node_gets_http2_or_a_stream() {
    let node = TestNode::start("a");
    let buffering = start_peer(node.address(), "");
    let streaming = start_peer(node.address(), "buffer = 0");
    let over_http2 = start_peer(streaming.listener("web"), "http2 = true");

    for (peer, keeps_trailers) in [(&buffering, false), (&streaming, true), (&over_http2, true)] {
        for bytes in [700, 2_300_000] {
            node.forget();
            let mut upload = Upload::begin(peer, "/digest", &format!("{CHUNKED}\r\nTrailer: x-sum"));
            upload.send(bytes);
            upload.assert_arrives_with("x-sum: 41\r\n");

            let seen = node.seen().requests.pop_back().expect("the upload");
            if keeps_trailers {
                assert_eq!(seen.trailers, ["x-sum: 41"], "{bytes}");
            } else {
                assert_eq!((last_length(&node), seen.field("trailer")), (Some(bytes), None));
            }
        }
    }
}

#[test]
fn a_node_can_refuse_a_large_upload_with_expect_before_it_is_sent() {
    let node = TestNode::start("a");
    let refusal = Behavior {
        body_read: BodyRead::Never,
        ..Behavior::status(401)
    };
    node.set_behavior("/locked", refusal);
    let peer = start_peer(node.address(), "");

    let mut upload = Upload::begin(&peer, "/locked", "Expect: 100-continue\r\nContent-Length: 8000000");
    assert_eq!(upload.finish().0, 401);
}

#[test]
fn the_node_of_a_resumable_upload_gets_the_part_before_an_interruption() {
    let node = TestNode::start("a");
    assert_interrupted_uploads_arrive(&start_peer(node.address(), ""), &node);
}

fn assert_interrupted_uploads_arrive(peer: &Peer, node: &TestNode) {
    for field in ["Upload-Offset: 0", "Content-Range: bytes 0-8999999/9000000"] {
        node.forget();
        let mut upload = Upload::begin(peer, "/digest", &format!("{field}\r\nContent-Length: 9000000"));
        upload.send(1_700_000);
        drop(upload);
        wait_until("the part at the node", || {
            node.seen().requests.iter().any(|seen| seen.body_bytes == 1_700_000)
        });
    }

    for field in ["Upload-Offset: 1700000", "Content-Range: bytes 1700000-8999999/9000000"] {
        let mut rest = Upload::begin(peer, "/digest", &format!("{field}\r\nContent-Length: 7300000"));
        rest.send(7_300_000);
        rest.assert_arrives();
    }
}

#[test]
fn a_resumable_upload_gets_a_length_and_an_incremental_one_streams() {
    let node = TestNode::start("a");
    let peer = start_peer(node.address(), "");

    let mut resumable = Upload::begin(&peer, "/digest", &format!("{CHUNKED}\r\nUpload-Offset: 0"));
    resumable.send(2_100_000);
    resumable.assert_arrives();
    assert_eq!(last_length(&node), Some(2_100_000));

    let mut duplex = Upload::begin(&peer, "/echo", &format!("{CHUNKED}\r\nIncremental: ?1"));
    duplex.send(40);
    assert_eq!(duplex.client.head().expect("a response").status(), Ok(200));
}

#[test]
fn an_endless_upload_reaches_its_node_and_may_get_a_response_meanwhile() {
    let node = TestNode::start("a");
    assert_endless_uploads_arrive(&start_peer(node.address(), SHORT_WAIT), &node);
}

/// The pool of `peer` must have [`SHORT_WAIT`].
fn assert_endless_uploads_arrive(peer: &Peer, node: &TestNode) {
    node.forget();
    let mut upload = Upload::begin(peer, "/digest", CHUNKED);
    upload.send(2_600_000);
    wait_until("the beginning at the node", || {
        node.seen().requests.iter().any(|seen| seen.body_bytes == 2_600_000)
    });
    upload.send(700_000);
    upload.assert_arrives();
    assert_eq!(last_length(node), None);

    let mut duplex = Upload::begin(peer, "/echo", CHUNKED);
    duplex.send(40);
    assert_eq!(duplex.client.head().expect("a response").status(), Ok(200));
    duplex.send(60);
    duplex.client.send("0\r\n\r\n").expect("the peer reads the end");
    let mut echo = Vec::new();
    let end = duplex
        .client
        .body(Framing::Chunked, &mut |part| echo.extend_from_slice(part));
    assert_eq!((end, echo), (Ok(Vec::new()), Pattern::shared().at(0, 100).to_vec()));
}

#[test]
fn a_success_is_an_error_if_the_node_has_not_taken_a_body_without_a_length() {
    let node = TestNode::start("a");
    let peer = start_peer(node.address(), "buffer_wait = '20ms'");
    let long = format!("200 OK\r\nContent-Length: 200000\r\n\r\n{}", "x".repeat(200_000));
    for (response, status) in [
        ("204 No Content\r\n\r\n", Some(502)),
        ("200 OK\r\nContent-Length: 5\r\n\r\nsaved", Some(502)),
        (
            "201 Created\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nok\r\n0\r\n\r\n",
            Some(502),
        ),
        ("403 Forbidden\r\nContent-Length: 0\r\n\r\n", Some(403)),
        (long.as_str(), None),
    ] {
        let early = Behavior {
            body_read: BodyRead::Last,
            ..Behavior::raw(format!("HTTP/1.1 {response}"), Then::Keep)
        };
        node.set_behavior("/save", early);

        let mut upload = Upload::begin(&peer, "/save", CHUNKED);
        upload.send(900);
        let found = upload.client.read_response("PUT").ok().map(|response| response.status);
        // A long response has usually begun, and then it breaks off.
        assert!(
            found == status || found == Some(502) && status.is_none(),
            "{response:.20}: {found:?}"
        );
    }
}

/// Starts gunicorn with one worker, and an application that reads as many bytes as `Content-Length` names, like Django.
fn start_gunicorn() -> (Process, SocketAddr) {
    const APP: &str = "def application(request, respond):
    left, count = int(request.get('CONTENT_LENGTH') or 0), 0
    while left > count and (part := request['wsgi.input'].read(min(left - count, 65536))):
        count += len(part)
    respond('200 OK', [])
    return [str(count).encode()]";

    let (folder, address) = (tempfile::tempdir().expect("a folder"), ports::free());
    fs::write(folder.path().join("app.py"), APP).expect("can write the app");
    let mut gunicorn = Spawn::new("gunicorn", &need::program("gunicorn"), Signal::TERM)
        .arg("--pythonpath")
        .arg(folder.path())
        .args(["--timeout", "120", "--bind", &address.to_string(), "app"])
        .start(folder);
    gunicorn.wait_log("a worker", WAIT_TIMEOUT, |log| {
        log.contains("Booting worker").then_some(())
    });
    (gunicorn, address)
}

#[test]
#[ignore = "system: needs gunicorn"]
fn timed_gunicorn_gets_whole_uploads_without_a_length_and_a_slow_one_delays_nobody() {
    let (_gunicorn, address) = start_gunicorn();
    let peer = start_peer(address, "");
    for bytes in [3_000_000, 300_000_000] {
        let mut upload = Upload::begin(&peer, "/", CHUNKED);
        upload.client.set_timeout(Duration::from_secs(60));
        upload.send(bytes);
        assert_eq!(upload.finish(), (200, bytes.to_string()));
    }

    let mut with_trailer = Upload::begin(&peer, "/", CHUNKED);
    with_trailer.send(800);
    assert_eq!(with_trailer.finish_with("x-sum: 41\r\n"), (200, "800".to_owned()));

    for fields in [CHUNKED, "Content-Length: 4000000"] {
        let mut slow = Upload::begin(&peer, "/", fields);
        for _ in 0..5 {
            slow.send(500_000);
            pause(Duration::from_millis(100));
        }

        let began = sys::now();
        assert_eq!(RawClient::connect(peer.listener("web")).get("/").status, 200);
        let waited = began.elapsed();
        assert_in_time("a request beside a slow upload", waited, Duration::from_secs(1));

        slow.send(1_500_000);
        assert_eq!(slow.finish(), (200, "4000000".to_owned()));
    }
}

/// Starts a server for `git push` to the repository `shop` in `folder`. It accepts bodies with a length and in chunks.
fn start_git_server(folder: &Path) -> (Process, SocketAddr) {
    const APP: &str = "import os, subprocess
def application(request, respond):
    names = ['REQUEST_METHOD', 'PATH_INFO', 'QUERY_STRING', 'CONTENT_TYPE']
    variables = os.environ | {name: request.get(name, '') for name in names}
    variables |= {'GIT_HTTP_EXPORT_ALL': '1', 'REMOTE_USER': 'ada'}
    body = request['wsgi.input'].read()
    output = subprocess.run(['git', 'http-backend'], input=body, env=variables, capture_output=True).stdout
    head, _, body = output.partition(b'\\r\\n\\r\\n')
    respond('200 OK', [tuple(line.split(': ', 1)) for line in head.decode().split('\\r\\n')])
    return [body]";

    let (own, address) = (tempfile::tempdir().expect("a folder"), ports::free());
    fs::write(own.path().join("app.py"), APP).expect("can write the app");
    let root = format!("GIT_PROJECT_ROOT={}", folder.display());
    let mut gunicorn = Spawn::new("gunicorn", &need::program("gunicorn"), Signal::TERM)
        .arg("--pythonpath")
        .arg(own.path())
        .args(["--env", &root, "--bind", &address.to_string(), "app"])
        .start(own);
    gunicorn.wait_log("a worker", WAIT_TIMEOUT, |log| {
        log.contains("Booting worker").then_some(())
    });
    (gunicorn, address)
}

/// Pushes a commit of 5 MB through the peer, which git sends without a length.
fn assert_push_arrives(peer: &Peer, folder: &Path, branch: &str) {
    let script = r#"set -e
        git init -q --bare shop && git init -q "$1" && cd "$1"
        head -c 5000000 /dev/urandom > photo && git add photo
        git -c user.name=ada -c user.email=ada@shop.test commit -q -m photo
        timeout 60 git push -q "http://$2/shop" "HEAD:refs/heads/$1"
        git -C ../shop show "$1:photo" | cmp - photo"#;
    let output = Command::new("sh")
        .args(["-c", script, "sh", branch, &peer.listener("web").to_string()])
        .env("no_proxy", "*")
        .current_dir(folder)
        .output()
        .expect("the shell runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

#[test]
#[ignore = "system: needs root, gunicorn and git"]
fn uploads_arrive_whole_or_fail_on_a_small_or_read_only_disk() {
    need::root();
    need::program("git");
    let [data, repositories] = [(); 2].map(|()| tempfile::tempdir().expect("a folder"));
    // 16 MiB beside the reserve and its margin.
    let disk = Disk::mount(data.path(), (1_024 + 32) * 1_024);
    let start = |name: &str, node: SocketAddr, pool_line: &str| {
        let settings = Settings::one("web", "http", [node]).pool_line(pool_line);
        Peer::start(&settings.with_data_folder(&data.path().join(name)))
    };
    let (node, (_app, app), (_git, git)) = (
        TestNode::start("a"),
        start_gunicorn(),
        start_git_server(repositories.path()),
    );
    let nodes = [("web", node.address()), ("app", app), ("git", git)];

    for is_writable in [true, false] {
        // The files of a running peer would keep the disk writable.
        if !is_writable {
            disk.remount("ro");
        }
        let [web, app, git] = nodes.map(|(name, node)| start(name, node, ""));
        assert_interrupted_uploads_arrive(&web, &node);
        assert_endless_uploads_arrive(&start("live", node.address(), SHORT_WAIT), &node);

        for (fields, bytes, has_length) in [
            (CHUNKED, 3_000_000, is_writable),
            (CHUNKED, 15_000_000, false),
            ("Content-Length: 30000000", 30_000_000, true),
        ] {
            let mut upload = Upload::begin(&web, "/digest", fields);
            upload.send(1_000);
            pause(Duration::from_millis(200));
            upload.send(bytes - 1_000);
            upload.assert_arrives();
            assert_eq!(
                last_length(&node),
                has_length.then_some(bytes),
                "{bytes}, {is_writable}"
            );
        }
        assert_push_arrives(&git, repositories.path(), &format!("writable-{is_writable}"));

        let mut upload = Upload::begin(&app, "/", CHUNKED);
        upload.send(2_000_000);
        assert_eq!(upload.finish().0, if is_writable { 200 } else { 502 });
    }
}

#[test]
#[ignore = "system: needs root"]
fn the_unfinished_uploads_of_one_client_leave_room_for_others() {
    need::root();
    let data = tempfile::tempdir().expect("a folder");
    // 16 MiB beside the reserve and its margin.
    let _disk = Disk::mount(data.path(), (1_024 + 32) * 1_024);
    let node = TestNode::start("a");
    let peer = Peer::start_file(
        &format!(
            r"
            peer.data_dir = {folder:?}
            api.listen = '127.0.0.1:0'
            listener = [{{ name = 'web', listen = '127.0.0.1:0', pool = 'web', trusted_proxies = ['127.0.0.1'] }}]
            pool = [{{ name = 'web', nodes = ['{address}'] }}]
            ",
            folder = data.path().join("peer"),
            address = node.address(),
        ),
        &[],
    );
    let begin = |client: &str, bytes: u64| {
        let mut upload = Upload::begin(&peer, "/digest", &format!("X-Forwarded-For: {client}\r\n{CHUNKED}"));
        upload.send(bytes);
        upload
    };

    let mut unfinished = [(); 4].map(|()| begin("192.0.2.1", 10_000_000));
    begin("192.0.2.2", 1_200_000).assert_arrives();
    // The uploads that do not fit stream, and may reach the node later.
    let requests = node.seen().requests;
    let has_length = requests
        .iter()
        .any(|seen| seen.field("content-length") == Some("1200000"));
    assert!(has_length, "the upload of the other client is buffered");
    for upload in &mut unfinished {
        upload.assert_arrives();
    }
}
