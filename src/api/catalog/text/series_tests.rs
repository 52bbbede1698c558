//! Random series of edits, forms, writes of the API and rollbacks, compared with a model that knows no TOML or JSON.

use evenkeel_cluster::catalog::{CatalogChange, ResourceKind, TextChange, list_resources};
use proptest::prelude::*;
use serde_json::json;

use super::tests::{EditedCatalog, expand};
use crate::config::catalog_text::{KeyEdit, SiteEdit, edit_site};

const HEAD: &str = "# Ask ada first.\n[[region]]\nname   =   'eu' # odd spaces\n";
const SITES: usize = 3;
const ADDRESSES: [&str; 3] = ["10.0.0.1:80", "10.0.0.2:80", "10.0.0.3:80"];
const STRATEGIES: [&str; 3] = ["random", "round_robin", "health_score"];

/// The keys of a site, as positions in [`SiteValues`].
const ADDRESS: usize = 0;
const STRATEGY: usize = 1;
/// Only the first text has comments in its sites.
const HAS_COMMENT: usize = 2;
/// Only the API sets it; 0 is none.
const WEIGHT: usize = 3;

type SiteValues = [usize; 4];

#[derive(Clone, Debug)]
enum SeriesAction {
    /// Edits the text of `age` steps ago. Sets a key, or without one removes the site. A missing site is added.
    Edit {
        age: usize,
        key: Option<usize>,
        is_form: bool,
    },
    PutWeight,
    PutStrategy,
    RollBack {
        age: usize,
    },
}

/// The real catalog after a step, and the model of its text and of its sites in use.
#[derive(Clone)]
struct SeriesState {
    catalog: EditedCatalog,
    written: [Option<SiteValues>; SITES],
    in_use: [Option<SiteValues>; SITES],
}

/// The model expects a conflict.
struct ModelConflictError;

fn host(site: usize) -> String {
    format!("s{site}.test")
}

fn node_id(site: usize, values: SiteValues) -> String {
    format!("{}-{}", host(site), ADDRESSES[values[ADDRESS]].replace(':', "-"))
}

fn site_lines(site: usize, values: Option<SiteValues>) -> String {
    let Some(values) = values else { return String::new() };
    format!(
        "[[site]]\nhost = \"{}\"{}\nhttps = false\nnodes = [\"{}\"]\nstrategy = \"{}\"\n",
        host(site),
        "   # ours".repeat(values[HAS_COMMENT]),
        ADDRESSES[values[ADDRESS]],
        STRATEGIES[values[STRATEGY]]
    )
}

fn form_edit(site: usize, is_new: bool, values: Option<SiteValues>) -> SiteEdit {
    let Some(values) = values else {
        return SiteEdit::Remove { site: host(site) };
    };
    let set = |key: &'static str, value: toml::Value| KeyEdit {
        path: vec![key],
        value: Some(value),
    };
    let keys = vec![
        set("host", host(site).into()),
        set("https", false.into()),
        set("nodes", vec![ADDRESSES[values[ADDRESS]]].into()),
        set("strategy", STRATEGIES[values[STRATEGY]].into()),
    ];

    if is_new {
        SiteEdit::Add(keys)
    } else {
        SiteEdit::Change { site: host(site), keys }
    }
}

/// Makes the change from `before` to `after` in a site that others may have changed.
fn change_model(
    before: Option<SiteValues>,
    after: Option<SiteValues>,
    current: Option<SiteValues>,
) -> Result<Option<SiteValues>, ModelConflictError> {
    if after == before || after == current {
        return Ok(current);
    }
    if current == before {
        return Ok(after);
    }

    let after = after.ok_or(ModelConflictError)?;
    let mut current = current.ok_or(ModelConflictError)?;
    let Some(before) = before else {
        // Both have added the site. They agree if only its comment differs.
        let has_same_values = [ADDRESS, STRATEGY].iter().all(|&key| after[key] == current[key]);
        return has_same_values.then_some(Some(current)).ok_or(ModelConflictError);
    };

    let key = if before[ADDRESS] == after[ADDRESS] {
        STRATEGY
    } else {
        ADDRESS
    };

    let loses_weight = key == ADDRESS && current[WEIGHT] > 0;
    if loses_weight || ![before[key], after[key]].contains(&current[key]) {
        return Err(ModelConflictError);
    }
    current[key] = after[key];
    Ok(Some(current))
}

impl SeriesState {
    fn new() -> Self {
        let written = [Some([0, 0, 1, 0]), Some([1, 1, 1, 0]), None];
        let text = format!("{HEAD}\n{}\n{}", site_lines(0, written[0]), site_lines(1, written[1]));
        Self {
            catalog: EditedCatalog::new(&text),
            written,
            in_use: written,
        }
    }

    /// Returns the lines outside of one site.
    fn other_lines(&self, site: usize) -> Vec<String> {
        let text = self
            .catalog
            .text()
            .unwrap()
            .replace(&site_lines(site, self.written[site]), "");
        text.lines()
            .filter(|line| !line.is_empty())
            .map(str::to_owned)
            .collect()
    }

    /// Changes a site in the text of the state `seen`, and saves the edit unless it has a conflict.
    fn edit(&mut self, seen: &Self, site: usize, after: Option<SiteValues>, is_form: bool) {
        let before = seen.written[site];
        let base = seen.catalog.text().unwrap();
        let source = match before {
            _ if is_form => edit_site(&base, &form_edit(site, before.is_none(), after)).unwrap(),
            Some(_) => base.replace(&site_lines(site, before), &site_lines(site, after)),
            None => format!("{base}\n{}", site_lines(site, after)),
        };
        let plan = self.catalog.plan(&base, &source);

        if let Ok(written) = change_model(before, after, self.written[site])
            && let Ok(in_use) = change_model(self.written[site], written, self.in_use[site])
        {
            assert_eq!(plan.conflicts.first().map(|conflict| &conflict.key), None);
            let untouched = self.other_lines(site);
            self.catalog.apply(plan.desired, &plan.text);
            self.written[site] = written;
            self.in_use[site] = in_use;
            assert_eq!(self.other_lines(site), untouched);

            let repeated = self.catalog.plan(&base, &source);
            assert!(repeated.conflicts.is_empty());
            assert_eq!(repeated.desired, self.catalog.0.desired);
        } else {
            assert!(!plan.conflicts.is_empty(), "{}", plan.lines);
        }
    }

    /// `earlier` has the states before this step, the oldest one first.
    fn run(&mut self, earlier: &[Self], action: &SeriesAction, site: usize, value: usize) {
        let position = |age: usize| earlier.len().saturating_sub(age + 1);
        match *action {
            SeriesAction::Edit { age, key, is_form } => {
                let seen = &earlier[position(age)];
                let after = match (seen.written[site], key) {
                    (None, _) => Some([value, value, 0, 0]),
                    (Some(_), None) => None,
                    (Some(mut values), Some(key)) => {
                        values[key] = value;
                        Some(values)
                    }
                };
                self.edit(seen, site, after, is_form);
            }
            SeriesAction::PutWeight => {
                let Some(values) = &mut self.in_use[site] else { return };
                values[WEIGHT] = value + 2;
                let keys = json!({ "weight": values[WEIGHT] });
                self.catalog
                    .put(ResourceKind::Node, &node_id(site, *values), None, &keys);
            }
            SeriesAction::PutStrategy => {
                let Some(values) = &mut self.in_use[site] else { return };
                values[STRATEGY] = value;
                let keys = json!({ "strategy": STRATEGIES[value] });
                self.catalog.put(ResourceKind::Pool, &host(site), None, &keys);
            }
            SeriesAction::RollBack { age } => {
                let restored = &earlier[position(age)];
                let body = restored.catalog.0.clone();
                let revision = body.history.last().unwrap().change_number();
                let change = CatalogChange::Rollback {
                    revision,
                    desired: body.desired,
                };
                self.catalog.write(&change, TextChange::Set(body.text.unwrap()));
                self.written = restored.written;
                self.in_use = restored.in_use;
            }
        }
    }

    fn compare_with_model(&self) {
        let text = self.catalog.text().unwrap();
        let desired = &self.catalog.0.desired;
        let pools = list_resources(desired, ResourceKind::Pool);
        assert!(text.starts_with(HEAD), "{text}");
        assert_eq!(pools.len(), self.in_use.iter().flatten().count());
        assert_eq!(pools.len(), list_resources(desired, ResourceKind::Route).len());

        for (site, values) in self.in_use.into_iter().enumerate() {
            let Some(values) = values else { continue };
            let mut node = json!({ "id": node_id(site, values), "address": ADDRESSES[values[ADDRESS]] });
            if values[WEIGHT] > 0 {
                node["weight"] = json!(values[WEIGHT]);
            }

            let (_, _, pool) = pools.iter().find(|(name, ..)| *name == host(site)).unwrap();
            assert_eq!(pool["node"], json!([node]));
            assert_eq!(pool["strategy"], STRATEGIES[values[STRATEGY]]);
            assert!(text.contains(&site_lines(site, self.written[site])), "{text}");
        }

        // Applying the shown text changes something exactly if a difference is listed.
        let difference = self.catalog.with_text(Some(&text)).difference_to(&text).unwrap();
        assert_eq!(difference.is_empty(), expand(&text) == *desired);
        assert_eq!(difference.is_empty(), self.written == self.in_use);
    }
}

fn actions() -> impl Strategy<Value = SeriesAction> {
    let key = proptest::option::weighted(0.8, ADDRESS..=STRATEGY);
    let edit =
        (0..4_usize, key, any::<bool>()).prop_map(|(age, key, is_form)| SeriesAction::Edit { age, key, is_form });
    prop_oneof![
        6 => edit,
        1 => Just(SeriesAction::PutWeight),
        1 => Just(SeriesAction::PutStrategy),
        1 => (1..6_usize).prop_map(|age| SeriesAction::RollBack { age }),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(40))]

    #[test]
    fn edits_keep_other_lines_and_undo_no_write_of_the_api(
        steps in proptest::collection::vec((actions(), 0..SITES, 0..ADDRESSES.len()), 1..20),
    ) {
        let mut state = SeriesState::new();
        let mut earlier = Vec::new();
        for (action, site, value) in steps {
            earlier.push(state.clone());
            state.run(&earlier, &action, site, value);
            state.compare_with_model();
        }
    }
}
