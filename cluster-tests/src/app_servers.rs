//! Runs Tomcat, PHP, Node.js and some frameworks with the same small application, which reads requests in the usual way of each.
//!
//! Its response has four lines: `admin` for `/report` and pages below `/admin` and otherwise `public`, the host, and the
//! values of `Remote-User` and `X-Forwarded-Host`.

use std::net::SocketAddr;
use std::path::Path;

use rustix::process::Signal;

use crate::process::{Process, Spawn};
use crate::raw::get_once;
use crate::wait::WAIT_TIMEOUT;
use crate::{need, ports};

const TOMCAT_HOME: &str = "/usr/share/tomcat10";

const TOMCAT_SERVER: &str = r#"<Server port="-1"><Service name="test">
<Connector address="127.0.0.1" port="PORT" relaxedPathChars="\"/>
<Engine name="test" defaultHost="localhost"><Host name="localhost" appBase="webapps"/></Engine>
</Service></Server>"#;

const TOMCAT_CONTEXT: &str = r#"<Context><JarScanner scanClassPath="false"/></Context>"#;

const TOMCAT_APP: &str = r#"<web-app xmlns="https://jakarta.ee/xml/ns/jakartaee" version="6.0" metadata-complete="true">
<servlet><servlet-name>jsp</servlet-name><servlet-class>org.apache.jasper.servlet.JspServlet</servlet-class></servlet>
<servlet><servlet-name>page</servlet-name><jsp-file>/page.jsp</jsp-file></servlet>
<servlet-mapping><servlet-name>page</servlet-name><url-pattern>/admin/*</url-pattern><url-pattern>/</url-pattern>
<url-pattern>/report</url-pattern></servlet-mapping></web-app>"#;

const TOMCAT_PAGE: &str = r#"<%@ page session="false"
%><%= request.getServletPath().matches("/admin|/report") ? "admin" : "public" %>
<%= request.getServerName() %>
<%= request.getHeader("Remote-User") %>
<%= request.getHeader("X-Forwarded-Host") %>"#;

/// Frameworks use `parse_url`, and the server itself finds files by the path in `PHP_SELF`.
const PHP_PAGE: &str = r#"<?php
$paths = [rawurldecode((string) parse_url($_SERVER['REQUEST_URI'], PHP_URL_PATH)), $_SERVER['PHP_SELF']];
echo preg_grep('~^/admin(/|$)|^/report$~', $paths) ? 'admin' : 'public', "\n", explode(':', $_SERVER['HTTP_HOST'])[0], "\n";
echo $_SERVER['HTTP_REMOTE_USER'] ?? '', "\n", $_SERVER['HTTP_X_FORWARDED_HOST'] ?? '';"#;

/// Applications use `URL`, Express compares the target as it is, and servers of files decode and normalize it.
const NODE_PAGE: &str = r"require('http').createServer((request, response) => {
  try {
    const { url: target, headers } = request, url = new URL(target, `http://${headers.host}`);
    const paths = [url.pathname, target, require('path').normalize(decodeURIComponent(url.pathname))];
    const page = paths.some(path => /^\/admin(\/|$)|^\/report$/.test(path)) ? 'admin' : 'public';
    response.end([page, url.hostname, headers['remote-user'], headers['x-forwarded-host']].join('\n'));
  } catch {
    response.writeHead(400).end();
  }
}).listen(process.argv[2], '127.0.0.1');";

const EXPRESS_PAGE: &str = r"require('express')()
  .get('/report', (_, response) => response.send('admin'))
  .use((_, response) => response.send('public'))
  .listen(process.argv[2], '127.0.0.1');";

const WSGI_PAGE: &str = r"def application(environ, respond):
    respond('200 OK', [('Content-Length', '6')])
    return [b'admin ' if environ['PATH_INFO'] == '/report' else b'public']";

const DJANGO_PAGE: &str = r"from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.http import HttpResponse
from django.urls import path, re_path
settings.configure(ROOT_URLCONF='page', ALLOWED_HOSTS=['*'], SECRET_KEY='test')
urlpatterns = [path('report', lambda _: HttpResponse('admin')), re_path('', lambda _: HttpResponse('public'))]
application = get_wsgi_application()";

/// A running server with the application.
#[derive(Debug)]
pub struct AppServer {
    /// The name of the server or the framework, such as `tomcat`.
    pub name: &'static str,
    /// The address of the server.
    pub address: SocketAddr,
    process: Process,
}

impl AppServer {
    /// Starts all three servers.
    pub fn start_all() -> [Self; 3] {
        let (php, node) = (need::program("php"), need::program("node"));
        Self::wait_for_pages([
            Self::start_tomcat(),
            Self::start("php", &php, &[("page.php", PHP_PAGE)], |spawn, folder, address| {
                spawn
                    .args(["-n", "-q", "-S", &address.to_string(), "-t"])
                    .arg(folder)
                    .arg(folder.join("page.php"))
            }),
            Self::start("node", &node, &[("page.js", NODE_PAGE)], |spawn, folder, address| {
                spawn.arg(folder.join("page.js")).arg(address.port().to_string())
            }),
        ])
    }

    /// Starts Express, gunicorn, Django and Tomcat. The first three respond only with `admin` for `/report`, or `public`.
    pub fn start_frameworks() -> [Self; 4] {
        let (node, gunicorn) = (need::program("node"), need::program("gunicorn"));
        need::program("/usr/share/nodejs/express/index.js");

        let start_python = |name, page| {
            Self::start(name, &gunicorn, &[("page.py", page)], |spawn, folder, address| {
                spawn
                    .args(["--bind", &address.to_string(), "page:application", "--chdir"])
                    .arg(folder)
            })
        };
        Self::wait_for_pages([
            Self::start(
                "express",
                &node,
                &[("page.js", EXPRESS_PAGE)],
                |spawn, folder, address| {
                    let spawn = spawn.env("NODE_PATH", "/usr/share/nodejs");
                    spawn.arg(folder.join("page.js")).arg(address.port().to_string())
                },
            ),
            start_python("gunicorn", WSGI_PAGE),
            start_python("django", DJANGO_PAGE),
            Self::start_tomcat(),
        ])
    }

    fn start_tomcat() -> Self {
        let catalina = need::program(&format!("{TOMCAT_HOME}/bin/catalina.sh"));
        let tomcat_files = [
            ("conf/server.xml", TOMCAT_SERVER),
            ("conf/context.xml", TOMCAT_CONTEXT),
            ("webapps/ROOT/WEB-INF/web.xml", TOMCAT_APP),
            ("webapps/ROOT/page.jsp", TOMCAT_PAGE),
        ];
        Self::start("tomcat", &catalina, &tomcat_files, |spawn, folder, _| {
            let spawn = spawn.env("CATALINA_HOME", TOMCAT_HOME).env("CATALINA_BASE", folder);
            let options = "-XX:TieredStopAtLevel=1 -XX:+UseSerialGC -Xmx128m";
            spawn
                .env("CATALINA_TMPDIR", folder)
                .env("CATALINA_OPTS", options)
                .arg("run")
        })
    }

    fn wait_for_pages<const N: usize>(mut servers: [Self; N]) -> [Self; N] {
        for Self { address, process, .. } in &mut servers {
            // Tomcat compiles the page first.
            process.wait_log("a page", 6 * WAIT_TIMEOUT, |_| {
                get_once(*address, "/").filter(|page| page.status == 200)
            });
        }
        servers
    }

    fn start(
        name: &'static str,
        program: &Path,
        files: &[(&str, &str)],
        add_arguments: impl FnOnce(Spawn, &Path, SocketAddr) -> Spawn,
    ) -> Self {
        let (folder, address) = (
            tempfile::tempdir().expect("can create a temporary folder"),
            ports::free(),
        );
        for (file, text) in files {
            let file = folder.path().join(file);
            std::fs::create_dir_all(file.parent().expect("it is in a folder")).expect("can create a folder");
            let text = text
                .replace("PORT", &address.port().to_string())
                .replace("127.0.0.1", &address.ip().to_string());
            std::fs::write(file, text).expect("can write to the temporary folder");
        }
        // gunicorn has to stop its worker.
        let stop = if program.ends_with("gunicorn") {
            Signal::QUIT
        } else {
            Signal::KILL
        };
        let process = add_arguments(Spawn::new(name, program, stop), folder.path(), address).start(folder);
        Self { name, address, process }
    }
}
