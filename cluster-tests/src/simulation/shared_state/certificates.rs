//! All peers have the same valid certificate, and no fault postpones its next order until after its expiry.

use evenkeel_control::certificates::OrderedCertificate;
use serde_json::{Value, json};

use super::{Phase, Subject, World};
use crate::simulation::machine::right_time_ms;
use crate::simulation::process::Process;

#[derive(Default)]
pub(super) struct Certificates {
    /// True once an operator has asked for a failed order again, after the faults of this round.
    has_hurried: bool,
}

/// Returns the end of the certificate whose key a peer has, as the time at which it forgets the key.
fn read_certificate(process: &Process) -> Option<u64> {
    let table = process.parts.certificates.shared_entries.table();
    let (_, ordered) = table
        .with_prefix("certificate-")
        .find(|(name, _)| !name.contains("import"))?;
    Some(ordered.expires_ms)
}

fn renew(world: &mut World<'_>) {
    if let Some(peer) = world.pick_peer() {
        world.note(&format_args!("p{peer:02}: renew the certificate"));
        let call = |of: &Process| of.call("POST", "/api/v1/certificates/shop.test/renew", &Value::Null);
        world.peers.process(peer).map(call);
    }
}

impl Subject for Certificates {
    fn name(&self) -> &'static str {
        "certificates"
    }

    fn act(&mut self, world: &mut World<'_>) -> Result<(), String> {
        // The first order may begin before any peer holds the address. After three failures, the wait is longer than
        // a round, and that is right. An earlier failure has to be repeated without help.
        let failures_min = if world.peers.authority.issued() == 0 { 1 } else { 3 };
        let waits = |of: &OrderedCertificate| of.failure().is_some_and(|failure| failure.count >= failures_min);
        let has_failed = |(_, of): (usize, &Process)| of.parts.certificates.list().iter().any(waits);
        // A request at a peer that has not seen the failure may lose against it.
        let may_hurry = world.phase == Phase::Healed && !self.has_hurried;
        if may_hurry
            && world.peers.segment.client_target(world.peers.now()).is_some()
            && world.serving().all(has_failed)
        {
            self.has_hurried = true;
            renew(world);
        } else if world.is_due(10_000) {
            renew(world);
        }
        Ok(())
    }

    fn check(&self, world: &World<'_>) -> Result<(), String> {
        let certificate = world.agreed(read_certificate)?;
        if world.phase != Phase::Healed {
            return Ok(());
        }
        certificate.flatten().ok_or("there is no certificate")?;
        let now_ms = right_time_ms(world.peers.elapsed());
        for (peer, process) in world.connected() {
            let certificate = process
                .parts
                .certificates
                .list()
                .pop()
                .ok_or("the catalog has no certificate")?;
            let expires_ms = certificate.status.issued.as_ref().map_or(0, |issued| issued.expires_ms);
            if certificate.next_order().1.max(now_ms) >= expires_ms {
                let status = json!(certificate.status);
                return Err(format!(
                    "at {now_ms}, p{peer:02} expects no order before the expiry: {status}"
                ));
            }
        }
        Ok(())
    }

    fn begin_round(&mut self, _world: &mut World<'_>) {
        self.has_hurried = false;
    }
}
