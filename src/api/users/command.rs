//! `evenkeel users`: lists, sets, imports and removes the users of sites and proxies.

use std::collections::HashSet;
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use evenkeel_core::login::UserLine;
use evenkeel_core::sys::{decode_text, read_bounded};

use super::{ListUsers, ReleaseName, RemoveUser, SetUsers, UserResponse, UsersChangeResponse};
use crate::api::client::terminal::hash_new_password;
use crate::api::client::{CliError, Column, RequestArgs, format_list};
use crate::api::operation::join_values;

const FILE_BYTES_MAX: usize = 1024 * 1024;

#[derive(Clone, Debug, Args)]
#[command(
    args_conflicts_with_subcommands = true,
    after_help = "A route with then.login names the users who may pass. For users of the API, see `evenkeel passwd`."
)]
pub(crate) struct UsersArgs {
    #[command(flatten)]
    list: UserListArgs,
    #[command(subcommand)]
    command: Option<UsersCommand>,
}

#[derive(Clone, Debug, Args)]
struct UserListArgs {
    /// Use the list for proxy listeners instead of that for sites
    #[arg(long)]
    proxy: bool,
    #[command(flatten)]
    request: RequestArgs,
}

#[derive(Clone, Debug, Subcommand)]
enum UsersCommand {
    /// Set the password of a new or existing user at all peers
    #[command(after_help = "The password is read from the terminal, or else from the first line of standard input.")]
    Set(OneUserArgs),
    /// Add the users in an htpasswd file, or replace their passwords
    Import {
        /// File with a line NAME:HASH for each user
        #[arg(value_name = "FILE")]
        file: PathBuf,
        #[command(flatten)]
        list: UserListArgs,
    },
    /// Remove a user at all peers
    Remove(OneUserArgs),
    /// Let another account of an OpenID provider log in with a name
    #[command(after_help = "A name belongs to the first account that logs in with it, and after this to the next one.")]
    Release {
        /// The user's name
        #[arg(value_name = "NAME")]
        name: String,
        #[command(flatten)]
        request: RequestArgs,
    },
}

#[derive(Clone, Debug, Args)]
struct OneUserArgs {
    /// The user's name
    #[arg(value_name = "NAME")]
    name: String,
    #[command(flatten)]
    list: UserListArgs,
}

const COLUMNS: [Column<UserResponse>; 2] = [
    ("USER", |user| user.name.to_string()),
    ("PASSWORD SET", |user| user.changed.to_string()),
];

/// Runs `evenkeel users` and its subcommands.
pub(crate) async fn users(args: &UsersArgs, color: bool) -> Result<(), CliError> {
    match &args.command {
        None => {
            let option = if args.list.proxy { " --proxy" } else { "" };
            let none = format!("No users. Add one with `evenkeel users set NAME{option}`.");
            let operation = ListUsers {
                of_proxies: args.list.proxy,
            };
            args.list
                .request
                .show(&operation, |list| format_list(&COLUMNS, &list.items, &none, color))
                .await
        }
        Some(UsersCommand::Set(OneUserArgs { name, list })) => {
            UserLine::check_name(name)
                .map_err(|error| CliError::new(format!("Invalid name: {error}"), "Example: ada"))?;
            let user = UserLine {
                name: name.clone(),
                hash: hash_new_password(name)?,
            };
            list.set(&[user], &format!("Set the password of {name}")).await
        }
        Some(UsersCommand::Import { file, list }) => {
            let users = read_htpasswd(file)?;
            let plural = if users.len() == 1 { "" } else { "s" };
            list.set(&users, &format!("Imported {} user{plural}", users.len()))
                .await
        }
        Some(UsersCommand::Remove(OneUserArgs { name, list })) => {
            let operation = RemoveUser {
                name: name.clone(),
                of_proxies: list.proxy,
            };
            list.request
                .show(&operation, |change| change_text(&change, &format!("Removed {name}")))
                .await
        }
        Some(UsersCommand::Release { name, request }) => {
            let done = format!("Released {name}");
            let operation = ReleaseName { name: name.clone() };
            request.show(&operation, |change| change_text(&change, &done)).await
        }
    }
}

impl UserListArgs {
    async fn set(&self, users: &[UserLine], done: &str) -> Result<(), CliError> {
        let operation = SetUsers {
            users: users.iter().map(UserLine::to_string).collect(),
            of_proxies: self.proxy,
        };
        self.request.show(&operation, |change| change_text(&change, done)).await
    }
}

fn change_text(change: &UsersChangeResponse, done: &str) -> String {
    match join_values(&change.unreached).as_str() {
        "" => format!("{done}\n"),
        peers => format!("{done}. These peers did not respond, and get the change when they are back: {peers}\n"),
    }
}

/// Reads all users of an htpasswd file. Fails if any line is invalid, or if the file has no users.
fn read_htpasswd(file: &Path) -> Result<Vec<UserLine>, CliError> {
    let fail = |why: String, hint: &str| CliError::new(format!("Cannot import {}: {why}", file.display()), hint);
    let mut bytes = Vec::new();
    read_bounded(file, FILE_BYTES_MAX, &mut bytes, "").map_err(|error| fail(error.why, "Check the path."))?;
    let text = decode_text(&bytes).map_err(|error| fail(error.to_string(), "Save it as UTF-8."))?;

    let mut users = Vec::new();
    let mut names = HashSet::new();
    // A line may end with LF, CRLF or a single CR.
    let lines = text.split_terminator('\n').flat_map(|line| line.trim().split('\r'));
    for (number, line) in (1..).zip(lines) {
        if line.is_empty() || line.starts_with('#') {
            continue;
        }

        let hint = "Nothing was imported. Remove the line, and set that password with `evenkeel users set`.";
        let user: UserLine = line
            .parse()
            .map_err(|error| fail(format!("line {number}: {error}"), hint))?;
        // As in nginx and Apache, the first line of a user counts.
        let is_new_name = names.insert(user.name.clone());
        if is_new_name {
            users.push(user);
        }
    }

    if users.is_empty() {
        Err(fail("it has no users".to_owned(), "Check that it is the right file."))
    } else {
        Ok(users)
    }
}
