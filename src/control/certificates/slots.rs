//! Decides which orders may run at the same time, and which domains wait after a rate limit. Pure.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use evenkeel_core::model::{AcmeAuthority, WantedCertificate};

/// Number of tasks that run at the same time. Authorities also limit the requests per second.
const SLOTS: usize = 4;
/// Longest pause of a domain after the authority has asked to wait. The limit may concern only one of its names.
const DOMAIN_PAUSE_MAX: Duration = Duration::from_secs(60);

/// The running tasks, and the domains that wait.
#[derive(Default)]
pub(super) struct Slots {
    running: [Option<WantedCertificate>; SLOTS],
    paused_until: BTreeMap<String, Instant>,
}

impl Slots {
    pub(super) fn is_full(&self) -> bool {
        self.running.iter().all(Option::is_some)
    }

    /// Returns true if a domain of the certificate has just reached a rate limit.
    pub(super) fn is_paused(&self, wanted: &WantedCertificate, now: Instant) -> bool {
        wanted
            .domains()
            .into_iter()
            .filter_map(|domain| self.paused_until.get(domain))
            .any(|until| now < *until)
    }

    /// Takes a slot for a task, and returns its number; `None` if the task has to wait for another one.
    pub(super) fn acquire(&mut self, wanted: &WantedCertificate, acme: &AcmeAuthority) -> Option<usize> {
        let slot = self.running.iter().position(Option::is_none)?;
        if self
            .running
            .iter()
            .flatten()
            .any(|running| conflicts(running, wanted, acme))
        {
            return None;
        }

        self.running[slot] = Some(wanted.clone());
        Some(slot)
    }

    /// Frees the slot of a task that has ended. `retry_after` is the time for which the authority has asked to wait.
    pub(super) fn release(&mut self, slot: usize, retry_after: Duration, now: Instant) {
        let Some(wanted) = self.running[slot].take() else {
            return;
        };
        self.paused_until.retain(|_, until| now < *until);

        if !retry_after.is_zero() {
            for domain in wanted.domains() {
                self.paused_until
                    .insert(domain.to_owned(), now + retry_after.min(DOMAIN_PAUSE_MAX));
            }
        }
    }
}

fn conflicts(one: &WantedCertificate, other: &WantedCertificate, acme: &AcmeAuthority) -> bool {
    // A host has only one answer to a challenge in TLS.
    let share_host = one
        .names
        .iter()
        .any(|name| other.names.iter().any(|other| other.host() == name.host()));

    // A command may read a zone, change it and write it back.
    let uses_dns = |wanted: &WantedCertificate| wanted.names.iter().any(|name| wanted.uses_dns(name));
    let share_command = acme.dns_command.is_some() && uses_dns(one) && uses_dns(other);

    share_host || share_command
}

#[cfg(test)]
mod tests {
    use evenkeel_core::sys;

    use super::*;

    fn wanted(name: &str) -> WantedCertificate {
        WantedCertificate {
            names: vec![name.parse().unwrap()],
            challenge: None,
            site: None,
        }
    }

    fn acme() -> AcmeAuthority {
        AcmeAuthority {
            email: None,
            directory: "https://ca.test".into(),
            tls: None,
            dns_command: "dns".parse().ok(),
        }
    }

    #[test]
    fn four_orders_run_at_once_unless_they_share_a_host_or_the_command() {
        let mut slots = Slots::default();
        let names = [
            "a.test", "*.a.test", "*.b.test", "*.c.test", "d.test", "e.test", "f.test",
        ];

        let acquired = names.map(|name| slots.acquire(&wanted(name), &acme()));
        assert_eq!(acquired, [Some(0), None, Some(1), None, Some(2), Some(3), None]);
    }

    #[test]
    fn a_rate_limit_pauses_only_its_domain() {
        let mut slots = Slots::default();
        let now = sys::now();
        let slot = slots.acquire(&wanted("a.shop.co.uk"), &acme()).unwrap();
        slots.release(slot, Duration::from_secs(9_000), now);

        let names = ["shop.co.uk", "*.b.shop.co.uk", "a.blog.co.uk", "shop.uk"];
        assert_eq!(
            names.map(|name| slots.is_paused(&wanted(name), now)),
            [true, true, false, false]
        );
        assert!(!slots.is_paused(&wanted("shop.co.uk"), now + DOMAIN_PAUSE_MAX));
    }
}
