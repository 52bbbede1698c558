//! The overview of an installation that has no nodes yet: the lines to write, and the command that applies them.

use std::collections::BTreeSet;

use evenkeel_core::model::FinalAction;
use maud::{Markup, html};

use crate::peer::Handles;

const LISTENER: &str = "[[listener]]\nname = \"web\"\nlisten = \"0.0.0.0:80\"\n";
const SITE: &str = "[[site]]\nhost = \"shop.example.com\"\nnodes = [\"10.0.1.10:8000\", \"10.0.1.11:8000\"]\n";

/// Returns true if the first catalog is still in use, and it has no node, starts none, and has no route that does more
/// than send a fixed text. If a later change removes all nodes, that is a problem, and not a beginning.
pub(crate) fn is_empty(handles: &Handles) -> bool {
    let view = handles.view.load();
    let last_change = handles.context().state.load().applied.last_change_number();
    if last_change.is_some_and(|number| number.get() > 1) {
        return false;
    }

    let has_no_nodes = view
        .pools()
        .all(|pool| pool.nodes.is_empty() && pool.settings().scaling.is_none());
    let mut routes = view.routes().entries().iter();
    has_no_nodes && routes.all(|entry| matches!(entry.route.then.end, Some(FinalAction::Answer(_))))
}

/// Shows a new user how to add servers, with an example for each pool that the listeners of this peer name.
pub(crate) fn first_steps(handles: &Handles) -> Markup {
    let listeners = handles.listeners.now();
    let pool_names: BTreeSet<&str> = listeners
        .iter()
        .filter(|listener| !listener.pool.is_none())
        .map(|listener| listener.pool.as_str())
        .collect();
    let example_pool =
        |name: &str| format!("[[pool]]\nname = \"{name}\"\nnodes = [\"10.0.1.10:8000\", \"10.0.1.11:8000\"]\n");
    let example = if pool_names.is_empty() {
        SITE.to_owned()
    } else {
        Vec::from_iter(pool_names.into_iter().map(example_pool)).join("\n")
    };

    html! {
        h1 { "Add your servers" }
        p { "Evenkeel is running, but has no servers to send requests to." }
        @if handles.catalog_file.is_followed {
            p { "Write their addresses into the settings file of this peer, in place of its pools and routes:" }
            pre tabindex="0" { (example) }
        } @else {
            p { "Write their addresses into a file " code { "catalog.toml" } " (the package has one in "
                code { "/etc/evenkeel" } "):" }
            pre tabindex="0" { (example) }
            p { "Then run this command in its folder, on any one machine. All peers get the change." }
            pre tabindex="0" { "sudo evenkeel apply catalog.toml" }
        }
        @if listeners.is_empty() {
            p { "This peer also needs an address for clients. Add it to its settings file:" }
            pre tabindex="0" { (LISTENER) }
        }
    }
}
