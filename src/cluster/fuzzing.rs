//! Decoders of untrusted bytes in this crate. Compiled only for tests and with `--cfg fuzzing`.

use evenkeel_core::keys;
use evenkeel_testing::Target;

use crate::{catalog, election, gossip, wire};

/// All decoders under test.
pub const TARGETS: [Target; 14] = [
    Target {
        name: "hello",
        run: wire::fuzzing::fuzz_hello,
        samples: wire::fuzzing::seed_hellos,
    },
    Target {
        name: "hello_answer",
        run: wire::fuzzing::fuzz_hello_answer,
        samples: wire::fuzzing::seed_hello_answers,
    },
    Target {
        name: "hint",
        run: wire::fuzzing::fuzz_hint,
        samples: wire::fuzzing::seed_hints,
    },
    Target {
        name: "query",
        run: wire::fuzzing::fuzz_query,
        samples: wire::fuzzing::seed_queries,
    },
    Target {
        name: "query_answer",
        run: wire::fuzzing::fuzz_query_answer,
        samples: wire::fuzzing::seed_query_answers,
    },
    Target {
        name: "speed",
        run: wire::fuzzing::fuzz_speed,
        samples: wire::fuzzing::seed_speeds,
    },
    Target {
        name: "election",
        run: wire::fuzzing::fuzz_election,
        samples: wire::fuzzing::seed_elections,
    },
    Target {
        name: "ballot",
        run: election::fuzzing::fuzz_ballot,
        samples: election::fuzzing::seed_ballots,
    },
    Target {
        name: "gossip_page",
        run: gossip::fuzzing::fuzz_page,
        samples: gossip::fuzzing::seed_pages,
    },
    Target {
        name: "gossip_load",
        run: gossip::fuzzing::fuzz_load,
        samples: gossip::fuzzing::seed_loads,
    },
    Target {
        name: "gossip_speed",
        run: gossip::fuzzing::fuzz_speed,
        samples: gossip::fuzzing::seed_speeds,
    },
    Target {
        name: "gossip_message",
        run: gossip::fuzzing::fuzz_message,
        samples: gossip::fuzzing::seed_messages,
    },
    Target {
        name: "key_file",
        run: key_file,
        samples: key_files,
    },
    Target {
        name: "catalog",
        run: catalog::schema::fuzzing::fuzz_catalog,
        samples: catalog::schema::fuzzing::seed_catalogs,
    },
];

fn key_file(bytes: &[u8]) {
    let Ok(text) = std::str::from_utf8(bytes) else { return };
    let Ok(ring) = keys::KeyRing::parse(text) else { return };
    let again: String = ring
        .trusted()
        .map(|key| format!("{}\n", key.to_text().as_str()))
        .collect();
    assert_eq!(
        keys::KeyRing::parse(&again).as_ref(),
        Ok(&ring),
        "what was read is written and read again"
    );
}

fn key_files() -> Vec<Vec<u8>> {
    let key = |letter: char| format!("evenkeel-key-1:{}A", letter.to_string().repeat(42));
    vec![
        key('A').into_bytes(),
        format!("# two\n{}\n\n{}\n", key('B'), key('C')).into_bytes(),
    ]
}

#[cfg(test)]
#[test]
fn decoders_accept_any_bytes_without_a_panic() {
    evenkeel_testing::check_decoders(&TARGETS);
}
