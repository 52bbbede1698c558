//! The parsers of this crate, for the fuzz targets in `fuzz/`. Compiled only for tests and with `--cfg fuzzing`.

use std::path::Path;

use evenkeel_testing::Target;

use crate::source::SourceFiles;

/// All parsers under test.
pub const TARGETS: [Target; 2] = [
    Target {
        name: "nginx",
        run: translate,
        samples: || vec![NGINX.into()],
    },
    Target {
        name: "haproxy",
        run: |bytes| translate(&[b"global\n", bytes].concat()),
        samples: || vec![HAPROXY.into()],
    },
];

const NGINX: &str = r#"map $http_x $bad { ~*bot 1; } upstream a { server [::1]:81 weight=2; }
server { listen 80; server_name .a.test; root /w; if ($bad) { return 403 "no\n"; } rewrite ^/o/(.*) /n/$1 last;
location /n/ { allow ::1; deny all; proxy_pass http://a/x/; location ~* \.(js)$ { alias /j/$1; expires 1h; } }
location / { try_files $uri @a; } location @a { proxy_pass http://a; proxy_set_header A "$host"; } }"#;

const HAPROXY: &str = r#"frontend f
bind *:80,:443 ssl crt a.pem
acl a path_beg -i /a
http-request deny if a !{ src 10.0.0.0/8 } || { hdr(host),lower a.test }
http-request set-header A "%[src] \"${B-c}"
use_backend b unless a
backend b
http-request replace-path ^/a(.*) /b\1
server s 127.0.0.1:81 check inter 2s"#;

fn translate(bytes: &[u8]) {
    let _ = crate::translate_bytes(Path::new("fuzz.conf"), bytes, SourceFiles::without_disk());
}

#[cfg(test)]
#[test]
fn parsers_accept_any_bytes_without_a_panic() {
    evenkeel_testing::check_decoders(&TARGETS);
}
