//! The sites of the cluster, and the ports of their nodes.

pub(super) const SHOP: &str = "shop.example.com";
/// It needs a password.
pub(super) const WIKI: &str = "wiki.example.com";
/// Static files.
pub(super) const DOCS: &str = "docs.example.com";
/// Imported from nginx.
pub(super) const BLOG: &str = "blog.example.com";
/// It has an imported certificate.
pub(super) const BANK: &str = "bank.example.com";
/// Its node is at home.
pub(super) const PHOTOS: &str = "photos.example.com";
/// Its nodes are programs with embedded peers.
pub(super) const API: &str = "api.example.com";
/// Added in the browser.
pub(super) const NEWS: &str = "news.example.com";
/// Added with a token, in two regions.
pub(super) const WORLD: &str = "world.example.com";
/// It needs a login at a provider.
pub(super) const STAFF: &str = "staff.example.com";
/// Its node has a spare server.
pub(super) const MOVING: &str = "moving.example.com";
/// The dashboard and the API.
pub(super) const DASHBOARD: &str = "lb.example.com";

/// All sites but [`BANK`], for which the authority therefore issues no certificate.
pub(super) const WITH_DNS_RECORD: [&str; 11] = [
    SHOP, WIKI, DOCS, BLOG, PHOTOS, API, NEWS, WORLD, STAFF, MOVING, DASHBOARD,
];

pub(super) const SHOP_PORTS: [u16; 2] = [9_001, 9_002];
pub(super) const WIKI_PORT: u16 = 9_003;
pub(super) const BLOG_PORT: u16 = 9_004;
pub(super) const BANK_PORT: u16 = 9_005;
pub(super) const NEWS_PORT: u16 = 9_006;
pub(super) const NEAR_WORLD_PORT: u16 = 9_007;
pub(super) const FAR_WORLD_PORT: u16 = 9_008;
pub(super) const STAFF_PORT: u16 = 9_009;
pub(super) const SERVER_PORT: u16 = 9_010;
pub(super) const SPARE_SERVER_PORT: u16 = 9_011;
pub(super) const PROVIDER_PORT: u16 = 9_443;
/// The node of [`PHOTOS`], on the machine at home.
pub(super) const HOME_NODE: &str = "127.0.0.1:8000";

/// The nodes in the office, each with its site.
pub(super) const NODES: [(u16, &str); 11] = [
    (SHOP_PORTS[0], SHOP),
    (SHOP_PORTS[1], SHOP),
    (WIKI_PORT, WIKI),
    (BLOG_PORT, BLOG),
    (BANK_PORT, BANK),
    (NEWS_PORT, NEWS),
    (NEAR_WORLD_PORT, WORLD),
    (FAR_WORLD_PORT, WORLD),
    (STAFF_PORT, STAFF),
    (SERVER_PORT, MOVING),
    (SPARE_SERVER_PORT, MOVING),
];

pub(super) const USERS: [&str; 2] = ["ada", "bob"];
/// The site [`WIKI`] still names this user.
pub(super) const REMOVED_USER: &str = "eve";

pub(super) fn password_of(user: &str) -> String {
    format!("correct-horse-of-{user}")
}
