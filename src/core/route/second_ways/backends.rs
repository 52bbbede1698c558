//! The things that protections are for: node addresses and folders, whatever names the catalog gives them.

use std::collections::{BTreeSet, HashMap};
use std::path::Path;

use crate::model::{Catalog, FinalAction, FolderName, Host, Node, NodeId, PoolName, RegionName};

/// The position of a backend.
pub(super) type BackendId = usize;

/// The backends of a catalog. Addresses that are in the same pools are one backend. So is a folder with those inside it.
pub(super) struct Backends<'a> {
    names: Vec<String>,
    first_folder: BackendId,
    of_pools: HashMap<&'a PoolName, Vec<BackendId>>,
    pools_of_nodes: HashMap<&'a NodeId, &'a PoolName>,
    /// Each folder with its path inside the backend.
    of_folders: HashMap<&'a FolderName, (BackendId, Vec<u8>)>,
}

/// A node address in a form that is equal for the same server.
#[derive(Clone, Eq, Hash, PartialEq)]
struct BackendAddress<'a> {
    server: (Host, u16),
    /// Each private region has addresses of its own.
    network: Option<&'a RegionName>,
}

impl<'a> BackendAddress<'a> {
    fn new(catalog: &Catalog, node: &'a Node) -> Self {
        Self {
            server: node.address.server(),
            network: node.region.as_ref().filter(|region| catalog.is_private(region)),
        }
    }
}

impl<'a> Backends<'a> {
    pub(super) fn new(catalog: &'a Catalog, roots: &HashMap<FolderName, String>) -> Self {
        let mut backends = Self {
            names: Vec::new(),
            first_folder: 0,
            of_pools: HashMap::new(),
            pools_of_nodes: catalog.nodes().map(|(pool, node)| (&node.id, &pool.name)).collect(),
            of_folders: HashMap::new(),
        };
        backends.add_pools(catalog);
        backends.first_folder = backends.names.len();
        backends.add_folders(catalog, roots);
        backends
    }

    fn add(&mut self, name: String) -> BackendId {
        self.names.push(name);
        self.names.len() - 1
    }

    fn add_pools(&mut self, catalog: &'a Catalog) {
        let mut pools_by_address: HashMap<BackendAddress<'a>, BTreeSet<&'a PoolName>> = HashMap::new();
        for (pool, node) in catalog.nodes() {
            let pools = pools_by_address.entry(BackendAddress::new(catalog, node)).or_default();
            pools.insert(&pool.name);
        }

        let mut known = BTreeSet::new();
        for (_, node) in catalog.nodes() {
            if let Some(pools) = pools_by_address.remove(&BackendAddress::new(catalog, node))
                && !known.contains(&pools)
            {
                let backend = self.add(format!("node {}", node.address));
                for pool in &pools {
                    self.of_pools.entry(*pool).or_default().push(backend);
                }
                known.insert(pools);
            }
        }

        // Their nodes register later.
        for pool in catalog.pools().iter().filter(|pool| pool.nodes.is_empty()) {
            let backend = self.add(format!("pool \"{}\"", pool.name));
            self.of_pools.insert(&pool.name, vec![backend]);
        }
    }

    fn add_folders(&mut self, catalog: &'a Catalog, roots: &HashMap<FolderName, String>) {
        let folders = catalog.routes().iter().filter_map(|route| match &route.then.end {
            Some(FinalAction::Files(files)) => Some(&files.folder),
            _ => None,
        });
        // In this order, the folders inside a folder follow it directly.
        let folders: BTreeSet<_> = folders.map(|name| (roots.get(name).map(Path::new), name)).collect();

        let mut outer: Option<(&Path, BackendId)> = None;
        for (root, name) in folders {
            let Some(root) = root else {
                let backend = self.add(format!("folder \"{name}\""));
                self.of_folders.insert(name, (backend, Vec::new()));
                continue;
            };

            let inside = outer.and_then(|(outer_root, backend)| Some((backend, root.strip_prefix(outer_root).ok()?)));
            let (backend, subfolder) = inside.unwrap_or_else(|| {
                let backend = self.add(format!("folder {}", root.display()));
                outer = Some((root, backend));
                (backend, Path::new(""))
            });
            let names = subfolder.iter().map(|name| format!("/{}", name.display()));
            self.of_folders
                .insert(name, (backend, names.collect::<String>().into_bytes()));
        }
    }

    pub(super) fn of_pool(&self, pool: &PoolName) -> &[BackendId] {
        self.of_pools.get(pool).map_or(&[], Vec::as_slice)
    }

    pub(super) fn pool_of_node(&self, node: &NodeId) -> Option<&'a PoolName> {
        self.pools_of_nodes.get(node).copied()
    }

    pub(super) fn of_folder(&self, folder: &FolderName) -> Option<&(BackendId, Vec<u8>)> {
        self.of_folders.get(folder)
    }

    pub(super) fn is_folder(&self, backend: BackendId) -> bool {
        backend >= self.first_folder
    }

    pub(super) fn describe(&self, backend: BackendId) -> &str {
        &self.names[backend]
    }
}
