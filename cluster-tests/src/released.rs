//! Compares the program under test with what releases promised, which is recorded as data.
//!
//! Each release has a folder in `tests/released/`. `docs/internals/released.md` says what is promised and how a release
//! is recorded.

use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use serde_json::{Value, json};

use crate::wait::{WAIT_TIMEOUT, pause};

/// Names the release whose data is to be written. Without it nothing is written.
const RECORD: &str = "EVENKEEL_RECORD_RELEASE";

/// The time limit for a peer to measure what the tests read.
const MEASURE_TIMEOUT: Duration = Duration::from_secs(30);
/// Time between two looks at what a peer measures.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The data of all releases, a folder each.
const FOLDER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/released");

/// The data of one release.
#[derive(Debug)]
pub struct Recorded {
    /// The name of the release.
    pub release: String,
    /// The content of its file.
    pub data: Value,
}

/// Returns this file of every release that has it.
#[track_caller]
pub fn recorded(file: &str) -> Vec<Recorded> {
    let entries = fs::read_dir(FOLDER).expect("the folder of the releases");
    let mut folders: Vec<PathBuf> = entries
        .map(|entry| entry.expect("can read the folder").path())
        .collect();
    folders.sort();
    let with_file = folders.iter().filter(|folder| folder.join(file).is_file());
    let recorded: Vec<Recorded> = with_file.map(|folder| read(folder, file)).collect();
    assert!(!recorded.is_empty(), "no release has a file {file} in {FOLDER}");
    recorded
}

fn read(folder: &Path, file: &str) -> Recorded {
    let path = folder.join(file);
    let text = fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    let data = serde_json::from_str(&text).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    Recorded {
        release: folder.file_name().unwrap_or_default().to_string_lossy().into_owned(),
        data,
    }
}

/// Returns the name of the release whose data is being written, if any.
pub fn recording() -> Option<String> {
    crate::environment::variable(RECORD)?.into_string().ok()
}

/// Writes the data of the release that `EVENKEEL_RECORD_RELEASE` names; does nothing where the variable is not set.
#[track_caller]
pub fn record(file: &str, now: &Value) {
    let Some(release) = recording() else { return };
    let folder = Path::new(FOLDER).join(release);
    fs::create_dir_all(&folder).expect("can create the folder of the release");
    let mut text = String::new();
    write_lines(now, 0, &mut text);
    fs::write(folder.join(file), text + "\n").expect("the folder of the release takes a file");
}

/// Writes JSON so that a difference is read easily: a line for each value that fits into one.
fn write_lines(value: &Value, indent: usize, text: &mut String) {
    const WIDTH: usize = 120;
    let line = value.to_string();
    let (open, close, members): (char, char, Vec<(String, &Value)>) = match value {
        Value::Object(map) if indent + line.len() > WIDTH => (
            '{',
            '}',
            map.iter()
                .map(|(name, value)| (format!("{}: ", json!(name)), value))
                .collect(),
        ),
        Value::Array(items) if indent + line.len() > WIDTH => {
            ('[', ']', items.iter().map(|item| (String::new(), item)).collect())
        }
        _ => {
            text.push_str(&line);
            return;
        }
    };
    text.push(open);
    for (at, (name, member)) in members.into_iter().enumerate() {
        text.push_str(if at == 0 { "\n" } else { ",\n" });
        text.push_str(&" ".repeat(indent + 2));
        text.push_str(&name);
        write_lines(member, indent + 2, text);
    }
    text.push('\n');
    text.push_str(&" ".repeat(indent));
    text.push(close);
}

/// Compares what the program does now with what every release recorded in this file, and fails with all that is broken.
///
/// `broken` returns one line for each promise of its first argument, the release, that its second argument, the
/// program, breaks.
#[track_caller]
pub fn compare(file: &str, now: &Value, broken: impl Fn(&Value, &Value) -> Vec<String>) {
    record(file, now);
    let all = recorded(file)
        .into_iter()
        .map(|Recorded { release, data }| (release, broken(&data, now)));
    assert_kept(file, all);
}

/// Compares like [`compare`], but calls `measure` again for a while until nothing is broken, because a peer needs time
/// to measure some values.
#[track_caller]
pub fn compare_in_time(file: &str, measure: impl Fn() -> Value, broken: impl Fn(&Value, &Value) -> Vec<String>) {
    if recording().is_some() {
        pause(WAIT_TIMEOUT);
        record(file, &measure());
    }
    let all = recorded(file);
    let began = evenkeel::sys::now();
    loop {
        let now = measure();
        let found: Vec<_> = all
            .iter()
            .map(|of| (of.release.clone(), broken(&of.data, &now)))
            .collect();
        if found.iter().all(|(_, lines)| lines.is_empty()) || began.elapsed() > MEASURE_TIMEOUT {
            return assert_kept(file, found);
        }
        pause(POLL_INTERVAL);
    }
}

/// Fails with the broken promises of each release.
#[track_caller]
pub fn assert_kept(file: &str, broken: impl IntoIterator<Item = (String, Vec<String>)>) {
    let lines: Vec<String> = broken
        .into_iter()
        .flat_map(|(release, lines)| lines.into_iter().map(move |line| format!("  {release}: {line}")))
        .collect();
    assert!(
        lines.is_empty(),
        "{} released promises of {file} are broken; docs/internals/released.md says what may change:\n{}",
        lines.len(),
        lines.join("\n")
    );
}

/// Returns the section that `evenkeel passwd` prints for a viewer with this password.
#[track_caller]
pub fn user_with_password(name: &str, password: &str) -> String {
    let mut passwd = Command::new(crate::binary::evenkeel());
    passwd
        .args(["passwd", name, "--role", "viewer"])
        .env_clear()
        .stdin(Stdio::piped())
        .stdout(Stdio::piped());
    let mut passwd = passwd.spawn().expect("evenkeel runs");
    let mut typed = passwd.stdin.take().expect("its standard input");
    typed
        .write_all(format!("{password}\n").as_bytes())
        .expect("can write the password");
    drop(typed);
    String::from_utf8(passwd.wait_with_output().expect("can wait for the command").stdout).expect("the output is UTF-8")
}

/// Returns a line for each entry of a recorded object whose value is another one now. New entries are fine.
pub fn changed_entries(released: &Value, now: &Value) -> Vec<String> {
    let entries = released.as_object().expect("entries by their names");
    let changed = entries.iter().filter(|(name, value)| now.get(name) != Some(value));
    let now = |name: &str| now.get(name).map_or_else(|| "gone".to_owned(), Value::to_string);
    changed
        .map(|(name, value)| format!("{name}: was {value} and is {}", now(name)))
        .collect()
}

/// Returns a document with the name of its type in the place of each value: `{"id": "string", "ports": ["integer"]}`.
///
/// Items of a list are taken together. What is `null` somewhere has the type that it has elsewhere.
pub fn shape(document: &Value) -> Value {
    match document {
        Value::Null => "null".into(),
        Value::Bool(_) => "boolean".into(),
        Value::Number(number) if number.is_f64() => "number".into(),
        Value::Number(_) => "integer".into(),
        Value::String(_) => "string".into(),
        Value::Array(items) => items.iter().map(shape).reduce(merge).into_iter().collect(),
        Value::Object(members) => members
            .iter()
            .map(|(name, value)| (name.clone(), shape(value)))
            .collect(),
    }
}

fn merge(one: Value, other: Value) -> Value {
    match (one, other) {
        (one, other) if one == other || other == "null" => one,
        (one, other) if one == "null" => other,
        (Value::Object(mut one), Value::Object(other)) => {
            for (name, shape) in other {
                let merged = one.entry(name).or_insert_with(|| "null".into());
                *merged = merge(merged.take(), shape);
            }
            one.into()
        }
        (Value::Array(one), Value::Array(other)) => one.into_iter().chain(other).reduce(merge).into_iter().collect(),
        _ => "several types".into(),
    }
}

/// Returns a line for each field of a recorded shape that is gone or has another type.
///
/// A value that was `null`, and a list that was empty, promise only their names.
pub fn broken_shape(at: &str, released: &Value, now: &Value) -> Vec<String> {
    match (released, now) {
        (Value::Object(members), Value::Object(others)) => {
            let broken = members.iter().map(|(name, shape)| match others.get(name) {
                Some(other) => broken_shape(&format!("{at}.{name}"), shape, other),
                None => vec![format!("{at}.{name} is gone")],
            });
            broken.flatten().collect()
        }
        (Value::Array(items), Value::Array(others)) => match (items.first(), others.first()) {
            (Some(item), Some(other)) => broken_shape(&format!("{at}[]"), item, other),
            (Some(_), None) => vec![format!("{at} is empty")],
            (None, _) => Vec::new(),
        },
        _ if released == "null" || released == now => Vec::new(),
        _ => vec![format!("{at} was {released} and is {now}")],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn written_json_parses_to_the_same_value() {
        let data = json!({ "short": [1, 2], "long": { "text": "x".repeat(200), "none": null, "empty": {} } });
        let mut text = String::new();
        write_lines(&data, 0, &mut text);
        assert_eq!(
            serde_json::from_str::<Value>(&text).expect("the text is valid JSON"),
            data
        );
        assert!(
            text.lines().count() > 4 && text.contains("\n  \"short\": [1,2]"),
            "{text}"
        );
    }

    #[test]
    fn broken_shape_accepts_only_added_fields() {
        let released = shape(&json!({ "items": [{ "id": "a", "lag": null }, { "id": "b", "lag": 1 }], "next": null }));
        assert_eq!(
            released,
            json!({ "items": [{ "id": "string", "lag": "integer" }], "next": "null" })
        );
        let same = json!({ "items": [{ "id": "a", "lag": 2, "new": true }], "next": "b" });
        assert_eq!(broken_shape("", &released, &shape(&same)), [""; 0]);
        let other = json!({ "items": [{ "id": 7, "lag": null }] });
        assert_eq!(
            broken_shape("", &released, &shape(&other)),
            [
                ".items[].id was \"string\" and is \"integer\"",
                ".items[].lag was \"integer\" and is \"null\"",
                ".next is gone"
            ]
        );
    }
}
