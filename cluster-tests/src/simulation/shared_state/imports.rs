//! Clients import and remove a certificate at random peers. All peers serve the same one, and list the one they serve.

use std::time::Duration;

use rcgen::{CertificateParams, KeyPair};
use serde_json::{Value, json};

use super::{Subject, World};
use crate::simulation::process::Process;

const NAME: &str = "bought.test";
const PATH: &str = "/api/v1/imported-certificates";

#[derive(Default)]
pub(super) struct Imports {
    issued: u64,
}

impl Imports {
    /// Returns a new certificate with its key. Its end tells it from the others.
    fn issue(&mut self) -> String {
        self.issued += 1;

        let key = KeyPair::generate().expect("can create a key");
        let mut certificate = CertificateParams::new([NAME.to_owned()]).expect("the name is valid");
        certificate.not_after = rcgen::date_time_ymd(2200, 1, 1) + Duration::from_secs(self.issued);
        certificate.self_signed(&key).expect("can sign a certificate").pem() + &key.serialize_pem()
    }
}

fn served_end_ms(process: &Process) -> Option<u64> {
    let certificates = process.parts.context.tls.certificates();
    let served = certificates.iter().find(|certificate| certificate.lists_name(NAME))?;
    Some(served.validity().end_ms())
}

fn listed_end_ms(process: &Process) -> Option<u64> {
    Some(process.parts.certificates.imports().find(NAME)?.validity().end_ms())
}

impl Subject for Imports {
    fn name(&self) -> &'static str {
        "imports"
    }

    fn act(&mut self, world: &mut World<'_>) -> Result<(), String> {
        if !world.is_due(4_000) {
            return Ok(());
        }

        let (method, path, body) = match world.rng.below(3) {
            0 => ("DELETE", format!("{PATH}/{NAME}"), Value::Null),
            _ => ("POST", PATH.to_owned(), json!({ "chain": self.issue() })),
        };
        if let Some(peer) = world.pick_peer()
            && let Some(process) = world.peers.process(peer)
        {
            drop(process.call(method, &path, &body));
            world.note(&format_args!("p{peer:02}: {method} {path}"));
        }
        Ok(())
    }

    fn check(&self, world: &World<'_>) -> Result<(), String> {
        let served = world.agreed(served_end_ms)?;
        let listed = world.agreed(listed_end_ms)?;

        if served != listed {
            return Err(format!(
                "the peers serve the certificate that ends at {served:?}, but list {listed:?}"
            ));
        }
        Ok(())
    }
}
