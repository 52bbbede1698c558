//! Addresses that running peers get from the catalog.

use std::fs;
use std::net::IpAddr;

use cluster_tests::turns::run_beside_others;
use cluster_tests::wait::{WAIT_TIMEOUT, wait_for, wait_until};

use super::handovers::assert_no_request_fails;
use super::{IPV4, Site};

#[test]
#[ignore = "system: needs root"]
fn a_shared_address_is_added_restricted_and_rolled_back() {
    run_beside_others(|| {
        let mut site = Site::start(2, |_| "[catalog]\naccept_shared = true\n".to_owned());
        let read_revision = || site.json(0, "/api/v1/catalog")["revision"].as_u64();
        let (revision, _) = wait_for("the first catalog", WAIT_TIMEOUT, read_revision);
        let mut catalog = run(&site, &["catalog", "show", "--toml"]);

        // Two mistakes come with the address: that of a peer, and that of a router which answers no probe.
        let permanent = site.cluster_address(0).ip();
        let gateway = IpAddr::from([10, 77, 0, 249]);
        for peer in site.running() {
            site.host(peer).ip(&format!("route replace default via {gateway}"));
        }
        for address in [permanent, gateway, IPV4] {
            catalog += &format!("\n[[shared.address]]\naddress = '{address}/24'\n");
        }
        let preview = apply(&site, &catalog);
        assert!(preview.contains("is not used: another program has put it"), "{preview}");
        assert!(preview.contains("is not used: it is the default gateway"), "{preview}");
        let standby = 1 - site.wait_for_holder(IPV4);
        site.wait_for_response(IPV4);

        let with_typo = format!("{catalog}interface = 'eht0'\n");
        catalog += &format!("peers = ['{}']\n", site.id(standby));
        assert_no_request_fails(&mut site, IPV4, |site| {
            let kept = "keeps its last good form: there is no interface \"eht0\"";
            let preview = apply(site, &with_typo);
            assert!(preview.contains(kept), "{preview}");
            wait_until("both peers to keep the last good form", || {
                let answers = site.json(0, "/api/v1/shared-settings");
                (0..2_usize).all(|peer| answers["peers"][peer].to_string().contains("last_good"))
            });
            assert_eq!(site.hosts_with(IPV4), [1 - standby]);

            apply(site, &catalog);
            wait_until("the handover", || site.hosts_with(IPV4) == [standby]);
        });
        assert_eq!(site.hosts_with(permanent), [0]);
        assert!(site.hosts_with(gateway).is_empty());

        run(&site, &["catalog", "rollback", &revision.to_string(), "--yes"]);
        wait_until("the removal", || {
            site.hosts_with(IPV4).is_empty() && site.describe(1, permanent).is_null()
        });
        assert_eq!(site.hosts_with(permanent), [0]);
    });
}

#[track_caller]
fn apply(site: &Site, catalog: &str) -> String {
    let folder = tempfile::tempdir().expect("can create a folder");
    let file = folder.path().join("catalog.toml");
    fs::write(&file, catalog).expect("can write the catalog");
    run(site, &["apply", &file.to_string_lossy(), "--yes", "--force"])
}

#[track_caller]
fn run(site: &Site, arguments: &[&str]) -> String {
    let output = site.command(0, arguments);
    assert!(output.status.success(), "{output:?}");
    output.out
}
