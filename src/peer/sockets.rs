//! The listening sockets of a peer. They are bound before anything else, because an address in use is the most frequent
//! error, and are passed on to the process that replaces this one.

use evenkeel_control::addresses::check_permissions;
use evenkeel_control::dns::DnsSockets;
use evenkeel_core::sys::SharedSockets;
use evenkeel_proxy::{Listeners, ProxySettings};

use super::settings::PeerSettings;
use super::start_error::PeerStartError;

/// The bound sockets of a peer that is about to start.
#[derive(Debug)]
pub(crate) struct PeerSockets {
    pub(super) listeners: Listeners,
    /// The sockets of the DNS server; `None`: the settings have none.
    pub(super) dns: Option<DnsSockets>,
    /// True if the peer takes the place of a running one.
    pub(super) is_restart: bool,
}

impl PeerSockets {
    /// Binds the listeners and the DNS server. Uses inherited sockets where there are any.
    pub(crate) fn bind(settings: &PeerSettings, inherited: &mut SharedSockets) -> Result<Self, PeerStartError> {
        check_permissions(&settings.addresses)?;
        let ProxySettings { listeners, workers, .. } = &settings.proxy;
        let listeners = evenkeel_proxy::bind_inherited(listeners, workers.get(), inherited)?;
        let dns = settings.dns.as_ref().map(|dns| DnsSockets::bind_inherited(&dns.listen, inherited)).transpose()?;
        Ok(Self { listeners, dns, is_restart: inherited.are_served() })
    }
}
