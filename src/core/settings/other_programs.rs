//! Words of nginx, HAProxy, Traefik, Caddy and other programs, and what to write in their place.

use super::document::DocumentTable;

/// The table of words. Its first lines describe its format.
const WORDS: &str = include_str!("other_programs.txt");

/// Returns the rows of the table that have a word, each as its sections and its advice. Capitals and separators do not
/// count: `healthCheck` is `health_check`.
fn find_rows(word: &str) -> impl Iterator<Item = (&'static str, &'static str)> {
    fn letters(text: &str) -> impl Iterator<Item = u8> {
        text.bytes()
            .filter(|byte| !matches!(byte, b'_' | b'-'))
            .map(|byte| byte.to_ascii_lowercase())
    }
    rows().filter_map(move |[sections, words, advice]| {
        words
            .split(' ')
            .any(|known| letters(known).eq(letters(word)))
            .then_some((sections, advice))
    })
}

/// Returns the rows of the table: sections, words and advice.
fn rows() -> impl Iterator<Item = [&'static str; 3]> {
    WORDS.lines().filter(|line| !line.starts_with('#')).filter_map(|line| {
        let mut cells = line.splitn(3, '|').map(str::trim);
        Some([cells.next()?, cells.next()?, cells.next()?])
    })
}

/// Returns the hint for a word of another program that is used as a key in this section.
pub(super) fn find_advice(section: &str, word: &str) -> Option<String> {
    // The API has the same TLS settings as a listener.
    let section = if section.is_empty() {
        "top".to_owned()
    } else {
        section.replace("api.tls", "listener.tls")
    };

    let find = |wanted: &str| find_rows(word).find(|(sections, _)| sections.split(' ').any(|name| name == wanted));
    let (_, advice) = find(&section).or_else(|| find("any"))?;
    Some(if advice.contains(' ') {
        advice.to_owned()
    } else {
        format!("the key for this is {advice}")
    })
}

/// Returns the hint for an invalid value of a key, if users of other programs often write one.
pub(super) fn find_value_advice(section: &str, key: &str) -> Option<String> {
    let is_for_section = |sections: &str| sections.split(' ').any(|name| name.strip_suffix('=') == Some(section));
    find_rows(key)
        .find(|(sections, _)| is_for_section(sections))
        .map(|(_, advice)| advice.to_owned())
}

/// Returns the values that a word of another program may stand for.
pub(super) fn find_synonyms(word: &str) -> impl Iterator<Item = &'static str> {
    find_rows(word)
        .filter(|(sections, _)| *sections == "value")
        .map(|(_, value)| value)
}

/// The name of the format in which a peer exports its catalog.
pub(super) const JSON: &str = "JSON";

/// Returns the name of the format of a file that is not TOML; `None` if it is TOML, perhaps with errors.
pub(super) fn detect_format(text: &str) -> Option<&'static str> {
    /// Maximum number of lines that are examined.
    const LINES_MAX: usize = 200;

    let code = text
        .lines()
        .map(|line| line.split('#').next().unwrap_or_default().trim());
    let lines: Vec<&str> = code.filter(|line| !line.is_empty()).take(LINES_MAX).collect();

    if lines.first()?.starts_with('{') && text.contains("\":") {
        return Some(JSON);
    }
    if lines.iter().copied().any(is_spreadsheet_cell) {
        return Some("a table of a spreadsheet (CSV)");
    }

    let has_header = lines.iter().any(|line| line.starts_with('[') && line.ends_with(']'));
    let is_toml = has_header || most_lines(&lines, |line| line.contains(" = "));
    if is_toml {
        return None;
    }

    if most_lines(&lines, |line| line.ends_with(['{', '}', ';'])) && text.contains(';') {
        return Some("a configuration file of nginx");
    }
    if has_directive(&lines, &["global", "defaults", "frontend", "backend", "listen"]) {
        return Some("a configuration file of HAProxy");
    }
    if has_directive(
        &lines,
        &["reverse_proxy", "file_server", "php_fastcgi", "redir", "respond"],
    ) {
        return Some("a Caddyfile");
    }
    let is_yaml = |line: &str| line.ends_with(':') || line.contains(": ") || line.starts_with("- ");
    most_lines(&lines, is_yaml).then_some("YAML")
}

/// Returns whether a spreadsheet has put this setting in quotes and doubled the quotes in it: `"name = ""web"""`.
fn is_spreadsheet_cell(line: &str) -> bool {
    line.starts_with('"') && line.split_once(" = \"\"").is_some_and(|(key, _)| !key.ends_with('"'))
}

/// Returns whether `predicate` holds for more than half of the lines.
fn most_lines(lines: &[&str], predicate: fn(&str) -> bool) -> bool {
    lines.iter().filter(|line| predicate(line)).count() * 2 > lines.len()
}

/// Returns whether the first word of any line is one of `directives`.
fn has_directive(lines: &[&str], directives: &[&str]) -> bool {
    let mut first_words = lines.iter().filter_map(|line| line.split([' ', '\t']).next());
    first_words.any(|word| directives.contains(&word))
}

/// Returns the name of the format of a file that is valid TOML, if it is one of Traefik.
pub(super) fn detect_traefik(root: &DocumentTable) -> Option<&'static str> {
    let has = |keys: &[&str]| keys.iter().any(|key| root.get(key).is_some());
    let is_traefik = has(&["entryPoints", "http", "providers"]) && !has(&["listener", "pool", "peer"]);
    is_traefik.then_some("a configuration file of Traefik")
}
