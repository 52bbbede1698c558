//! The verdict on directives that the translation knows, and does not use.

use super::judge::verdict_on;

fn server(lines: &str) -> String {
    format!("server {{ listen 80; server_name a.test; {lines} }}")
}

#[test]
fn a_directive_that_nothing_has_looked_at_is_never_unnecessary() {
    let second_server = "server { listen 443 ssl default_server; } server { listen 443 ssl; ssl_reject_handshake on; }";
    // The mode of both sections is in another file.
    let without_mode = "frontend a\nbind :81\ndefault_backend b\nbackend b\nhttp-request deny\nserver a 10.0.0.1:80";
    let slow_files = server("location / { root /srv; proxy_connect_timeout 9s; }");

    for (text, directive, expected) in [
        (second_server, "ssl_reject_handshake", (false, "unsupported")),
        (without_mode, "http-request deny", (false, "unsupported")),
        (&slow_files, "proxy_connect_timeout", (true, "different")),
    ] {
        let (is_ok, verdict) = verdict_on(text, directive);
        assert_eq!((is_ok, verdict.as_str()), expected, "{text}");
    }
}

#[test]
fn a_guard_without_effect_in_the_original_is_unnecessary() {
    let pass = "proxy_pass http://10.0.0.1;";
    let in_tcp = "listen a\nmode tcp\nbind :81\nhttp-request deny\nserver a 10.0.0.1:80";
    let unused = "listen a\nbind :81\nserver a 10.0.0.1:80\nbackend b\nhttp-request deny";

    for (text, directive) in [
        (server("deny all; return 204;"), "deny"),
        (server("location / { return 204; if ($arg_a) { return 403; } }"), "if"),
        (
            server("location / { root /srv; proxy_set_header A b; }"),
            "proxy_set_header",
        ),
        (
            server(&format!("location / {{ proxy_no_cache 1; {pass} }}")),
            "proxy_no_cache",
        ),
        (server(&format!("location @unused {{ deny all; {pass} }}")), "deny"),
        (
            "deny all;".to_owned() + &server(&format!("allow all; location / {{ {pass} }}")),
            "deny",
        ),
        (server("ssl_client_certificate ca.pem;"), "ssl_client_certificate"),
        (in_tcp.to_owned(), "http-request deny"),
        (unused.to_owned(), "http-request deny"),
    ] {
        assert_eq!(verdict_on(&text, directive), (true, "unnecessary".to_owned()), "{text}");
    }
}
