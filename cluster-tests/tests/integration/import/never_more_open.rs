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
