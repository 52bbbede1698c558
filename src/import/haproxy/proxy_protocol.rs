//! `accept-proxy`, and the rules that see the balancer in front of it.

use super::frontend::FrontendTranslator;
use super::section::ProxySection;
use crate::findings::{Closed, Note};
use crate::output::{PRIVATE_RANGES, PRIVATE_RANGES_MESSAGE, Rule, When};

impl<'d> FrontendTranslator<'_, '_, 'd> {
    /// Returns the rules for `tcp-request connection`. HAProxy runs them before it reads a PROXY header, and routes see
    /// only the client in that header. So with `accept-proxy`, the senders that they admit become the balancers.
    pub(super) fn sender_rules(&mut self, frontend: &ProxySection<'d>) -> Result<Vec<Rule>, Closed> {
        let lines = frontend.all("tcp-request connection");
        let rules = self.connection_rules(frontend, &lines)?;
        if self.behind_balancer.is_empty() || rules.is_empty() {
            return Ok(rules);
        }

        let refused = When::any_of(rules.iter().map(|rule| rule.when.clone()));
        let Some(balancers) = refused.excluded_clients() else {
            let message = "With accept-proxy, it sees the balancer, and may only list the senders that can connect. For \
                           the client in the PROXY header, write tcp-request session.";
            return Err(self.close(lines[0], message));
        };
        self.balancers = balancers;

        let names = self.listeners.iter().map(|(_, name, _)| name.clone());
        let direct = When::one_of("listener", names.filter(|name| !self.behind_balancer.contains(name)));
        Ok(rules.into_iter().map(|rule| rule.only(&direct)).collect())
    }

    /// Returns `trusted_proxies` for the listeners with `accept-proxy`.
    pub(super) fn trusted_proxies(&mut self, frontend: &ProxySection<'d>) -> Vec<String> {
        let (ranges, message) = if self.balancers.is_empty() {
            (PRIVATE_RANGES.map(str::to_owned).to_vec(), PRIVATE_RANGES_MESSAGE)
        } else {
            let message = "The senders that tcp-request connection admits become trusted_proxies. Every client in these \
                           ranges can claim another address, also with X-Forwarded-For.";
            (self.balancers.clone(), message)
        };

        for bind in frontend
            .all("bind")
            .into_iter()
            .filter(|bind| bind.has_arg("accept-proxy"))
        {
            self.context.report.add(Note::different(bind, message));
        }
        ranges
    }
}
