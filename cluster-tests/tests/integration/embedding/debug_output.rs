//! A program may print any value of the library into its log.

use std::fmt::Debug;

use axum::Router;
use axum::body::Body;
use axum::http::Request;
use evenkeel::config::{SettingsSources, load_text};

use super::{builder, offer, serve, wait_for_nodes};

const SECRET: &str = "open-sesame";

#[track_caller]
fn assert_short_and_without_secret(value: &impl Debug) {
    let text = format!("{value:?}");
    assert!(text.len() < 1_000 && !text.contains(SECRET), "{text:.2000}");
}

#[tokio::test(flavor = "multi_thread")]
async fn debug_output_is_short_and_has_no_secrets() {
    let broker = serve(Router::new()).await;
    let settings = format!(
        "[[pool]]\nname = 'mqtt'\nnodes = ['{broker}']\nhealth = {{ type = 'mqtt', user = 'a', password = '{SECRET}' }}"
    );
    let sources = SettingsSources {
        environment: [("TOKEN", SECRET)].into_iter().collect(),
        ..Default::default()
    };
    assert_short_and_without_secret(&sources);

    let folder = tempfile::tempdir().unwrap();
    let loaded = load_text(&format!("peer.data_dir = {:?}\n{settings}", folder.path()), &sources).unwrap();
    assert_short_and_without_secret(&loaded.settings);
    assert!(!format!("{loaded:?} {:?} {:?}", loaded.values, loaded.settings.peer.catalog).contains(SECRET));

    let builder = builder("printer", &[]).settings(settings);
    assert_short_and_without_secret(&builder);

    let peer = builder.start().await.unwrap();
    assert_short_and_without_secret(&peer);
    assert_short_and_without_secret(peer.handles());
    assert_short_and_without_secret(&peer.handles().cluster);
    assert_short_and_without_secret(&peer.handles().view);
    assert_short_and_without_secret(&peer.events());

    let registration = offer(&peer, "web", "a").await;
    assert_short_and_without_secret(&registration);

    let pool = peer.pool("web");
    assert_short_and_without_secret(&wait_for_nodes(&pool, 1, 0).await);
    assert_short_and_without_secret(&pool);
    assert_short_and_without_secret(&pool.http());
    assert_short_and_without_secret(&pool.http().send(Request::new(Body::empty())).await.unwrap());

    let node = pool.pick().await.unwrap();
    assert_short_and_without_secret(&node);
    assert_short_and_without_secret(&node.connect().await.unwrap());
}
