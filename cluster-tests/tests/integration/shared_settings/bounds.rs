//! What the catalog cannot do to a machine, and what viewers cannot read.

use cluster_tests::api::{Api, Request};
use cluster_tests::ports;
use cluster_tests::receiver::WebhookServer;
use cluster_tests::wait::{WAIT_TIMEOUT, wait_until};
use serde_json::json;

use super::{SharingPeers, WEB, is_closed, is_served, shared_port};

#[test]
fn shared_settings_have_no_effect_until_the_file_accepts_them() {
    let mut cluster = SharingPeers::prepare(&[WEB]);
    let accepting = cluster.files[0].clone();
    cluster.files[0] = accepting.replace("accept_shared = true", "");
    cluster.start_all();

    let shop = ports::free();
    cluster.force(&shared_port("shop", shop, "p1"));
    wait_until("the notice", || cluster.has_problem("shared_settings_ignored"));
    assert!(is_closed(shop));

    cluster.files[0] = accepting;
    cluster.reload(0);
    wait_until("the port", || is_served(shop));
    wait_until("the end of the notice", || {
        !cluster.has_problem("shared_settings_ignored")
    });
}

#[test]
fn a_witness_opens_no_port_and_uses_a_webhook_whose_url_viewers_cannot_read() {
    let cluster = SharingPeers::start(&["", &format!("{WEB}[api.without_users]\nrole = 'viewer'")]);
    let receiver = WebhookServer::start();
    let shop = ports::free();
    let webhook = format!(
        "[[shared.webhook]]\nname = 'chat'\nurl = '{}'\n",
        receiver.url("/s3cret")
    );
    let applied = cluster.force(&(webhook + &shared_port("shop", shop, "p1")));

    cluster.wait_for_state(0, "chat", "used");
    cluster.output(&["alerts", "test", "chat"]);
    receiver.wait("the test message", |message| message.target == "/s3cret");
    assert!(is_closed(shop));

    cluster.wait_for_state(1, "chat", "used");
    let revision = format!("catalog/history/{}", applied["written"]["revision"]);
    for path in ["catalog", &revision, "settings", "shared-settings"] {
        let text = cluster.peers[1].get(&format!("/api/v1/{path}")).text();
        assert!(text.contains("chat") && !text.contains("s3cret"), "{path}: {text}");
    }
    for peer in &cluster.peers {
        assert!(!peer.log().contains("s3cret"));
    }
}

#[test]
fn local_keys_other_sections_and_typos_are_refused() {
    let cluster = SharingPeers::start(&[WEB]);
    let before = cluster.peers[0].json("/api/v1/catalog");

    for (sections, named) in [
        ("[[shared.listener]]\nname = 'web'\ncompresion = {}", "compression"),
        ("[[shared.listener]]\nname = 'web'\ncompression.level = 99", "level"),
        ("[[shared.listener]]\nname = 'web'\npool = 'missing'", "no such pool"),
        (
            "[[shared.listener]]\nname = 'web'\ntls.certificates.certificate_file = 'a.pem'",
            "only the file of a machine",
        ),
        (
            "[[shared.address]]\naddress = '192.0.2.10/24'\npeers = ['nobody']\ncommand = 'move'",
            "only the file of a machine",
        ),
        (
            "[[shared.webhook]]\nname = 'chat'\nurl_file = 'chat.url'",
            "only the file of a machine",
        ),
        ("[[shared.command]]\nname = 'pager'\ncommand = ['/bin/true']", "command"),
        ("[shared.peer]\nworkers = 1", "peer"),
        ("[shared.cluster]\nname = 'other'", "cluster"),
        ("[shared.api]\nlisten = '127.0.0.1:0'", "api"),
    ] {
        let output = cluster.run(&["apply", "--yes", &cluster.write_catalog(sections)]);
        assert!(
            !output.status.success() && output.err.contains(named),
            "{sections}: {output:?}"
        );
    }

    // Programs write the catalog without the checks of the command.
    let api = Api {
        address: cluster.peers[0].api(),
        namespace: None,
    };
    let etag = api
        .request(&Request::get("/api/v1/catalog"), WAIT_TIMEOUT)
        .unwrap()
        .etag
        .unwrap();
    for (shared, named) in [
        (
            json!({ "listener": [{ "name": "web", "compresion": {} }] }),
            "compresion",
        ),
        (
            json!({ "webhook": [{ "name": "chat", "url_file": "chat.url" }] }),
            "url_file",
        ),
    ] {
        let mut desired = before["desired"].clone();
        desired["shared"] = shared;
        let request = Request::write("PUT", "/api/v1/catalog", json!({ "desired": desired })).field("If-Match", &etag);
        let response = api.request(&request, WAIT_TIMEOUT).unwrap();
        assert!(
            response.status >= 400 && response.json.to_string().contains(named),
            "{response:?}"
        );
    }

    assert_eq!(cluster.peers[0].json("/api/v1/catalog")["desired"], before["desired"]);
}

#[test]
fn a_plain_listener_in_an_applied_file_stays_unshared() {
    let cluster = SharingPeers::start(&[WEB]);
    let plain = ports::free();
    let shared = ports::free();

    let listener = format!("[[listener]]\nname = 'plain'\nlisten = '{plain}'\npool = 'app'\n");
    let applied = cluster.apply(&(listener + &shared_port("shop", shared, "p1")));
    assert!(applied["warnings"].to_string().contains("plain"), "{applied}");

    wait_until("the shared port", || is_served(shared));
    assert!(is_closed(plain));
}
