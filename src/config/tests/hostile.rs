//! Large and malicious files.

use proptest::prelude::*;

use super::*;

#[test]
fn ten_thousand_nodes_are_accepted_and_one_more_is_rejected() {
    let file = |nodes: usize| {
        let nodes: String = (0..nodes)
            .map(|n| {
                format!(
                    r#"[[pool.node]]
id = "n-{n}"
address = "10.0.0.1:{}"
"#,
                    n + 1
                )
            })
            .collect();
        format!(
            r#"[[pool]]
name = "web"
{nodes}"#
        )
    };
    assert_eq!(
        of_text(&file(10_000)).unwrap().settings.peer.catalog.nodes().count(),
        10_000
    );
    let found = faults(of_text(&file(10_001)));
    assert_eq!(found.faults[0].wrong, "10001 nodes exceed the limit of 10000");
}

#[test]
fn error_output_is_bounded_for_files_with_many_errors() {
    let count: usize = evenkeel_testing::size(2_000, 10_000);
    let unknown: String = (0..5 * count).map(|n| format!("k{n} = 1\n")).collect();
    let found = faults(of_text(&format!("[peer]\n{unknown}")));
    assert_eq!(
        found.count(),
        5 * count + 1,
        "one error per key, and one for the missing listeners and pools"
    );
    let found = faults(of_text(&format!(
        r#"[[pool]]
name = "{}"
"#,
        "x y".repeat(1_000_000)
    )));
    assert!(found.to_string().len() < 2_000, "{}", found.to_string().len());
    let broken: String = (0..count).map(|n| format!("k{n} = [1 2]\n")).collect();
    assert_eq!(
        faults(of_text(&broken)).count(),
        1,
        "only the first syntax error is certain"
    );
    let listener_and_pool = |n| {
        format!(
            r#"[[listener]]
name = "l{n}"
listen = "[::1]:0"
pool = "p{n}"
[[pool]]
name = "q{n}"
"#
        )
    };
    let many_sections: String = (0..count).map(listener_and_pool).collect();
    let messages: Vec<String> = faults(of_text(&many_sections))
        .faults
        .into_iter()
        .map(|fault| fault.wrong)
        .collect();
    assert_eq!(
        messages[..1],
        [format!("there are {count}, but at most 256 are allowed")]
    );
    let [listeners, routes] = ["{},", "{then.region='a'},"].map(|element| element.repeat(count));
    assert!(faults(of_text(&format!("listener = [{listeners}]\nroute = [{routes}]"))).unlisted > count);
    let found = faults(of_text(&"[[".repeat(100_000)));
    assert!(found.to_string().len() < 2_000);
    let deep = format!("a = {}{}", "[".repeat(100_000), "]".repeat(100_000));
    assert!(of_text(&deep).is_err());
}

const ESCAPE: char = '\u{1b}';

proptest! {
    #[test]
    fn arbitrary_text_causes_no_panic(text in "\\PC*") {
        let _ = of_text(&text);
    }

    #[test]
    fn random_sequences_of_valid_tokens_cause_no_panic(
        words in proptest::collection::vec(
            prop_oneof![
                Just("[peer]\n"), Just("[[pool]]\n"), Just("[[pool.node]]\n"), Just("[pool]\n"), Just("[[listener]]\n"),
                Just("[api]\n"), Just("name"), Just("id"), Just("address"), Just("health"), Just("listen"), Just("pool"),
                Just("workers"), Just(" = "), Just("."), Just("\n"), Just("{"), Just("}"), Just("["), Just("]"), Just(","),
                Just("\""), Just("\"\"\""), Just("'"), Just("\"web\""), Just("\"127.0.0.1:80\""), Just("5"), Just("-1"),
                Just("1e3"), Just("1979-05-27"), Just("true"), Just("\"5s\""), Just("# \u{1b}[31m"), Just("\r\n"), Just("\u{feff}"), Just("ü"),
            ],
            0..60,
        )
    ) {
        let text: String = words.concat();
        if let Err(found) = of_text(&text) {
            prop_assert!(found.faults.count() > 0);
            prop_assert!(!found.to_string().contains(ESCAPE), "errors contain no terminal escape sequences");
        }
    }

    #[test]
    fn arbitrary_variables_cause_no_panic(name in "(EVENKEEL_[A-Z_]{0,20}|REGIONAL_ENDPOINTS|HEALTH_CHECK_INTERVAL|LOG_LEVEL)", value in "\\PC*") {
        let _ = of_environment(&[(&name, &value)]);
    }
}
