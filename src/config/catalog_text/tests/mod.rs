mod extraction;
mod merging;
mod reading;
#[cfg(feature = "dashboard")]
mod site_edit;

use std::path::Path;

use proptest::prelude::*;

/// Returns the texts of the settings files in `deploy/`.
fn deployed_files() -> Vec<String> {
    let deploy = Path::new(env!("CARGO_MANIFEST_DIR")).join("deploy");
    let mut files = Vec::new();
    for folder in ["", "container", "debian", "examples"] {
        for entry in std::fs::read_dir(deploy.join(folder)).unwrap() {
            let path = entry.unwrap().path();
            if path.extension().is_some_and(|extension| extension == "toml") {
                files.push(std::fs::read_to_string(path).unwrap());
            }
        }
    }
    assert!(files.len() > 10);
    files
}

fn site(name: &str) -> String {
    format!("# About {name}\n[[site]]\nhost = '{name}.example'\npool = '{name}'\n")
}

/// Returns a site for each letter.
fn sites(names: &str) -> String {
    let sites: Vec<String> = names.chars().map(|name| site(&name.to_string())).collect();
    sites.join("\n")
}

/// Texts of any characters, with many that mean something in TOML.
fn any_text() -> impl Strategy<Value = String> {
    r#"(?s)(.|["'\\\n\r#=,.\[\]{} \x00\x1b\x7f]|"""|\n\[\[site\]\]\n|\n\[api\]\n|a = 1){0,12}"#
}
