//! Warnings about the hosts of routes.

use super::*;

const POOLS: &str = "[[pool]]\nname = 'main'\nnodes = ['10.0.0.1:80']\n\
    [[pool]]\nname = 'crm'\nnode = [{ id = 'crm-1', address = '10.0.0.2:80' }]\n";
const PLAIN: &str = "[[listener]]\nname = 'plain'\nlisten = '127.0.0.1:8000'\npool = 'main'\n";
const SECURE: &str = "[[listener]]\nname = 'secure'\nlisten = '127.0.0.1:8443'\npool = 'main'\ntls = {}\n";
const RELAY: &str = "[[listener]]\nname = 'mqtt'\nlisten = '127.0.0.1:1883'\npool = 'main'\nprotocol = 'tcp'\n";
const LOGIN: &str = "login = { users = 'eve' }";
const TO_HTTPS: (&str, &str) = ("scheme = 'http'", "redirect = { to = 'https://{host}{target}' }");

/// Returns the warnings with a phrase. The routes are named `r0`, `r1` and so on.
fn warnings_with(phrase: &str, sections: &str, routes: &[(&str, &str)]) -> Vec<String> {
    let routes = routes.iter().enumerate().map(|(number, (when, then))| {
        format!("[[route]]\nname = 'r{number}'\nwhen = {{ {when} }}\nthen = {{ {then} }}\n")
    });
    let text = format!("{POOLS}{}{sections}", routes.collect::<String>());
    let loaded = of_text(&text).unwrap_or_else(|error| panic!("{error}\n{text}"));
    let found = loaded
        .warnings
        .iter()
        .filter(|warning| warning.message.contains(phrase));
    found
        .map(|warning| format!("{}: {}", warning.key, warning.message.split(';').next().unwrap()))
        .collect()
}

#[test]
fn a_second_way_in_a_settings_file_gets_a_warning() {
    let routes = [("host = 'crm.test'", LOGIN)];
    assert_eq!(
        warnings_with("second way", PLAIN, &routes),
        [
            "listener \"plain\": it is a second way to node 10.0.0.1:80: http://ANY-OTHER-HOST/ avoids the login that \
          route \"r0\" has for http://crm.test/"
        ]
    );
    assert_eq!(warnings_with("second way", PLAIN, &[("", LOGIN)]), [""; 0]);
}

#[test]
fn an_earlier_route_that_serves_protected_requests_gets_a_warning() {
    let (site, admin) = ("host = 'crm.test'", "path = '/admin/*'");
    let sections = format!("{PLAIN}{RELAY}");
    let find = |routes: &[(&str, &str)]| warnings_with("serves some of its requests", &sections, routes).len();
    for (earlier, protected, is_mistake) in [
        (site, admin, true),
        (site, "not.path = '/static/*'", true),
        (site, "host = ['crm.test', 'old.test']", true),
        (site, "client = '@scanners'", true),
        ("host = 'crm.test', not.path = '/static/*'", admin, true),
        ("header.name = 'x-canary'", admin, true),
        ("share.percent = 10", admin, true),
        ("path = '/api/*'", "path = ['/admin/*', '/api/keys']", true),
        (site, "", false),
        (site, "host = '*.test'", false),
        (site, "host = 'old.test', path = '/admin/*'", false),
        (site, "path = '/admin/*', not.host = 'crm.test'", false),
        ("path = '/oauth2/*'", site, false),
        ("path = ['/admin/style.css', '/static/*']", admin, false),
        ("host = 'crm.test', path = '/admin/*'", admin, false),
        ("client = '10.0.0.0/8'", admin, false),
        ("listener = 'mqtt'", admin, false),
    ] {
        for protection in [LOGIN, "check = { pool = 'crm', path = '/ok' }", "refuse = 403"] {
            let (earlier, protected) = ((earlier, "pool = 'crm'"), (protected, protection));
            let expected = usize::from(is_mistake);
            assert_eq!(find(&[earlier, protected]), expected, "{earlier:?} {protected:?}");
            assert_eq!(find(&[protected, earlier]), 0, "{protected:?} {earlier:?}");
        }
    }
    assert_eq!(
        find(&[(site, "pool = 'crm', login.users = '*'"), (admin, LOGIN)]),
        1,
        "other users"
    );
    assert_eq!(find(&[TO_HTTPS, (admin, LOGIN)]), 0);
}

#[test]
fn a_host_that_is_redirected_to_https_needs_a_certificate() {
    let ordered = |name: &str| format!("[acme]\nemail = 'a@example.org'\n[[certificate]]\nnames = ['{name}']\n");
    let site = ("host = 'crm.example.org'", "pool = 'crm'");
    let both = format!("{PLAIN}{SECURE}");
    let find = |sections: &str, routes: &[(&str, &str)]| warnings_with("no certificate for", sections, routes);
    let expected = ["route \"r1\": clients are redirected to HTTPS, but there is no certificate for crm.example.org"];
    for sections in [
        both.clone() + &ordered("example.org"),
        ordered("*.crm.example.org"),
        PLAIN.to_owned(),
    ] {
        assert_eq!(find(&sections, &[TO_HTTPS, site]), expected, "{sections}");
        assert_eq!(find(&sections, &[site]), [""; 0], "{sections}");
        assert_eq!(find(&sections, &[site, TO_HTTPS]), [""; 0], "{sections}");
    }
    let behind_proxy = format!("{PLAIN}trusted_proxies = ['10.0.0.0/8']\n");
    for sections in [
        both.clone() + &ordered("crm.example.org"),
        both + &ordered("*.example.org"),
        behind_proxy,
    ] {
        assert_eq!(find(&sections, &[TO_HTTPS, site]), [""; 0], "{sections}");
    }
}

#[test]
fn more_certificates_for_a_domain_than_lets_encrypt_issues_get_a_warning() {
    let find = |directory: &str, count: usize| {
        let names = (0..count)
            .map(|number| format!("n{number}.shop.co.uk"))
            .chain(["blog.co.uk".to_owned()]);
        let certificates: String = names
            .map(|name| format!("[[certificate]]\nnames = ['{name}']\n"))
            .collect();
        warnings_with("*.shop.co.uk", &format!("[acme]\n{directory}\n{certificates}"), &[])
    };

    let expected =
        "acme: 51 certificates are for shop.co.uk, but Let's Encrypt issues only 50 new ones a week for a domain";
    assert_eq!(find("", 51), [expected]);
    assert_eq!(find("", 50), [""; 0]);
    assert_eq!(find("directory = 'https://ca.test/directory'", 51), [""; 0]);
}

#[cfg(feature = "docker")]
#[test]
fn a_route_for_all_hosts_must_come_after_those_of_labels() {
    let with_labels = format!("{PLAIN}{SECURE}[[discover]]\nfrom = 'docker'\nhosts = ['*.test']\n");
    let find = |sections: &str, routes: &[(&str, &str)]| warnings_with("evenkeel.host", sections, routes);
    let hiding = [TO_HTTPS, ("", "refuse = 410")];
    let expected =
        "route \"r1\": it takes the requests for all hosts, so containers with the label evenkeel.host get none";
    assert_eq!(find(&with_labels, &hiding), [expected]);
    assert_eq!(find(PLAIN, &hiding), [""; 0]);
    assert_eq!(find(&with_labels, &[("listener = 'plain'", "pool = 'crm'")]), [""; 0]);
    let last = "[[route]]\nname = 'last'\npriority = 65535\nthen = { refuse = 410 }\n";
    assert_eq!(find(&(with_labels + last), &[TO_HTTPS]), [""; 0]);
}

#[test]
fn only_a_route_with_the_same_list_ends_the_warning_about_an_open_listener() {
    let lists = ["bots", "guests"].map(|name| format!("[[list]]\nname = '{name}'\nurl = 'http://127.0.0.1:9/'\n"));
    let sections = format!("{PLAIN}{RELAY}{}", lists.concat());
    for (list, count) in [("bots", 0), ("guests", 1)] {
        let at_relay = format!("listener = 'mqtt', client = '@{list}'");
        let routes = [("client = '@bots'", "refuse = 403"), (&at_relay, "refuse = 403")];
        assert_eq!(
            warnings_with("blocks nobody", &sections, &routes).len(),
            count,
            "{list}"
        );
    }
}
