//! `[[webhook]]`: message formats and secrets.

use evenkeel_control::alert::MessageFormat;

use super::*;

fn webhook(lines: &str) -> Result<LoadedSettings, SettingsError> {
    of_text(&format!(
        r#"{GOOD}
[[webhook]]
name = "hook"
{lines}
"#
    ))
}

fn url_and_format(lines: &str) -> (String, MessageFormat) {
    let loaded = webhook(lines).unwrap_or_else(|error| panic!("{lines}: {}", error.faults));
    let webhook = loaded.settings.peer.receivers.webhooks.into_values().next().unwrap();
    (webhook.url.to_string(), webhook.format)
}

#[test]
fn each_format_of_a_webhook_has_its_own_keys() {
    let url = "url = \"https://hooks.example/s3cret\"";
    assert_eq!(
        url_and_format(url),
        ("https://hooks.example/...".to_owned(), MessageFormat::Json)
    );
    assert_eq!(
        url_and_format(&format!("{url}\nformat = \"slack\"")).1,
        MessageFormat::Slack
    );
    assert_eq!(
        url_and_format(&format!("{url}\nformat = \"teams\"")).1,
        MessageFormat::Teams
    );
    assert_eq!(
        url_and_format(&format!("{url}\nformat = \"alertmanager\"")).1,
        MessageFormat::Alertmanager
    );
    let (pagerduty_url, format) = url_and_format("format = \"pagerduty\"\nrouting_key = \"r0ut1ng\"");
    assert_eq!(pagerduty_url, "https://events.pagerduty.com/...");
    assert_eq!(
        format,
        MessageFormat::PagerDuty {
            routing_key: "r0ut1ng".into()
        }
    );

    let folder = tempfile::tempdir().unwrap();
    let file = |name: &str, text: &str| {
        std::fs::write(folder.path().join(name), text).unwrap();
        folder.path().join(name).display().to_string()
    };
    let key = file("key", "r0ut1ng\n");
    assert_eq!(
        url_and_format(&format!("format = \"pagerduty\"\nrouting_key_file = \"{key}\"")).1,
        format
    );
    let template = "{\"text\":\n\"{{text}}\"}\n";
    let expected = MessageFormat::Template(template.parse().unwrap());
    let template = file("template", template);
    assert_eq!(
        url_and_format(&format!(
            r#"{url}
format = "template"
template_file = "{template}""#
        ))
        .1,
        expected
    );
}

#[test]
fn missing_invalid_and_unused_webhook_keys_are_errors() {
    let url = "url = \"https://hooks.example/x\"\n";
    for (lines, key, wrong) in [
        ("format = \"pagerduty\"".to_owned(), "routing_key", "it is missing"),
        (format!("{url}format = \"template\""), "template", "it is missing"),
        (
            format!("{url}routing_key = \"k\""),
            "routing_key",
            "it has an effect only with format = \"pagerduty\"",
        ),
        ("format = \"slack\"".to_owned(), "url", "it is missing"),
        (
            format!("{url}format = \"slak\""),
            "format",
            "it is not one of the allowed values",
        ),
        (
            "url = \"https://ada:S3cret@hooks.example/x\"".to_owned(),
            "url",
            "the port in the URL is invalid",
        ),
        (
            "format = \"pagerduty\"\nrouting_key = \"S3cret key\"".to_owned(),
            "routing_key",
            "it is not a valid integration key",
        ),
        (
            format!("{url}format = \"template\"\ntemplate = \"S3cret {{{{text}}}}\""),
            "template",
            "the body is not valid JSON once its placeholders are replaced",
        ),
        (
            format!("{url}headers = {{ \"a b\" = \"S3cret\" }}"),
            "headers",
            "\"a b\" is not a valid header name",
        ),
    ] {
        let faults = faults(webhook(&lines));
        assert_eq!(faults.faults.len(), 1, "{lines}: {faults}");
        let fault = &faults.faults[0];
        assert!(
            fault.key.ends_with(key) && fault.wrong.starts_with(wrong),
            "{lines}: {faults}"
        );
        assert!(!faults.to_string().contains("S3cret"), "{faults}");
    }
}

#[test]
fn displayed_values_contain_no_secret() {
    let lines = r#"url = "https://hooks.example/S3cret"
format = "pagerduty"
routing_key = "S3cretKey"
headers = { X-Token = "S3cretToken" }"#;
    let loaded = webhook(lines).unwrap();
    let shown: Vec<String> = loaded
        .values
        .iter()
        .map(|value| format!("{} = {}", value.key, value.value))
        .collect();
    assert!(shown.iter().any(|line| line.contains("routing_key")), "{shown:?}");
    assert!(!shown.join("\n").contains("S3cret"), "{shown:?}");
    assert!(!format!("{:?}", loaded.settings.peer.receivers).contains("S3cret"));
}

#[test]
fn a_url_in_place_of_a_name_or_a_file_is_not_shown() {
    let name_hint = "add a [[webhook]] with this URL";
    for (lines, hint) in [
        ("[alerts]\nnotify = [\"https://hooks.example/S3cret\"]", name_hint),
        ("[alerts]\nnotify = \"https://hooks.example/S3cret\"", "in brackets"),
        ("[alerts]\nnotify = [https://hooks.example/S3cret]", "in quotes"),
        (
            r#"[[webhook]]
name = "hook"
url_file = "https://hooks.example/S3cret""#,
            "remove _file from the key",
        ),
    ] {
        let faults = faults(of_text(&format!("{GOOD}\n{lines}\n"))).to_string();
        assert!(faults.contains(hint) && !faults.contains("hooks.example"), "{faults}");
    }
}

#[test]
fn a_pagerduty_key_in_place_of_a_file_is_not_shown() {
    let key = "R0UTING0123456789012345678901234";
    let lines = format!(
        r#"
        [[webhook]]
        name = "hook"
        format = "pagerduty"
        routing_key_file = "{key}"
        "#
    );
    let faults = faults(of_text(&format!("{GOOD}\n{lines}\n"))).to_string();
    assert!(
        faults.contains("remove _file from the key") && !faults.contains(key),
        "{faults}"
    );
}

#[test]
fn a_template_in_place_of_a_file_is_not_shown() {
    let template = r#"{"text": "{{text}}", "password": "S3cret"}"#;
    let lines = format!(
        r#"url = "https://hooks.example/x"
format = "template"
template_file = '{template}'"#
    );
    let faults = faults(webhook(&lines)).to_string();
    assert!(
        faults.contains("remove _file from the key") && !faults.contains("S3cret"),
        "{faults}"
    );
}
