//! `evenkeel register`: keeps an app registered as a node, beside the app or as its parent.

use std::ffi::OsString;
use std::io;
use std::net::IpAddr;
use std::num::NonZeroU16;
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::time::Duration;

use clap::Args;
use evenkeel_core::model::{PoolName, RegionName};
use evenkeel_core::settings::parse_duration;
use hyper::StatusCode;
use rustix::process::Signal;
use tokio::time::{sleep, timeout};

use super::app::App;
use super::registration::{Deregister, LeaseResponse, RegisterInstance, TTL};
use crate::api::client::{ApiCallError, Callable, CliError, Reply, RequestArgs, report_progress};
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
    parse_duration(text, *TTL.start(), *TTL.end()).map_err(|why| why.to_string())
}

/// Runs `evenkeel register`: keeps the node registered until a stop signal arrives or the app exits, then removes it.
pub(crate) async fn register(args: &RegisterArgs) -> Result<(), CliError> {
    let mut signals = StopSignals::install()?;
    args.try_first_registration().await?;

    let mut app = match args.start_app() {
        Ok(app) => app,
        Err(error) => {
            args.deregister().await?;
            return Err(error);
        }
    };

    // `Some` if the app exits by itself, before any stop signal.
    let early_exit = tokio::select! {
        () = args.keep_registered() => None,
        () = signals.next() => None,
        status = wait_for_app(&mut app) => Some(status?),
    };

    if early_exit.is_none() {
        args.drain_with_timeout(&mut signals).await;
    }

    let deregistration = args.deregister().await;
    let Some(app) = app else { return deregistration };
    if let Err(error) = deregistration {
        report_progress(format!("The node may stay or return until its lease ends: {error}"));
    }

    finish_app(app, early_exit, &mut signals, args.drain_timeout).await
}

/// Stops the app, unless it has already ended with the status `early_exit`, and then stops the processes that it left
/// behind. If the app has failed, returns its exit code as an error.
async fn finish_app(
    mut app: App,
    early_exit: Option<ExitStatus>,
    signals: &mut StopSignals,
    drain_timeout: Duration,
) -> Result<(), CliError> {
    let status = match early_exit {
        Some(status) => status,
        None => app.stop(signals).await?,
    };
    if timeout(drain_timeout, app.stop_orphans()).await.is_err() {
        report_progress("Processes of the app have not ended within --drain-timeout");
    }

    // An app without a signal handler dies from the SIGTERM that `stop` sends. That is not a failure.
    let was_stopped_on_request = early_exit.is_none() && status.signal() == Some(Signal::TERM.as_raw());
    if status.success() || was_stopped_on_request {
        Ok(())
    } else {
        Err(CliError::Reported(exit_code(status)))
    }
}

/// Returns the exit code that a shell reports for this status.
fn exit_code(status: ExitStatus) -> u8 {
    let code = status.code().or(status.signal().map(|signal| 128 + signal));
    code.and_then(|code| code.try_into().ok()).unwrap_or(1)
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum RequestedLeaseState {
    Serving,
    Draining,
}

impl RegisterArgs {
    /// Registers the node once. Fails only for mistakes that the user must correct, such as a wrong token or pool: a
    /// peer that does not respond must not keep the app from starting.
    async fn try_first_registration(&self) -> Result<(), CliError> {
        self.request
            .api
            .load_address_and_credentials()
            .map_err(|error| CliError::new(error.message, error.hint))?;

        match self.renew(RequestedLeaseState::Serving).await {
            Err((error, Some(http_status))) if http_status.is_client_error() => Err(error),
            _ => Ok(()),
        }
    }

    fn start_app(&self) -> Result<Option<App>, CliError> {
        let Some((program, arguments)) = self.command.split_first() else {
            return Ok(None);
        };
        App::start(program, arguments).map(Some).map_err(|error| {
            CliError::new(
                format_args!("Cannot start {}: {error}", program.display()),
                "Check the command after `--`.",
            )
        })
    }

    /// Renews the lease three times within its `ttl`, forever. Reports the first result, and each change between
    /// success and failure.
    async fn keep_registered(&self) {
        let mut previous_was_ok = None;
        loop {
            let result = self.renew(RequestedLeaseState::Serving).await;
            let should_report = previous_was_ok.is_none_or(|was_ok: bool| was_ok != result.is_ok());
            previous_was_ok = Some(result.is_ok());
            match &result {
                Ok(lease) if should_report => {
                    // A failure to print must not stop the renewals.
                    let _ = self.request.print_reply(lease, |lease| {
                        format!("Registered {} at {}\n", lease.node, lease.address)
                    });
                }
                Err((CliError::Failed { message, hint }, _)) if should_report => {
                    report_progress(format!("Cannot renew the lease, trying again: {message}\n  {hint}"));
                }
                _ => {}
            }

            let pause = if result.is_ok() {
                self.ttl / 3
            } else {
                RETRY_INTERVAL.min(self.ttl / 3)
            };
            sleep(pause).await;
        }
    }

    /// Drains the node, but gives up after `--drain-timeout` or at a second stop signal.
    async fn drain_with_timeout(&self, signals: &mut StopSignals) {
        report_progress("Draining the node");
        tokio::select! {
            drained = timeout(self.drain_timeout, self.drain()) => {
                if drained.is_err() {
                    report_progress("The drain has not ended within --drain-timeout");
                }
            }
            () = signals.next_deliberate() => {}
        }
    }

    /// Waits until no peer has a request at the node.
    async fn drain(&self) {
        loop {
            if let Ok(reply) = self.renew(RequestedLeaseState::Draining).await
                && let Ok(lease) = reply.read()
                && lease.active_requests == Some(0)
            {
                return;
            }
            sleep(DRAIN_CHECK_INTERVAL).await;
        }
    }

    async fn renew(&self, state: RequestedLeaseState) -> Result<Reply<LeaseResponse>, (CliError, Option<StatusCode>)> {
        let operation = RegisterInstance {
            pool: self.pool.to_string(),
            port: self.port,
            address: self.address,
            weight: self.weight,
            region: self.region.clone(),
            ttl: Some(format!("{}ms", self.ttl.as_millis())),
            draining: state == RequestedLeaseState::Draining,
        };
        self.call(&operation).await
    }

    async fn deregister(&self) -> Result<(), CliError> {
        let operation = Deregister {
            pool: self.pool.to_string(),
            port: Some(self.port),
            address: self.address.map(|ip| ip.to_string()),
        };
        self.call(&operation).await.map_err(|(error, _)| error)?;
        Ok(())
    }

    /// Calls an operation about this instance. An error has the status of the response, if there is one.
    async fn call<O: Callable>(&self, operation: &O) -> Result<Reply<O::Response>, (CliError, Option<StatusCode>)> {
        let Ok(result) = timeout(REQUEST_TIMEOUT, self.request.api.try_call(operation)).await else {
            let error = CliError::new("The API does not respond", "Check the address in --api.");
            return Err((error, None));
        };

        result.map_err(|error| {
            let status = match error {
                ApiCallError::Rejected(status, _) => Some(status),
                _ => None,
            };
            (error.into_cli_error(&self.request.api, O::ROUTE.path), status)
        })
    }
}

async fn wait_for_app(app: &mut Option<App>) -> io::Result<ExitStatus> {
    match app {
        Some(app) => app.wait().await,
        None => std::future::pending().await,
    }
}
