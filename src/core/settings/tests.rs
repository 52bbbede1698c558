//! Tests of the declaration of sections, and of the types of settings.

use std::sync::Arc;
use std::time::Duration;

use super::*;

section! {
    #[derive(Debug, PartialEq)]
    struct Oven {
        /// Source of
        /// the heat.
        fuel: &'static str = OneOf(&["gas", "wood"]).default("gas"),
        logs: u8 = integer(1, 9).required(3).only_with("fuel = \"wood\"", is_one_of(fuel, &["wood"])),
        timer: Option<Duration> = duration("1s", "7d").optional("none").named("for"),
        size: u64 = BYTES.default("1KiB"),
    }
    check: Self::check
}

impl Oven {
    fn check(&self, s: &mut SectionReader<'_>) {
        if self.size == 0 {
            s.error("size", "nothing fits", "write more");
        }
    }
}

/// Returns the section in a file, or its errors.
fn read(text: &str) -> Result<Oven, String> {
    let mut reader = DocumentReader::for_file(None, &[]);
    let oven = reader.read(
        &parse_toml(&Arc::from("file"), text).unwrap(),
        ValueOrigin::Default,
        Oven::read,
    );
    let show = |of: &DocumentFault| format!("{}: {}; {}", of.key, of.wrong, of.hint.as_deref().unwrap_or("-"));
    oven.ok_or_else(|| reader.faults.faults.iter().map(show).collect::<Vec<_>>().join(" + "))
}

#[test]
fn one_declaration_gives_the_default_the_description_and_the_reader() {
    assert_eq!(
        defaults(Oven::read),
        Oven {
            fuel: "gas",
            logs: 3,
            timer: None,
            size: 1_024
        }
    );
    let expected = Oven {
        fuel: "wood",
        logs: 9,
        timer: Some(Duration::from_secs(5_400)),
        size: 64_000,
    };
    assert_eq!(
        read("fuel = 'wood'\nlogs = 9\nfor = '90 m'\nsize = '64KB'"),
        Ok(expected)
    );

    let sections = describe(|s| table(Oven::read).read(s, Declaration { name: "oven", doc: "" }));
    let keys: Vec<_> = sections[0]
        .keys
        .iter()
        .map(|key| (key.name, key.default.as_str(), key.only_with))
        .collect();
    let wood = Some("fuel = \"wood\"");
    assert_eq!(
        keys,
        [
            ("fuel", "\"gas\"", None),
            ("logs", "required", wood),
            ("for", "none", None),
            ("size", "1024", None)
        ]
    );
    assert_eq!(sections[0].keys[0].doc, "Source of the heat.");
}

#[test]
fn all_invalid_keys_are_reported_and_nothing_that_follows_from_them() {
    for (text, errors) in [
        (
            "fuel = 'wod'",
            "fuel: it is not one of the allowed values; did you mean \"wood\"?",
        ),
        ("fuel = 'wood'", "logs: it is missing; add it, such as logs = 3"),
        (
            "fuel = 'wood'\nlgs = 2",
            "lgs: there is no such key; did you mean logs?",
        ),
        (
            "logs = 2",
            "logs: it has an effect only with fuel = \"wood\"; set fuel = \"wood\", or remove this key",
        ),
        (
            "fuel = 'wood'\nlogs = '2'",
            "logs: it is a string, not a whole number; write it without quotes",
        ),
        (
            "fuel = 'wood'\nlogs = 10\nfor = '8d'",
            "logs: it is more than 9; - + for: it is more than 168h (7 days); -",
        ),
        ("size = 0", "size: nothing fits; write more"),
        ("size = 0\nfor = '999ms'", "for: it is less than 1s; -"),
        ("size = '99999999999GiB'", "size: it is too large; -"),
        ("for = 30", "for: the unit is missing; write \"30s\" for seconds"),
        (
            "for = 5000",
            "for: the unit is missing; write \"5000s\" for seconds, or \"5000ms\" for milliseconds",
        ),
        ("for = 5m", "for: text must be in quotes; write \"5m\", in quotes"),
        (
            "for = \"5m",
            "for: a quote is missing; write one at each end of the text",
        ),
        ("for =", "for: the value is missing; write it after =, in the same line"),
        ("size = 5;", "size: the line ends with a semicolon; remove it"),
    ] {
        assert_eq!(read(text), Err(errors.to_owned()), "{text}");
    }
}

#[test]
fn errors_over_the_limit_are_counted_but_not_listed() {
    let mut error = DocumentError::default();
    (0..FAULTS_MAX + 7).for_each(|_| error.push(DocumentFault::new(ValueOrigin::Default, "a", "b")));
    assert_eq!((error.faults.len(), error.unlisted), (FAULTS_MAX, 7));
    assert!(error.to_string().ends_with("7 more are not listed.\n\n1007 errors"));
}
