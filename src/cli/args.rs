//! Parses the command line, and defines the options that all commands have. `commands.rs` lists the commands.

use std::ffi::OsString;
use std::io::IsTerminal;
use std::num::{IntErrorKind, ParseIntError};
use std::time::Duration;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Arg, ArgMatches, CommandFactory, FromArgMatches, Parser};

use super::commands::Command;
use super::help;
use crate::api::client::error::USAGE;
use crate::api::client::parse_interval;

/// The parsed command line.
#[derive(Debug)]
pub(super) struct CommandLine {
    pub(super) command: Command,
    /// Interval at which the output is refreshed; `None`: it is printed once.
    pub(super) watch: Option<Duration>,
    /// True if the output has colors: only on a terminal, and not if `NO_COLOR` is set (<https://no-color.org>).
    pub(super) color: bool,
}

/// Commands that support `--watch`: they show the current state and change nothing.
const WATCHABLE: [&str; 24] = [
    "status",
    "sites",
    "pools",
    "nodes",
    "peers",
    "leader",
    "electors",
    "certificates",
    "addresses",
    "bans",
    "alerts",
    "alerts silences",
    "events",
    "explain",
    "endpoints",
    "forecast",
    "failover",
    "catalog history",
    "history events",
    "history samples",
    "history speed-tests",
    "speed-test summary",
    "speed-test history",
    "speed-test matrix",
];

/// Parses the command line. The error is a text to print: the help, the version, or a usage error.
pub(super) fn parse(args: Vec<OsString>) -> Result<CommandLine, clap::Error> {
    let first_word = args.get(1).and_then(|word| word.to_str()).map(str::to_owned);
    let watch_tip = watch_tip(&args);
    let is_long_help = args.iter().any(|arg| arg == "--help" || arg == "help");

    let mut matches = help::with_groups(command(), is_long_help)
        .try_get_matches_from(args)
        .map_err(|error| explain_error(error, first_word.as_deref(), watch_tip))?;
    let name = name_of_command(&matches);
    let args = CommandLineArgs::from_arg_matches_mut(&mut matches).map_err(|error| error.format(&mut command()))?;

    let watch = args.watch.map(|seconds| Duration::from_secs(seconds.into()));
    if watch.is_some() && !WATCHABLE.contains(&name.as_str()) {
        let message = format!(
            "`evenkeel {name}` does not support --watch. It works with: {}",
            WATCHABLE.join(", ")
        );
        return Err(command().error(ErrorKind::ArgumentConflict, message));
    }

    let color = args.no_color.is_none_or(|value| value.is_empty()) && std::io::stdout().is_terminal();
    Ok(CommandLine {
        command: args.command,
        watch,
        color,
    })
}

/// Makes a usage error clearer, and adds a tip for common mistakes. `first_word` follows the name of the program.
fn explain_error(error: clap::Error, first_word: Option<&str>, watch_tip: Option<String>) -> clap::Error {
    let mut error = with_usage_of_help(explain_number_error(error));

    if error.kind() == ErrorKind::UnknownArgument {
        if let Some(tip) = watch_tip {
            set_tip(&mut error, tip);
        } else if first_word == Some("run")
            && let Some(tip) = settings_file_tip(&error)
        {
            set_tip(&mut error, tip);
        }
    }

    if let Some(tip) = first_word.and_then(help::tip_for_guess) {
        error.remove(ContextKind::SuggestedSubcommand);
        set_tip(&mut error, tip.to_owned());
    }

    error
}

fn set_tip(error: &mut clap::Error, tip: String) {
    error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
}

/// Returns the tip for `--watch 5`, which parses `5` as an argument of its own.
fn watch_tip(args: &[OsString]) -> Option<String> {
    let position = args.iter().position(|arg| arg == "--watch")?;
    let seconds: u16 = args.get(position + 1)?.to_str()?.parse().ok()?;
    Some(format!("to set the interval, write --watch={seconds}"))
}

/// Returns the tip for `run FILE`, because other commands take the settings file without an option.
fn settings_file_tip(error: &clap::Error) -> Option<String> {
    let argument = error.get(ContextKind::InvalidArg)?.to_string();
    (!argument.starts_with('-')).then(|| format!("to use this settings file, write --config {argument}"))
}

/// Explains a value that is not a number, because the message of the standard library does not say what is expected.
fn explain_number_error(error: clap::Error) -> clap::Error {
    let source = std::error::Error::source(&error).and_then(|source| source.downcast_ref::<ParseIntError>());
    let reason = match source.map(ParseIntError::kind) {
        None => return error,
        Some(IntErrorKind::PosOverflow | IntErrorKind::NegOverflow) => "it is out of range",
        Some(_) => "it is not a whole number",
    };

    let Some(value) = error.get(ContextKind::InvalidValue) else {
        return error;
    };
    let Some(argument) = error.get(ContextKind::InvalidArg) else {
        return error;
    };

    clap::Error::raw(
        ErrorKind::ValueValidation,
        format!("invalid value '{value}' for '{argument}': {reason}\n"),
    )
}

/// Replaces the usage in a command-line error with that of `--help`. The original lists each option that has a value,
/// even one from the environment, as if it were required.
fn with_usage_of_help(mut error: clap::Error) -> clap::Error {
    let Some(usage) = error.get(ContextKind::Usage).map(ToString::to_string) else {
        return error;
    };

    // The usage begins with the names of the program and the command, such as `Usage: evenkeel catalog diff`.
    let mut words = usage.split_whitespace().skip(1);
    let mut command = command().bin_name(words.next().unwrap_or("evenkeel").to_owned());
    command.build();
    while let Some(subcommand) = words.next().and_then(|name| command.find_subcommand(name)) {
        command = subcommand.clone();
    }

    error.insert(ContextKind::Usage, ContextValue::StyledStr(command.render_usage()));
    error
}

/// Returns the name of the parsed command, such as `alerts silences`.
fn name_of_command(matches: &ArgMatches) -> String {
    let mut names = Vec::new();
    let mut within = matches.subcommand();
    while let Some((name, matches)) = within {
        names.push(name);
        within = matches.subcommand();
    }
    names.join(" ")
}

/// Returns the definition of all commands.
pub(super) fn command() -> clap::Command {
    let command = CommandLineArgs::command();
    let watch = command
        .get_arguments()
        .find(|argument| argument.get_id() == "watch")
        .cloned();
    match watch {
        Some(watch) => command.mut_subcommands(|subcommand| add_watch(subcommand, "", &watch)),
        None => command,
    }
}

/// Adds `--watch` to a command and its subcommands. The help lists it only for commands that support it. The others
/// still parse it, so that their error can name those that do.
fn add_watch(command: clap::Command, parent: &str, watch: &Arg) -> clap::Command {
    let name = format!("{parent}{}", command.get_name());
    let own = watch.clone().hide(!WATCHABLE.contains(&name.as_str()));
    let parent = format!("{name} ");
    command
        .arg(own)
        .mut_subcommands(|subcommand| add_watch(subcommand, &parent, watch))
}

/// A load balancer whose instances, called peers, form one cluster.
#[derive(Debug, Parser)]
#[command(name = "evenkeel", version, arg_required_else_help = true, after_help = EXAMPLES, max_term_width = 120)]
struct CommandLineArgs {
    #[command(subcommand)]
    command: Command,
    /// Disable colors, as the environment variable NO_COLOR does
    #[arg(
        long,
        env = "NO_COLOR",
        hide_env = true,
        global = true,
        num_args = 0,
        default_missing_value = "1"
    )]
    no_color: Option<OsString>,
    /// Refresh the output every 2 seconds, or every SECONDS, until Ctrl-C
    #[arg(long, value_name = "SECONDS", global = true, hide = true, num_args = 0..=1, require_equals = true,
        default_missing_value = "2", value_parser = parse_interval)]
    watch: Option<u16>,
}

const EXAMPLES: &str = "\
Examples:
  evenkeel demo                                # run a demo cluster, with commands to try
  evenkeel check evenkeel.toml                 # list the errors of a settings file
  evenkeel run --config evenkeel.toml          # run a peer
  evenkeel apply catalog.toml                  # update the sites of the cluster from a file
  evenkeel edit                                # change the sites in your editor, at any machine
  evenkeel health                              # list what is wrong, and what to do
  evenkeel requests --status 5xx               # show why requests have failed
  evenkeel explain http://shop.example/cart    # show how a request would be routed, and why
  evenkeel deploy web -- ./update.sh           # update the nodes of a pool one by one
  evenkeel nodes --watch                       # refresh the list of nodes every 2 seconds
  evenkeel nodes --json | jq '.items[].id'     # print JSON, for scripts

Exit codes: 0 success, 1 failure, 64 invalid usage or settings. `evenkeel health` has its own.
`evenkeel catalog diff --exit-code` exits with 2 if the file differs.";

/// Returns the exit code for an error of the command line: success for help and version, and wrong usage for everything
/// else.
pub(super) fn usage_exit_code(error: &clap::Error) -> u8 {
    if error.use_stderr() { USAGE } else { 0 }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::client::PoolArgs;

    #[test]
    fn the_command_line_is_consistent() {
        command().debug_assert();
    }

    #[test]
    fn examples_in_help_can_be_copied() {
        fn check(command: &clap::Command, seen: &mut usize) {
            let help = command.get_after_help().map(ToString::to_string).unwrap_or_default();
            for example in help
                .replace("\\\n", " ")
                .lines()
                .filter(|line| line.starts_with("  evenkeel "))
            {
                // Text in quotes is one word.
                let parts = example.split('\'').enumerate();
                let parts = parts.map(|(at, part)| {
                    if at % 2 == 1 {
                        part.replace(' ', "_")
                    } else {
                        part.to_owned()
                    }
                });
                let words: String = parts.collect();
                let words = words
                    .split_whitespace()
                    .take_while(|word| !word.starts_with(['#', '|']));
                if let Err(error) = parse(words.map(OsString::from).collect()) {
                    panic!("{example}\n{error}");
                }
                *seen += 1;
            }
            command.get_subcommands().for_each(|subcommand| check(subcommand, seen));
        }
        let mut seen = 0;
        check(&command(), &mut seen);
        assert!(seen > 20, "only {seen} examples were found");
    }

    #[test]
    fn the_short_help_fits_on_one_screen_and_guesses_lead_to_their_command() {
        let output = |line: &str| {
            parse(line.split(' ').map(OsString::from).collect())
                .unwrap_err()
                .to_string()
        };
        for line in ["evenkeel", "evenkeel -h"] {
            let help = output(line);
            assert!(
                help.lines().count() <= 24 && help.lines().all(|line| line.len() <= 100),
                "{help}"
            );
            assert!(
                help.contains("Every day:\n  health ") && help.contains(" dashboard-setup "),
                "{help}"
            );
        }
        assert!(output("evenkeel --help").contains("\n  dashboard-setup  Create a certificate"));
        for (guess, command) in [
            ("logs", "requests"),
            ("undo", "catalog rollback"),
            ("certs", "certificates"),
        ] {
            let error = output(&format!("evenkeel {guess} -f"));
            assert!(
                error.contains(&format!("`evenkeel {command}")) && !error.contains("similar"),
                "{error}"
            );
        }
    }

    #[test]
    fn seconds_after_a_space_get_a_tip() {
        let error = |line: &str| match parse(line.split(' ').map(OsString::from).collect()) {
            Ok(_) => panic!("{line} was parsed"),
            Err(error) => error.to_string(),
        };
        let text = error("evenkeel nodes --watch 5");
        assert!(text.contains("tip: to set the interval, write --watch=5\n"), "{text}");
        assert!(!error("evenkeel nodes --wach").contains("to set the interval"));
    }

    #[test]
    fn a_settings_file_without_its_option_gets_a_tip() {
        let error = |line: &str| match parse(line.split(' ').map(OsString::from).collect()) {
            Ok(_) => panic!("{line} was parsed"),
            Err(error) => error.to_string(),
        };
        for line in ["evenkeel run lb.toml", "evenkeel run --id ams-1 lb.toml"] {
            let text = error(line);
            assert!(
                text.contains("tip: to use this settings file, write --config lb.toml\n"),
                "{text}"
            );
        }
        for line in ["evenkeel run --confg lb.toml", "evenkeel nodes web"] {
            let text = error(line);
            assert!(!text.contains("settings file"), "{text}");
        }
    }

    #[test]
    fn help_lists_watch_exactly_where_it_works() {
        fn check(command: &clap::Command, parent: &str, seen: &mut Vec<String>) {
            for subcommand in command
                .get_subcommands()
                .filter(|subcommand| subcommand.get_name() != "help")
            {
                let name = format!("{parent}{}", subcommand.get_name());
                let watch = subcommand.get_arguments().find(|argument| argument.get_id() == "watch");
                let watch = watch.unwrap_or_else(|| panic!("{name} does not parse --watch"));
                assert_eq!(watch.is_hide_set(), !WATCHABLE.contains(&name.as_str()), "{name}");
                check(subcommand, &format!("{name} "), seen);
                seen.push(name);
            }
        }
        let (mut command, mut seen) = (command(), Vec::new());
        command.build();
        check(&command, "", &mut seen);
        for name in WATCHABLE {
            assert!(seen.iter().any(|seen| seen == name), "there is no command {name}");
        }

        let parse = |line: &str| parse(line.split_whitespace().map(OsString::from).collect());
        for (line, seconds) in [
            ("evenkeel nodes --watch", 2),
            ("evenkeel --watch=5 nodes", 5),
            ("evenkeel alerts silences --watch=7", 7),
            ("evenkeel failover --watch", 2),
        ] {
            assert_eq!(parse(line).unwrap().watch, Some(Duration::from_secs(seconds)), "{line}");
        }
        for line in [
            "evenkeel drain web-1 --watch",
            "evenkeel failover restore eu --watch",
            "evenkeel --watch demo",
        ] {
            let error = parse(line).unwrap_err();
            assert_eq!(usage_exit_code(&error), USAGE, "{line}");
            assert!(
                error.to_string().contains("does not support --watch"),
                "{line}: {error}"
            );
        }
    }

    #[test]
    fn nodes_accepts_an_api_a_pool_and_json() {
        let line = "evenkeel nodes --json --api http://localhost:9090/ --pool web";
        let matches = command().try_get_matches_from(line.split_whitespace()).unwrap();
        let args = PoolArgs::from_arg_matches(matches.subcommand_matches("nodes").unwrap()).unwrap();
        assert!(args.request.json);
        assert_eq!(args.request.api.to_string(), "localhost:9090");
        assert_eq!(args.pool.as_deref(), Some("web"));
    }

    #[test]
    fn usage_errors_list_only_required_arguments() {
        for (line, usage) in [
            ("evenkeel drain --api 127.0.0.1:1", "evenkeel drain [OPTIONS] <NODE>"),
            (
                "evenkeel catalog diff --api 127.0.0.1:1 --json",
                "evenkeel catalog diff [OPTIONS] <FILE>",
            ),
            (
                "/usr/bin/evenkeel-2 drain --user ada",
                "evenkeel-2 drain [OPTIONS] <NODE>",
            ),
            ("evenkeel --wach", "evenkeel [OPTIONS] <COMMAND>"),
        ] {
            let error = parse(line.split_whitespace().map(OsString::from).collect())
                .unwrap_err()
                .to_string();
            let line_of_usage = error.lines().find(|line| line.starts_with("Usage: "));
            assert_eq!(
                line_of_usage,
                Some(format!("Usage: {usage}").as_str()),
                "{line}: {error}"
            );
        }
    }

    #[test]
    fn a_missing_argument_is_reported_with_its_alternatives() {
        for (command, alternatives) in [
            ("speed-test run", "<NODE|--all|--peers>"),
            ("explain", "<URL|--listener <NAME>|--server-name <NAME>|--dns <NAME>>"),
        ] {
            let line = format!("evenkeel {command}");
            let error = parse(line.split(' ').map(OsString::from).collect())
                .unwrap_err()
                .to_string();
            assert!(error.contains(&format!("not provided:\n  {alternatives}\n")), "{error}");
            assert!(
                error.contains(&format!("Usage: {line} [OPTIONS] {alternatives}\n")),
                "{error}"
            );
        }
    }

    #[test]
    fn usage_errors_exit_with_64_and_help_and_version_with_0() {
        let code = |line: &str| {
            parse(line.split_whitespace().map(OsString::from).collect())
                .err()
                .map(|error| usage_exit_code(&error))
        };
        for line in [
            "evenkeel",
            "evenkeel fly",
            "evenkeel check",
            "evenkeel run --confg x",
            "evenkeel nodes --api ftp://x",
        ] {
            assert_eq!(code(line), Some(64), "{line}");
        }
        for line in [
            "evenkeel --help",
            "evenkeel --version",
            "evenkeel run --help",
            "evenkeel help demo",
        ] {
            assert_eq!(code(line), Some(0), "{line}");
        }
        assert_eq!(code("evenkeel demo --no-input"), None);
    }
}
