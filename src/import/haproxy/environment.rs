//! The environment variables in a configuration. The environment in which HAProxy runs is not known.

use std::collections::BTreeMap;

use crate::source::Directive;

/// Maximum length of all values that take the place of variables. Lines of `setenv` can double a value again and again.
const REPLACED_BYTES_MAX: usize = crate::INPUT_BYTES_MAX;

/// The variables that the lines so far have set.
#[derive(Default)]
pub(super) struct HaproxyEnvironment {
    values: BTreeMap<String, String>,
    /// The values of `presetenv`, which those of the real environment replace.
    presets: BTreeMap<String, String>,
    replaced_bytes: usize,
    /// True if a word has got a value that the real environment may replace.
    pub(super) has_assumed: bool,
}

impl HaproxyEnvironment {
    /// Applies a line of `global`.
    pub(super) fn apply(&mut self, line: &Directive) {
        let [name, value] = [0, 1].map(|position| line.arg(position).to_owned());
        match line.name.as_str() {
            "setenv" => {
                self.values.insert(name, value);
            }
            "presetenv" => {
                self.presets.entry(name).or_insert(value);
            }
            "unsetenv" | "resetenv" => {
                // The second keyword lists the variables that stay.
                let stays = |name: &str| line.has_arg(name) == (line.name == "resetenv");
                self.values.retain(|name, _| stays(name));
                self.presets.retain(|name, _| stays(name));
            }
            _ => return,
        }
        line.used();
    }

    /// Returns the text for a reference such as `PORT` or `PORT-80`. A variable without a value stays as `${PORT}`.
    pub(super) fn expand(&mut self, reference: &str) -> String {
        let (name, default) = match reference.split_once('-') {
            Some((name, default)) => (name, Some(default)),
            None => (reference, None),
        };
        let written = self.values.get(name).map(String::as_str);
        let value = written.or(self.presets.get(name).map(String::as_str)).or(default);

        self.replaced_bytes += value.map_or(0, str::len);
        // `${NAME[*]}` stands for several words.
        match value.filter(|_| !name.ends_with("[*]") && self.replaced_bytes <= REPLACED_BYTES_MAX) {
            Some(value) => {
                self.has_assumed |= written.is_none();
                value.to_owned()
            }
            None => format!("${{{name}}}"),
        }
    }
}
