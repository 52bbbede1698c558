//! Invalid values for every key. Each error must name the key and say what it allows.

use evenkeel_core::settings::KeyDescription;

use super::*;
use crate::config::descriptions::descriptions;

/// Returns the values just outside the range that `allowed` describes as `from A to B`, or nothing without a range.
fn values_outside(allowed: &str) -> Vec<String> {
    let bounds = |of: &str| {
        let rest = &allowed[allowed.find(of)? + of.len()..];
        let (low, rest) = rest.split_once(" to ")?;
        let high: String = rest
            .chars()
            .take_while(|c| c.is_ascii_alphanumeric() || *c == '"')
            .collect();
        Some((low.to_owned(), high))
    };
    if let Some((low, high)) = bounds("a whole number from ") {
        let below = low.parse::<i64>().ok().map(|low| low - 1);
        let above = high.parse::<i64>().ok().and_then(|high| high.checked_add(1));
        return [below, above]
            .into_iter()
            .flatten()
            .map(|number| number.to_string())
            .collect();
    }
    if let Some((low, high)) = bounds("a duration from ") {
        let ms = |text: &str| {
            let text = text.trim_matches('"');
            let digits = text.trim_end_matches(|c: char| c.is_ascii_alphabetic());
            let unit = match &text[digits.len()..] {
                "ms" => 1,
                "s" => 1_000,
                "m" => 60_000,
                "h" => 3_600_000,
                unit => panic!("{unit} of {allowed}"),
            };
            digits.parse::<u64>().unwrap() * unit
        };
        let below = ms(&low).checked_sub(1);
        return [below, Some(ms(&high) + 1)]
            .into_iter()
            .flatten()
            .map(|ms| format!("\"{ms}ms\""))
            .collect();
    }
    Vec::new()
}

/// Returns a file in which a key of a section has this value.
fn file_with(section: &str, key: &KeyDescription, value: &str) -> String {
    let is_above = |name: &str| format!("{section}.").starts_with(&format!("{name}."));
    let headers = descriptions()
        .iter()
        .filter(|of| is_above(&of.name))
        .map(|of| format!("{}\n", of.header));
    let headers = headers
        .collect::<String>()
        .replace("[route.then.fallback]", "pool = 'web'\n[route.then.fallback]");
    // The setting that the key depends on is added if it is one of the same section.
    let first = key
        .only_with
        .and_then(|only| only.split(" or ").next()?.split(',').next());
    format!(
        "{headers}{}\n{} = {value}\n",
        first.filter(|only| only.contains(" = ")).unwrap_or_default(),
        key.name
    )
}

/// Returns a file with a site that is valid except for one key, which it passes on to its pool or a route.
fn site_with(section: &str, key: &str, value: &str) -> String {
    let path = if section == "site" {
        ""
    } else {
        "[[site.path]]\npath = '/a'\n"
    };
    let nodes = if ["nodes", "pool", "files", "redirect"].contains(&key) {
        ""
    } else {
        "nodes = ['n:1']\n"
    };
    format!("[[site]]\nhost = 'a.test'\nhttps = true\n{path}{nodes}{key} = {value}\n")
}

#[test]
fn every_key_rejects_invalid_values_and_says_what_is_allowed() {
    // No key accepts a date, nested lists, or a text with a NUL character that is this long.
    let for_all = [
        "1979-05-27".to_owned(),
        "[[[1]]]".to_owned(),
        format!("\"\\u0000{}\"", "a".repeat(70_000)),
    ];
    let mut count = 0;
    for (section, key) in descriptions()
        .iter()
        .flat_map(|of| of.keys.iter().map(|key| (&of.name, key)))
    {
        for value in values_outside(&key.allowed).iter().chain(&for_all) {
            let is_passed_on = key.allowed.starts_with("as in");
            let text = if is_passed_on {
                site_with(section, key.name, value)
            } else {
                file_with(section, key, value)
            };
            let errors = faults(of_text(&text));
            let names_key = |name: &str| match is_passed_on {
                true => name.starts_with("site ") && name.contains(key.name.trim_end_matches('s')),
                false => name.rsplit([' ', '.']).next() == Some(key.name),
            };
            let fault = errors.faults.iter().find(|fault| names_key(&fault.key));
            let is_explained = fault.is_some_and(|fault| fault.allowed.is_some() || fault.hint.is_some());
            assert!(is_explained, "{section}.{} = {value:.40}: {errors}", key.name);
            count += 1;
        }
    }
    assert!(count > 1_000, "{count}");
}

#[test]
fn the_words_of_other_programs_lead_to_keys_that_exist() {
    let rows = include_str!("../../core/settings/other_programs.txt")
        .lines()
        .filter(|line| !line.starts_with('#'));
    for row in rows.filter(|row| !row.is_empty()) {
        let [sections, _, advice] = row.splitn(3, " | ").collect::<Vec<_>>()[..] else {
            panic!("{row}")
        };
        for name in sections
            .split(' ')
            .filter(|name| !["any", "top", "value"].contains(name))
        {
            let name = name.trim_end_matches('=');
            let section = descriptions()
                .iter()
                .find(|section| section.name == name)
                .unwrap_or_else(|| panic!("{row}"));
            let is_inner = descriptions()
                .iter()
                .any(|inner| inner.name == format!("{name}.{advice}"));
            assert!(
                advice.contains(' ') || is_inner || section.keys.iter().any(|key| key.name == advice),
                "{row}"
            );
        }
    }
}
