//! Runs the lines of the README and of the page about the API in a shell, with their own addresses.

use std::error::Error;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::time::Duration;

use cluster_tests::process::{Process, Spawn};
use cluster_tests::{binary, need, network};
use rustix::process::Signal;

use super::{SOURCE, toml_blocks};

/// The sections of the README that the shell runs.
const SHELL_SECTIONS: [&str; 2] = ["Three peers with a seed list", "Ask any peer, and kill the leader"];
/// Time in which a reader should get through these sections.
const READING_LIMIT: Duration = Duration::from_secs(300);

/// The start of the script. Like a reader, `expect COMMAND TEXT...` repeats a command until it prints all texts.
const PRELUDE: &str = r#"
set -e
trap 'kill -9 $(jobs -p)' EXIT
cd "$(dirname "$0")"
PATH=$PWD:$PATH
expect() {
    local deadline=$((SECONDS + 60)) output text missing
    while ((SECONDS < deadline)); do
        output=$(eval "$1" 2>&1) || true
        missing=
        for text in "${@:2}"; do [[ $output == *"$text"* ]] || missing=$text; done
        [[ $missing ]] || return 0
        sleep 0.3
    done
    echo "$1 did not print $missing, but: $output"
    return 1
}
"#;

fn read_page(path: &str) -> String {
    fs::read_to_string(Path::new(SOURCE).join(path)).expect("a page is text")
}

fn section<'a>(page: &'a str, title: &str) -> &'a str {
    let found = page.split("\n## ").find(|section| section.starts_with(title));
    found.expect("the page has the section")
}

fn blocks<'a>(text: &'a str, language: &'a str) -> impl Iterator<Item = &'a str> {
    text.split("```").filter_map(move |block| block.strip_prefix(language))
}

fn shell_word(text: &str) -> String {
    format!("'{}'", text.replace('\'', r"'\''"))
}

/// Converts a command with its output to shell code. Indented lines continue the command, and `...` is any output.
fn shell_code(entry: &str) -> String {
    let lines: Vec<&str> = entry.lines().collect();
    let continued = lines[1..].iter().take_while(|line| line.starts_with(' ')).count();
    let (command, output) = lines.split_at(1 + continued);

    let command = command.join("\n");
    if output.is_empty() {
        return command;
    }

    let texts: Vec<String> = output
        .iter()
        .flat_map(|line| line.split("..."))
        .map(shell_word)
        .collect();
    format!("expect {} {}", shell_word(&command), texts.join(" "))
}

/// Runs the commands in `text` beside its catalog. The programs that they start end with the returned shell.
fn run_in_shell(text: &str) -> Process {
    let entries = blocks(text, "console").flat_map(|block| block.split("\n$ ").skip(1));
    let commands: Vec<String> = entries.map(shell_code).collect();
    assert!(commands.len() > 10, "{commands:?}");
    let script = format!("{PRELUDE}{}\necho All commands have run\nwait\n", commands.join("\n"));

    let folder = tempfile::tempdir().expect("a temporary folder");
    let script_file = folder.path().join("script");
    let catalog: String = toml_blocks(text).collect();
    fs::write(&script_file, script).expect("the folder is writable");
    fs::write(folder.path().join("catalog.toml"), catalog).expect("the folder is writable");
    symlink(binary::evenkeel(), folder.path().join("evenkeel")).expect("the folder is writable");

    let mut shell = Spawn::new("bash", &need::program("bash"), Signal::TERM)
        .arg(script_file)
        .start(folder);
    shell.wait_log("the last command", READING_LIMIT, |log| {
        log.find("All commands have run")
    });
    shell
}

/// Runs the Rust lines of the README, and returns the id of the node to which they connect.
async fn embed_a_peer() -> Result<String, Box<dyn Error>> {
    let peer = evenkeel::Peer::builder("orders-1")
        .listen("127.0.0.1:0")
        .seeds(["127.0.0.2:7940"])
        .start()
        .await?;
    let node = peer.pool("app").pick().await?;
    let stream = node.connect().await?;

    drop(stream);
    let id = node.id().to_string();
    drop(node);
    peer.stop().await;
    Ok(id)
}

#[test]
fn the_rust_lines_of_the_readme_are_those_that_the_test_runs() {
    let without_spaces = |text: &str| text.split_whitespace().collect::<String>();
    let readme = read_page("README.md");
    let code = blocks(&readme, "rust").next().unwrap();
    assert!(without_spaces(include_str!("readme.rs")).contains(&without_spaces(code)));
}

#[test]
#[ignore = "system: needs root, curl and python3"]
fn the_three_uses_and_the_calls_of_the_api_work_as_written() {
    let _isolation = network::isolate();
    let readme = read_page("README.md");
    let uses = SHELL_SECTIONS.map(|title| section(&readme, title)).concat();
    let api_page = read_page("docs/manual/api.md");
    let calls = ["Read", "Change"].map(|title| section(&api_page, title)).concat();
    let _shell = run_in_shell(&format!("{uses}{calls}"));

    let runtime = tokio::runtime::Runtime::new().unwrap();
    assert_eq!(runtime.block_on(embed_a_peer()).unwrap(), "app-1");
}
