//! `evenkeel maintenance`: lists, begins and ends the maintenance of hosts.

use clap::{ArgGroup, Args};
use evenkeel_core::model::Cidr;

use super::{BeginMaintenance, EndMaintenance, ListMaintenance, MaintenanceChangeResponse, MaintenanceResponse};
use crate::api::client::{CliError, Column, RequestArgs, format_list, format_warnings, or_dash};

#[derive(Clone, Debug, Args)]
#[command(group(ArgGroup::new("change").requires("host")), after_help = "\
All peers respond with 503, a page and Retry-After, also after `apply` or a restart. Open WebSockets stay.

Examples:
  evenkeel maintenance shop.example.com --for 10m --allow 10.0.0.0/8
  evenkeel maintenance shop.example.com --end
  evenkeel maintenance                         # list the hosts that are in maintenance")]
pub(crate) struct MaintenanceArgs {
    /// A host; that of a site stands for all of its hosts
    #[arg(requires = "change")]
    host: Option<String>,
    /// Begin the maintenance, and end it after this time, such as 10m; at most 30d
    #[arg(long = "for", value_name = "TIME", group = "change")]
    duration: Option<String>,
    /// Let these clients pass: an address or a range; may be repeated
    #[arg(
        long,
        value_name = "ADDRESS",
        value_delimiter = ',',
        requires = "duration",
        conflicts_with = "end"
    )]
    allow: Vec<Cidr>,
    /// End the maintenance now
    #[arg(long, group = "change")]
    end: bool,
    #[command(flatten)]
    request: RequestArgs,
}

const COLUMNS: [Column<MaintenanceResponse>; 5] = [
    ("HOST", |period| period.host.clone()),
    ("~SINCE", |period| period.since.clone()),
    ("UNTIL", |period| period.until.clone()),
    ("BY", |period| period.by.clone()),
    ("ALLOWED", |period| {
        or_dash(Some(period.allow.join(", ")).filter(|text| !text.is_empty()))
    }),
];

/// Runs `evenkeel maintenance`.
pub(crate) async fn maintenance(args: &MaintenanceArgs, color: bool) -> Result<(), CliError> {
    let MaintenanceArgs {
        host,
        duration,
        allow,
        request,
        ..
    } = args.clone();
    let describe = |change: MaintenanceChangeResponse| change_text(&change, args.end);

    match (host, duration) {
        (Some(host), Some(duration)) => {
            request
                .show(&BeginMaintenance { host, duration, allow }, describe)
                .await
        }
        (Some(host), None) => request.show(&EndMaintenance { host }, describe).await,
        (None, _) => {
            let none = "No host is in maintenance";
            request
                .show(&ListMaintenance {}, |list| {
                    format_list(&COLUMNS, &list.items, none, color)
                })
                .await
        }
    }
}

fn change_text(change: &MaintenanceChangeResponse, has_ended: bool) -> String {
    let MaintenanceResponse { host, until, allow, .. } = &change.maintenance;
    let allowed = allow.join(", ");

    let line = if has_ended {
        format!("The maintenance of {host} has ended")
    } else if allowed.is_empty() {
        format!("{host} is in maintenance until {until}")
    } else {
        format!("{host} is in maintenance until {until}, except for {allowed}")
    };
    format!("{line}\n{}", format_warnings(&change.warnings))
}
