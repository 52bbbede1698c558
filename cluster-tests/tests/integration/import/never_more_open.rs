//! Rules whose meaning in the original is easy to miss, so that a translation would let more pass.

use super::judge::{Judge, Probe};

/// Starts nginx and its translation. `outer` is for `http`, and `lines` for its only server.
fn start_nginx(outer: &str, lines: &str) -> Judge {
    Judge::start(&format!(
        "events {{}} http {{ {outer} server {{ listen *:80; server_name shop.test; {lines} }} }}"
    ))
}

fn get(target: &str) -> Probe {
    Probe::get(80, "shop.test", target)
}

#[test]
#[ignore = "system: needs nginx"]
fn responses_that_nginx_does_not_buffer_are_not_stored() {
    let judge = start_nginx(
        "proxy_cache_path FOLDER/cache keys_zone=all:1m; proxy_cache all; proxy_cache_valid 1h;",
        "location / { proxy_pass http://NODE_A; } location /account/ { proxy_buffering off; proxy_pass http://NODE_B; }",
    );

    for (target, second_node) in [("/news", ""), ("/account/orders", "B")] {
        judge.both(&get(target), "node");
        assert_eq!(judge.both(&get(target), "node"), [second_node; 2], "{target}");
    }
}

#[test]
#[ignore = "system: needs nginx"]
fn limit_except_comes_before_the_script_of_its_location() {
    let judge = start_nginx(
        "",
        "location / { proxy_pass http://NODE_B; }
         location /old/ { limit_except GET { deny all; } rewrite ^/old/(.*)$ /new/$1 last; }
         location /fixed { limit_except GET POST { deny all; } return 204; }
         location /local/ {
           limit_except GET { allow 127.0.0.0/8; deny all; }
           rewrite ^/local/(.*)$ /new/$1 last;
           proxy_pass http://NODE_A;
         }",
    );
    assert_eq!(judge.report["ok"], true, "{}", judge.report["findings"]);

    for (method, target, status, node) in [
        ("GET", "/old/a", "200", "B"),
        ("DELETE", "/old/a", "403", ""),
        ("POST", "/fixed", "204", ""),
        ("OPTIONS", "/fixed", "403", ""),
        ("GET", "/local/a", "200", "B"),
        ("DELETE", "/local/a", "200", "A"),
    ] {
        let probe = Probe { method, ..get(target) };
        assert_eq!(judge.both(&probe, "status"), [status; 2], "{probe:?}");
        assert_eq!(judge.both(&probe, "node"), [node; 2], "{probe:?}");
    }
}
