//! Proxy listeners, with tinyproxy and microsocks as exits. An exit is known by the address from which it connects:
//! 127.0.1.x in the US, and 127.0.2.x in Japan.

mod destinations;
mod faults;

use std::collections::BTreeSet;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::process::Command;
use std::sync::{Arc, LazyLock};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use cluster_tests::certificates::Authority;
use cluster_tests::forward_proxies::ForwardProxy;
use cluster_tests::loopback::Loopback;
use cluster_tests::node::TestNode;
use cluster_tests::peer::{Peer, evenkeel, write_settings};
use cluster_tests::raw::RawClient;
use cluster_tests::turns::run_beside_others;
use cluster_tests::wait::wait_until;
use cluster_tests::{binary, need, pattern, python, tcp_server};
use rustls::{ServerConfig, ServerConnection, StreamOwned};

const PASSWORD: &str = "correct-horse";
const API: &str = "[api]\nlisten = '127.0.0.1:0'\n";

/// Starts a website for HTTP and HTTPS that responds with the address of its client and the head of the request.
fn start_website() -> SocketAddr {
    static TLS: LazyLock<Arc<ServerConfig>> = LazyLock::new(|| Authority::new().server(&["localhost"]));
    fn respond(stream: impl Read + Write, client: SocketAddr) -> io::Result<()> {
        let (mut stream, mut body) = (BufReader::new(stream), format!("{}\n", client.ip()));
        while !body.ends_with("\r\n\r\n") && stream.read_line(&mut body)? > 0 {}
        write!(
            stream.get_mut(),
            "HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        )?;
        // Like some servers, it ignores `Connection: close`.
        io::copy(&mut stream, &mut io::sink()).map(drop)
    }
    tcp_server::start(|stream| {
        let (mut first, client) = ([0], stream.peer_addr()?);
        stream.peek(&mut first)?;
        if first != [0x16] {
            return respond(stream, client);
        }
        respond(
            StreamOwned::new(
                ServerConnection::new(Arc::clone(&TLS)).map_err(io::Error::other)?,
                stream,
            ),
            client,
        )
    })
}

fn listener(name: &str, keys: &str) -> String {
    format!("[[listener]]\nname = '{name}'\nlisten = '127.0.0.1:0'\nprotocol = 'proxy'\npool = '{name}'\n{keys}\n")
}

fn node(id: &str, address: SocketAddr) -> String {
    let region = id.rsplit_once('-').map_or(id, |(region, _)| region);
    format!("[[pool.node]]\nid = '{id}'\nregion = '{region}'\naddress = '{address}'\n")
}

fn proxy_login(user: &str, password: &str) -> String {
    format!(
        "Proxy-Authorization: Basic {}\r\n",
        STANDARD.encode(format!("{user}:{password}"))
    )
}

/// Asks for a tunnel with CONNECT. Returns the connection, or the status line of the error.
fn connect(proxy: SocketAddr, user: &str, to: &str) -> Result<RawClient, String> {
    let mut client = RawClient::connect(proxy);
    client
        .send(format!("CONNECT {to} HTTP/1.1\r\n{}\r\n", proxy_login(user, PASSWORD)))
        .expect("the peer reads");
    let head = client.head().expect("the peer responds");
    if head.status() == Ok(200) {
        Ok(client)
    } else {
        Err(format!("{head:?}"))
    }
}

/// Asks for a tunnel with SOCKS5, without waiting for the steps. Returns the connection, or the reply.
fn connect_by_socks(proxy: SocketAddr, user: &str, host: &str, port: u16) -> Result<RawClient, u8> {
    let counted = |text: &str| [&[u8::try_from(text.len()).expect("a short text")], text.as_bytes()].concat();
    let request = [
        &[5, 1, 2, 1][..],
        &counted(user),
        &counted(PASSWORD),
        &[5, 1, 0, 3],
        &counted(host),
        &port.to_be_bytes(),
    ];
    let mut client = RawClient::connect(proxy).with_time_for_login();
    client.send(request.concat()).expect("the peer reads");
    match client.bytes(14).expect("the peer responds")[..] {
        [5, 2, 1, 0, 5, 0, ..] => Ok(client),
        ref other => Err(other[5]),
    }
}

/// Returns the address from which a website sees the requests of a user.
#[track_caller]
fn exit_of(proxy: SocketAddr, user: &str, website: SocketAddr) -> String {
    let mut tunnel = connect(proxy, user, &website.to_string()).expect("a tunnel");
    tunnel.get("/").text().lines().next().unwrap_or_default().to_owned()
}

fn output_of(command: &mut Command) -> String {
    let output = command.env_clear().output().expect("the client runs");
    String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
}

const REQUESTS: &str = "import requests, sys, warnings; warnings.simplefilter('ignore')
proxy, *urls = sys.argv[1:]
for url in urls: print(requests.get(url, proxies={'http': proxy, 'https': proxy}, verify=False, timeout=20).text)";

#[test]
#[ignore = "system: needs tinyproxy"]
fn the_user_name_chooses_the_country_and_the_exit_at_all_peers() {
    run_beside_others(|| {
        let (website, login) = (start_website(), Some(("evenkeel", "exit-password")));

        let mut us = [1, 2].map(|last| ForwardProxy::http_from(Ipv4Addr::new(127, 0, 1, last), login, None));
        let [jp, us_socks, jp_socks] = [
            ForwardProxy::http_from(Ipv4Addr::new(127, 0, 2, 1), login, None),
            ForwardProxy::socks_from(Ipv4Addr::new(127, 0, 1, 3), login),
            ForwardProxy::socks_from(Ipv4Addr::new(127, 0, 2, 2), login),
        ];
        let curl = need::program("curl");
        let pool = |name: &str, protocol: &str| {
            let exit = format!("exit = {{ protocol = '{protocol}', user = 'evenkeel', password = 'exit-password' }}");
            format!(
                "{}[[pool]]\nname = '{name}'\n{exit}\n",
                listener(name, "users = ['ada', 'bob']")
            )
        };
        let sections = [
            API.to_owned(),
            pool("exits", "http") + &node("us-east-1", us[0].address()) + &node("us-east-2", us[1].address()),
            node("jp-1", jp.address()),
            pool("socks", "socks5") + &node("us-east-3", us_socks.address()) + &node("jp-2", jp_socks.address()),
        ];
        let (loopback, program, sections) = (Loopback::new(3), binary::evenkeel(), sections.concat());
        let mut peers = loopback.start(&[program.as_path(); 3], &sections);
        for arguments in [
            &["set", "ada", "--proxy"][..],
            &["set", "eve", "--proxy"],
            &["set", "bob"],
        ] {
            assert!(peers[0].users(arguments, PASSWORD).status.success());
        }
        let urls = ["http", "https"].map(|scheme| format!("{scheme}://localhost:{}/", website.port()));
        for (name, scheme) in [
            ("exits", "http"),
            ("exits", "socks5h"),
            ("socks", "http"),
            ("socks", "socks5h"),
        ] {
            for (peer, region, network) in [(1, "us-east", "127.0.1."), (2, "JP", "127.0.2.")] {
                let proxy = format!(
                    "{scheme}://ada-region-{region}:{PASSWORD}@{}",
                    peers[peer].listener(name)
                );
                let mut requests = python::script(REQUESTS);
                let mut curl = Command::new(&curl);
                for client in [curl.args(["-sSk", "--max-time", "20", "-x"]), &mut requests] {
                    let output = output_of(client.arg(&proxy).args(&urls));
                    let is_private = !output.to_lowercase().contains("proxy-") && !output.contains("Forwarded");
                    assert!(
                        output.lines().filter(|line| line.starts_with(network)).count() == 2 && is_private,
                        "{proxy}: {output}"
                    );
                }
            }
        }

        let proxy = peers[1].listener("exits");
        for (user, expected) in [
            ("bob", "407"),
            ("eve", "403"),
            ("ada-region-", "400"),
            ("ada-region-de", "502 no exit"),
        ] {
            assert!(
                connect(proxy, user, &website.to_string()).is_err_and(|head| head.contains(expected)),
                "{user}"
            );
        }
        let plain = |login: &str| format!("GET http://{website}/ HTTP/1.1\r\nHost: {website}\r\n{login}\r\n");
        for login in [String::new(), proxy_login("ada-region-jp", "wrong")] {
            let response = RawClient::connect(proxy).request(plain(&login)).expect("a response");
            assert_eq!(
                (response.status, response.field("proxy-authenticate")),
                (407, Some("Basic realm=\"proxy\""))
            );
        }
        assert!(
            !peers[0].get("/api/v1/site-users").text().contains("ada"),
            "the lists are apart"
        );

        let exits = |peer: &Peer| -> Vec<String> {
            let of_session = |session| {
                exit_of(
                    peer.listener("exits"),
                    &format!("ada-region-us-east-session-{session}"),
                    website,
                )
            };
            (0..12).map(of_session).collect()
        };
        let first = exits(&peers[0]);
        assert_eq!(
            first.iter().map(String::as_str).collect::<BTreeSet<_>>(),
            ["127.0.1.1", "127.0.1.2"].into()
        );
        peers[2].process().kill();
        peers[2] = Peer::await_ready_of(loopback.spawn(2, &program, &sections));
        peers.iter().for_each(|peer| assert_eq!(exits(peer), first));
        us[0].process().kill();
        peers.iter().for_each(|peer| assert_eq!(exits(peer), ["127.0.1.2"; 12]));
    });
}

#[test]
#[ignore = "system: needs tinyproxy"]
fn a_plain_request_has_its_body_and_is_the_last_of_its_connection() {
    run_beside_others(|| {
        // This exit allows tunnels only to port 443.
        let (website, app) = (start_website(), TestNode::start("app"));
        let (strict, open) = (ForwardProxy::http(None, Some(443)), ForwardProxy::http(None, None));
        let nodes = node("strict-1", strict.address()) + &node("open-1", open.address());
        let peer = Peer::start_file(
            &format!("{API}{}[[pool]]\nname = 'exits'\n{nodes}", listener("exits", "")),
            &[],
        );
        let request = |region: &str, line: &str, rest: &str| {
            let login = proxy_login(&format!("region-{region}"), "any");
            format!("{line} HTTP/1.1\r\nHost: ignored\r\nProxy-Connection: keep-alive\r\n{login}{rest}")
        };
        for region in ["strict", "open"] {
            let mut client = RawClient::connect(peer.listener("exits"));
            let first = request(
                region,
                &format!("POST http://{}/echo", app.address()),
                "Content-Length: 4\r\n\r\ntext",
            );
            let response = client.request(first + &request(region, &format!("GET http://{}/2", app.address()), "\r\n"));
            assert_eq!(
                response.map(|response| (response.text(), response.head.keeps_alive())),
                Ok(("text".to_owned(), false))
            );
            let download = request(region, &format!("GET http://{}/bytes/3000000", app.address()), "\r\n");
            let response = RawClient::connect(peer.listener("exits"))
                .request(download)
                .expect("a response");
            assert!(response.body == pattern::Pattern::shared().body(3_000_000), "{region}");
        }
        let chunks = "Transfer-Encoding: chunked\r\nExpect: 100-continue\r\n\r\n2\r\nte\r\n2\r\nxt\r\n0\r\n\r\n";
        let put = |path: &str| {
            let upload = request("open", &format!("PUT http://{}{path}", app.address()), chunks);
            RawClient::connect(peer.listener("exits"))
                .request(upload)
                .expect("a response")
        };
        assert_eq!((put("/echo").text().as_str(), put("/").interim), ("text", vec![100]));
        let seen = format!("{:?}", app.seen().requests).to_lowercase();
        assert!(
            !seen.contains("proxy-") && !seen.contains("/2 ") && !seen.contains("ignored"),
            "{seen}"
        );
        let mut client = RawClient::connect(peer.listener("exits"));
        client
            .request(request("open", &format!("GET http://{website}/"), "\r\n"))
            .expect("a response");
        assert!(
            client.read_to_end().is_ok_and(|rest| rest.is_empty()),
            "the connection ends with the response"
        );
    });
}

#[test]
#[ignore = "system: needs tinyproxy"]
fn routes_send_domains_out_directly_but_not_into_this_machine() {
    run_beside_others(|| {
        let (website, folder) = (start_website(), tempfile::tempdir().expect("a temporary folder"));
        let exit = ForwardProxy::http_from(Ipv4Addr::new(127, 0, 1, 1), None, None);
        let (list, log) = (folder.path().join("direct.txt"), folder.path().join("access.log"));
        std::fs::write(&list, "*.example.test\n127.0.0.1\n").expect("can write the list");
        let routes = format!(
            "list = [{{ name = 'direct', file = {list:?} }}]\nroute = [\
             {{ name = 'mail', when = {{ listener = 'exits', port = 25 }}, then.refuse = 451 }},\
             {{ name = 'ca', when = {{ listener = 'exits', exit_region = 'ca' }}, then = {{ region = ['ca', 'us'], strict = true }} }},\
             {{ name = 'local', when = {{ listener = 'exits', domain = 'localhost', exit_region = 'home' }}, \
                then = {{ direct = true, allow = '127.0.0.1' }} }},\
             {{ name = 'direct', when = {{ listener = 'exits', domain = ['@direct', 'localhost'] }}, then.direct = true }}]\n"
        );
        let listeners = listener("exits", &format!("access_log.to = 'file:{}'", log.display()))
            + &listener("office", "clients = ['10.0.0.0/8']").replace("pool = 'office'", "pool = 'exits'");
        let toml = format!(
            "{routes}{API}{listeners}[[pool]]\nname = 'exits'\n{}",
            node("us-1", exit.address())
        );
        let peer = Peer::start_file(&toml, &[]);
        wait_until("the list", || {
            peer.explain("https://a.b.example.test --listener exits")
                .contains("Route direct connects")
        });
        assert!(
            peer.explain("https://notexample.test --listener exits")
                .contains("us-1")
        );
        let (proxy, port) = (peer.listener("exits"), website.port());
        for (user, host, port, expected) in [
            ("region-ca", "127.0.0.1", port, Ok("127.0.1.1")),
            ("region-home", "LocalHost.", port, Ok("127.0.0.1")),
            ("ada", "localhost", port, Err("403 the address is not public")),
            (
                "ada",
                "127.0.0.1",
                peer.api().port(),
                Err("403 the address is not public"),
            ),
            ("ada", "[::ffff:127.0.0.1]", port, Err("403 the address is not public")),
            ("ada", "localhost", 25, Err("451 blocked by a routing rule")),
            ("www-data-region-ca", "127.0.0.1", port, Ok("127.0.1.1")),
            ("ada-region-u/s", "localhost", port, Err("400 the user name")),
        ] {
            match (connect(proxy, user, &format!("{host}:{port}")), expected) {
                (Ok(mut tunnel), Ok(exit)) => assert_eq!(tunnel.get("/").text().lines().next(), Some(exit)),
                (result, _) => {
                    assert!(
                        result.is_err_and(|head| expected.is_err_and(|text| head.contains(text))),
                        "{user} {host}"
                    );
                }
            }
        }
        assert_eq!(connect_by_socks(proxy, "ada", "localhost", port).err(), Some(2));
        wait_until("the log", || {
            std::fs::read_to_string(&log).is_ok_and(|text| text.contains("localhost:25"))
        });
        let is_closed = |mut stream: TcpStream| !matches!(stream.read(&mut [0]), Ok(1..));
        assert!(
            TcpStream::connect(peer.listener("office")).map_or(true, is_closed),
            "other clients are not served"
        );

        let open = write_settings(
            folder.path(),
            &toml.replacen("listen = '127.0.0.1:0'\nprotocol", "listen = '0.0.0.0:0'\nprotocol", 1),
        );
        let refused = evenkeel(&["check", &open.to_string_lossy()], &[]);
        assert!(
            !refused.status.success() && refused.err.contains("everybody who reaches this address"),
            "{}",
            refused.err
        );
    });
}
