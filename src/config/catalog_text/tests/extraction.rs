use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;

use super::{deployed_files, sites};
use crate::config::catalog_part::is_catalog_section;
use crate::config::catalog_text::extract;
use crate::config::catalog_text::extraction::find_foreign_section;

/// Extracts, and checks the rules that hold for any file.
fn extracted(file: &str) -> String {
    let text = extract(file);
    assert_eq!(extract(&text), text);
    assert_eq!(find_foreign_section(&text), None);

    let mut expected: toml::Table = file.parse().unwrap();
    expected.retain(|name, _| is_catalog_section(name));
    assert_eq!(text.parse::<toml::Table>().unwrap(), expected);
    text
}

#[test]
fn a_catalog_stays_as_it_is() {
    for text in [
        "",
        "# Only a comment",
        "\n# Head\n\n\n  [ 'acme' ]  # here\n# [draft]\n# [api] is elsewhere.\n\n# End\n\n",
        "[[site]]\n# Needs a [[listener]] on port 443\n# https = true\n",
        "[[route]]\nthen.answer.body = '''\n[api]\n# [api]\n'''\nlist = [\n['api']\n]",
        include_str!("../../../../deploy/debian/catalog.toml"),
    ] {
        assert_eq!(extracted(text), text);
    }
}

#[test]
fn other_sections_stay_behind_with_their_comments() {
    for foreign in [
        "[api]\ntoken = 'SECRET' # SECRET\n",
        "# SECRET\n[[ \"api\" . user ]]\n# token = SECRET\n",
        "[api]\ntoken = 1\n# It was SECRET\n",
        "# == SECRET ==\n\n[api]\n\n# SECRET\n\n",
        "[api]\n\n# SECRET\n# old: token = 'SECRET'\n",
        "[api]\n# tokens = [\n#   'SECRET',\n# ]\n",
        "[api]\n# token = '''\n# SECRET\n# '''\n",
        "[api]\ntoken = 1  # it was\n           # SECRET\n",
        "[api]\ntoken = '''\n[[site]]\nSECRET'''\n",
        "[api]\n# [[site]]\n# token = 'SECRET'\n",
        "# SECRET\n# [api]\n# token = 'SECRET'\n",
        "##[[api.user]] # SECRET\n\n# SECRET\n\n",
        "# [[webhook]]  (off since May)\n# url = 'SECRET'\n",
        "# Old: [[api.user]]\n# name = 'ada'\n# password_hash = 'SECRET'\n",
        "[[webhook]]\nurl = 1\n\n# old url = SECRET\n",
    ] {
        let first = sites("a");
        let second = sites("b");
        assert_eq!(extracted(&format!("{foreign}\n{first}")), first, "{foreign}");
        assert_eq!(extracted(&format!("{foreign}[acme]\n")), "[acme]\n", "{foreign}");
        assert_eq!(extracted(&format!("{first}\n{foreign}")), first, "{foreign}");
        assert_eq!(
            extracted(&format!("{first}\n{foreign}\n{second}")),
            sites("ab"),
            "{foreign}"
        );
    }
}

#[test]
fn keys_above_the_first_header_are_sections() {
    let file = "# SECRET\napi.token = 'SECRET'\n\n# Ours\nacme.email = 'a'\n# log.to = 'SECRET'\npeer = { id = 1 }\npool = []\n";
    assert_eq!(extracted(file), "# Ours\nacme.email = 'a'\npool = []\n");
}

#[test]
fn the_head_goes_with_the_first_section() {
    assert_eq!(extracted("# Head\n\n[api]\n[acme]\n"), "[acme]\n");
    assert_eq!(
        extracted("# Head\n\n[acme]\n# a = 1\n\n[api]\n"),
        "# Head\n\n[acme]\n# a = 1\n"
    );
}

#[test]
fn line_ends_are_converted_outside_of_strings() {
    let file = "\u{feff}# Head\r\n[acme]\r\na = '''1\r\n2'''\r\n[api]\r\n";
    assert_eq!(extracted(file), "# Head\n[acme]\na = '''1\r\n2'''\n");
}

#[test]
fn an_invalid_file_has_no_text() {
    assert_eq!(extract("[acme]\na = [\n[api]\ntoken = 'SECRET'\n"), "");
}

#[test]
fn deployed_files_keep_their_catalogs() {
    for file in deployed_files() {
        let text = extracted(&file);
        let mut lines = file.lines();
        assert!(text.lines().all(|kept| lines.any(|line| line == kept)));
        assert!(!text.contains("key_file") && !text.contains("token_sha256"), "{text}");
    }
}

const PIECES: &[&str] = &[
    "\n",
    "# Prose\n",
    "# [[site]]\n# host = 'a'\n",
    "\n# KEPT\n[[site]]\nhost = 'a' # KEPT\n",
    "[[pool]]\n# KEPT\nname = 'a'\n# [api]\n# token = 'SECRET'\nretries = 1\n",
    "# SECRET\n[[webhook]]\nurl = 'SECRET'\n# url = 'SECRET'\n",
    "[[api.user]]\n\n# SECRET\n\n",
    "# SECRET\n# [cluster]\n# key = 'SECRET'\n",
];

proptest! {
    #[test]
    fn no_order_of_sections_lets_a_secret_out(pieces in vec(select(PIECES), 0..10)) {
        let file = pieces.concat();
        let text = extracted(&file);
        prop_assert!(!text.contains("SECRET"), "{}", text);
        prop_assert_eq!(text.matches("KEPT").count(), file.matches("KEPT").count());
    }
}
