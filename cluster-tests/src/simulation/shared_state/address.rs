//! The floating address has one holder, which is fit if any peer is, and has the address in its settings.

use evenkeel_control::addresses;

use super::{Phase, Subject, World};
use crate::simulation::process::Process;

/// An operator who removes the address from the settings of one peer at a time, and adds it again.
#[derive(Default)]
pub(super) struct FloatingAddress {
    /// The peer without the address, and the number of its starts. Its next process has the address again.
    removed_at: Option<(usize, usize)>,
}

impl Subject for FloatingAddress {
    fn name(&self) -> &'static str {
        "address"
    }

    fn act(&mut self, world: &mut World<'_>) -> Result<(), String> {
        if let Some((peer, starts)) = self.removed_at {
            if world.phase == Phase::Healed || world.peers.starts(peer) != starts || world.is_due(5_000) {
                let address = addresses::FloatingAddress {
                    address: "10.2.0.1/24".parse().expect("the address is valid"),
                    interface: None,
                    prefer: false,
                    command: None,
                };
                set_addresses(world, peer, &[address]);
                self.removed_at = None;
            }
        } else if world.is_due(10_000)
            && let Some(peer) = world.pick_peer()
        {
            set_addresses(world, peer, &[]);
            self.removed_at = Some((peer, world.peers.starts(peer)));
        }
        Ok(())
    }

    fn check(&self, world: &World<'_>) -> Result<(), String> {
        let (segment, now) = (&world.peers.segment, world.peers.now());
        let mut fit: Vec<usize> = world.serving().map(|(peer, _)| peer).collect();
        if let Some((without, _)) = self.removed_at {
            if segment.holders(now).contains(&without) {
                return Err(format!("p{without:02} holds it, although it is not in its settings"));
            }
            fit.retain(|peer| *peer != without);
        }

        match segment.holders(now)[..] {
            _ if fit.is_empty() => Ok(()),
            [holder] if !fit.contains(&holder) => Err(format!("p{holder:02} holds it, although {fit:?} are fitter")),
            [holder] if segment.client_target(now).is_none() => Err(format!("clients do not arrive at p{holder:02}")),
            [_] => Ok(()),
            ref holders => Err(format!("its holders are {holders:?}")),
        }
    }
}

fn set_addresses(world: &mut World<'_>, peer: usize, addresses: &[addresses::FloatingAddress]) {
    world.note(&format_args!("p{peer:02} has {} floating addresses", addresses.len()));
    if let Some(running) = world.peers.process(peer).and_then(Process::peer) {
        running.set_addresses(addresses);
    }
}
