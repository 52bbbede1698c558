//! The floating address has one holder, which is fit if any peer is.

use super::{Subject, World};

pub(super) struct FloatingAddress;

impl Subject for FloatingAddress {
    fn name(&self) -> &'static str {
        "address"
    }

    fn check(&self, world: &World<'_>) -> Result<(), String> {
        let (segment, now) = (&world.peers.segment, world.peers.now());
        let fit: Vec<usize> = world.serving().map(|(peer, _)| peer).collect();
        match segment.holders(now)[..] {
            _ if fit.is_empty() => Ok(()),
            [holder] if !fit.contains(&holder) => Err(format!("p{holder:02} holds it, although {fit:?} are fitter")),
            [holder] if segment.client_target(now).is_none() => Err(format!("clients do not arrive at p{holder:02}")),
            [_] => Ok(()),
            ref holders => Err(format!("its holders are {holders:?}")),
        }
    }
}
