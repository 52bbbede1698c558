//! Follows `docs/manual/cluster.md` with the Debian package and systemd, and with Pebble as the authority.

use std::fs;
use std::path::Path;

use cluster_tests::certificates::Authority;
use cluster_tests::debian_machine::{Machine, join_command};
use cluster_tests::docker::Engine;
use cluster_tests::package::{Cleanup, SOURCE};
use cluster_tests::wait::wait_until;
use serde_json::Value;

const PASSWORD: &str = "correct-horse";
const INSTALL: &str = "dpkg --install /root/evenkeel.deb";
const APPLY: &str = "evenkeel apply --yes /etc/evenkeel/catalog.toml";
/// The number of commands within which three new machines have everything on the page.
const COMMANDS_MAX: usize = 13;
/// A port that another program has on one machine.
const BUSY_PORT: u16 = 6_379;
/// The catalog of the peer that stands in for the servers of both sites, for the database and for the chat.
const NODES: &str = r"
    [[route]]
    name = 'shop'
    when.host = 'shop.example.com'
    then.answer.body = 'the shop'

    [[route]]
    name = 'wiki'
    when.header = { name = 'remote-user', value = 'ada' }
    then.answer.body = 'the wiki'

    [[route]]
    name = 'db'
    when.path = '/db'
    then.answer.body = 'the database'

    [[route]]
    name = 'chat'
    when.path = '/services/secret'
    then.answer.body = 'the chat'

    # At the port of the others, they would be second ways to the wiki.
    [[shared.listener]]
    name = 'wiki'
    listen = '0.0.0.0:81'
    ";

/// The machines `lb-1` to `lb-3`, in a network of their own.
struct PackagedCluster<'e> {
    machines: [Machine<'e>; 3],
    /// The machine with the authority and the nodes, which is also a client.
    others: Machine<'e>,
    floating_address: String,
    catalog: String,
}

/// Sends a request from a machine to an IP address, whatever the host of its URL is. Returns the output of `curl`.
fn request(client: &Machine<'_>, address: &str, arguments: &str) -> String {
    client.sh(&format!(
        "curl --silent --max-time 5 --cacert /root/root.pem --connect-to '::{address}:' {arguments} || true"
    ))
}

/// Returns true if a machine serves both sites with their certificates, and the wiki only with the password.
fn serves_both_sites(machine: &Machine<'_>) -> bool {
    let get = |arguments: &str| request(machine, "127.0.0.1", arguments);
    get("--location http://shop.example.com/") == "the shop"
        && get("--output /dev/null --write-out '%{http_code}' https://wiki.example.com/") == "401"
        && get(&format!("--user ada:{PASSWORD} https://wiki.example.com/")) == "the wiki"
}

fn serves_database(machine: &Machine<'_>, port: u16) -> bool {
    request(machine, "127.0.0.1", &format!("http://db.example.com:{port}/db")) == "the database"
}

/// Returns a static file that is long enough to be compressed.
fn static_file() -> String {
    "the docs. ".repeat(200)
}

fn copy_static_files(machine: &Machine<'_>) {
    machine.write("/var/www/docs/index.html", &static_file());
}

/// Waits until a machine has the sites, the database port, the static files, compression, the log and the webhook.
#[track_caller]
fn wait_until_complete(machine: &Machine<'_>) {
    wait_until("both sites", || serves_both_sites(machine));
    wait_until("the database", || serves_database(machine, 5_432));

    let count_logged = || machine.sh("grep --count docs.example.com /var/log/evenkeel/access.log || true");
    let logged = count_logged();
    let get_docs = "--compressed --write-out '%header{content-encoding}' https://docs.example.com/";
    wait_until("the compressed file", || {
        request(machine, "127.0.0.1", get_docs) == static_file() + "\nzstd"
    });
    wait_until("a line in the access log", || count_logged() != logged);

    let sent: Value = serde_json::from_str(&machine.sh("evenkeel alerts test chat --json")).expect("JSON");
    assert_eq!(sent["delivered"], true, "{sent}");
    assert_eq!(sent["peer"], machine.sh("hostname").trim(), "{sent}");
}

/// Returns the catalog of the page, with the addresses of the test.
fn read_catalog(nodes: &str, floating_address: &str) -> String {
    let page = fs::read_to_string(Path::new(SOURCE).join("docs/manual/cluster.md")).expect("the page exists");
    let mut catalog: String = page
        .split("```")
        .filter_map(|block| block.strip_prefix("toml\n# catalog.toml\n"))
        .collect();

    let node = format!("{nodes}:80");
    for (example, own) in [
        ("email", "directory = \"https://pebble.test:14000/dir\"\nemail"),
        ("\"10.0.1.10:8000\", ", ""),
        ("10.0.1.11:8000", &node),
        ("10.0.1.20:8000", &format!("{nodes}:81")),
        ("10.0.1.30:5432", &node),
        ("https://hooks.example.com", &format!("http://{nodes}")),
        ("192.0.2.10", floating_address),
    ] {
        assert!(catalog.contains(example), "the page has {example}");
        catalog = catalog.replace(example, own);
    }
    catalog
}

/// Starts Pebble and the servers of the sites. The names of the sites lead to this address.
fn start_surroundings(machine: &Machine<'_>, authority: &Authority, sites: &str) {
    machine.start_pebble(authority, None);
    machine.write("/root/nodes.toml", NODES);
    machine.sh(&format!(
        "echo '{sites} shop.example.com wiki.example.com docs.example.com' >>/etc/hosts; \
         dpkg --install /root/evenkeel.deb; evenkeel apply --yes /root/nodes.toml"
    ));
}

impl<'e> PackagedCluster<'e> {
    /// Starts three machines that have the static files, but not the package.
    fn start(cleanup: &mut Cleanup<'e>) -> Self {
        let network = cleanup.create_network("three-machines");
        let [others, machines @ ..] = ["others", "lb-1", "lb-2", "lb-3"].map(|name| {
            let options = format!(
                "--hostname {name} --network {network} --cap-add NET_ADMIN --sysctl net.ipv6.conf.all.disable_ipv6=0"
            );
            Machine::start(cleanup, name, &options.split(' ').collect::<Vec<_>>())
        });

        let authority = Authority::new();
        start_surroundings(&others, &authority, &machines[0].address());
        let nodes = others.address();
        for machine in machines.iter().chain([&others]) {
            machine.write("/etc/ssl/certs/ca-certificates.crt", &authority.pem());
            machine.sh(&format!("echo '{nodes} pebble.test' >>/etc/hosts"));
            machine.sh("curl --silent --output /root/root.pem https://pebble.test:15000/roots/0");
        }
        for machine in &machines {
            copy_static_files(machine);
        }

        let (subnet, _) = nodes.rsplit_once('.').expect("an IPv4 address");
        let floating_address = format!("{subnet}.200");
        let catalog = read_catalog(&nodes, &floating_address);
        Self {
            machines,
            others,
            floating_address,
            catalog,
        }
    }

    /// Runs the commands of the page, and counts them. The only edit of a file counts too.
    fn set_up(&self) {
        let [first, second, third] = &self.machines;
        let mut commands = 0;
        let mut run = |machine: &Machine<'_>, command: &str| {
            commands += 1;
            machine.sh(command)
        };

        for machine in &self.machines {
            run(machine, INSTALL);
        }
        let invitation = run(first, "evenkeel invite");
        run(second, &join_command("", &invitation));
        run(third, &join_command("--allow-addresses", &invitation));
        run(first, "evenkeel addresses allow");
        run(second, "evenkeel addresses allow");
        run(
            first,
            &format!("cat >/etc/evenkeel/catalog.toml <<'END'\n{}END", self.catalog),
        );
        let applied = run(first, APPLY);
        run(first, &format!("echo {PASSWORD} | evenkeel users set ada"));

        assert!(commands <= COMMANDS_MAX, "{commands} commands");
        assert!(!applied.contains("warning"), "{applied}");
        for machine in &self.machines {
            wait_until_complete(machine);
            assert_eq!(
                request(machine, "[::1]", "--location http://shop.example.com/"),
                "the shop"
            );
        }
        assert_eq!(
            second.sh("cd /etc/evenkeel; stat --format '%a %U %G' cluster.key evenkeel.toml"),
            "600 evenkeel evenkeel\n640 root evenkeel\n"
        );
    }

    #[track_caller]
    fn wait_served_at_floating_address(&self) {
        let get = |url: &str| request(&self.others, &self.floating_address, url);
        wait_until("the ports of the floating address", || {
            get("https://shop.example.com/") == "the shop" && get("http://db.example.com:5432/db") == "the database"
        });
    }

    #[track_caller]
    fn move_address_to(&self, machine: &Machine<'_>) {
        let address = &self.floating_address;
        // The command fails if the machine is the holder already, or is not yet a standby.
        let script = format!("evenkeel addresses move {address} $(hostname) || true; ip address");
        wait_until("the new holder", || {
            machine.sh(&script).contains(&format!("{address}/32"))
        });
        self.wait_served_at_floating_address();
    }

    /// Kills each peer while it holds the address. The others serve and accept changes, also after their own restart.
    fn fail_each_machine(&self) {
        for (dead, machine) in self.machines.iter().enumerate() {
            self.move_address_to(machine);
            machine.sh("systemctl kill --signal=KILL evenkeel; systemctl stop evenkeel");
            self.wait_served_at_floating_address();

            let rest = [1, 2].map(|step| &self.machines[(dead + step) % 3]);
            for machine in rest {
                wait_until("both sites", || serves_both_sites(machine));
                machine.sh("systemctl stop evenkeel");
            }
            for machine in rest {
                machine.sh("systemctl start evenkeel");
            }
            for machine in rest {
                wait_until("both sites after a restart", || serves_both_sites(machine));
            }

            let changed = self
                .catalog
                .replace("login =", &format!("max_body = {}\nlogin =", 1_000 + dead));
            rest[0].write("/etc/evenkeel/catalog.toml", &changed);
            let applied = rest[0].sh(APPLY);
            assert!(applied.contains("Saved as"), "{applied}");

            machine.sh("systemctl start evenkeel");
            wait_until("both sites", || serves_both_sites(machine));
        }
    }

    /// Asserts that `lb-2` leaves a port to its owner until the next `apply`, and serves everything else.
    fn add_port_that_is_busy_on_second_machine(&self) {
        let [first, second, third] = &self.machines;
        second.start_other_server(&format!("--listen={BUSY_PORT}"), BUSY_PORT);
        let listener = format!("name = 'cache'\nlisten = '0.0.0.0:{BUSY_PORT}'\nprotocol = 'tcp'\npool = 'db'");
        first.write(
            "/etc/evenkeel/catalog.toml",
            &format!("{}[[shared.listener]]\n{listener}", self.catalog),
        );
        let has_problem = |machine: &Machine<'_>| {
            machine
                .sh("evenkeel api /api/v1/problems")
                .contains("shared_setting_unused")
        };

        let applied = first.sh(&format!("{APPLY} 2>&1"));

        assert_eq!(
            peers_named_with(&applied, "listener \"cache\" is not used"),
            ["lb-2"],
            "{applied}"
        );
        for machine in [first, third] {
            wait_until("the new port", || serves_database(machine, BUSY_PORT));
        }
        wait_until("the problem at another peer", || has_problem(first));
        assert!(serves_both_sites(second) && serves_database(second, 5_432));

        // The owner of the port does not start again.
        second.reboot();
        wait_until_complete(second);
        wait_until("the problem after the reboot", || has_problem(second));
        assert!(!second.listens_on(BUSY_PORT), "the port stays free for its owner");

        self.move_address_to(second);
        first.sh(APPLY);
        wait_until("the port after the next apply", || serves_database(second, BUSY_PORT));
    }

    /// Follows `cluster-changes.md` for a machine that was stolen.
    fn replace_third_machine(&self) {
        let [first, _, third] = &self.machines;
        first.sh("evenkeel electors remove lb-3");
        super::change_key::lock_out_third_machine(&self.machines);
        third.erase();
        copy_static_files(third);

        let invitation = first.sh("evenkeel invite");
        third.sh(INSTALL);
        third.sh(&join_command("--allow-addresses", &invitation));
        let added = first.sh("evenkeel electors add lb-3");

        assert!(added.contains("lb-1, lb-2, lb-3"), "{added}");
        wait_until_complete(third);
        wait_until("the later port", || serves_database(third, BUSY_PORT));
        self.move_address_to(third);
    }

    /// Restores a backup on new machines, of which `lb-2` lacks the static files and `lb-3` the capability.
    fn lose_all_machines_and_restore(&self) {
        let [first, second, third] = &self.machines;
        let read_expiry =
            |machine: &Machine<'_>| machine.sh("evenkeel certificates --json | grep -o '\"expires\":\"[^\"]*'");
        let expiry = read_expiry(second);
        let backup = second.sh("evenkeel backup /root/b >/dev/null; cat /root/b");
        // A new order would fail.
        self.others.sh("systemctl stop 'run-*'");
        for machine in &self.machines {
            machine.erase();
        }

        third.write("/root/b", backup.trim_end());
        copy_static_files(first);
        copy_static_files(third);
        for machine in &self.machines {
            machine.sh(INSTALL);
        }
        first.sh("evenkeel addresses allow");
        let invitation = first.sh("evenkeel invite");
        second.sh(&join_command("--allow-addresses", &invitation));
        third.sh(&join_command("", &invitation));
        let restored = third.sh("evenkeel restore /root/b 2>&1");

        assert!(restored.contains("+ users: ada\n+ certificates: 3\n"), "{restored}");
        assert_eq!(peers_named_with(&restored, "does not work yet"), ["lb-2"], "{restored}");
        assert_eq!(peers_named_with(&restored, "addresses allow"), ["lb-3"], "{restored}");

        copy_static_files(second);
        third.sh("evenkeel addresses allow");
        for machine in &self.machines {
            wait_until_complete(machine);
            let list = machine.sh("evenkeel certificates");
            assert_eq!(read_expiry(machine), expiry, "{list}");
            assert_eq!(list.matches(" renew").count(), 3, "{list}");
        }
        self.move_address_to(third);
    }
}

/// Returns the peers that the output of a command names in one line with this text.
fn peers_named_with(output: &str, text: &str) -> Vec<&'static str> {
    let is_named = |peer: &&str| output.lines().any(|line| line.contains(*peer) && line.contains(text));
    ["lb-1", "lb-2", "lb-3"].into_iter().filter(is_named).collect()
}

#[test]
#[ignore = "system: needs docker, pebble and gunicorn"]
fn three_machines_get_everything_from_one_file_and_keep_it_when_machines_are_lost() {
    let engine = Engine::here();
    let mut cleanup = Cleanup::new(&engine);
    let cluster = PackagedCluster::start(&mut cleanup);

    cluster.set_up();
    cluster.fail_each_machine();
    cluster.add_port_that_is_busy_on_second_machine();
    cluster.replace_third_machine();
    cluster.lose_all_machines_and_restore();

    super::django::serve_and_deploy_broken_version(&engine, &cluster.machines[0], &cluster.catalog, ["lb-2", "lb-3"]);
}
