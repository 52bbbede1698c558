//! Each mistake in a settings file gives one message, an error or a warning, that names its cause.

use super::*;

/// Returns a file that is valid except for these lines, which are at the end of a section, or are the whole file.
fn file_with(place: &str, lines: &str) -> String {
    let good = GOOD.trim_start();
    let before = |header: &str, text: &str| good.replacen(header, &format!("{text}\n{header}"), 1);
    match place {
        "listener" => before("[[pool]]", lines),
        "pool" => before("[[pool.node]]", lines),
        "health" => before(
            "[[pool.node]]",
            &format!(
                r#"[pool.health]
type = "http"
{lines}"#
            ),
        ),
        "route" => format!(
            r#"{good}[[route]]
name = "r"
{lines}"#
        ),
        "node" | "top" => format!("{good}{lines}"),
        "file" => lines.to_owned(),
        _ => panic!("there is no place {place}"),
    }
}

#[test]
fn each_mistake_gives_one_message_that_names_the_cause() {
    for (table, count_min) in [
        (include_str!("mistakes_of_other_programs.txt"), 60),
        (include_str!("mistakes.txt"), 50),
    ] {
        let cases: Vec<&str> = table.split("\n== ").skip(1).collect();
        assert!(cases.len() >= count_min);
        for case in cases {
            let (head, lines) = case.split_once('\n').unwrap_or((case, ""));
            let (place, expected) = head.split_once(" | ").unwrap();
            let (errors, warnings) = match of_text(&file_with(place, lines)) {
                Ok(loaded) => (Vec::new(), loaded.warnings),
                Err(error) => (error.faults.faults, error.warnings),
            };
            let messages: Vec<String> = errors
                .iter()
                .map(ToString::to_string)
                .chain(warnings.iter().map(ToString::to_string))
                .collect();
            assert!(
                messages.len() == 1 && messages[0].contains(expected),
                "{case}\n{messages:#?}"
            );
        }
    }
}

#[test]
fn errors_do_not_show_secrets() {
    let driver = r#"[[driver]]
name = "x"
type = "exec"
command = ["/bin/true"]
"#;
    let too_long = format!("health = {{ send = \"{}\" }}", "SeCrEt".repeat(20_000));
    let of_drivers = [
        "envronment = { TOKEN = \"SeCrEt\" }",
        "environment = { A = SeCrEt }",
        "environment = { A = \"SeCrEt\", A = \"SeCrEt\" }",
        "environment = \"SeCrEt\"",
        "[driver.envronment]\nA = \"SeCrEt\"",
        "environment = { A = \"SeCrEt\" ",
        "- A: SeCrEt",
    ];
    let of_pools = [
        "health = { type = \"none\", send = \"SeCrEt\" }",
        "health = { type = \"postgres\", password = SeCrEt }",
        "health = { type = \"postgres\" password = \"SeCrEt\" }",
        "health = { type = \"postgres\", pasword = \"SeCrEt\" }",
        "health = [[{ password = \"SeCrEt\" }]]",
        "alerts.notify = [\"https://example.com/SeCrEt\"]",
        "alerts.notify = [https://example.com/SeCrEt]",
        "alerts.notify = \"https://example.com/SeCrEt\" x",
        "[pool.health]\npass: SeCrEt",
        "[pool.health]\npassword =\n\"SeCrEt\"",
        &too_long,
    ];
    let files = of_drivers.map(|line| file_with("top", &format!("{driver}{line}")));
    for text in files.into_iter().chain(of_pools.map(|line| file_with("pool", line))) {
        let errors = faults(of_text(&text)).to_string();
        assert!(!errors.contains("SeCrEt") && errors.contains("line"), "{errors}");
    }
}
