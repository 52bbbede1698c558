//! A file of settings to which a reader adds examples.

/// A file as a list of its top-level sections, each with the sections inside it.
#[derive(Default)]
pub(super) struct SettingsFile(Vec<String>);

impl SettingsFile {
    /// Adds the sections of an example. One with the header and the name of an existing section replaces it.
    pub(super) fn add(&mut self, example: &str) {
        let mut sections: Vec<String> = Vec::new();
        for line in example
            .lines()
            .map(str::trim_start)
            .filter(|line| !line.starts_with('#'))
        {
            let header = line.split(']').next().unwrap_or_default();
            let is_inner = header.trim_start_matches("[[shared.").contains('.');
            if line.starts_with('[') && (!is_inner || sections.is_empty()) {
                sections.push(String::new());
            }
            sections
                .last_mut()
                .into_iter()
                .for_each(|section| *section += &format!("{line}\n"));
        }
        for section in sections {
            match self.0.iter_mut().find(|old| identity(old) == identity(&section)) {
                Some(old) => *old = section,
                None => self.0.push(section),
            }
        }
    }

    pub(super) fn text(&self) -> String {
        self.0.concat()
    }
}

/// Returns the header of a section. In a list, the first key belongs to it, which is the name.
fn identity(section: &str) -> Vec<&str> {
    let lines = section
        .lines()
        .map(|line| line.split('#').next().unwrap_or_default().trim());
    lines.take(if section.starts_with("[[") { 2 } else { 1 }).collect()
}
