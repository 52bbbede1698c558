//! The groups of the commands in the help, and the commands that people look for under other names.

use clap::Command;

/// The commands by their job. The first group has those of every day.
const GROUPS: [(&str, &str); 6] = [
    (
        "Every day",
        "health sites requests top edit apply deploy maintenance drain undrain users backup",
    ),
    (
        "Find a cause",
        "status nodes pools explain check-node events alerts history report speed-test",
    ),
    (
        "Change",
        "catalog restore cache certificates bans addresses failover rebalance",
    ),
    (
        "Cluster",
        "invite join leave retire rename peers leader electors settings reload restart",
    ),
    (
        "Set up",
        "demo run check import keygen passwd token dashboard-setup context completions man",
    ),
    ("Programs", "api tokens register endpoints forecast"),
];

/// Words that people guess, each with the command for it.
const GUESSES: [(&str, &str); 14] = [
    (
        "purge invalidate flush",
        "`evenkeel cache purge URL` removes responses from the caches of all peers",
    ),
    (
        "log logs errors tail trace why",
        "`evenkeel requests` lists failed and slow requests; `journalctl -u evenkeel` shows the log",
    ),
    (
        "undo revert rollback",
        "`evenkeel catalog history` lists the changes, and `evenkeel catalog rollback REVISION` returns to one",
    ),
    (
        "config routes show export dump",
        "`evenkeel catalog show --source` prints the sites, pools and routes; `evenkeel settings` shows the rest",
    ),
    (
        "diff plan",
        "`evenkeel catalog diff FILE` shows what `apply` would change",
    ),
    (
        "validate test configtest lint",
        "`evenkeel check FILE` lists the errors of a settings file",
    ),
    ("hosts domains list ls", "`evenkeel sites` lists the sites"),
    (
        "servers backends upstreams",
        "`evenkeel nodes` lists the servers that get requests",
    ),
    (
        "rollout release update",
        "`evenkeel deploy POOL -- COMMAND` updates the nodes of a pool",
    ),
    (
        "disable cordon enable uncordon",
        "`evenkeel drain NODE` takes a node out of service, and `evenkeel undrain NODE` brings it back",
    ),
    (
        "cert certs tls ssl acme",
        "`evenkeel certificates` lists the certificates",
    ),
    (
        "block unblock ban unban",
        "`evenkeel bans add ADDRESS` bans a client, and `evenkeel bans remove ADDRESS` ends that",
    ),
    (
        "dashboard ui",
        "the dashboard is at http://127.0.0.1:8080/; `dashboard` in a [[site]] gives it an address for others",
    ),
    (
        "cluster members",
        "`evenkeel peers` lists the peers, and `evenkeel invite` lets more machines join",
    ),
];

/// Returns what to do instead of a command that does not exist.
pub(super) fn tip_for_guess(word: &str) -> Option<&'static str> {
    GUESSES
        .iter()
        .find(|(words, _)| words.split(' ').any(|guess| guess == word))
        .map(|(_, tip)| *tip)
}

/// Lists the commands of the program in groups. The short help fits on one screen, and the long one describes each
/// command.
pub(super) fn with_groups(program: Command, is_long: bool) -> Command {
    let width = if is_long { 16 } else { 12 };
    let [(first_title, first_names), other_groups @ ..] = GROUPS;

    let mut template = String::from("{about}\n\n{usage-heading} {usage}\n\n");
    template += &describe_group(&program, first_title, first_names, width);

    if is_long {
        for (title, names) in other_groups {
            template += &describe_group(&program, title, names, width);
        }
        template += "Options:\n{options}{after-help}";
    } else {
        template += "More, which --help describes:\n";
        for (title, names) in other_groups {
            let names: Vec<&str> = find_commands(&program, names).map(Command::get_name).collect();
            template += &format!("  {title:<width$} {}\n", names.join(" "));
        }
    }

    program.help_template(template)
}

/// Returns the title of a group, and a line for each of its commands. `width` is that of the column with the names.
fn describe_group(program: &Command, title: &str, names: &'static str, width: usize) -> String {
    let mut text = format!("{title}:\n");
    for command in find_commands(program, names) {
        let about = command.get_about().unwrap_or_default();
        text += &format!("  {:<width$} {about}\n", command.get_name());
    }
    text + "\n"
}

/// Returns the commands of a group that this build has.
fn find_commands<'c>(program: &'c Command, names: &'static str) -> impl Iterator<Item = &'c Command> {
    names.split(' ').filter_map(move |name| program.find_subcommand(name))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::args::command;

    #[test]
    fn each_command_is_in_one_group_and_no_guess_is_a_command() {
        let mut grouped = Vec::from_iter(GROUPS.iter().flat_map(|(_, names)| names.split(' ')));
        let program = command();
        let mut all = Vec::from_iter(program.get_subcommands().map(Command::get_name));
        grouped.sort_unstable();
        all.sort_unstable();
        assert_eq!(grouped, all);
        assert!(all.iter().all(|name| tip_for_guess(name).is_none()));
    }
}
