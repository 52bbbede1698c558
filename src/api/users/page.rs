//! The page that lists, sets and removes the users of sites.

use axum::http::{Method, StatusCode};
use axum::response::Response;
use evenkeel_core::login::{PasswordHash, UserKind, UserLine};
use maud::{Markup, html};
use zeroize::Zeroizing;

use super::{PASSWORD_CHARS_MIN, RemoveUser, SetUsers, UsersChangeResponse, to_api_error};
use crate::api::dashboard::editing::check_editing;
use crate::api::dashboard::visitor::{ConfirmedForm, TOKEN_FIELD};
use crate::api::dashboard::{PageContext, PageError, TimeStyle, link, table_head, time_element, with_code};
use crate::api::operation::{ApiError, Operation, join_values, run_blocking};

const PATH: &str = "/ui/users";
const ROWS_MAX: usize = 200;
/// Maximum length of a password, so that it fits into the login form and into a header.
const PASSWORD_CHARS_MAX: usize = 255;

/// `GET /ui/users?q=`: the list. `GET /ui/users?user=`: the forms for one user.
pub(crate) async fn show(page: PageContext) -> Result<Response, PageError> {
    page.visitor.caller.require(SetUsers::ROUTE.access)?;
    let Some(name) = page.query.get("user") else {
        return Ok(page.respond_with_form("Users", None, &list_with_form(&page, "")?));
    };

    check_editing(&page.visitor, &page.dashboard.handles)?;
    check_exists(&page, name)?;
    Ok(respond_with_user(&page, name, None))
}

/// `POST /ui/users`: adds a user, sets a password, or removes a user.
pub(crate) async fn submit(page: PageContext, form: ConfirmedForm) -> Result<Response, PageError> {
    check_editing(&page.visitor, &page.dashboard.handles)?;
    let name = form.get("user").unwrap_or_default();
    let password = form.as_sent("password").unwrap_or_default();

    let is_new = form.get("step") == Some("add");
    let (result, done) = match form.get("step") {
        Some("add" | "set") => (set_password(&page, name, password, is_new).await, "Set the password of"),
        Some("remove") => (remove(&page, name).await, "Removed"),
        _ => {
            return Err(PageError::bad_request(
                "The form is not complete",
                "Open the page again.",
            ));
        }
    };
    let change = match result {
        Ok(change) => change,
        Err(error) if is_new => {
            return Ok(page.respond_with_form("Users", Some(&error), &list_with_form(&page, name)?));
        }
        Err(error) => return Ok(respond_with_user(&page, name, Some(&error))),
    };

    let list = list_with_form(&page, "")?;
    let content = html! {
        p.banner.healthy role="status" {
            (done) " " (name) "."
            @if !change.unreached.is_empty() {
                " These peers did not respond, and get the change when they are back: " (join_values(&change.unreached))
            }
        }
        (list)
    };
    Ok(page.respond_with_form("Users", None, &content))
}

async fn set_password(
    page: &PageContext,
    name: &str,
    password: &str,
    is_new: bool,
) -> Result<UsersChangeResponse, PageError> {
    let user = hash_password(name, password).await?;
    if !is_new {
        check_exists(page, name)?;
    } else if user_exists(page, name) {
        let hint = "To replace the password, choose the user in the list.";
        return Err(PageError::bad_request(&format!("User {name} already exists"), hint));
    }
    save_users(page, &[user]).await
}

async fn remove(page: &PageContext, name: &str) -> Result<UsersChangeResponse, PageError> {
    if name == page.visitor.name() {
        let hint = "Ask another admin, or use `evenkeel users remove`.";
        return Err(PageError::bad_request("You cannot remove your own user", hint));
    }

    let operation = RemoveUser {
        name: name.to_owned(),
        of_proxies: false,
    };
    page.dashboard.call(&page.visitor, operation, None).await
}

/// Returns true if a user of sites has this name.
pub(crate) fn user_exists(page: &PageContext, name: &str) -> bool {
    page.dashboard.handles.users.can_remove(UserKind::Site, name)
}

fn check_exists(page: &PageContext, name: &str) -> Result<(), PageError> {
    if user_exists(page, name) {
        return Ok(());
    }
    Err(PageError::not_found(
        &format!("There is no user {name}"),
        "The tab \"Users\" lists all users.",
    ))
}

/// Checks the name of a new user.
pub(crate) fn check_user_name(name: &str) -> Result<(), PageError> {
    UserLine::check_name(name)
        .map_err(|error| PageError::bad_request(&format!("Invalid name {name:?}: {error}"), "Example: ada"))
}

/// Checks a name and a new password, and hashes the password.
pub(crate) async fn hash_password(name: &str, password: &str) -> Result<UserLine, PageError> {
    check_user_name(name)?;
    if !(PASSWORD_CHARS_MIN..=PASSWORD_CHARS_MAX).contains(&password.chars().count()) {
        let message = format!("The password of {name} needs {PASSWORD_CHARS_MIN} to {PASSWORD_CHARS_MAX} characters");
        return Err(PageError::bad_request(&message, "For example, use four random words."));
    }

    let password = Zeroizing::new(password.to_owned());
    let Ok(hash) = run_blocking(move || PasswordHash::of(&password)).await? else {
        return Err(ApiError::from_status(&Method::POST, StatusCode::INTERNAL_SERVER_ERROR).into());
    };
    Ok(UserLine {
        name: name.to_owned(),
        hash,
    })
}

/// Sets the passwords of users at all peers, with the rights of the visitor.
pub(crate) async fn save_users(page: &PageContext, users: &[UserLine]) -> Result<UsersChangeResponse, PageError> {
    let operation = SetUsers {
        users: users.iter().map(UserLine::to_string).collect(),
        of_proxies: false,
    };
    page.dashboard.call(&page.visitor, operation, None).await
}

/// Shows the field for a new password. It never has a value.
pub(crate) fn password_input(label: &str, name: &str, has_focus: bool) -> Markup {
    html! {
        label {
            (label)
            input type="password" name=(name) autocomplete="new-password" minlength=(PASSWORD_CHARS_MIN) required
                autofocus[has_focus];
            small {
                "At least " (PASSWORD_CHARS_MIN) " characters. The password also works at each site that allows all "
                "users with " code { "*" } ", which may include this dashboard."
            }
        }
    }
}

/// Shows the users that match the search, and the form for a new user with the name that was typed.
fn list_with_form(page: &PageContext, typed_name: &str) -> Result<Markup, PageError> {
    let editing = check_editing(&page.visitor, &page.dashboard.handles);
    let search = page.query.get("q").unwrap_or_default();
    let wanted = search.to_lowercase();

    let mut users = page
        .dashboard
        .handles
        .users
        .list(UserKind::Site)
        .map_err(to_api_error)?;
    users.retain(|(name, _)| name.to_lowercase().contains(&wanted));
    users.sort_unstable();

    Ok(html! {
        form.filter method="get" action=(PATH) role="search" {
            label { "Name " input type="search" name="q" value=(search); }
            button { "Search" }
        }
        @if users.is_empty() { p { "No users found." } } @else { (user_table(&users, editing.is_ok())) }
        @if let Err(reason) = &editing {
            p.quiet { (with_code(&reason.to_string())) }
        } @else {
            h2 { "Add a user" }
            form.editor method="post" action=(PATH) {
                input type="hidden" name=(TOKEN_FIELD) value=(&*page.visitor.token);
                label { "Name" input name="user" value=(typed_name) autocomplete="off" autocapitalize="none" required; }
                (password_input("Password", "password", false))
                p.buttons { button name="step" value="add" { "Add the user" } }
            }
        }
    })
}

fn user_table(users: &[(String, u64)], has_links: bool) -> Markup {
    html! {
        div.table {
            table aria-label="Users of sites" {
                (table_head(&[("User", None), ("Password set", None)]))
                tbody {
                    @for (name, set_ms) in users.iter().take(ROWS_MAX) {
                        tr {
                            th scope="row" {
                                @if has_links { a href=(link(PATH, &[("user", name)])) { (name) } } @else { (name) }
                            }
                            td { (time_element(*set_ms, TimeStyle::Full)) }
                        }
                    }
                }
            }
        }
        @if users.len() > ROWS_MAX { p.quiet { "And " (users.len() - ROWS_MAX) " more: search for a name." } }
    }
}

fn respond_with_user(page: &PageContext, name: &str, error: Option<&PageError>) -> Response {
    let form = html! {
        form.editor method="post" action=(PATH) {
            input type="hidden" name=(TOKEN_FIELD) value=(&*page.visitor.token);
            input type="hidden" name="user" value=(name);
            (password_input("New password", "password", true))
            p.buttons { button name="step" value="set" { "Set the password" } a href=(PATH) { "Cancel" } }
            @if name != page.visitor.name() {
                h2 { "Remove the user" }
                p { "The user is logged out of all sites at once. You cannot undo that." }
                p.buttons { button name="step" value="remove" formnovalidate { "Remove the user" } }
            }
        }
    };
    page.respond_with_form(&format!("User {name}"), error, &form)
}
