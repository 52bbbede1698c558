use proptest::collection::vec;
use proptest::prelude::*;

use super::{any_text, deployed_files, site, sites};
use crate::config::catalog_text::outline::Outline;
use crate::config::catalog_text::{changed_lines, extract, lines_at, merge};

/// Merges without conflicts, and checks that a second merge changes nothing.
fn merged(base: &str, edited: &str, current: &str) -> String {
    assert_eq!(conflicts(base, edited, current), [""; 0]);
    merge(base, edited, current).text
}

/// Returns the places of the conflicts, and checks that a second merge has none and changes nothing.
fn conflicts(base: &str, edited: &str, current: &str) -> Vec<String> {
    let result = merge(base, edited, current);
    result.text.parse::<toml::Table>().unwrap();
    let again = merge(base, edited, &result.text);
    assert_eq!(again.text, result.text);
    assert!(again.conflicts.is_empty());

    let places: Vec<_> = result.conflicts.iter().map(|conflict| conflict.place.clone()).collect();
    let lines: Vec<_> = result.conflicts.into_iter().map(|conflict| conflict.current).collect();
    assert_eq!(lines_at(current, &places), lines);
    places.iter().map(ToString::to_string).collect()
}

/// Returns a route for each letter.
fn routes(names: &str) -> String {
    let routes: Vec<String> = names
        .chars()
        .map(|name| format!("[[route]]\nname = '{name}'\n"))
        .collect();
    routes.join("\n")
}

#[test]
fn an_outline_loses_no_byte() {
    for file in deployed_files() {
        assert_eq!(Outline::new(&file).lines().trim_end(), file.trim_end());
    }
}

#[test]
fn different_sites_are_added_and_removed() {
    for [base, edited, current, expected] in [
        ["a", "ab", "ac", "acb"],
        ["", "b", "c", "cb"],
        ["ab", "b", "abc", "bc"],
        ["ab", "xab", "ayb", "xayb"],
        ["ab", "ac", "acd", "acd"],
    ] {
        assert_eq!(merged(&sites(base), &sites(edited), &sites(current)), sites(expected));
    }
}

#[test]
fn changes_of_neighbors_are_both_kept() {
    for template in [
        "[[site]]\nhost = 'a'\none = 'X'  # note\n\n  two='Y'\n\n\n",
        "[[site]]\nhost = 'a'\none = 'X'  # Y\n",
        "# X\n# Y\n[[site]]\nhost = 'a'\n",
        "# X\n\n[acme]\n\n# Y\n",
        "alerts.one = 'X'\nalerts.two = 'Y'\n",
        "[[site]]\nhost = ['a', 'X']\n[[site.path]]\npath = '/a'\n[site.path.health]\none = 'X'\ntwo = 'Y'\n",
        "[[pool]]\nname = 'a'\n[[pool.node]]\nid = 'n'\none = 'X'\ntwo = 'Y'\n",
        "[[shared.files]]\nname = 'a'\none = 'X'\n[acme]\n[[shared.files]]\nname = 'b'\none = 'Y'\n",
    ] {
        let edited = template.replace('X', "1");
        let current = template.replace('Y', "2");
        assert_eq!(merged(template, &edited, &current), edited.replace('Y', "2"));
    }
}

#[test]
fn the_same_key_is_a_conflict_that_the_edit_wins() {
    let base = site("a");
    let result = merge(
        &base,
        &format!("{base}max_body = 1\n"),
        &format!("{base}max_body = 2\nhttp2 = true\n"),
    );

    assert_eq!(result.text, format!("{base}max_body = 1\nhttp2 = true\n"));
    assert_eq!(result.conflicts.len(), 1);
    assert_eq!(result.conflicts[0].place.to_string(), "site \"a.example\" max_body");
    assert_eq!(result.conflicts[0].edited.as_deref(), Some("max_body = 1"));
    assert_eq!(result.conflicts[0].current.as_deref(), Some("max_body = 2"));
}

#[test]
fn incompatible_changes_of_an_item_are_conflicts() {
    let base = site("a");
    let changed = format!("{base}health = {{}}\n");
    let renamed = base.replace("a.example", "b.example");

    let cases: [[&str; 3]; 6] = [
        [&base, "", &changed],
        [&base, "", &base.replace("About", "On")],
        ["", &base, &changed],
        [&base, &renamed, &changed],
        [&base, &renamed, &base.replace("a.example", "c.example")],
        [&base, &format!("{base}[site.health]\n"), &changed],
    ];
    for [base, one, other] in cases {
        assert_eq!(conflicts(base, one, other), ["site \"a.example\""]);
        assert_eq!(conflicts(base, other, one), ["site \"a.example\""]);
    }
}

#[test]
fn a_list_without_names_is_one_value() {
    let pool = "[[pool]]\nname = 'a'\n";
    let tcp = "[[pool.health]]\ntype = 'tcp'\n";
    let http = "[[pool.health]]\ntype = 'http'\n";
    let places = conflicts(
        &[pool, tcp, http].concat(),
        &[pool, tcp].concat(),
        &[pool, http].concat(),
    );
    assert_eq!(places, ["pool \"a\" health"]);
}

#[test]
fn a_detached_node_stays_in_its_pool() {
    let base = "[[pool]]\nname = 'a'\n\n[acme]\n\n[[pool.node]]\nid = 'n'\n";
    let text = merged(
        base,
        &format!("{base}weight = 2\n"),
        &format!("{base}\n[[pool]]\nname = 'b'\n"),
    );
    assert_eq!(
        text,
        "[[pool]]\nname = 'a'\n\n[[pool.node]]\nid = 'n'\nweight = 2\n\n[acme]\n\n[[pool]]\nname = 'b'\n"
    );
}

#[test]
fn another_spelling_is_no_conflict() {
    assert_eq!(merged("a = 'x'", "a='y' # why\r\n", "a = \"y\""), "a = \"y\" # why\n");
    assert_eq!(
        merged("", &site("a"), "[[site]]\nhost = 'a.example'\npool = 'a'\n"),
        site("a")
    );
}

#[test]
fn no_comment_is_lost_silently() {
    assert_eq!(
        merged("# 0\n[acme]\n", "# 1\n[acme]\n", "# 2\n[acme]\n"),
        "# 2\n# 1\n[acme]\n"
    );
    assert_eq!(conflicts("a = 1", "a = 1 # 1", "a = 1 # 2"), ["a"]);
    assert_eq!(conflicts("a = [1]", "a = [2]", "a = [1, # one\n]"), ["a"]);
}

#[test]
fn a_new_order_of_routes_is_kept() {
    for [one, other, expected] in [
        ["cab", "abcd", "cabd"],
        ["acb", "axbc", "axcb"],
        ["cba", "ac", "ca"],
        ["xbc", "ayc", "xyc"],
    ] {
        assert_eq!(merged(&routes("abc"), &routes(one), &routes(other)), routes(expected));
        assert_eq!(merged(&routes("abc"), &routes(other), &routes(one)), routes(expected));
    }

    let both = |site_names, route_names| format!("{}\n{}", sites(site_names), routes(route_names));
    assert_eq!(
        merged(&both("ab", "ab"), &both("ab", "ba"), &both("ba", "ab")),
        both("ba", "ba")
    );
    assert_eq!(
        conflicts(&routes("abc"), &routes("bac"), &routes("acb")),
        ["the order of the routes"]
    );
}

#[test]
fn a_thousand_sites_are_merged() {
    let base: String = (0..1_000).map(|number| site(&format!("s{number}"))).collect();
    let edited = base.replace("'s1'", "'one'");
    let result = merge(&base, &edited, &base.replace("'s998'", "'two'"));
    assert_eq!(result.text, edited.replace("'s998'", "'two'"));
}

#[test]
fn changed_lines_are_a_unified_diff() {
    assert_eq!(changed_lines("a\n", "a\n"), "");
    assert_eq!(changed_lines("a\nb", "a\n\nc"), "@@ -1,2 +1,3 @@\n a\n-b\n+\n+c\n");
}

/// Writes a site for each three values. The value 0 leaves out a key, or in the first place the site.
fn write_sites(values: &[u8]) -> String {
    let mut text = "# Head\n".to_owned();
    for (number, keys) in values.chunks(3).enumerate().filter(|(_, keys)| keys[0] != 0) {
        text.push_str(&format!("\n{}", site(&format!("s{number}"))));
        if keys[1] != 0 {
            text.push_str(&format!("one   = {} # note\n", keys[1]));
        }
        if keys[2] != 0 {
            text.push_str(&format!("\n  [site.health]\n  two = {}\n", keys[2]));
        }
    }
    text
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100))]

    #[test]
    fn changes_of_different_keys_add_up(keys in vec((0..3_u8, 0..3_u8, any::<bool>()), 12)) {
        let mut versions = [const { Vec::new() }; 4];
        for (index, &(old, new, is_edited)) in keys.iter().enumerate() {
            let values = match (index % 3, is_edited) {
                (0, _) => [1; 4],
                (_, true) => [old, new, old, new],
                (_, false) => [old, old, new, new],
            };
            for (version, value) in versions.iter_mut().zip(values) {
                version.push(value);
            }
        }

        let [base, edited, current, expected] = versions.map(|values| write_sites(&values));
        prop_assert_eq!(merged(&base, &edited, &current), expected);
    }

    #[test]
    fn both_sides_see_the_same_conflicts(versions in [vec(0..3_u8, 12), vec(0..3_u8, 12), vec(0..3_u8, 12)]) {
        let [base, one, other] = versions.map(|values| write_sites(&values));
        let mut forward = conflicts(&base, &one, &other);
        let mut backward = conflicts(&base, &other, &one);
        forward.sort();
        backward.sort();
        prop_assert_eq!(forward, backward);
    }

    #[test]
    fn any_orders_of_routes_are_merged_once(versions in ["[a-e]{0,6}", "[a-f]{0,6}", "[a-g]{0,6}"]) {
        let [base, edited, current] = versions.map(|names| {
            let unique = names.char_indices().filter(|&(index, name)| names.find(name) == Some(index));
            routes(&unique.map(|(_, name)| name).collect::<String>())
        });
        conflicts(&base, &edited, &current);
    }

    #[test]
    fn any_text_is_accepted(base in any_text(), edited in any_text(), current in any_text()) {
        extract(&format!("#{base}"));
        merge(&base, &edited, &current);
        prop_assert_eq!(merge(&base, &edited, &base).text, edited);
    }
}
