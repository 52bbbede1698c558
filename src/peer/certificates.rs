//! Creates the shared secrets of a peer, and the part that orders certificates.

use std::sync::Arc;

use evenkeel_cluster::secrets::Secrets;
use evenkeel_cluster::supervise::ChildSpec;
use evenkeel_control::certificates::{CertificateHandle, ListenerFacts, certificate_children};
use evenkeel_core::sys::command::Commands;
use evenkeel_proxy::{Listeners, Protocol};

use super::resources::PeerResources;

/// Creates the secrets and the certificates, and adds their children.
pub(super) fn build_certificates(
    PeerResources { context, saved, tls, listeners, dns, .. }: &PeerResources,
    commands: Commands,
    children: &mut Vec<ChildSpec>,
) -> CertificateHandle {
    // A DNS server needs the answers to challenges.
    let (own, has_dns) = (listeners.clone(), dns.is_some());
    let secrets =
        Secrets::new(context, saved.secrets.clone(), Arc::new(move || has_dns || !own.open_and_pending().is_empty()));
    children.extend(secrets.children());
    let own = listeners.clone();
    let handle =
        CertificateHandle::new(secrets, tls.clone(), commands, Arc::new(move || describe(&own.open_and_pending())));
    children.extend(certificate_children(&handle));
    handle
}

fn describe(listeners: &Listeners) -> ListenerFacts {
    let mut facts = ListenerFacts::default();
    for listener in listeners.iter().map(|open| &open.listener) {
        facts.has_http |= listener.tls.is_none() && matches!(listener.protocol, Protocol::Http(_));
        facts.has_tls |= listener.tls.is_some();
        facts.certificates.extend(listener.tls.iter().flat_map(|tls| tls.server.certificates()).cloned());
    }
    facts
}
