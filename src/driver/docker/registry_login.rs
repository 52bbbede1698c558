//! Logins for image registries, from a configuration file of Docker (`config.json`).

use std::path::Path;

use base64::Engine;
use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE};
use serde_json::{Value, json};
use tokio::fs::File;
use tokio::io::AsyncReadExt;

/// Maximum size of the file in bytes.
const FILE_BYTES_MAX: u64 = 1024 * 1024;
/// The registry of images whose name has none.
const REGISTRY_DEFAULT: &str = "docker.io";

/// Returns the login for the registry of an image as the header `X-Registry-Auth`, or `None` if the file has none.
/// Errors never show the content of the file.
pub(super) async fn read_registry_login(file: &Path, image: &str) -> Result<Option<String>, String> {
    let mut text = Vec::new();
    let read = async { File::open(file).await?.take(FILE_BYTES_MAX).read_to_end(&mut text).await };
    read.await.map_err(|error| format!("cannot read {}: {error}", file.display()))?;
    find_login(&text, image).map_err(|why| format!("{}: {why}", file.display()))
}

fn find_login(text: &[u8], image: &str) -> Result<Option<String>, String> {
    let config: Value = serde_json::from_slice(text).map_err(|_| "it is not a config.json of Docker")?;
    let registry = registry_of_image(image);
    let logins = config["auths"].as_object().into_iter().flatten();
    let Some((address, login)) = logins.into_iter().find(|(address, _)| registry_of_login(address) == registry) else {
        return Ok(None);
    };
    let decoded = login["auth"].as_str().and_then(|auth| BASE64_STANDARD.decode(auth).ok());
    let decoded = decoded.and_then(|auth| String::from_utf8(auth).ok()).unwrap_or_default();
    let (user, password) = decoded.split_once(':').unwrap_or_default();
    let token = login["identitytoken"].as_str().unwrap_or_default();
    if password.is_empty() && token.is_empty() {
        return Err(format!(
            "the password for {registry} is missing, because a credential helper has it; log in with a file that names \
                no helper: docker --config FOLDER login {registry}"
        ));
    }
    let login = json!({ "username": user, "password": password, "identitytoken": token, "serveraddress": address });
    Ok(Some(BASE64_URL_SAFE.encode(login.to_string())))
}

/// Returns the registry of an image: `registry.example:5000` for `registry.example:5000/team/exit:1`.
fn registry_of_image(image: &str) -> &str {
    let first = image.split_once('/').map(|(first, _)| first);
    first.filter(|first| first.contains(['.', ':']) || *first == "localhost").unwrap_or(REGISTRY_DEFAULT)
}

/// Returns the registry of a login, which may be written as a URL.
fn registry_of_login(address: &str) -> &str {
    let address = address.split_once("://").map_or(address, |(_, address)| address);
    match address.split('/').next() {
        Some("index.docker.io") | None => REGISTRY_DEFAULT,
        Some(registry) => registry,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_login_is_that_of_the_registry_of_the_image() {
        let auth = |login: &str| json!({ "auth": BASE64_STANDARD.encode(login) });
        let config = json!({ "credsStore": "desktop", "auths": {
            "https://index.docker.io/v1/": auth("ada:hub:1"),
            "registry.example:5000": auth("bob:secret-2"),
            "https://cloud.example": { "auth": auth("0:")["auth"], "identitytoken": "token-3" },
            "helped.example": {},
        } });
        for (image, expected) in [
            ("exit:1", Some(("ada", "hub:1", ""))),
            ("team/exit", Some(("ada", "hub:1", ""))),
            ("docker.io/team/exit", Some(("ada", "hub:1", ""))),
            ("registry.example:5000/exit@sha256:00", Some(("bob", "secret-2", ""))),
            ("cloud.example/a/exit", Some(("0", "", "token-3"))),
            ("registry.example/exit", None),
            ("localhost/exit", None),
        ] {
            let login = find_login(config.to_string().as_bytes(), image).unwrap();
            let login = login.map(|login| {
                serde_json::from_slice::<Value>(&BASE64_URL_SAFE.decode(login).unwrap()).expect("it is JSON")
            });
            let texts = login.as_ref().map(|login| {
                let text = |key: &str| login[key].as_str().expect("it is a text");
                (text("username"), text("password"), text("identitytoken"))
            });
            assert_eq!(texts, expected, "{image}");
        }
        let error = find_login(config.to_string().as_bytes(), "helped.example/exit").unwrap_err();
        assert!(error.contains("docker --config FOLDER login helped.example"), "{error}");
        let error = find_login(b"{\"auths\": secret", "exit").unwrap_err();
        assert!(!error.contains("secret"), "{error}");
    }
}
