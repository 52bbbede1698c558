//! The page that common servers find for a path, and a test that compares this with the real ones.

use cluster_tests::app_servers::AppServer;
use cluster_tests::raw::get_once;

/// Returns the page that a server finds for a path. The paths of pages have only small letters, and no last slash.
type Reading = fn(&str) -> String;

pub(super) const READINGS: [(&str, Reading); 4] = [
    ("express", |path| path.strip_suffix('/').unwrap_or(path).to_lowercase()),
    ("gunicorn", decode),
    ("django", decode),
    ("tomcat", read_like_tomcat),
];

/// Returns a path in the spellings that some server may read as it.
pub(super) fn spellings(path: &str) -> Vec<String> {
    let (first, rest) = path[1..].split_at(1);
    let capital = first.to_uppercase();
    vec![
        path.to_owned(),
        path.to_uppercase(),
        format!("{path}/"),
        format!("/{capital}{rest}/"),
        format!("/%{:02x}{rest}", first.as_bytes()[0]),
        format!("/{path}"),
        format!("{path};v=1"),
        format!("/;v=1{path}"),
        format!("/img/..;{path}"),
        format!("/.;{path}"),
    ]
}

fn decode(path: &str) -> String {
    let mut parts = path.split('%');
    let mut decoded = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let (digits, rest) = part.split_at(2);
        decoded.push(u8::from_str_radix(digits, 16).expect("two digits").into());
        decoded.push_str(rest);
    }
    decoded
}

fn read_like_tomcat(path: &str) -> String {
    let mut page = String::new();
    for segment in path.split('/') {
        match decode(segment.split(';').next().unwrap_or_default()).as_str() {
            "" | "." => {}
            ".." => page.truncate(page.rfind('/').unwrap_or(0)),
            name => page = format!("{page}/{name}"),
        }
    }
    if path.ends_with('/') { page + "/" } else { page }
}

#[test]
#[ignore = "system: needs node-express"]
fn real_servers_read_paths_in_this_way() {
    for (server, (name, reading)) in AppServer::start_frameworks().iter().zip(READINGS) {
        assert_eq!(server.name, name);
        for path in spellings("/report") {
            let response = get_once(server.address, &path).expect("the server responds");
            let is_served = response.status == 200 && response.text().starts_with("admin");
            assert_eq!(is_served, reading(&path) == "/report", "{name}: {path}");
        }
    }
}
