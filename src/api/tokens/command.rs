//! `evenkeel tokens`: lists, creates and revokes the API tokens that all peers share.

use clap::{Args, Subcommand};
use evenkeel_control::tokens::TokenRole;

use super::{CreateToken, CreatedTokenResponse, ListTokens, RevokeToken, SharedTokenResponse, TokenRevocationResponse};
use crate::api::client::{CliError, Column, RequestArgs, format_list, format_warnings, report_progress};
use crate::api::operation::join_values;

#[derive(Clone, Debug, Args)]
#[command(
    args_conflicts_with_subcommands = true,
    after_help = "\
These tokens work at a site whose dashboard has api = true. For the API port of one peer, see `evenkeel token`.

Examples:
  evenkeel tokens create ci --role admin --expires 30d
  evenkeel tokens revoke ci"
)]
pub(crate) struct TokensArgs {
    #[command(flatten)]
    request: RequestArgs,
    #[command(subcommand)]
    command: Option<TokensCommand>,
}

#[derive(Clone, Debug, Subcommand)]
enum TokensCommand {
    /// List the tokens; this is the default
    List(RequestArgs),
    /// Create a token at all peers, and print it once
    Create {
        /// Name of the person or program, which the history shows
        #[arg(value_name = "NAME")]
        name: String,
        /// Role of the token: viewer, operator, admin, or purge, which may only purge the cache
        #[arg(long, value_parser = parse_role)]
        role: TokenRole,
        /// Time until the token expires, at most 730d [default: 90d]
        #[arg(long, value_name = "TIME")]
        expires: Option<String>,
        #[command(flatten)]
        request: RequestArgs,
    },
    /// Revoke a token at all peers
    Revoke {
        /// Name of the token
        #[arg(value_name = "NAME")]
        name: String,
        #[command(flatten)]
        request: RequestArgs,
    },
}

const COLUMNS: [Column<SharedTokenResponse>; 7] = [
    ("NAME", |token| token.name.clone()),
    ("ROLE", |token| token.role.words()),
    ("STATE", |token| token.state.clone()),
    ("EXPIRES", |token| token.expires.clone()),
    ("BY", |token| token.by.clone()),
    ("~CREATED", |token| token.created.clone()),
    ("~ID", |token| token.id.clone()),
];

/// Runs `evenkeel tokens` and its subcommands.
pub(crate) async fn tokens(args: &TokensArgs, color: bool) -> Result<(), CliError> {
    let command = args.command.clone();
    match command.unwrap_or_else(|| TokensCommand::List(args.request.clone())) {
        TokensCommand::List(request) => {
            let none = "No tokens. Create one with `evenkeel tokens create NAME --role ROLE`.";
            request
                .show(&ListTokens {}, |list| format_list(&COLUMNS, &list.items, none, color))
                .await
        }
        TokensCommand::Create {
            name,
            role,
            expires,
            request,
        } => {
            // Standard output has only the secret, so that it can go into a pipe.
            let show = |created: CreatedTokenResponse| {
                report_progress(creation_text(&created).trim_end());
                format!("{}\n", created.token)
            };
            request.show(&CreateToken { name, role, expires }, show).await
        }
        TokensCommand::Revoke { name, request } => {
            request
                .show(&RevokeToken { name }, |revoked| revocation_text(&revoked))
                .await
        }
    }
}

fn parse_role(text: &str) -> Result<TokenRole, &'static str> {
    match text {
        "viewer" => Ok(TokenRole::Viewer),
        "operator" => Ok(TokenRole::Operator),
        "admin" => Ok(TokenRole::Admin),
        "purge" => Ok(TokenRole::Purge),
        _ => Err("write viewer, operator, admin or purge"),
    }
}

fn creation_text(created: &CreatedTokenResponse) -> String {
    let mut text = format!(
        "Created token {} with the role {}. It expires at {}, and is shown only once.\n",
        created.name,
        created.role.as_str(),
        created.expires
    );
    if !created.unreached.is_empty() {
        let peers = join_values(&created.unreached);
        text += &format!("These peers did not respond, and get the token when they are back: {peers}\n");
    }
    text + &format_warnings(&created.warnings)
}

fn revocation_text(revoked: &TokenRevocationResponse) -> String {
    let mut text = format!("Revoked token {}\n", revoked.name);
    if !revoked.unreached.is_empty() {
        let peers = join_values(&revoked.unreached);
        text += &format!("These peers have not confirmed, and may accept the token until they reconnect: {peers}\n");
    }
    text + &format_warnings(&revoked.warnings)
}
