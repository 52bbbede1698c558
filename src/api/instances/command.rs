//! `evenkeel register`: keeps an app registered as a node, beside the app or as its parent.

use std::ffi::OsString;
use std::io::{self, Write};
use std::net::IpAddr;
use std::num::NonZeroU16;
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::time::Duration;

use clap::Args;
use evenkeel_core::model::{PoolName, RegionName};
use evenkeel_core::settings::parse_duration;
use hyper::{Method, StatusCode};
use rustix::process::Signal;
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use super::app::App;
use crate::api::client::RequestArgs;
use crate::api::client::error::{CliError, print_result};
use crate::api::client::format::format_value;
use crate::api::client::transport::{RequestContent, api_error, block_on, percent_encode, send};
use crate::signals::StopSignals;

/// Longest time for a response of the API.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// Longest time until a request that has failed is repeated.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
const DRAIN_CHECK_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Clone, Debug, Args)]
#[command(after_help = "\
The lease is renewed until SIGTERM or SIGINT. Then the node is drained and removed, and COMMAND gets SIGTERM. If COMMAND
ends first, the node is removed, and its exit code is returned. SIGHUP is passed on to COMMAND.

Example:
  evenkeel register --api https://lb.example.com:8080 --token-file web.token --pool web --port 8000 -- ./app")]
pub(crate) struct RegisterArgs {
    /// The pool to join
    #[arg(long)]
    pool: PoolName,
    /// The port of the app
    #[arg(long)]
    port: NonZeroU16,
    /// The IP address of the app; default: the one from which this command reaches the API
    #[arg(long, value_name = "IP")]
    address: Option<IpAddr>,
    /// Share of traffic relative to the other nodes; default: 1
    #[arg(long)]
    weight: Option<u16>,
    /// Region of the node; default: that of the peer
    #[arg(long)]
    region: Option<RegionName>,
    /// Time after which the node is removed if no renewal arrives
    #[arg(long, default_value = "30s", value_name = "DURATION", value_parser = parse_time)]
    ttl: Duration,
    /// Longest time to wait for active requests
    #[arg(long, default_value = "30s", value_name = "DURATION", value_parser = parse_time)]
    drain_timeout: Duration,
    #[command(flatten)]
    request: RequestArgs,
    /// The app to run, with its arguments
    #[arg(last = true, value_name = "COMMAND")]
    command: Vec<OsString>,
}

fn parse_time(text: &str) -> Result<Duration, String> {
    parse_duration(text, Duration::from_secs(1), Duration::from_secs(3_600)).map_err(|why| why.to_string())
}

/// Runs `evenkeel register`.
pub(crate) fn register(args: &RegisterArgs) -> Result<(), CliError> {
    block_on(async {
        let mut signals = StopSignals::install()?;
        // A wrong token or pool needs a person. A peer that does not respond must not keep the app from starting.
        args.request.api.load_address_and_credentials().map_err(|error| CliError::new(error.message, error.hint))?;
        if let Err((error, Some(status))) = args.renew(false).await
            && status.is_client_error()
        {
            return Err(error);
        }
        let mut app = match args.start_app() {
            Ok(app) => app,
            Err(error) => return args.deregister().await.and(Err(error)),
        };
        let ended = tokio::select! {
            () = args.keep_registered() => None,
            () = signals.next() => None,
            status = wait_for_app(&mut app) => Some(status?),
        };
        if ended.is_none() {
            report("Draining the node");
            tokio::select! {
                drained = timeout(args.drain_timeout, args.drain()) => drained.unwrap_or_else(|_| {
                    report("The drain has not ended within --drain-timeout");
                }),
                () = signals.next_deliberate() => {}
            }
        }
        let removed = args.deregister().await;
        let Some(mut app) = app else { return removed };
        removed.unwrap_or_else(|error| report(&format!("The node may stay or return until its lease ends: {error}")));
        let status = match ended {
            Some(status) => status,
            None => app.stop(&mut signals).await?,
        };
        if timeout(args.drain_timeout, app.stop_orphans()).await.is_err() {
            report("Processes of the app have not ended within --drain-timeout");
        }
        // An app without a handler ends by the signal that it was asked to end with.
        let is_stopped = ended.is_none() && status.signal() == Some(Signal::TERM.as_raw());
        let code = status.code().or(status.signal().map(|signal| 128 + signal)).and_then(|code| code.try_into().ok());
        if status.success() || is_stopped { Ok(()) } else { Err(CliError::Reported(code.unwrap_or(1))) }
    })
}

impl RegisterArgs {
    fn start_app(&self) -> Result<Option<App>, CliError> {
        let Some((program, arguments)) = self.command.split_first() else { return Ok(None) };
        App::start(program, arguments).map(Some).map_err(|error| {
            CliError::new(format_args!("Cannot start {}: {error}", program.display()), "Check the command after `--`.")
        })
    }

    /// Renews the lease three times within its `ttl`, and reports when that begins to work or to fail.
    async fn keep_registered(&self) {
        let mut has_worked = None;
        loop {
            let result = self.renew(false).await;
            let is_news = has_worked.replace(result.is_ok()) != Some(result.is_ok());
            match &result {
                Ok(lease) if is_news => {
                    let [node, address] = ["node", "address"].map(|field| format_value(&lease[field]));
                    // The lease matters more than the output.
                    let _ = print_result(&self.request, lease, || format!("Registered {node} at {address}\n"));
                }
                Err((CliError::Failed { message, hint }, _)) if is_news => {
                    report(&format!("Cannot renew the lease, trying again: {message}\n  {hint}"));
                }
                _ => {}
            }
            sleep(if result.is_ok() { self.ttl / 3 } else { RETRY_INTERVAL.min(self.ttl / 3) }).await;
        }
    }

    /// Waits until no peer has a request at the node.
    async fn drain(&self) {
        while !self.renew(true).await.is_ok_and(|lease| lease["active_requests"] == 0) {
            sleep(DRAIN_CHECK_INTERVAL).await;
        }
    }

    async fn renew(&self, draining: bool) -> Result<Value, (CliError, Option<StatusCode>)> {
        let Self { port, address, weight, region, ttl, .. } = self;
        let ttl = format!("{}ms", ttl.as_millis());
        let body = json!({
            "port": port, "address": address, "weight": weight, "region": region, "ttl": ttl, "draining": draining
        });
        self.send(Method::PUT, "", &RequestContent::from_json(&body)).await
    }

    async fn deregister(&self) -> Result<(), CliError> {
        let address = self.address.map(|ip| format!("&address={}", percent_encode(&ip.to_string())));
        let query = format!("?port={}{}", self.port, address.unwrap_or_default());
        self.send(Method::DELETE, &query, &RequestContent::default()).await.map(drop).map_err(|(error, _)| error)
    }

    /// Sends a request about this instance. An error has the status of the response, if there is one.
    async fn send(
        &self,
        method: Method,
        query: &str,
        content: &RequestContent,
    ) -> Result<Value, (CliError, Option<StatusCode>)> {
        let path = format!("/api/v1/pools/{}/nodes/self{query}", self.pool);
        let late = |_| Err(CliError::new("The API does not respond", "Check the address in --api."));
        let sent = timeout(REQUEST_TIMEOUT, send(&self.request.api, method, &path, content)).await;
        let response = sent.unwrap_or_else(late).map_err(|error| (error, None))?;
        if response.status.is_success() {
            Ok(response.body)
        } else {
            Err((api_error(&response.body), Some(response.status)))
        }
    }
}

async fn wait_for_app(app: &mut Option<App>) -> io::Result<ExitStatus> {
    match app {
        Some(app) => app.wait().await,
        None => std::future::pending().await,
    }
}

fn report(message: &str) {
    // There is no other place to report an error of standard error.
    let _ = writeln!(io::stderr(), "{message}");
}
