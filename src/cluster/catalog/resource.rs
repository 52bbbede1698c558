//! Resources in the desired state of the catalog (pools, nodes, regions, servers and routes): finding, putting and
//! deleting them by name. Shared items are found here too, but they change only with the whole catalog.

use std::fmt;

use evenkeel_core::model::SharedKind;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::json::{Etag, JsonObject};

/// Kind of a resource in the catalog.
#[derive(Clone, Copy, Debug, Deserialize, Eq, JsonSchema, Ord, PartialEq, PartialOrd, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum ResourceKind {
    /// A pool, with its nodes.
    Pool,
    /// A node of a pool.
    Node,
    /// A region.
    Region,
    /// A server.
    Server,
    /// A route.
    Route,
}

impl ResourceKind {
    /// All kinds of resources, in the order of a catalog document.
    pub const ALL: [Self; 5] = [Self::Pool, Self::Node, Self::Region, Self::Server, Self::Route];

    /// Returns the key under which a catalog document lists resources of this kind.
    pub fn key(self) -> &'static str {
        match self {
            Self::Pool => "pool",
            Self::Node => "node",
            Self::Region => "region",
            Self::Server => "server",
            Self::Route => "route",
        }
    }

    /// Returns the key of a resource that contains its name: `name` or `id`.
    pub fn id_key(self) -> &'static str {
        match self {
            Self::Node | Self::Server => "id",
            Self::Pool | Self::Region | Self::Route => "name",
        }
    }
}

impl fmt::Display for ResourceKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.key())
    }
}

/// Kind and name of a resource in the catalog, such as a pool.
#[derive(Clone, Debug, Deserialize, Eq, JsonSchema, Ord, PartialEq, PartialOrd, Serialize)]
pub struct ResourceName {
    /// Kind of the resource.
    pub kind: ResourceKind,
    /// Name or ID of the resource.
    pub id: String,
}

impl fmt::Display for ResourceName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {:?}", self.kind, self.id)
    }
}

/// Tells whether a write to the catalog may create a resource, replace it, or both.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum PutMode {
    /// Creates the resource. Fails if it exists.
    Create,
    /// Replaces the resource. Fails if it does not exist.
    Replace,
    /// Creates or replaces the resource.
    Put,
}

/// Reason why a resource of the catalog cannot be put or deleted.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum ResourceError {
    /// The resource does not exist.
    #[error("there is no {0}")]
    NotFound(ResourceName),
    /// The resource does not exist, so it cannot be replaced.
    #[error("there is no {0} to replace")]
    NothingToReplace(ResourceName),
    /// The resource exists already.
    #[error("{0} already exists")]
    Exists(ResourceName),
    /// The content has another name than the request.
    #[error("the request path has {kind} {requested:?}, but the body has {inside:?}")]
    OtherName {
        /// Kind of the resource in the request.
        kind: ResourceKind,
        /// Name that the content gives to the resource.
        inside: String,
        /// Name that the request gives to the resource.
        requested: String,
    },
    /// The node does not exist, and the request names no pool to create it in.
    #[error("node {0:?} does not exist, and the request names no pool to create it in")]
    PoolMissing(String),
}

/// Returns the resources of a kind that `object` lists. Elements that are not objects are skipped.
fn iter_list(object: &JsonObject, kind: ResourceKind) -> impl Iterator<Item = &JsonObject> {
    object
        .get(kind.key())
        .and_then(Value::as_array)
        .into_iter()
        .flatten()
        .filter_map(Value::as_object)
}

/// Returns the name of a resource in the catalog.
fn id_of(resource: &JsonObject, kind: ResourceKind) -> Option<&str> {
    resource.get(kind.id_key()).and_then(Value::as_str)
}

/// Returns all resources of a kind with their names, and for nodes the name of the pool.
pub fn list_resources(desired: &JsonObject, kind: ResourceKind) -> Vec<(&str, Option<&str>, &JsonObject)> {
    let named = |resource, pool| Some((id_of(resource, kind)?, pool, resource));
    match kind {
        ResourceKind::Node => iter_list(desired, ResourceKind::Pool)
            .flat_map(|pool| iter_list(pool, kind).map(move |node| (node, id_of(pool, ResourceKind::Pool))))
            .filter_map(|(node, pool)| named(node, pool))
            .collect(),
        _ => iter_list(desired, kind)
            .filter_map(|resource| named(resource, None))
            .collect(),
    }
}

/// Returns the shared items of a kind, each with its name in messages: `shared.listener "db"`.
pub(super) fn list_shared_items(desired: &JsonObject, kind: SharedKind) -> Vec<(String, &Value)> {
    let items = match desired.get("shared").and_then(|shared| shared.get(kind.section())) {
        Some(Value::Array(items)) => items.as_slice(),
        Some(item) => std::slice::from_ref(item),
        None => &[],
    };

    let mut labeled = Vec::new();
    for item in items {
        let name = kind.item_name(item[kind.name_key()].as_str().unwrap_or_default());
        labeled.push((format!("shared.{} {name:?}", kind.section()), item));
    }
    labeled
}

/// A key of a shared item as differences name it: `shared.listener "db".access_log.file`.
pub(super) struct SharedKeyPath<'p> {
    pub(super) kind: SharedKind,
    /// The first part: `shared.listener "db"`.
    pub(super) item: &'p str,
    /// The rest: `access_log.file`.
    pub(super) key: &'p str,
}

impl<'p> SharedKeyPath<'p> {
    /// Returns `None` for all other keys of the catalog.
    pub(super) fn parse(path: &'p str) -> Option<Self> {
        let (section, rest) = path.strip_prefix("shared.")?.split_once(" \"")?;
        let (_, key) = rest.split_once("\".")?;
        Some(Self {
            kind: SharedKind::ALL.into_iter().find(|kind| kind.section() == section)?,
            item: path.strip_suffix(key)?.strip_suffix('.')?,
            key,
        })
    }
}

/// Returns a resource of the catalog, and for a node the name of its pool.
pub fn find_resource<'d>(desired: &'d JsonObject, name: &ResourceName) -> Option<(Option<&'d str>, &'d JsonObject)> {
    list_resources(desired, name.kind)
        .into_iter()
        .find(|(id, ..)| *id == name.id)
        .map(|(_, pool, resource)| (pool, resource))
}

/// Returns the ETag of a resource in a catalog document, or of the whole document if `name` is `None`. Returns `None`
/// if the resource does not exist.
pub fn find_etag(desired: &JsonObject, name: Option<&ResourceName>) -> Option<Etag> {
    match name {
        Some(name) => find_resource(desired, name).map(|(_, resource)| Etag::of(resource)),
        None => Some(Etag::of(desired)),
    }
}

/// Creates or replaces a resource in the catalog. A pool keeps its nodes if the content has none. A node stays in its
/// pool, unless the request names another one.
pub(super) fn put_resource(
    desired: &mut JsonObject,
    name: &ResourceName,
    pool: Option<&str>,
    mut content: JsonObject,
    mode: PutMode,
) -> Result<(), ResourceError> {
    let kind = name.kind;
    check_or_add_name(&mut content, name)?;

    let (previous_pool, existing) = match find_resource(desired, name) {
        Some((pool, resource)) => (pool.map(str::to_owned), Some(resource.clone())),
        None => (None, None),
    };
    match (&existing, mode) {
        (Some(_), PutMode::Create) => return Err(ResourceError::Exists(name.clone())),
        (None, PutMode::Replace) => return Err(ResourceError::NothingToReplace(name.clone())),
        _ => {}
    }

    let nodes_key = ResourceKind::Node.key();
    if kind == ResourceKind::Pool
        && !content.contains_key(nodes_key)
        && let Some(existing_nodes) = existing.as_ref().and_then(|resource| resource.get(nodes_key))
    {
        content.insert(nodes_key.to_owned(), existing_nodes.clone());
    }

    let parent = if kind == ResourceKind::Node {
        prepare_pool_for_node(desired, name, pool, previous_pool.as_deref())?
    } else {
        desired
    };
    replace_or_append(parent, name, content);
    Ok(())
}

/// Checks that the content of a resource has the name of the request. Adds the name if the content has none.
fn check_or_add_name(content: &mut JsonObject, name: &ResourceName) -> Result<(), ResourceError> {
    let id_key = name.kind.id_key();
    match content.get(id_key) {
        Some(Value::String(inside)) if *inside != name.id => Err(ResourceError::OtherName {
            kind: name.kind,
            inside: inside.clone(),
            requested: name.id.clone(),
        }),
        // Values that are not strings are reported when the document is checked.
        Some(_) => Ok(()),
        None => {
            content.insert(id_key.to_owned(), Value::String(name.id.clone()));
            Ok(())
        }
    }
}

/// Returns the pool that gets a node. If the node changes its pool, it is deleted from the previous one.
fn prepare_pool_for_node<'d>(
    desired: &'d mut JsonObject,
    node: &ResourceName,
    requested_pool: Option<&str>,
    previous_pool: Option<&str>,
) -> Result<&'d mut JsonObject, ResourceError> {
    let Some(pool) = requested_pool.or(previous_pool) else {
        return Err(ResourceError::PoolMissing(node.id.clone()));
    };

    let changes_pool = previous_pool.is_some_and(|previous| previous != pool);
    if changes_pool && find_pool_mut(desired, pool).is_some() {
        delete_resource(desired, node)?;
    }
    find_pool_mut(desired, pool).ok_or_else(|| pool_not_found(pool))
}

/// Puts a resource in the list that `parent` has for its kind.
fn replace_or_append(parent: &mut JsonObject, name: &ResourceName, content: JsonObject) {
    let list = parent
        .entry(name.kind.key())
        .or_insert_with(|| Value::Array(Vec::new()));
    if !list.is_array() {
        *list = Value::Array(Vec::new());
    }
    let Some(list) = list.as_array_mut() else { return };

    match list.iter_mut().find(|resource| has_name(resource, name)) {
        Some(resource) => *resource = Value::Object(content),
        None => list.push(Value::Object(content)),
    }
}

/// Deletes a resource from the catalog. A pool is deleted with its nodes.
pub(super) fn delete_resource(desired: &mut JsonObject, name: &ResourceName) -> Result<(), ResourceError> {
    // Nodes are listed in their pools, and all other resources at the top level.
    let parents: Vec<&mut JsonObject> = if name.kind == ResourceKind::Node {
        let pools = desired.get_mut(ResourceKind::Pool.key()).and_then(Value::as_array_mut);
        pools.into_iter().flatten().filter_map(Value::as_object_mut).collect()
    } else {
        vec![desired]
    };

    let key = name.kind.key();
    for parent in parents {
        let Some(list) = parent.get_mut(key).and_then(Value::as_array_mut) else {
            continue;
        };
        let Some(index) = list.iter().position(|resource| has_name(resource, name)) else {
            continue;
        };

        list.remove(index);
        // Remove the empty list, as if it had never existed.
        if list.is_empty() {
            parent.remove(key);
        }
        return Ok(());
    }
    Err(ResourceError::NotFound(name.clone()))
}

fn has_name(resource: &Value, name: &ResourceName) -> bool {
    resource.as_object().and_then(|resource| id_of(resource, name.kind)) == Some(name.id.as_str())
}

fn find_pool_mut<'d>(desired: &'d mut JsonObject, pool: &str) -> Option<&'d mut JsonObject> {
    let pools = desired
        .get_mut(ResourceKind::Pool.key())
        .and_then(Value::as_array_mut)?;
    pools
        .iter_mut()
        .filter_map(Value::as_object_mut)
        .find(|entry| id_of(entry, ResourceKind::Pool) == Some(pool))
}

fn pool_not_found(pool: &str) -> ResourceError {
    ResourceError::NotFound(ResourceName {
        kind: ResourceKind::Pool,
        id: pool.to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use super::super::json::{encode_canonical, parse_object};
    use super::*;

    fn object(text: &str) -> JsonObject {
        parse_object(text.as_bytes()).unwrap()
    }

    fn name(kind: ResourceKind, id: &str) -> ResourceName {
        ResourceName {
            kind,
            id: id.to_owned(),
        }
    }

    fn sample_catalog() -> JsonObject {
        object(
            r#"{"pool":[{"name":"web","x":1,"node":[{"id":"web-1","address":"a:1"},{"id":"web-2","address":"b:1"}]},{"name":"db"}]}"#,
        )
    }

    fn text(object: &JsonObject) -> String {
        String::from_utf8(encode_canonical(object)).unwrap()
    }

    #[test]
    fn resources_are_found_by_kind_and_name() {
        let catalog = sample_catalog();
        assert_eq!(
            find_resource(&catalog, &name(ResourceKind::Node, "web-2")).unwrap().0,
            Some("web")
        );
        assert!(find_resource(&catalog, &name(ResourceKind::Pool, "db")).is_some());
        assert!(find_resource(&catalog, &name(ResourceKind::Node, "web")).is_none());
        assert_eq!(list_resources(&catalog, ResourceKind::Node).len(), 2);
        assert_eq!(list_resources(&catalog, ResourceKind::Route).len(), 0);
    }

    #[test]
    fn put_changes_only_the_named_resource() {
        let mut catalog = sample_catalog();
        put_resource(
            &mut catalog,
            &name(ResourceKind::Node, "web-1"),
            None,
            object(r#"{"address":"c:1"}"#),
            PutMode::Replace,
        )
        .unwrap();
        put_resource(
            &mut catalog,
            &name(ResourceKind::Pool, "web"),
            None,
            object(r#"{"name":"web","strategy":"p2c"}"#),
            PutMode::Put,
        )
        .unwrap();
        put_resource(
            &mut catalog,
            &name(ResourceKind::Node, "db-1"),
            Some("db"),
            object(r#"{"address":"d:1"}"#),
            PutMode::Create,
        )
        .unwrap();
        put_resource(
            &mut catalog,
            &name(ResourceKind::Region, "eu"),
            None,
            JsonObject::new(),
            PutMode::Put,
        )
        .unwrap();
        assert_eq!(
            text(&catalog),
            r#"{"pool":[{"name":"web","node":[{"address":"c:1","id":"web-1"},{"address":"b:1","id":"web-2"}],"strategy":"p2c"},{"name":"db","node":[{"address":"d:1","id":"db-1"}]}],"region":[{"name":"eu"}]}"#
        );
    }

    #[test]
    fn put_moves_a_node_to_the_given_pool() {
        let mut catalog = sample_catalog();
        put_resource(
            &mut catalog,
            &name(ResourceKind::Node, "web-1"),
            Some("db"),
            object(r#"{"address":"a:1"}"#),
            PutMode::Put,
        )
        .unwrap();
        assert_eq!(
            find_resource(&catalog, &name(ResourceKind::Node, "web-1")).unwrap().0,
            Some("db")
        );
        assert_eq!(list_resources(&catalog, ResourceKind::Node).len(), 2);
    }

    #[test]
    fn put_and_delete_check_whether_the_resource_exists() {
        let mut catalog = sample_catalog();
        let before = catalog.clone();
        let web_9 = name(ResourceKind::Node, "web-9");
        assert_eq!(
            put_resource(&mut catalog, &web_9, Some("web"), JsonObject::new(), PutMode::Replace),
            Err(ResourceError::NothingToReplace(web_9.clone()))
        );
        assert_eq!(
            delete_resource(&mut catalog, &web_9),
            Err(ResourceError::NotFound(web_9.clone()))
        );
        assert_eq!(
            put_resource(&mut catalog, &web_9, None, JsonObject::new(), PutMode::Put),
            Err(ResourceError::PoolMissing("web-9".to_owned()))
        );
        assert_eq!(
            put_resource(&mut catalog, &web_9, Some("nope"), JsonObject::new(), PutMode::Put),
            Err(pool_not_found("nope"))
        );
        let web = name(ResourceKind::Pool, "web");
        assert_eq!(
            put_resource(&mut catalog, &web, None, JsonObject::new(), PutMode::Create),
            Err(ResourceError::Exists(web.clone()))
        );
        let error = put_resource(&mut catalog, &web, None, object(r#"{"name":"wab"}"#), PutMode::Put)
            .unwrap_err()
            .to_string();
        assert!(error.contains("wab") && error.contains("web"), "{error}");
        assert_eq!(catalog, before);
    }

    #[test]
    fn a_pool_is_deleted_with_its_nodes() {
        let mut catalog = sample_catalog();
        delete_resource(&mut catalog, &name(ResourceKind::Pool, "web")).unwrap();
        assert_eq!(text(&catalog), r#"{"pool":[{"name":"db"}]}"#);
    }
}
