//! The steps that `invite`, `join` and `leave` have in common: to read the state of the peer on this machine, to give
//! it an address for other peers, and to restart it.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

use clap::Args;

use super::settings_file::{Owner, SettingsFile, file_error};
use super::{GetMachine, MachineResponse, PrepareNextStart};
use crate::api::client::address::ApiAddress;
use crate::api::client::{ApiConnection, CliError, RequestArgs, format_ms, report_progress};
use crate::api::restart::command::restart_and_wait;
use crate::config::CLUSTER_PORT;
use crate::peer::NextStart;

/// Options of commands that change the settings of this machine
#[derive(Clone, Debug, Args)]
pub(super) struct MachineArgs {
    /// The settings file of the peer on this machine
    #[arg(
        long,
        env = "EVENKEEL_CONFIG",
        value_name = "FILE",
        default_value = "/etc/evenkeel/evenkeel.toml"
    )]
    config: PathBuf,
    #[command(flatten)]
    pub(super) request: RequestArgs,
}

impl MachineArgs {
    pub(super) async fn read_state(&self) -> Result<MachineResponse, CliError> {
        self.request
            .api
            .call_at_command_socket(&GetMachine {})
            .await?
            .read_verbatim()
    }

    /// Reads the settings file. Its path does not come from the peer, which has fewer rights than this command.
    pub(super) fn read_settings(&self, machine: &MachineResponse) -> Result<SettingsFile, CliError> {
        let Some(used) = &machine.settings_file else {
            return Err(CliError::new(
                "The peer has no settings file",
                "Start it with `evenkeel run --config FILE`.",
            ));
        };

        let named = self.config.canonicalize();
        let is_same_file = named.is_ok_and(|named| used.canonicalize().is_ok_and(|used| used == named));
        if !is_same_file {
            return Err(CliError::new(
                format_args!("The peer does not use {}", self.config.display()),
                format_args!("If its settings are in {0}, add --config {0}.", used.display()),
            ));
        }

        SettingsFile::read(&std::path::absolute(&self.config)?)
    }

    /// Returns the account that runs the peer. Its user is the owner of the command socket.
    pub(super) fn service_account(&self, machine: &MachineResponse) -> Result<Owner, CliError> {
        let target = self.request.api.load_address_and_credentials();
        let Ok(ApiAddress::Unix(socket)) = target.map(|target| &target.address) else {
            return Err(CliError::new(
                "Cannot find the user of the peer",
                "Run the command with sudo, without --api.",
            ));
        };

        let metadata = socket.metadata().map_err(|error| file_error("read", socket, &error))?;
        Ok(Owner {
            user: metadata.uid(),
            group: machine.group,
        })
    }

    pub(super) async fn prepare_next_start(&self, data: NextStart) -> Result<(), CliError> {
        self.request.api.call(&PrepareNextStart { data }).await.map(drop)
    }

    pub(super) async fn restart(&self, machine: &MachineResponse) -> Result<(), CliError> {
        report_progress(format_args!(
            "Changed {}. Restarting the peer without downtime; long connections end after {} (peer.drain).",
            self.config.display(),
            format_ms(machine.drain_ms)
        ));
        restart_and_wait(&self.request.api).await
    }
}

/// Returns true if the peer at this command socket responds and accepts traffic.
pub(crate) async fn is_peer_ready(api: &ApiConnection) -> bool {
    let Ok(reply) = api.call_at_command_socket(&GetMachine {}).await else {
        return false;
    };
    reply.read_verbatim().is_ok_and(|machine| machine.setup.is_ready)
}

/// Options for the address of this machine in its cluster
#[derive(Clone, Debug, Args)]
pub(super) struct AddressArgs {
    /// UDP address to listen on for other peers; sets cluster.listen [default: 0.0.0.0:7940]
    #[arg(long, value_name = "ADDRESS")]
    pub(super) listen: Option<SocketAddr>,
    /// IP address at which the others reach this machine, behind NAT or with several networks; sets cluster.advertise
    #[arg(long, value_name = "IP")]
    pub(super) advertise: Option<IpAddr>,
}

impl AddressArgs {
    /// Sets `listen` and `advertise` in `[cluster]`. `own_ip` only decides whether `listen` includes IPv6.
    pub(super) fn write(&self, file: &mut SettingsFile, has_cluster: bool, own_ip: IpAddr) -> Result<(), CliError> {
        let old_listen = written_listen(file);
        let mut listen = self
            .listen
            .or(old_listen)
            .unwrap_or(SocketAddr::new(wildcard_ip(own_ip), CLUSTER_PORT));

        if own_ip.is_ipv6() && listen.is_ipv4() && self.listen.is_none() {
            if !listen.ip().is_unspecified() {
                return Err(CliError::new(
                    format_args!("This peer listens on {listen}, so others cannot reach it at {own_ip}"),
                    format_args!("Nothing was changed. Add --listen [::]:{}.", listen.port()),
                ));
            }
            // This includes IPv4, so the present peers still reach this one.
            listen.set_ip(wildcard_ip(own_ip));
        }

        // Test that a new port is free. Otherwise the peer would fail only after it has given up its data.
        let changes_port = old_listen.is_some_and(|old_listen: SocketAddr| old_listen.port() != listen.port());
        if !has_cluster || changes_port {
            UdpSocket::bind(listen).map_err(|error| {
                let hint = "Nothing was changed. Stop the other program, or choose another address with --listen.";
                CliError::new(format_args!("Cannot listen for peers on {listen} (UDP): {error}"), hint)
            })?;
        }

        file.set("cluster", "listen", listen.to_string());
        if let Some(ip) = self.advertise {
            file.set("cluster", "advertise", ip.to_string());
        }
        Ok(())
    }
}

/// Returns `cluster.listen` of a file.
pub(super) fn written_listen(file: &SettingsFile) -> Option<SocketAddr> {
    file.text("cluster", "listen")?.parse().ok()
}

/// Returns the address that stands for all addresses of the same family.
pub(super) fn wildcard_ip(family: IpAddr) -> IpAddr {
    if family.is_ipv4() {
        Ipv4Addr::UNSPECIFIED.into()
    } else {
        Ipv6Addr::UNSPECIFIED.into()
    }
}

#[cfg(test)]
mod tests {
    use super::super::settings_file::tests::changed;
    use super::*;

    #[test]
    fn a_peer_that_advertises_ipv6_listens_on_it() {
        let ip: IpAddr = "2001:db8::1".parse().unwrap();
        let args = AddressArgs {
            listen: None,
            advertise: Some(ip),
        };

        let after = changed("[cluster]\nlisten = \"0.0.0.0:7950\"\n", |file| {
            args.write(file, true, ip).unwrap();
        });
        assert_eq!(
            after,
            "[cluster]\nlisten = \"[::]:7950\"\nadvertise = \"2001:db8::1\"\n"
        );

        changed("[cluster]\nlisten = \"10.0.0.1:7940\"\n", |file| {
            assert!(args.write(file, true, ip).is_err());
        });
    }
}
