//! The text of a list, in the forms in which public block lists are published. Pure.

use std::collections::BTreeSet;

use evenkeel_core::model::bounds::LIST_ENTRIES_MAX;
use evenkeel_core::model::{Cidr, Host, NodeAddress};
use evenkeel_core::route::ClientRanges;
use evenkeel_core::sys::decode_text;
use serde_json::Value;

/// Maximum total length of the domains in a list, which has to fit into one message.
const DOMAIN_BYTES_MAX: usize = 2 * 1024 * 1024;
/// The ranges of private networks and of loopback.
const PRIVATE: [&str; 6] = [
    "10.0.0.0/8",
    "100.64.0.0/10",
    "127.0.0.0/8",
    "172.16.0.0/12",
    "192.168.0.0/16",
    "fc00::/7",
];

/// The addresses and the domains in a list.
pub(super) type ListEntries = (Vec<Cidr>, BTreeSet<String>);

/// Parses a list. The error does not quote a line, because the file may be another one than was meant.
pub(super) fn parse_list(bytes: &[u8]) -> Result<ListEntries, String> {
    let text = decode_text(bytes).map_err(|_| "it is no text".to_owned())?;
    let mut entries = ListEntries::default();
    for (line, number) in text.lines().zip(1..) {
        add_line(line.trim(), &mut entries).ok_or_else(|| format!("line {number} is no address, range or domain"))?;
    }

    let (ranges, domains) = &entries;
    if ranges.len() + domains.len() > LIST_ENTRIES_MAX {
        Err(format!("it has more than {LIST_ENTRIES_MAX} entries"))
    } else if domains.iter().map(String::len).sum::<usize>() > DOMAIN_BYTES_MAX {
        Err(format!("its domains have more than {DOMAIN_BYTES_MAX} bytes"))
    } else {
        Ok(entries)
    }
}

/// Adds the address ranges or domains in one line of a blocklist. Returns `None` if the format of the line is unknown.
fn add_line(line: &str, entries: &mut ListEntries) -> Option<()> {
    if line.starts_with('{') {
        return add_spamhaus_object(line, entries);
    }

    // `!` begins a comment line in Adblock lists. In other formats, `#` or `;` begins a comment.
    if line.starts_with('!') {
        return Some(());
    }
    let content = line.split(['#', ';']).next()?;
    add_words(content, entries)
}

/// Adds the range in a line of a Spamhaus list, which is a JSON object. Returns `None` if the object is invalid.
fn add_spamhaus_object(line: &str, (ranges, _): &mut ListEntries) -> Option<()> {
    let object: Value = serde_json::from_str(line).ok()?;
    if object["type"] != "metadata" {
        ranges.push(object["cidr"].as_str()?.parse().ok()?);
    }
    Some(())
}

/// Adds the ranges or domains in a line of plain text without its comment. Returns `None` if the format is unknown.
fn add_words(content: &str, (ranges, domains): &mut ListEntries) -> Option<()> {
    let words: Vec<&str> = content
        .split([' ', '\t', ','])
        .filter(|word| !word.is_empty())
        .collect();

    let is_range = |word: &str| word.parse::<Cidr>().is_ok();
    match words[..] {
        // An empty line, or the heading of a DShield or Adblock list.
        [] | ["Start", "End", ..] | ["[Adblock]" | "[Adblock", ..] => {}
        // A hosts file begins with the names of the machine itself.
        [_, "localhost" | "localhost.localdomain" | "broadcasthost", ..] => {}
        [_, name, ..] if name.starts_with("ip6-") => {}
        // A hosts file: `0.0.0.0 ads.example`.
        ["0.0.0.0" | "127.0.0.1" | "::" | "::1", _, ..] => domains.extend(words.into_iter().filter_map(parse_domain)),
        // DShield has the first address, the last one, and the length of the prefix.
        [first, last, bits, ..] if is_range(last) => {
            let range = Cidr::new(first.parse().ok()?, bits.parse().ok()?)?;
            if !range.contains(last.parse().ok()?) {
                return None;
            }
            ranges.push(range);
        }
        // A range with optional notes. A line with a second range is rejected, so that no range is silently ignored.
        [first, ref notes @ ..] if is_range(first) && !notes.iter().copied().any(is_range) => {
            ranges.push(first.parse().ok()?);
        }
        // A domain, alone or as an Adblock rule: `||ads.example^`.
        [entry] => {
            let in_filter_rule = entry.strip_prefix("||").and_then(|rest| rest.strip_suffix('^'));
            domains.insert(parse_domain(in_filter_rule.unwrap_or(entry))?);
        }
        _ => return None,
    }
    Some(())
}

/// Parses `example.com`, `.example.com` or `*.example.com`. A single word or a mistyped address is no domain.
fn parse_domain(entry: &str) -> Option<String> {
    let name = entry.trim_start_matches('*').trim_matches('.');
    let has_top_level = name.rsplit_once('.')?.1.starts_with(char::is_alphabetic);
    match format!("{name}:1").parse::<NodeAddress>().ok()?.host {
        Host::Name(parsed) if has_top_level && parsed.len() == name.len() => Some(parsed.to_string()),
        Host::Name(_) | Host::Ip(_) => None,
    }
}

/// Returns the first range that has addresses of a private network or of loopback.
pub(super) fn find_private(ranges: &[Cidr]) -> Option<Cidr> {
    let private: ClientRanges = PRIVATE.iter().filter_map(|range| range.parse().ok()).collect();
    ranges.iter().copied().find(|range| private.overlaps(*range))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_is_read_completely_or_not_at_all() {
        for (text, expected) in [
            ("# office\n10.0.0.0/8\n\n 2001:db8::1 # laptop\n", Ok(2)),
            ("\u{feff}; generated\r\n192.0.2.0/24 ; SBL1\r\n", Ok(1)),
            ("", Ok(0)),
            ("10.0.0.1\n<html>\n", Err("line 2 is no address, range or domain")),
            ("Example.com\n*.example.com\n.b.test.\n", Ok(2)),
            ("10.0.0.1x", Err("line 1 is no address, range or domain")),
            ("https://example.com", Err("line 1 is no address, range or domain")),
            (&"10.0.0.1\n".repeat(50_001), Err("it has more than 50000 entries")),
        ] {
            assert_eq!(
                parse_list(text.as_bytes()).map(|(ranges, domains)| ranges.len() + domains.len()),
                expected.map_err(str::to_owned)
            );
        }
    }

    #[test]
    fn published_forms_are_read() {
        let hosts = "127.0.0.1 localhost.localdomain\n127.0.0.1 local\n255.255.255.255 broadcasthost\n\
            fe80::1%lo0 localhost\nff02::1 ip6-allnodes\n0.0.0.0 0.0.0.0\n0.0.0.0 ads.test b.test # c.test\n";
        for (text, expected) in [
            (
                "{\"cidr\":\"192.0.2.0/25\",\"sblid\":\"SBL7\"}\n{\"type\":\"metadata\",\"c\":\"#\"}",
                Some("192.0.2.0/25"),
            ),
            (
                "Start\tEnd\tNetmask\n198.51.100.0\t198.51.100.255\t24\t77\tA, Inc.\tZZ",
                Some("198.51.100.0/24"),
            ),
            (
                "# IP\tcount\n203.0.113.4\t9\n2001:db8::4,a scanner\n",
                Some("203.0.113.4 2001:db8::4"),
            ),
            (hosts, Some("ads.test b.test")),
            ("[Adblock Plus]\n! Title: ads\n||ads.test^\n", Some("ads.test")),
            ("@@||good.test^", None),
            ("||ads.test^$third-party", None),
            ("{\"error\":\"slow down\"}", None),
            ("192.0.2.1 192.0.2.2", None),
            ("192.0.2.1 - 192.0.2.9", None),
            ("192.0.2.0 192.0.3.255 24", None),
            ("Not found", None),
        ] {
            let entries = parse_list(text.as_bytes()).ok();
            let words =
                entries.map(|(ranges, domains)| ranges.iter().map(Cidr::to_string).chain(domains).collect::<Vec<_>>());
            assert_eq!(words.map(|words| words.join(" ")).as_deref(), expected, "{text}");
        }
    }

    #[test]
    fn ranges_within_and_around_private_networks_are_found() {
        for (range, is_private) in [
            ("192.168.7.1", true),
            ("8.0.0.0/5", true),
            ("fd00::/8", true),
            ("172.32.0.0/16", false),
        ] {
            assert_eq!(find_private(&[range.parse().unwrap()]).is_some(), is_private, "{range}");
        }
    }
}
