//! The type of an action of the dashboard: its form, and the function that performs it with operations of the API.
//! The folders of the subjects define the actions.

use std::pin::Pin;
use std::str::FromStr;

use evenkeel_cluster::catalog::WriteReceipt;
use evenkeel_core::http_client::percent_encode;
use evenkeel_core::model::RegionName;
use evenkeel_core::view::View;
use serde::Serialize;

use super::Dashboard;
use super::layout::PageError;
use super::page_context::PageContext;
use super::query::link;
use super::runs::ActionOutcome;
use super::visitor::{ConfirmedForm, Visitor};
use crate::api::operation::{ApiError, ApiRoute, Operation};

/// A kind of thing that actions are about.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum SubjectKind {
    Site,
    Node,
    Region,
    Pool,
    Certificate,
    Server,
    /// A move, start or stop of a node.
    Plan,
    /// The connections between the peers of a cluster.
    Links,
    /// A revision of the catalog.
    Revision,
}

impl SubjectKind {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Site => "site",
            Self::Node => "node",
            Self::Region => "region",
            Self::Pool => "pool",
            Self::Certificate => "certificate",
            Self::Server => "server",
            Self::Plan => "plan",
            Self::Links => "cluster",
            Self::Revision => "revision",
        }
    }

    /// Returns the path of the page about a subject.
    pub(crate) fn page_path(self, subject: &str) -> String {
        let folder = match self {
            Self::Site => "sites",
            Self::Node => "nodes",
            Self::Region => "regions",
            Self::Pool => "pools",
            Self::Certificate => return "/ui/certificates".to_owned(),
            Self::Server | Self::Plan => return "/ui/failover".to_owned(),
            Self::Links => return "/ui/speed".to_owned(),
            Self::Revision => "changes",
        };
        format!("/ui/{folder}/{}", percent_encode(subject))
    }

    /// Returns the sorted regions that the form of an action offers. `subject` is the name of the target.
    ///
    /// - For a pool: the regions that its scaling settings list, or else the regions of its nodes.
    /// - For a node: all regions that have nodes.
    /// - For a region: all other regions that have nodes.
    pub(crate) fn selectable_regions<'v>(self, subject: &str, view: &'v View) -> Vec<&'v str> {
        let subject_pool = match self {
            Self::Pool => view.pools().find(|pool| pool.settings().name.as_str() == subject),
            _ => None,
        };
        let scaled_regions = subject_pool.and_then(|pool| pool.settings().scaling.as_ref()?.regions.as_ref());

        let mut regions: Vec<&str> = if let Some(scaled_regions) = scaled_regions {
            scaled_regions.iter().map(RegionName::as_str).collect()
        } else {
            let pools = match subject_pool {
                Some(pool) => vec![pool],
                None => view.pools().collect(),
            };
            let nodes = pools.into_iter().flat_map(|pool| &pool.nodes);
            nodes.map(|node| view.region_of(node.settings()).as_str()).collect()
        };
        if self == Self::Region {
            regions.retain(|region| *region != subject);
        }

        regions.sort_unstable();
        regions.dedup();
        regions
    }
}

/// The input of a field.
#[derive(Clone, Copy, Debug)]
pub(crate) enum FieldKind {
    Text,
    /// A duration such as `30s`.
    Duration,
    /// A whole number with its limits.
    Number(u32, u32),
    /// A region of the cluster.
    Region,
    /// One of the values that the function returns for the subject of the action.
    Choice(fn(&PageContext, &str) -> Vec<String>),
}

/// A field in the form of an action.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ActionField {
    /// Name of the field in the form.
    pub(crate) name: &'static str,
    pub(crate) label: &'static str,
    pub(crate) kind: FieldKind,
    /// The value that counts if the field is empty; `None`: it must not be.
    pub(crate) if_empty: Option<&'static str>,
}

type ActionFuture<'a> = Pin<Box<dyn Future<Output = Result<ActionOutcome, PageError>> + Send + 'a>>;

/// An action that users can start with a form, such as draining a node.
#[derive(Debug)]
pub(crate) struct Action {
    /// Name of the action in URLs.
    pub(crate) name: &'static str,
    /// Title for a button. The form and the result add the subject.
    pub(crate) title: &'static str,
    pub(crate) subject: SubjectKind,
    /// The effect of the action, for the confirmation.
    pub(crate) effect: &'static str,
    pub(crate) fields: &'static [ActionField],
    /// The route of the operation, which says who may perform the action.
    pub(crate) route: &'static ApiRoute,
    pub(crate) perform: fn(&ActionInput) -> ActionFuture<'_>,
}

impl Action {
    /// Returns the title with the subject: `Drain: node web-1`.
    pub(crate) fn title_of(&self, subject: &str) -> String {
        format!("{}: {} {subject}", self.title, self.subject.name())
    }

    /// Returns the address of the form that asks for confirmation.
    pub(crate) fn form_path(&self, subject: &str) -> String {
        link(&format!("/ui/actions/{}", self.name), &[(self.subject.name(), subject)])
    }
}

/// An action that a visitor has confirmed.
pub(crate) struct ActionInput {
    pub(crate) dashboard: Dashboard,
    pub(crate) visitor: Visitor,
    /// The id of this run of the action.
    pub(crate) id: String,
    pub(super) subject: String,
    pub(super) form: ConfirmedForm,
}

impl ActionInput {
    /// Returns the name of the node, the region or whatever the action is about.
    pub(crate) fn subject(&self) -> String {
        self.subject.clone()
    }

    /// Returns the value of a field of the form; `None` if it is empty.
    pub(crate) fn text(&self, field: &str) -> Option<String> {
        self.form.get(field).map(str::to_owned)
    }

    pub(crate) fn number<T: FromStr>(&self, field: &str) -> Result<Option<T>, ApiError> {
        let invalid = |text| ApiError::bad_field(field, format_args!("{text} is no whole number, or out of range"));
        self.form
            .get(field)
            .map(|text| text.parse().map_err(|_| invalid(text)))
            .transpose()
    }

    /// Runs an operation as the visitor. If the form has an ETag, the catalog must still have it.
    pub(crate) async fn call<O: Operation + Serialize>(&self, operation: O) -> Result<O::Response, PageError> {
        let etag = self
            .form
            .get("etag")
            .map(str::parse)
            .transpose()
            .map_err(|_| PageError::outdated_page())?;
        self.dashboard.call(&self.visitor, operation, etag).await
    }

    /// Runs an operation that changes the catalog.
    pub(crate) async fn write<O: Operation<Response = WriteReceipt> + Serialize>(
        &self,
        operation: O,
    ) -> Result<ActionOutcome, PageError> {
        Ok(self.call(operation).await?.into())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use evenkeel_core::model::{Catalog, Member, Members, Pool, Scaling};
    use evenkeel_core::sys;
    use evenkeel_core::view::first_view;

    use super::*;
    use crate::api::tests::handles;

    #[tokio::test]
    async fn a_form_offers_only_regions_that_the_action_accepts() {
        // Pool `web` has nodes in both regions, and pool `api` in one.
        let view = handles().view.load();
        for (kind, subject, expected) in [
            (SubjectKind::Region, "eu-west", &["default"][..]),
            (SubjectKind::Region, "default", &["eu-west"]),
            (SubjectKind::Pool, "web", &["default", "eu-west"]),
            (SubjectKind::Pool, "api", &["default"]),
        ] {
            assert_eq!(kind.selectable_regions(subject, &view), expected, "{subject}");
        }
        let scaling = Scaling::new("vpn".parse().unwrap());
        let scaling = Some(Scaling {
            regions: Some(vec!["no".parse().unwrap()]),
            min_nodes: 0,
            ..scaling
        });
        let catalog = Catalog::new(vec![Pool {
            scaling,
            ..Pool::new("exits".parse().unwrap())
        }])
        .unwrap();
        let own = Member {
            id: "ams-1".parse().unwrap(),
            region: RegionName::default(),
        };
        let view = first_view(&catalog, Arc::new(Members::alone(own)), sys::now());
        let regions = SubjectKind::Pool.selectable_regions("exits", &view);
        assert_eq!(regions, ["no"], "an operator can start the first node");
    }
}
