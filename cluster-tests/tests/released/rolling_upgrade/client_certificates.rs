//! A shared listener that requires client certificates. The release serves its site to everybody at the port without
//! TLS, and at a machine without `ca_file`.

use std::net::SocketAddr;
use std::path::PathBuf;

use cluster_tests::certificates::Authority;
use cluster_tests::node::TestNode;
use cluster_tests::ports;
use cluster_tests::raw::{RawClient, TlsClient};
use cluster_tests::wait::wait_until;
use tempfile::TempDir;

use super::cluster::PEERS;
use super::{Case, Cluster, Machine};

/// Index of the machine that lacks `ca_file`.
const INCOMPLETE: usize = 1;

pub(super) struct ClientCertificates {
    bank: TestNode,
    ports: [SocketAddr; PEERS],
    teller: TlsClient,
    stranger: TlsClient,
    certificate_file: PathBuf,
    ca_file: PathBuf,
    _folder: TempDir,
}

impl ClientCertificates {
    pub(super) fn start() -> Self {
        let authority = Authority::new();
        let folder = tempfile::tempdir().expect("a temporary folder");
        Self {
            bank: TestNode::start("bank"),
            ports: [(); PEERS].map(|()| ports::free()),
            teller: authority.client_with_certificate("bank.test"),
            stranger: authority.client("bank.test"),
            certificate_file: authority.issue_in_one(folder.path(), &["bank.test"]),
            ca_file: authority.write(folder.path()),
            _folder: folder,
        }
    }

    fn is_served(&self, machine: &Machine, client: &TlsClient) -> bool {
        RawClient::try_connect_tls(self.ports[machine.index], client).is_ok_and(|mut connection| {
            let response = connection.request("GET / HTTP/1.1\r\nHost: bank.test\r\n\r\n");
            response.is_ok_and(|response| response.status == 200)
        })
    }
}

impl Case for ClientCertificates {
    fn settings(&self, machine: &Machine) -> String {
        let (listen, certificate) = (self.ports[machine.index], &self.certificate_file);
        let listener = format!(
            "[[listener]]\nname = 'bank'\nlisten = '{listen}'\ntls.certificates.certificate_file = {certificate:?}\n"
        );
        if machine.index != INCOMPLETE {
            return format!("{listener}tls.client_certificates.ca_file = {:?}\n", self.ca_file);
        }
        listener
    }

    fn catalog(&self, _: &[Machine]) -> String {
        format!(
            "
            [[shared.listener]]
            name = 'bank'
            tls.client_certificates = {{}}

            [[site]]
            host = 'bank.test'
            nodes = ['{}']
            ",
            self.bank.address()
        )
    }

    fn prepare(&self, cluster: &Cluster) {
        let plain = cluster.machines[0].get("bank.test/", "", 200);
        plain.expect("the release has the fault");
        wait_until("the other fault of the release", || {
            self.is_served(&cluster.machines[INCOMPLETE], &self.stranger)
        });
    }

    fn send_permitted(&self, machine: &Machine) -> Result<(), String> {
        // That machine cannot tell who is permitted.
        if machine.index != INCOMPLETE && !self.is_served(machine, &self.teller) {
            return Err("a client with a certificate is not served".to_owned());
        }
        Ok(())
    }

    fn expect_afterwards(&self, cluster: &mut Cluster) {
        for machine in &cluster.machines {
            machine.get("bank.test/", "", 403).expect("a refusal");
            assert!(!self.is_served(machine, &self.stranger));
        }
        cluster.wait_for_problem("shared_setting_unused", "bank", true);
    }
}
