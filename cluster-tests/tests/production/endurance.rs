//! Keeps replacing everything that has a name or a lifetime, and measures whether a peer grows.
//!
//! `EVENKEEL_SOAK_MINUTES` shortens the run. The limit of growth only holds once the history has begun to expire.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;
use std::time::Duration;

use cluster_tests::debian_machine::Machine;
use cluster_tests::environment::variable;
use cluster_tests::form_browser::FormBrowser;
use cluster_tests::wait::{StopOnDrop, pause, pause_until};
use evenkeel::sys;

use super::cluster::{Cluster, MACHINES, with_machines};
use super::features::apply_command;
use super::sites::NEWS_PORT;

const MINUTES: u32 = 90;
const ROUND: Duration = Duration::from_secs(20);
const ROUNDS_PER_MINUTE: u32 = 3;
/// The number of rounds for which a site or a user exists.
const NAME_LIFETIME: u32 = 6;
/// The number of names of users. Peers remember each removed name for a year, so that no backup brings a user back.
const USER_NAMES: u32 = 60;
const CERTIFICATE_VALIDITY: Duration = Duration::from_secs(10 * 60);
/// The growth that the second half of the run must stay below.
const GROWTH_PERCENT_MAX: f64 = 5.0;
/// The rounds of one retention time. Single values go up and down: a window of the history is 5 % of the data folder.
const AVERAGED_ROUNDS: usize = 10 * ROUNDS_PER_MINUTE as usize;

const DASHBOARD_PAGES: [&str; 5] = ["/ui/", "/ui/sites", "/ui/nodes", "/ui/events", "/ui/peers"];
const DASHBOARD_REFRESH: Duration = Duration::from_secs(1);

const PRINT_PROCESS_ID: &str = "systemctl show --property MainPID --value evenkeel";
/// The quantities that must not grow, each with the script that prints it for the process `$pid`.
const QUANTITIES: [(&str, &str); 4] = [
    (
        "KiB of memory",
        "sed -n 's/^RssAnon:\\s*\\([0-9]*\\).*/\\1/p' /proc/$pid/status",
    ),
    ("descriptors", "ls /proc/$pid/fd | wc --lines"),
    ("metric series", "evenkeel api /metrics | grep --count '^[a-z]'"),
    (
        "KiB in the data folder",
        "du --summarize /var/lib/evenkeel 2>/dev/null | cut --fields 1",
    ),
];

/// Prints the KiB and the path of each entry of the data folder, with the windows in place of the history.
const PRINT_DATA_SIZES: &str = "cd /var/lib/evenkeel
    du --summarize history/v1/* 2>/dev/null || true
    du --summarize --exclude=history * 2>/dev/null || true";

/// One value for each round, by machine and quantity.
type Measurements = BTreeMap<(&'static str, &'static str), Vec<f64>>;

#[test]
#[ignore = "soak: builds the release, needs docker and pebble, and takes 90 minutes"]
fn soak_nothing_grows_in_ninety_minutes() {
    let minutes = match variable("EVENKEEL_SOAK_MINUTES") {
        Some(minutes) => minutes.to_string_lossy().parse().expect("a number of minutes"),
        None => MINUTES,
    };

    with_machines(Some(CERTIFICATE_VALIDITY), |cluster| {
        let rounds = minutes * ROUNDS_PER_MINUTE;
        cluster.add_dns_records(&Vec::from_iter((0..rounds).map(site_of)));
        cluster.install_latest_release();
        cluster.upgrade();
        cluster.add_features();

        let processes = read_process_ids(cluster);
        let browser = cluster.browser(MACHINES.len());
        let is_over = AtomicBool::new(false);
        let measurements = thread::scope(|scope| {
            let _stop = StopOnDrop(&is_over);
            scope.spawn(|| watch_dashboard(&browser, &is_over));
            run_rounds(cluster, rounds)
        });

        cluster.wait_until_well("the last round");
        cluster.ledger.lock().expect_no_failure("the rounds");
        assert_eq!(read_process_ids(cluster), processes, "no peer has restarted");

        for ((machine, quantity), values) in measurements {
            let [middle, end] = means_of_second_half(&values);
            let percent = 100.0 * (end / middle - 1.0);
            let growth = format!("{machine}: {middle:.0} to {end:.0} {quantity}, {percent:+.1} %");
            cluster.report(&growth);
            if percent >= GROWTH_PERCENT_MAX {
                cluster.ledger.lock().add_violation(growth);
            }
        }
    });
}

fn read_process_ids(cluster: &Cluster<'_>) -> Vec<String> {
    let machines = cluster.machines.iter().chain([cluster.home]);
    machines.map(|machine| machine.sh(PRINT_PROCESS_ID)).collect()
}

fn watch_dashboard(browser: &FormBrowser, is_over: &AtomicBool) {
    for page in DASHBOARD_PAGES.iter().cycle() {
        if is_over.load(Relaxed) {
            return;
        }
        assert_eq!(browser.get(page).status, 200, "{page}");
        pause(DASHBOARD_REFRESH);
    }
}

fn run_rounds(cluster: &mut Cluster<'_>, rounds: u32) -> Measurements {
    let catalog = cluster.sh_with_token("evenkeel catalog show --source");
    let began_at = sys::now();

    let mut measurements = Measurements::new();
    for round in 0..rounds {
        replace_names(cluster, &catalog, round);
        pause_until(began_at + ROUND * (round + 1));

        let names = MACHINES.into_iter().chain(["home"]);
        for (name, machine) in names.zip(cluster.machines.iter().chain([cluster.home])) {
            let values = measure(machine);
            if round % (5 * ROUNDS_PER_MINUTE) == 0 {
                cluster.report(&format!("{name}: {values:?}, KiB: {:?}", measure_data(machine)));
            }
            for ((quantity, _), value) in QUANTITIES.iter().zip(values) {
                measurements.entry((name, quantity)).or_default().push(value);
            }
        }
    }
    measurements
}

/// Adds a site, a user, a token, a ban, a purge and a program with new names, and removes the oldest ones.
fn replace_names(cluster: &mut Cluster<'_>, catalog: &str, round: u32) {
    let node = cluster.in_office(NEWS_PORT);

    let mut catalog = catalog.to_owned();
    for site in ((round + 1).saturating_sub(NAME_LIFETIME)..=round).map(site_of) {
        catalog += &format!("\n[[site]]\nhost = '{site}'\nnodes = ['{node}']\ncache = true\n");
    }
    cluster.sh_with_token(&apply_command(&catalog));

    let tags = Vec::from_iter((0..100).map(|tag| format!("tag-{round}-{tag}"))).join(",");
    let user = user_of(round);
    let machine = cluster.any_machine();
    machine.sh(&format!(
        "echo correct-horse | evenkeel users set {user}
         evenkeel tokens create token-{round} --role purge --expires 1m
         evenkeel bans add 198.18.{}.{} --for 1m
         evenkeel cache purge --tag {tags}",
        round / 256,
        round % 256
    ));
    if !cluster.publish(machine) {
        cluster
            .ledger
            .lock()
            .add_violation(format!("the purge of round {round} was not confirmed"));
    }
    cluster.programs.as_mut().expect("programs run").replace_service();

    if let Some(earlier) = round.checked_sub(NAME_LIFETIME) {
        machine.sh(&format!("evenkeel users remove {}", user_of(earlier)));
        let site = site_of(round - NAME_LIFETIME / 2);
        cluster.office.sh(&format!(
            "curl --silent --show-error --fail --cacert /root/roots.pem https://{site}/"
        ));
    }
}

fn site_of(round: u32) -> String {
    format!("site-{round}.example.com")
}

fn user_of(round: u32) -> String {
    format!("user-{}", round % USER_NAMES)
}

fn measure(machine: &Machine<'_>) -> Vec<f64> {
    let scripts = QUANTITIES.map(|(_, script)| script).join("\n");
    let output = machine.sh(&format!("pid=$({PRINT_PROCESS_ID})\n{scripts}"));
    let values: Vec<f64> = output.lines().map(|line| line.parse().expect("a number")).collect();
    assert_eq!(values.len(), QUANTITIES.len(), "{output}");
    values
}

/// Returns the KiB of each series of the history, and of each other entry of the data folder.
fn measure_data(machine: &Machine<'_>) -> BTreeMap<String, u64> {
    let mut sizes = BTreeMap::new();
    for line in machine.sh(PRINT_DATA_SIZES).lines() {
        let (kib, path) = line.split_once('\t').expect("du prints two columns");
        let part = match path.strip_prefix("history/v1/") {
            Some(window) => window.rsplit_once('-').map_or(window, |(series, _)| series),
            None => path,
        };
        *sizes.entry(part.to_owned()).or_default() += kib.parse::<u64>().expect("a number");
    }
    sizes
}

/// Returns the means at the end of each half.
fn means_of_second_half(values: &[f64]) -> [f64; 2] {
    let count = AVERAGED_ROUNDS.min(values.len() / 2);
    [values.len() / 2, values.len()].map(|end| values[end - count..end].iter().sum::<f64>() / count as f64)
}
