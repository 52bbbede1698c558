//! Adds all features to an upgraded cluster as the manual says, while clients send requests.

use std::net::SocketAddr;
use std::time::Duration;

use cluster_tests::binary;
use cluster_tests::debian_machine::{Machine, join_command};
use cluster_tests::form_browser::FormBrowser;

use super::clients::STATIC_PAGE;
use super::cluster::{Cluster, MACHINES, SETTINGS, run_nft, within};
use super::programs::{POOL, Programs};
use super::servers::{Server, provider_url};
use super::sites::{
    API, BANK, BANK_PORT, BLOG, BLOG_PORT, DASHBOARD, DOCS, FAR_WORLD_PORT, HOME_NODE, MOVING, NEAR_WORLD_PORT, NEWS,
    NEWS_PORT, PHOTOS, SERVER_PORT, SHOP, SPARE_SERVER_PORT, STAFF, STAFF_PORT, WIKI, WORLD, password_of,
};
use super::upgrade::{INSTALL, OWN_SECTIONS};

pub(super) const YEAR: Duration = Duration::from_secs(365 * 24 * 3_600);

const ACCEPT_SHARED: &str = r#"accept_shared = true\nfile_folders = ["/var/www"]\nlog_folders = ["/var/log/evenkeel"]"#;
/// The shortest lifetimes that the settings allow, except for the samples of five minutes. With their shortest one, an
/// hour, they would still be adding windows in the second half of a run.
const SHORT_HISTORY: &str = "[history]\ninterval = '2s'\nkeep = '10m'\nkeep_1h = '1h'\nkeep_events = '10m'";
/// Like a router, it lets only responses in.
const HOME_FIREWALL: &str =
    "add table ip router { chain in { type filter hook input priority 0; iifname eth0 ct state new drop; }; }";

/// Returns the command that applies a text.
pub(super) fn apply_command(catalog: &str) -> String {
    format!("evenkeel apply --yes - <<'END'\n{catalog}\nEND")
}

/// Gives a machine with the package all that the cluster does not share.
pub(super) fn add_own_settings(machine: &Machine<'_>) {
    let page = String::from_utf8(STATIC_PAGE.body(0)).expect("the page is text");
    machine.write(&format!("/var/www/docs{}", STATIC_PAGE.target), page.trim_end());
    machine.sh("echo client-secret | install -m 600 -o evenkeel /dev/stdin /etc/evenkeel/oidc.secret");

    let sections = format!(
        r"
        [[oidc]]
        name = 'company'
        issuer = '{}'
        client_id = 'lb'
        secret_file = '/etc/evenkeel/oidc.secret'

        {SHORT_HISTORY}

        [peer]
        cache_memory = '16MiB'
        ",
        provider_url()
    );
    machine.sh(&format!("cat >>{SETTINGS} <<'END'\n{sections}\nEND\nevenkeel restart"));
}

impl Cluster<'_> {
    pub(super) fn add_features(&mut self) {
        self.share_settings();
        self.add_cache();
        self.import_from_nginx();
        self.add_site_with_bought_certificate();
        self.add_machine_at_home();
        self.add_embedded_services();
        self.add_dashboard_and_token();
        self.add_site_in_browser();
        self.add_sites_with_token();

        self.wait_until_well("the new features");
        self.ledger.lock().expect_no_failure("the new features");
        self.expect_wrong_logins_refused();

        let find_count = "evenkeel api /metrics | grep '^evenkeel_listener_responses_buffered_total.* [1-9]'";
        let has_buffered = || {
            self.machines
                .iter()
                .any(|machine| !machine.try_sh(find_count).is_empty())
        };
        assert!(self.holds_in_time(has_buffered), "no response was buffered");
    }

    /// Changes the text of the catalog at any machine.
    #[track_caller]
    fn edit(&mut self, change: impl FnOnce(String) -> String) {
        let machine = self.any_machine();
        machine.sh(&apply_command(&change(machine.sh("evenkeel catalog show --source"))));
    }

    #[track_caller]
    fn add_site(&mut self, site: &'static str, sections: &str) {
        self.edit(|catalog| format!("{catalog}\n{sections}"));
        self.start_clients(site);
    }

    fn share_settings(&mut self) {
        self.machines[0].sh("evenkeel apply --yes /etc/evenkeel/catalog.toml");
        for machine in self.machines {
            machine.sh(&format!("sed -i '/^follow_file/a {ACCEPT_SHARED}' {SETTINGS}"));
            add_own_settings(machine);
        }

        let shared = self.address_and_webhook("shared.");
        self.add_site(
            DOCS,
            &format!(
                r"
                {shared}
                [[shared.listener]]
                name = 'https'
                compression = {{}}
                buffer_responses = true
                access_log.to = 'file:/var/log/evenkeel/access.log'

                [[site]]
                host = '{DOCS}'
                files = '/var/www/docs'
                "
            ),
        );

        let [begin, end] = OWN_SECTIONS;
        for machine in self.machines {
            machine.sh(&format!(
                "sed -i '/{begin}/,/{end}/d' {SETTINGS}; systemctl reload evenkeel"
            ));
            machine.sh(&format!("grep --quiet {DOCS} /var/log/evenkeel/access.log"));
        }
    }

    fn add_cache(&mut self) {
        self.edit(|mut catalog| {
            for site in [SHOP, WIKI] {
                let line = format!("host = '{site}'");
                assert!(catalog.contains(&line), "{catalog}");
                catalog = catalog.replace(&line, &format!("{line}\ncache = true"));
            }
            catalog
        });
    }

    fn import_from_nginx(&mut self) {
        let configuration = format!(
            r"
            events {{}}
            http {{
                proxy_cache_path /var/cache/nginx keys_zone=pages:10m;
                upstream blog {{ server {}; }}
                server {{
                    listen 443 ssl;
                    server_name {BLOG};
                    ssl_certificate /etc/nginx/blog.pem;
                    ssl_certificate_key /etc/nginx/blog.pem;
                    location /internal/ {{ deny all; }}
                    location / {{
                        proxy_pass http://blog;
                        proxy_set_header Host $host;
                        proxy_cache pages;
                    }}
                }}
            }}
            ",
            self.in_office(BLOG_PORT)
        );

        let machine = self.any_machine();
        machine.write("/etc/nginx/nginx.conf", &configuration);
        machine.write("/etc/nginx/blog.pem", &self.authority.issue_expiring_in(&[BLOG], YEAR));
        let imported = machine.sh("cd /root; evenkeel import /etc/nginx/nginx.conf >&2; cat imported/catalog.toml");
        self.add_site(BLOG, &imported);
    }

    fn add_site_with_bought_certificate(&mut self) {
        self.import_certificate(YEAR);

        let node = self.in_office(BANK_PORT);
        self.edit(|catalog| format!("{catalog}\n[[site]]\nhost = '{BANK}'\nnodes = ['{node}']"));
        self.start_clients(BANK);
    }

    pub(super) fn import_certificate(&mut self, time_left: Duration) {
        let machine = self.any_machine();
        machine.write("/root/bank.pem", &self.authority.issue_expiring_in(&[BANK], time_left));
        machine.sh("evenkeel certificates import /root/bank.pem /root/bank.pem");
    }

    fn add_machine_at_home(&mut self) {
        let address: SocketAddr = HOME_NODE.parse().expect("an address");
        let ledger = &self.ledger;
        let node = within(self.home, || Server::start_node(address, PHOTOS, ledger));
        self.servers.insert(address.port(), node);

        run_nft(self.home, HOME_FIREWALL);
        self.home
            .sh(&format!("{INSTALL}; cat >>{SETTINGS} <<'END'\n{SHORT_HISTORY}\nEND"));
        self.join_from_home("");
        self.add_site(
            PHOTOS,
            &format!("[[site]]\nhost = '{PHOTOS}'\nregion = 'home'\nnodes = ['{address}']\ncache.stale = '1h'"),
        );
    }

    pub(super) fn join_from_home(&mut self, options: &str) {
        let invitation = self.any_machine().sh("evenkeel invite");
        let options = format!("--region home --carry-to {HOME_NODE} {options}");
        self.home.sh(&join_command(&options, &invitation));
    }

    fn add_embedded_services(&mut self) {
        self.edit(|catalog| format!("{catalog}\n[[pool]]\nname = '{POOL}'\n[[site]]\nhost = '{API}'\npool = '{POOL}'"));
        self.start_programs();
        self.start_clients(API);
    }

    pub(super) fn start_programs(&mut self) {
        let machines = &self.entries[..MACHINES.len()];
        let seeds = machines.iter().map(|(_, ip)| SocketAddr::new(*ip, 7_940)).collect();
        let key = self.any_machine().sh("cat /etc/evenkeel/cluster.key");

        let mut programs = Programs::start(self.office_ip, seeds, key, &self.ledger);
        programs.start_caller();
        self.programs = Some(programs);
    }

    fn add_dashboard_and_token(&mut self) {
        self.edit(|catalog| {
            format!(
                "{catalog}\n[[site]]\nhost = '{DASHBOARD}'\nlogin.users = '*'\n\
                 dashboard = {{ admins = 'ada', edit = true, api = true }}"
            )
        });

        self.office.copy(&binary::evenkeel(), "/usr/bin/evenkeel");
        self.create_token();
        self.start_clients(DASHBOARD);
    }

    pub(super) fn create_token(&mut self) {
        let token = self.any_machine().sh("evenkeel tokens create ci --role admin");
        self.token = token.trim().to_owned();
        let works = || self.sh_with_token("evenkeel sites || true").contains(SHOP);
        assert!(self.holds_in_time(works), "the token does not work");
    }

    /// Returns the browser of an admin at one of the entries.
    pub(super) fn browser(&self, entry: usize) -> FormBrowser {
        let address = SocketAddr::new(self.entries[entry].1, 443);
        FormBrowser::new(
            address,
            Some(self.tls_for(DASHBOARD)),
            DASHBOARD,
            "ada",
            &password_of("ada"),
        )
    }

    fn add_site_in_browser(&mut self) {
        let node = self.in_office(NEWS_PORT).to_string();

        // Each request of the form arrives at another peer.
        let form = self.browser(0).get("/ui/site-form");
        let preview = self.browser(1).submit(&form, &[("host", NEWS), ("nodes", &node)]);
        let saved = self.browser(2).save(&preview);
        assert_eq!(self.browser(2).follow(&saved).status, 200);
        self.start_clients(NEWS);
    }

    fn add_sites_with_token(&mut self) {
        let [near, far, staff, server, spare] = [
            NEAR_WORLD_PORT,
            FAR_WORLD_PORT,
            STAFF_PORT,
            SERVER_PORT,
            SPARE_SERVER_PORT,
        ]
        .map(|port| self.in_office(port));
        let sections = format!(
            r"
            [[region]]
            name = 'default'

            [[region]]
            name = 'far'

            [[site]]
            host = '{WORLD}'
            nodes = {{ default = ['{near}'], far = ['{far}'] }}

            [[site]]
            host = '{STAFF}'
            nodes = ['{staff}']
            login = {{ oidc = 'company', groups = 'staff' }}

            [[site]]
            host = '{MOVING}'
            pool = 'moving'

            [[pool]]
            name = 'moving'
            failover.driver = 'static'
            node = [{{ id = 'moving-1', address = '{server}', region = 'default', server = 'host-a' }}]

            [[server]]
            id = 'host-a'
            region = 'default'
            address = '{server}'

            [[server]]
            id = 'host-b'
            region = 'default'
            address = '{spare}'
            "
        );

        let catalog = self.sh_with_token("evenkeel catalog show --source");
        self.sh_with_token(&apply_command(&format!("{catalog}\n{sections}")));
        for site in [WORLD, STAFF, MOVING] {
            self.start_clients(site);
        }
    }

    /// Gives the pages a new version, and purges the shop. If all peers confirm that, clients accept no older version.
    /// Returns true in that case.
    pub(super) fn publish(&self, machine: &Machine<'_>) -> bool {
        let version = self.ledger.lock().version + 1;
        self.ledger.lock().version = version;

        let purge = machine.try_sh(&format!(
            "evenkeel cache purge --site {SHOP} >/dev/null; echo confirmed"
        ));
        let is_confirmed = purge == "confirmed\n";
        if is_confirmed {
            self.ledger.lock().purged_version = version;
        }
        is_confirmed
    }
}
