//! Tests of which nodes get requests, depending on their states and connection limits.

use super::*;

#[test]
fn a_request_gets_the_best_usable_node() {
    use UnavailableError::{Full, NoNode};
    for (nodes, open, closed) in [
        (
            &[("a", "U"), ("b", "G"), ("c", "D"), ("d", "?"), ("e+backup", "U")][..],
            Ok("a b"),
            Ok("a b"),
        ),
        // Backup nodes are used if no other node is usable. Down and unknown nodes are the last resort.
        (
            &[("a", "D"), ("b", "?"), ("c+backup", "U"), ("d+backup", "G")],
            Ok("c d"),
            Ok("c d"),
        ),
        (&[("a", "D"), ("b", "?"), ("c+backup", "D")], Ok("a b c"), Err(NoNode)),
        // Draining and disabled nodes, and nodes without an address, are never used.
        (&[("a", "x"), ("b", "o"), ("c", "n")], Err(NoNode), Err(NoNode)),
        (&[("a", "x"), ("b", "o"), ("c", "n"), ("d", "D")], Ok("d"), Err(NoNode)),
        (&[], Err(NoNode), Err(NoNode)),
        // Suspect nodes are avoided while others are usable, including backup nodes.
        (&[("a", "U!"), ("b", "U")], Ok("b"), Ok("b")),
        (&[("a", "U!"), ("b+backup", "U")], Ok("b"), Ok("b")),
        (&[("a", "U!"), ("b+backup", "U!"), ("c", "D")], Ok("a"), Ok("a")),
        (&[("a", "D"), ("b+backup", "U!"), ("c", "D!")], Ok("b"), Ok("b")),
        // A full node is not down, so neither backup nodes nor suspect nodes replace it.
        (&[("a/0", "U"), ("b", "U")], Ok("b"), Ok("b")),
        (
            &[("a/0", "U"), ("b+backup", "U"), ("c", "D"), ("d", "U!")],
            Err(Full),
            Err(Full),
        ),
        (&[("a/0", "U!"), ("b+backup", "U")], Ok("b"), Ok("b")),
        (&[("a/0", "U!"), ("b", "D")], Err(Full), Err(Full)),
    ] {
        for (_, strategy) in Strategy::ALL {
            for (panic, expected) in [(PanicMode::Open, open), (PanicMode::Closed, closed)] {
                let mut settings = pool_with(strategy);
                settings.panic = panic;
                // The settings do not allow 0 slots. A node with `/0` has one slot, which is in use.
                let full: Vec<usize> = nodes
                    .iter()
                    .enumerate()
                    .filter(|(_, (text, _))| text.contains("/0"))
                    .map(|(at, _)| at)
                    .collect();
                let texts: Vec<String> = nodes.iter().map(|(text, _)| text.replace("/0", "/1")).collect();
                let nodes: Vec<(&str, &str)> = texts
                    .iter()
                    .map(String::as_str)
                    .zip(nodes.iter().map(|n| n.1))
                    .collect();
                let view = view_of(settings, &nodes);
                for at in full {
                    assert!(view.pools[0].live.try_take_slot(&view.pools[0].nodes[at].live, 1));
                }
                let actual = picked_ids(&view, &AttemptedNodes::default());
                assert_eq!(
                    actual.as_deref(),
                    expected.as_ref().copied(),
                    "{strategy} {panic:?} {nodes:?}"
                );
            }
        }
    }
}

#[test]
fn concurrent_picks_never_exceed_the_connection_limit() {
    for (_, strategy) in Strategy::ALL {
        let view = view_of(pool_with(strategy), &[("a/2", "U"), ("b/1", "U"), ("c*9/3", "U")]);
        let pool = &view.pools[0];
        std::thread::scope(|scope| {
            for seed in 0..4 {
                scope.spawn(move || {
                    let mut rng = Rng::from_seed(seed);
                    for i in 0..2_000 {
                        let Ok(picked) = pool.pick_node(&client(i), &AttemptedNodes::default(), &mut rng) else {
                            continue;
                        };
                        let node = picked.node();
                        assert!(
                            node.live.in_flight() <= node.settings().max_connections.get(),
                            "{strategy}"
                        );
                    }
                });
            }
        });
        assert_eq!(pool.live.in_flight(), 0);
        let mut rng = Rng::from_seed(8);
        let active: Vec<PickedNode> =
            std::iter::from_fn(|| pool.pick_node(&client(3), &AttemptedNodes::default(), &mut rng).ok())
                .take(9)
                .collect();
        assert_eq!(active.len(), 6, "{strategy}: all slots can be used");
        assert_eq!(
            pool.pick_node(&client(3), &AttemptedNodes::default(), &mut rng)
                .unwrap_err(),
            UnavailableError::Full
        );
    }
}
