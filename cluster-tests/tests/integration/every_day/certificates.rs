//! `evenkeel certificates import`, and the certificates of the cluster beside the files of a listener.

use std::fs;
use std::time::Duration;

use cluster_tests::binary;
use cluster_tests::certificates::Authority;
use cluster_tests::loopback::Loopback;
use cluster_tests::peer::{Peer, evenkeel};
use cluster_tests::raw::RawClient;
use cluster_tests::wait::wait_until;
use evenkeel_core::sys;
use rcgen::{CertificateParams, KeyPair};
use serde_json::Value;
use tempfile::TempDir;

use super::{PORTS, output, run};

const DAY: Duration = Duration::from_secs(24 * 3_600);

/// An authority, and a folder for its certificates.
struct Seller {
    authority: Authority,
    folder: TempDir,
}

impl Seller {
    fn new() -> Self {
        Self {
            authority: Authority::new(),
            folder: tempfile::tempdir().expect("a temporary folder"),
        }
    }

    /// Writes a file, and returns its path.
    fn write(&self, name: &str, content: impl AsRef<[u8]>) -> String {
        let file = self.folder.path().join(name);
        fs::write(&file, content).expect("can write to the temporary folder");
        file.display().to_string()
    }

    /// Returns the path of a new certificate with its key.
    fn issue(&self, names: &[&str]) -> String {
        self.write(names[0], self.authority.issue_for_days(names, 365))
    }

    /// Returns true if a listener has a certificate of this authority for a name.
    fn is_served(&self, peer: &Peer, listener: &str, name: &str) -> bool {
        RawClient::try_connect_tls(peer.listener(listener), &self.authority.client(name)).is_ok()
    }
}

fn listener(name: &str, tls: &str) -> String {
    format!(
        r"
        [[listener]]
        name = '{name}'
        listen = '127.0.0.1:0'
        tls = {{ {tls} }}
        "
    )
}

fn start_peer(sections: &str) -> Peer {
    Peer::start_file(&format!("{PORTS}{}{sections}", listener("https", "")), &[])
}

/// Returns a certificate for a year, with its key, of which this time is left.
fn expiring_certificate(name: &str, left: Duration) -> String {
    let key = KeyPair::generate().expect("can generate a key");
    let mut parameters = CertificateParams::new([name.to_owned()]).expect("the name is valid");
    parameters.not_after = (sys::wall_now() + left).into();
    parameters.not_before = parameters.not_after - 365 * DAY;
    parameters.self_signed(&key).expect("the key can sign").pem() + &key.serialize_pem()
}

#[test]
fn an_imported_certificate_reaches_all_peers_and_can_be_replaced_and_removed() {
    let [first, second] = [Seller::new(), Seller::new()];
    let loopback = Loopback::new(2);
    let program = binary::evenkeel();
    let sections = format!("{PORTS}{}", listener("https", ""));
    let mut peers = loopback.start(&[program.as_path(); 2], &sections);

    output(&peers[0], &format!("certificates import {}", first.issue(&["a.test"])));
    wait_until("the import", || {
        peers.iter().all(|peer| first.is_served(peer, "https", "a.test"))
    });

    output(
        &peers[1],
        &format!("certificates import {}", second.issue(&["a.test", "*.a.test"])),
    );
    wait_until("the replacement", || {
        peers.iter().all(|peer| second.is_served(peer, "https", "a.test"))
    });
    let list = output(&peers[0], "certificates");
    assert!(
        list.contains("a.test, *.a.test") && list.matches("it is imported").count() == 1,
        "{list}"
    );

    for peer in &mut peers {
        peer.process().kill();
    }
    let peers = loopback.start(&[program.as_path(); 2], &sections);
    assert!(
        second.is_served(&peers[1], "https", "www.a.test"),
        "the first client after a restart"
    );

    assert!(
        run(&peers[0], "certificates remove www.a.test")
            .err
            .contains("remove-import")
    );
    output(&peers[0], "certificates remove-import A.test");
    wait_until("the removal", || !second.is_served(&peers[1], "https", "a.test"));
    assert!(!first.is_served(&peers[1], "https", "a.test"));
    assert_eq!(output(&peers[1], "certificates"), "No certificates\n");
}

#[test]
fn a_wrong_key_an_expired_certificate_or_another_file_is_refused_and_changes_nothing() {
    let [good, bad] = [Seller::new(), Seller::new()];
    let peer = start_peer("");
    output(&peer, &format!("certificates import {}", good.issue(&["a.test"])));
    wait_until("the import", || good.is_served(&peer, "https", "a.test"));
    let before = output(&peer, "certificates");

    let chain = bad.write("chain", bad.authority.issue(&["a.test"]).0);
    let other_key = bad.write("key", bad.authority.issue(&["a.test"]).1);
    let foreign_chain = bad.authority.issue_for_days(&["a.test"], 9) + &Authority::named("another authority").pem();
    for (files, reason) in [
        (format!("{chain} {other_key}"), "does not belong to the certificate"),
        (chain, "there is no private key"),
        (
            bad.write("foreign", foreign_chain),
            r#"of its issuer "an authority of a test""#,
        ),
        (
            bad.write("expired", bad.authority.issue_for_days(&["a.test"], 0)),
            "has expired",
        ),
        (
            bad.write("early", expiring_certificate("a.test", 400 * DAY)),
            "not valid yet",
        ),
        (bad.write("text", "Thank you for your order"), "there is no certificate"),
        (bad.write("der", [0x30, 0x82, 0x01, 0xff]), "PEM file"),
    ] {
        let refused = run(&peer, &format!("certificates import {files}"));
        assert!(
            refused.status.code() == Some(1) && refused.err.contains(reason),
            "{files}: {}",
            refused.err
        );
        assert_eq!(output(&peer, "certificates"), before);
        assert!(good.is_served(&peer, "https", "a.test"));
    }
}

#[test]
fn names_that_no_file_covers_get_the_certificates_of_the_cluster_unless_a_key_forbids_it() {
    let [of_file, of_cluster] = [Seller::new(), Seller::new()];
    let file = format!("certificates.certificate_file = '{}'", of_file.issue(&["*.file.test"]));
    let only_files = listener("files", &format!("{file}, cluster_certificates = false"));
    let peer = start_peer(&(listener("mixed", &file) + &only_files));

    output(
        &peer,
        &format!(
            "certificates import {}",
            of_cluster.issue(&["other.test", "www.file.test"])
        ),
    );
    wait_until("the import", || of_cluster.is_served(&peer, "mixed", "other.test"));

    assert!(of_file.is_served(&peer, "mixed", "www.file.test"));
    assert!(of_file.is_served(&peer, "files", "www.file.test"));
    assert!(!of_cluster.is_served(&peer, "files", "other.test"));
}

#[test]
fn an_import_ends_the_warning_about_a_site_without_a_certificate() {
    let seller = Seller::new();
    let file = format!("certificates.certificate_file = '{}'", seller.issue(&["file.test"]));
    let plain = r"
        [[listener]]
        name = 'plain'
        listen = '127.0.0.1:0'
        ";
    let site = r"
        [[site]]
        host = 'www.a.test'
        https = true
        redirect = 'https://file.test'
        ";
    let peer = Peer::start_file(&format!("{PORTS}{plain}{}{site}", listener("https", &file)), &[]);

    let warns = || {
        let problems = peer
            .get("/api/v1/problems")
            .text()
            .contains("no certificate for www.a.test");
        let explained = output(&peer, "explain https://www.a.test/ --listener https").contains("no certificate");
        [problems, explained]
    };
    wait_until("the warnings", || warns() == [true; 2]);

    output(&peer, &format!("certificates import {}", seller.issue(&["*.a.test"])));
    wait_until("their end", || warns() == [false; 2]);
}

#[test]
fn an_import_alerts_before_it_expires_and_an_expired_file_in_use_is_critical() {
    let seller = Seller::new();
    let expired = seller.write("expired", seller.authority.issue_for_days(&["a.test"], 0));
    let with_file = listener("old", &format!("certificates.certificate_file = '{expired}'"));
    let peer = start_peer(&format!("{with_file}[alerts]\ndown_for = '1s'\n"));
    let severity = || -> Option<Value> {
        let problems = peer.json("/api/v1/problems");
        let problem = problems["items"]
            .as_array()?
            .iter()
            .find(|problem| problem["code"] == "certificate_expired")?;
        Some(problem["severity"].clone())
    };
    wait_until("the problem", || severity() == Some("critical".into()));

    output(
        &peer,
        &format!(
            "certificates import {}",
            seller.write("new", expiring_certificate("a.test", 9 * DAY))
        ),
    );
    wait_until("the end of the problem", || severity().is_none());
    wait_until("the alert", || {
        peer.get("/api/v1/alerts").text().contains("imported for a.test")
    });
    assert!(
        peer.get("/metrics")
            .text()
            .contains("certificate_expiry_time_seconds{certificate=\"a.test\"}")
    );
}

#[test]
fn a_backup_restores_imported_certificates_but_not_removed_ones() {
    let [seller, other] = [Seller::new(), Seller::new()];
    let folders = [&seller, &other].map(|seller| seller.folder.path().display().to_string());
    let [old, new] = folders.each_ref().map(|folder| {
        let own = format!("peer.data_dir = '{folder}/data'\ncatalog.follow_file = false\n");
        let settings = format!("{own}{PORTS}{}[[pool]]\nname = 'web'\n", listener("https", ""));
        let peer = Peer::start_file(&settings, &[("RUNTIME_DIRECTORY", folder)]);
        peer.wait_for_first_commit();
        peer
    });

    for name in ["kept.test", "removed.test"] {
        output(&old, &format!("certificates import {}", seller.issue(&[name])));
    }
    output(&old, "certificates remove-import removed.test");

    let file = format!("{}/backup", folders[0]);
    let sudo =
        |folder: &str, line: &[&str]| evenkeel(line, &[("EVENKEEL_API", &format!("unix:{folder}/commands.sock"))]);
    let saved = sudo(&folders[0], &["backup", &file]);
    assert!(saved.out.contains("1 certificate "), "{}{}", saved.out, saved.err);
    let restored = sudo(&folders[1], &["restore", &file, "--yes"]);
    assert!(
        restored.out.contains("+ certificates: 1\n"),
        "{}{}",
        restored.out,
        restored.err
    );

    wait_until("the certificate", || seller.is_served(&new, "https", "kept.test"));
    assert!(!seller.is_served(&new, "https", "removed.test"));
}

#[test]
fn the_removal_of_a_needed_certificate_asks_and_a_backup_undoes_it() {
    let seller = Seller::new();
    let folder = seller.folder.path().display().to_string();
    let site = "[[site]]\nhost = 'www.mall.test'\nredirect = '/open'\n";
    let settings = format!("{PORTS}{}{site}", listener("https", ""));
    let peer = Peer::start_file(&settings, &[("RUNTIME_DIRECTORY", &folder)]);
    peer.wait_for_first_commit();
    let socket = format!("unix:{folder}/commands.sock");
    let sudo = |line: &[&str]| evenkeel(line, &[("EVENKEEL_API", &socket)]);
    let import = |names: &[&str]| output(&peer, &format!("certificates import {}", seller.issue(names)));
    let is_served = || seller.is_served(&peer, "https", "www.mall.test");

    import(&["mall.test", "*.mall.test"]);
    import(&["old.test"]);
    let file = format!("{folder}/backup");
    assert!(sudo(&["backup", &file]).status.success());
    import(&["old.test", "new.test"]);

    let asked = run(&peer, "certificates remove-import mall.test");
    assert!(
        !asked.status.success() && asked.err.contains("HTTPS ends for www.mall.test,"),
        "{asked:?}"
    );
    assert!(is_served());
    output(&peer, "certificates remove-import mall.test --yes");
    wait_until("the removal", || !is_served());

    // The certificate that a later import has replaced stays away.
    let restored = sudo(&["restore", &file, "--yes"]);
    assert!(
        restored.out.contains("served again: mall.test\n+ certificates: 1\n"),
        "{restored:?}"
    );
    wait_until("the certificate", is_served);
    assert!(sudo(&["restore", &file]).out.contains("No changes"));
}
