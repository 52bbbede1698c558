//! Runs Debian's Prometheus Alertmanager.

use std::net::{SocketAddr, TcpStream};

use rustix::process::Signal;

use crate::process::{Process, Spawn};
use crate::wait::WAIT_TIMEOUT;
use crate::{need, ports};

/// A running Alertmanager.
#[derive(Debug)]
pub struct Alertmanager {
    address: SocketAddr,
    process: Process,
}

impl Alertmanager {
    /// Starts an Alertmanager that groups alerts by name and posts each group to a webhook.
    pub fn start(webhook: &str) -> Self {
        let program = need::program("prometheus-alertmanager");
        let (address, folder) = (
            ports::free(),
            tempfile::tempdir().expect("can create a temporary folder"),
        );
        let file = folder.path().join("alertmanager.yml");
        let configuration = format!(
            "route: {{ receiver: hook, group_by: [alertname], group_wait: 2s, group_interval: 1s, repeat_interval: 1h \
                }}\nreceivers: [{{ name: hook, webhook_configs: [{{ url: '{webhook}' }}] }}]\n"
        );
        std::fs::write(&file, configuration).expect("can write to the temporary folder");
        let mut process = Spawn::new("alertmanager", &program, Signal::TERM)
            .arg(format!("--config.file={}", file.display()))
            .arg(format!("--storage.path={}", folder.path().join("data").display()))
            .arg(format!("--web.listen-address={address}"))
            // Disable clustering.
            .arg("--cluster.listen-address=")
            .start(folder);
        process.wait_log("an open port", WAIT_TIMEOUT, |_| TcpStream::connect(address).ok());
        Self { address, process }
    }

    /// Returns the base URL of the API.
    pub fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    /// Returns the address.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns the process.
    pub fn process(&mut self) -> &mut Process {
        &mut self.process
    }
}
