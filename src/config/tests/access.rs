//! Users of the API, and the requirements for an API that other machines can reach.

use super::*;

#[test]
fn an_api_beyond_loopback_requires_a_user_and_tls() {
    let hash = evenkeel_core::login::PasswordHash::of("x").unwrap();
    let user = format!(
        r#"
        [[api.user]]
        name = "ada"
        role = "admin"
        password_hash = "{hash}"
        "#
    );
    let errors = |api: &str| faults(of_text(&format!("{GOOD}[api]\n{api}"))).to_string();
    let without_user = errors("listen = \"0.0.0.0:8080\"");
    assert!(
        without_user.contains("no API user is defined") && without_user.contains("evenkeel passwd"),
        "{without_user}"
    );
    let without_tls = errors(&format!("listen = \"10.0.0.1:8080\"\n{user}"));
    assert!(
        without_tls.contains("TLS is not configured") && without_tls.contains("[api.tls]"),
        "{without_tls}"
    );
    assert!(
        !without_tls.contains("argon2id"),
        "errors do not contain the hash: {without_tls}"
    );
    for api in [
        format!("listen = \"127.0.0.1:0\"\n{user}"),
        "listen = \"unix:/run/evenkeel/api.sock\"".to_owned(),
    ] {
        of_text(&format!("{GOOD}[api]\n{api}")).unwrap_or_else(|error| panic!("{error}"));
    }
}

#[test]
fn syntax_errors_within_secret_text_do_not_show_the_line() {
    for lines in [
        "\"password hunter2=1\", \\q",
        "hunter2 \\q",
        "[\"hunter1\"]\n hunter2 = 3 \\q",
        "[client]\npassword=hunter2 \\q",
    ] {
        let webhook = format!(
            r#"[[webhook]]
name = "x"
format = "template"
template = """
{{
{lines}
}}"""
"#
        );
        let errors = faults(of_text(&format!("{GOOD}{webhook}"))).to_string();
        assert!(
            errors.contains("an error in column") && !errors.contains("hunter"),
            "{lines}: {errors}"
        );
    }
}

#[test]
fn errors_about_users_name_the_cause_and_show_no_secret() {
    let errors = |user: &str| faults(of_text(&format!("{GOOD}[[api.user]]\n{user}"))).to_string();
    let twice = format!(
        r#"token_sha256 = "{}"
password_hash_file = "hash""#,
        "ab".repeat(32)
    );
    for (user, expected) in [
        ("role = \"admin\"", "name"),
        ("name = \"ada\"\nrole = \"root\"", "\"viewer\", \"operator\", \"admin\""),
        ("name = \"ada\"\nrole = \"admin\"", "evenkeel passwd"),
        (
            r#"name = "ada"
role = "admin"
password_hash = "hunter2""#,
            "it is not a password hash",
        ),
        (
            r#"name = "ci"
role = "viewer"
token_sha256 = "hunter2""#,
            "it is not the SHA-256 of a token",
        ),
        (
            r#"name = "ada"
role = "admin"
password_hash = hunter2"#,
            "write it in quotes",
        ),
        (
            &format!(
                r#"name = "ada"
role = "admin"
{twice}"#
            ),
            "more than one password or token",
        ),
        (
            r#"name = "ada"
role = "admin"
pasword = "hunter2""#,
            "there is no such key",
        ),
        (
            r#"name = "ci"
role = "viewer"
expires = "soon""#,
            "neither a date nor a time",
        ),
    ] {
        let errors = errors(user);
        assert!(errors.contains(expected), "{user}: {errors}");
        assert!(!errors.contains("hunter2") && !errors.contains("abab"), "{errors}");
    }
}

#[test]
fn secrets_with_a_wrong_name_or_in_a_wrong_place_are_not_shown() {
    let pool = |health: &str| {
        format!(
            r#"[[pool]]
name = "web"
{health}
"#
        )
    };
    for text in [
        pool("health = { type = \"postgres\", user = \"a\", pasword = \"hunter2\" }"),
        pool("health = { type = \"postgres\", user = \"a\", passwd = hunter2 }"),
        pool("health = { type = \"postgres\", pass = \"hunter2\" }"),
        pool("heath = { type = \"mqtt\", user = \"a\", password = \"hunter2\" }"),
        "webhook = \"https://hooks.example/hunter2\"\n".to_owned(),
        "webhook = { name = \"ops\", url = \"https://hooks.example/hunter2\" }\n".to_owned(),
        "[alerts]\nslack_webhook = \"https://hooks.example/hunter2\"\n".to_owned(),
        r#"[cluster]
listen = "127.0.0.1:0"
key = "hunter2"
"#
        .to_owned(),
    ] {
        let errors = faults(of_text(&text)).to_string();
        assert!(!errors.contains("hunter"), "{text}{errors}");
    }
}
