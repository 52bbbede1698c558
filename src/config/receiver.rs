//! `[[webhook]]` and `[[command]]`: the receivers of alerts. Alerts use them by name.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use evenkeel_control::alert::{BodyTemplate, MessageFormat, Receivers, Secret, Webhook};
use evenkeel_core::http_client::SecretUrl;
use evenkeel_core::model::bounds::{RECEIVERS_MAX, TARGET_BYTES_MAX};
use evenkeel_core::model::{CommandName, ReceiverName, TlsName};
use evenkeel_core::settings::{
    FILE, OneOf, SectionReader, SettingType, Text, TextTable, ValueError, duration, inline, is_one_of, list,
    parse_text, section,
};
use evenkeel_core::sys::NamedFile;
use evenkeel_core::sys::command::Program;
use http::{HeaderName, HeaderValue};

/// URL of PagerDuty, except for accounts in the EU.
const PAGERDUTY_URL: &str = "https://events.pagerduty.com/v2/enqueue";

/// Path in the API of Alertmanager to which alerts are sent.
const ALERTMANAGER_API: &str = "/api/v2/alerts";

const FORMAT: OneOf = OneOf(&["json", "slack", "teams", "pagerduty", "alertmanager", "template"]);
const PAGERDUTY: &str = "format = \"pagerduty\"";
const OWN_TEMPLATE: &str = "format = \"template\"";
const URL: Text<SecretUrl> = Text::secret("a URL with http:// or https://", parse_text);
const TEMPLATE: Text<BodyTemplate> = Text::secret("JSON with placeholders in double braces", parse_text);
const HEADERS: TextTable<String> = TextTable::new("{ Authorization = \"Bearer ...\" }", 32, TARGET_BYTES_MAX).secret();

/// Setting type for the integration key of PagerDuty. Existing ones have 32 characters.
const ROUTING_KEY: Text<Secret> = Text::secret("a key of letters and digits", |text| {
    if (1..=256).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Ok(text.into());
    }
    Err(ValueError::new("it is not a valid integration key")
        .with_hint("copy the integration key of the service from PagerDuty"))
});

/// Setting type for the path of a file with a secret. Some users write the secret itself, which must not be shown.
const SECRET_FILE: Text<PathBuf> = {
    let mut setting_type = FILE.hiding(is_secret_itself);
    setting_type.parse = |text| {
        if is_secret_itself(text) {
            Err(ValueError::new("it is the value itself, not the path of a file")
                .with_hint("remove _file from the key"))
        } else {
            (FILE.parse)(text)
        }
    };
    setting_type
};

/// Returns true for a URL, a template or an integration key that is not the name of a file.
fn is_secret_itself(text: &str) -> bool {
    let is_key = text.len() == 32 && text.bytes().all(|byte| byte.is_ascii_alphanumeric());
    (is_key || text.contains("://") || text.trim_start().starts_with(['{', '['])) && !Path::new(text).is_file()
}

section! {
    /// The sections with receivers.
    struct ReceiverSections {
        /// A URL to which this peer sends alerts, as a POST request with JSON. `[alerts]` uses it by name in `notify`.
        /// Alerts are sent by the leader, or by another peer whose file has the webhook.
        webhook: Vec<(ReceiverName, Webhook)> = list(read_webhook),
        /// A command on this machine. Checks of type `exec` use it by name in `command`, and `[alerts]` in `notify`.
        /// See docs/reference/alerts.md for its input.
        command: Vec<CommandKeys> = list(CommandKeys::read),
    }
}

section! {
    /// The keys of `[[command]]`.
    struct CommandKeys {
        /// Name of the command, unique among the commands and webhooks of the peer.
        name: CommandName = CommandName::SETTING.required("page").unique(),
        program: Program = inline(Program::read),
    }
}

section! {
    /// The keys from which a [`Webhook`] is made.
    struct WebhookKeys {
        /// Name of the webhook, unique among the webhooks and commands of the peer.
        name: ReceiverName = ReceiverName::SETTING.required("ops").unique(),
        /// The service behind the URL. It determines the format of the messages, see docs/reference/alerts.md.
        format: &'static str = FORMAT.default("json"),
        /// URL of the service. It may be a secret and is never shown. With `format = "alertmanager"`, the path of the
        /// API can be left out.
        url: Option<SecretUrl> = URL.optional("`url_file`; for PagerDuty, its public URL"),
        /// File with the URL on its first line, instead of `url`.
        url_file: Option<PathBuf> = SECRET_FILE.optional("`url`"),
        /// Integration key of a PagerDuty service (Events API v2). It is never shown.
        routing_key: Option<Secret> =
            ROUTING_KEY.optional("`routing_key_file`").only_with(PAGERDUTY, is_one_of(format, &["pagerduty"])),
        /// File with the integration key on its first line, instead of `routing_key`.
        routing_key_file: Option<PathBuf> =
            SECRET_FILE.optional("`routing_key`").only_with(PAGERDUTY, is_one_of(format, &["pagerduty"])),
        /// Body of the messages: JSON with placeholders such as `{{summary}}`. It may contain a password and is never
        /// shown.
        template: Option<BodyTemplate> =
            TEMPLATE.optional("`template_file`").only_with(OWN_TEMPLATE, is_one_of(format, &["template"])),
        /// File with the template, instead of `template`.
        template_file: Option<PathBuf> =
            SECRET_FILE.optional("`template`").only_with(OWN_TEMPLATE, is_one_of(format, &["template"])),
        /// Additional headers of the requests.
        headers: Vec<(HeaderName, HeaderValue)> = HEADERS.default_empty().then(parse_headers),
        /// The `[[tls]]` profile for the connections. With a profile, TLS is used even if the URL begins with
        /// `http://`.
        tls: Option<TlsName> = TlsName::SETTING.optional("the CA certificates of the system").refers_to(&["tls"]),
        /// Timeout of a request. Messages that were not accepted are sent again, at growing intervals.
        timeout: Duration = duration("100ms", "1m").default("10s"),
    }
}

pub(super) fn read_receivers(s: &mut SectionReader<'_>) -> Option<Receivers> {
    let ReceiverSections { webhook, command } = ReceiverSections::read(s)?;
    let count = webhook.len() + command.len();
    if count > RECEIVERS_MAX {
        let why = format!("there are {count} webhooks and commands, but at most {RECEIVERS_MAX} are allowed");
        return s.reject("webhook", why, "remove some");
    }

    let webhooks: BTreeMap<_, _> = webhook.into_iter().collect();
    for CommandKeys { name, .. } in &command {
        if webhooks.contains_key(name.as_str()) {
            let key = format!("command \"{name}\" name");
            let why = format!("a webhook and a command have the name {name}");
            s.reader.error(&key, why, "rename one of them");
        }
    }

    Some(Receivers {
        webhooks,
        commands: command.into_iter().map(|keys| (keys.name, keys.program)).collect(),
    })
}

pub(super) fn read_webhook(s: &mut SectionReader<'_>) -> Option<(ReceiverName, Webhook)> {
    let keys = WebhookKeys::read(s)?;

    let url = match (keys.url, keys.url_file) {
        (None, None) if keys.format == "pagerduty" => PAGERDUTY_URL.parse().ok(),
        (url, file) => value_or_file(s, "url_file", url, file, |s, file| file.parse_first_line(s, URL.parse)),
    };

    let format = match keys.format {
        "json" => MessageFormat::Json,
        "slack" => MessageFormat::Slack,
        "teams" => MessageFormat::Teams,
        "alertmanager" => MessageFormat::Alertmanager,
        "pagerduty" => {
            let read = |s: &mut SectionReader<'_>, file: NamedFile<'_>| file.parse_first_line(s, ROUTING_KEY.parse);
            let routing_key = value_or_file(s, "routing_key_file", keys.routing_key, keys.routing_key_file, read)?;
            MessageFormat::PagerDuty { routing_key }
        }
        _ => {
            let template = value_or_file(s, "template_file", keys.template, keys.template_file, read_template)?;
            MessageFormat::Template(template)
        }
    };

    // A missing URL ends the reading only here, so that the errors of the format are reported too.
    let mut url = url?;
    if keys.format == "alertmanager" {
        url = url.with_api(ALERTMANAGER_API);
    }

    let webhook = Webhook {
        url,
        headers: keys.headers,
        tls: keys.tls,
        timeout: keys.timeout,
        format,
    };
    Some((keys.name, webhook))
}

/// Returns a value that is in the file which `file_key` names, or in that key without `_file`. Exactly one of the two
/// must be set.
fn value_or_file<T>(
    s: &mut SectionReader<'_>,
    file_key: &'static str,
    value: Option<T>,
    path: Option<PathBuf>,
    read: impl FnOnce(&mut SectionReader<'_>, NamedFile<'_>) -> Option<T>,
) -> Option<T> {
    let key = file_key.trim_end_matches("_file");
    match (value, path) {
        (Some(value), None) => Some(value),
        (None, Some(path)) => read(s, NamedFile::new(file_key, &path)),
        (Some(_), Some(_)) => s.reject(
            file_key,
            format!("it cannot be combined with {key}"),
            "remove one of them",
        ),
        (None, None) => s.reject(
            key,
            "it is missing",
            &format!("add it, or set {file_key} to a file that contains it"),
        ),
    }
}

fn read_template(s: &mut SectionReader<'_>, file: NamedFile<'_>) -> Option<BodyTemplate> {
    let bytes = file.read_secret(s)?;
    match parse_text(&String::from_utf8_lossy(&bytes)) {
        Ok(template) => Some(template),
        Err(error) => file.reject(s, error),
    }
}

fn parse_headers(
    headers: BTreeMap<String, String>,
    s: &mut SectionReader<'_>,
) -> Option<Vec<(HeaderName, HeaderValue)>> {
    let parse = |(name, value): (String, String)| match (name.parse(), HeaderValue::from_str(&value)) {
        (Ok(name), Ok(mut value)) => {
            value.set_sensitive(true);
            Some((name, value))
        }
        _ => {
            let why = format!("{name:?} is not a valid header name, or its value is not allowed");
            s.reject("headers", why, "write a name such as X-Token, and a value in one line")
        }
    };
    headers.into_iter().map(parse).collect()
}
