//! Compares what this version writes and reads with what released versions wrote.
//!
//! A folder with a format has a module `released` and, below `released/`, one text file for each release, named after
//! its commit. Each line is a sample: its name, a space, and what that release wrote, as hex, as text or as JSON. Lines
//! that begin with `#` are comments. The file of a release never changes. What a later release adds goes into a file of
//! its own.

use std::collections::BTreeSet;
use std::fmt::{Debug, Display};
use std::fs;

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

/// Checks that a text is read as the value of a sample; an error says how it is read.
type Reads = dyn Fn(&str) -> Result<(), String>;

/// A value that this version writes, and a check that a recorded text still means this value.
pub struct Sample {
    name: String,
    written: String,
    /// True if this version has to write exactly what is recorded.
    is_exact: bool,
    reads: Box<Reads>,
}

impl Sample {
    /// A value that is written as bytes, which are recorded as hex.
    pub fn bytes<T, E, D>(
        name: impl Into<String>,
        value: T,
        encode: impl Fn(&T) -> Result<Vec<u8>, E>,
        decode: impl Fn(&[u8]) -> Result<T, D> + 'static,
    ) -> Self
    where
        T: Debug + PartialEq + 'static,
        E: Debug,
        D: Display,
    {
        let written = hex(&encode(&value).expect("a sample can be written"));
        Self::text(name, value, written, move |text| {
            let bytes = decode_hex(text).ok_or_else(|| "the record is not hex".to_owned())?;
            decode(&bytes).map_err(|error| error.to_string())
        })
    }

    /// A value that is written as text.
    pub fn text<T: Debug + PartialEq + 'static>(
        name: impl Into<String>,
        value: T,
        written: String,
        read: impl Fn(&str) -> Result<T, String> + 'static,
    ) -> Self {
        let reads = move |text: &str| match read(text)? {
            read if read == value => Ok(()),
            read => Err(format!("it is read as {read:?}, and means {value:?}")),
        };
        Self {
            name: name.into(),
            written,
            is_exact: true,
            reads: Box::new(reads),
        }
    }

    /// A value that is recorded as JSON: that each key still means what it meant.
    pub fn json<T: Debug + DeserializeOwned + PartialEq + Serialize + 'static>(name: &str, value: T) -> Self {
        let written = serde_json::to_string(&value).expect("a sample can be written");
        let read = |text: &str| serde_json::from_str(text).map_err(|error| error.to_string());
        Self::text(name, value, written, read).allow_other_encodings()
    }

    /// A result that every peer has to compute alike from the same input.
    pub fn computed(name: &str, result: impl Display) -> Self {
        Self::text(name, (), result.to_string(), |_| Ok(()))
    }

    /// Allows that this version writes the value in other bytes, as compression does it. Only reading is compared.
    pub fn allow_other_encodings(self) -> Self {
        Self {
            is_exact: false,
            ..self
        }
    }
}

/// Reads a JSON text as one type and writes the value again.
pub type Rewrite = fn(&str) -> serde_json::Result<Value>;

/// [`Rewrite`] for the type `T`.
pub fn rewrite<T: DeserializeOwned + Serialize>(text: &str) -> serde_json::Result<Value> {
    serde_json::to_value(serde_json::from_str::<T>(text)?)
}

/// Compares every record in `folder` with the sample of its name, or with the JSON type that the
/// part of its name before the first `/` stands for. JSON may have more keys than are recorded: released versions
/// ignore keys that they do not know.
///
/// Prints the line of each sample that no release has yet, for the file of the next release.
#[track_caller]
pub fn check(folder: &str, samples: &[Sample], json: &[(&str, Rewrite)]) {
    let files = fs::read_dir(folder).expect("a folder with the records of releases");
    let files = files.map(|file| file.expect("the folder can be read").path());
    let mut files: Vec<_> = files
        .filter(|file| file.extension().is_some_and(|extension| extension == "txt"))
        .collect();
    files.sort();
    let (mut faults, mut names) = (Vec::new(), BTreeSet::new());
    for file in &files {
        let release = file.file_stem().unwrap_or_default().to_string_lossy().into_owned();
        let text = fs::read_to_string(file).expect("a record is text");
        for line in text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
            let (name, recorded) = line.split_once(' ').unwrap_or((line, ""));
            let is_new = names.insert(name.to_owned());
            let fault = if is_new {
                compare(name, recorded, samples, json)
            } else {
                Err("it is recorded twice".into())
            };
            faults.extend(fault.err().map(|fault| format!("{name} of release {release}: {fault}")));
        }
    }
    for (kind, _) in json {
        if !names.iter().any(|name| name.split('/').next() == Some(kind)) {
            faults.push(format!("{kind}: no release has a record of it"));
        }
    }
    for sample in samples.iter().filter(|sample| !names.contains(&sample.name)) {
        #[expect(clippy::print_stdout, reason = "the lines are for the file of the next release")]
        {
            println!("{} {}", sample.name, sample.written);
        }
    }
    assert!(
        faults.is_empty(),
        "{} released formats have changed:\n{}",
        faults.len(),
        faults.join("\n")
    );
}

fn compare(name: &str, recorded: &str, samples: &[Sample], json: &[(&str, Rewrite)]) -> Result<(), String> {
    let sample = samples.iter().find(|sample| sample.name == name);
    if let Some(sample) = sample {
        (sample.reads)(recorded)?;
        if sample.is_exact && sample.written != recorded {
            return Err(format!(
                "it was written as\n  {recorded}\nand is now written as\n  {}",
                sample.written
            ));
        }
    }
    let kind = name.split('/').next().unwrap_or(name);
    let Some((_, rewrite)) = json.iter().find(|(rewritten_kind, _)| *rewritten_kind == kind) else {
        let missing = || "no sample has this name. Released messages and variants stay".to_owned();
        return sample.map(|_| ()).ok_or_else(missing);
    };
    let before: Value = serde_json::from_str(recorded).map_err(|error| format!("the record is not JSON: {error}"))?;
    let now = rewrite(recorded).map_err(|error| format!("it can no longer be read: {error}"))?;
    if has(&now, &before) {
        Ok(())
    } else {
        Err(format!("it was written as\n  {before}\nand is now written as\n  {now}"))
    }
}

/// Returns true if `now` contains all of `before`; further keys are allowed.
fn has(now: &Value, before: &Value) -> bool {
    match (now, before) {
        (Value::Object(now), Value::Object(before)) => before
            .iter()
            .all(|(key, before)| now.get(key).is_some_and(|now| has(now, before))),
        (Value::Array(now), Value::Array(before)) => {
            now.len() == before.len() && now.iter().zip(before).all(|(now, before)| has(now, before))
        }
        _ => now == before,
    }
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn decode_hex(hex: &str) -> Option<Vec<u8>> {
    let (pairs, rest) = hex.as_bytes().as_chunks::<2>();
    let byte = |pair: &[u8; 2]| u8::from_str_radix(std::str::from_utf8(pair).ok()?, 16).ok();
    if rest.is_empty() {
        pairs.iter().map(byte).collect()
    } else {
        None
    }
}
