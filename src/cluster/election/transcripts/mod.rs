//! Runs the transcripts of elections. Each is a text file with commands, a line of dashes, and the events that
//! followed. Times are from the start of the transcript.
//!
//! `ELECTION_TRANSCRIPTS=write cargo test transcripts` updates the files. Review the difference afterwards.

use std::fmt::Write as _;
use std::path::Path;
use std::time::Duration;

use evenkeel_core::model::{Electors, EntryId, PeerId, Revision, Term};

use crate::election::event::{ElectorsChange, Event, Output};
use crate::election::test_cluster::{TestCluster, id};
use crate::wire::{ElectionMessage, Message, VotePhase};

fn ids(words: &[&str]) -> Vec<PeerId> {
    words.iter().map(|word| id(word)).collect()
}

fn run_command(cluster: &mut TestCluster, line: &str) {
    let leader = cluster.leader();
    let words = line.split_whitespace();
    let words: Vec<&str> = words
        .map(|word| {
            if word == "leader" {
                leader.as_deref().unwrap()
            } else {
                word
            }
        })
        .collect();
    match *words.as_slice() {
        ["peers", ref peers @ .., "first", first] => {
            let named = Electors::new(first.split(',').map(id)).unwrap();
            ids(peers)
                .into_iter()
                .for_each(|peer| cluster.add_peer(peer, Some(named.clone())));
        }
        ["peers", ref peers @ ..] => ids(peers).into_iter().for_each(|peer| cluster.add_peer(peer, None)),
        ["start", ref peers @ ..] => ids(peers).iter().for_each(|peer| cluster.start_peer(peer)),
        ["crash", ref peers @ ..] => ids(peers).iter().for_each(|peer| cluster.crash(peer)),
        ["wipe", ref peers @ ..] => ids(peers).iter().for_each(|peer| cluster.wipe(peer)),
        ["damage", ref peers @ ..] => ids(peers).iter().for_each(|peer| cluster.damage(peer)),
        ["stop", peer] => {
            cluster.handle_event_at(&id(peer), Event::Stop);
            cluster.run(Duration::from_millis(5));
            cluster.crash(&id(peer));
        }
        ["cut", ref sides @ ..] => {
            let at = sides.iter().position(|word| *word == "|").unwrap();
            cluster.cut(&ids(&sides[..at]), &ids(&sides[at + 1..]));
        }
        ["heal"] => cluster.heal(),
        ["advance", time] => {
            let ms: u64 = time.strip_suffix("ms").unwrap().parse().unwrap();
            let end = cluster.clock + Duration::from_millis(ms);
            // Advance by one millisecond at a time, so that every event gets its time.
            while cluster.clock < end {
                let first_line = cluster.log.len();
                cluster.run(Duration::from_millis(1).min(end - cluster.clock));
                let at = cluster.clock.as_millis();
                cluster.log[first_line..]
                    .iter_mut()
                    .for_each(|line| *line = format!("{at:>5} ms  {line}"));
            }
        }
        ["write", peer, value] => cluster.propose_value(&id(peer), value),
        ["electors", at, "add", peer] => cluster.handle_event_at(&id(at), Event::Change(ElectorsChange::Add(id(peer)))),
        ["electors", at, "remove", peer] => {
            cluster.handle_event_at(&id(at), Event::Change(ElectorsChange::Remove(id(peer))));
        }
        ["forget", at, peer] => {
            cluster.has_forgotten_elector = true;
            cluster.handle_event_at(&id(at), Event::Forget(id(peer)));
        }
        ["ask", from, to, "term", term, "new", stamp, revision] => {
            request_vote(cluster, from, to, [term, stamp, revision]);
        }
        ["show"] => {
            let lines = cluster.describe_peers();
            cluster.log.extend(lines);
        }
        _ => panic!("unknown command: {line:?}"),
    }
}

/// Sends a vote request directly to a peer, and logs the response.
fn request_vote(cluster: &mut TestCluster, from: &str, to: &str, [term, stamp, revision]: [&str; 3]) {
    let number = |text: &str| text.parse::<u64>().unwrap();
    let now = cluster.now(&id(to));
    let peer = cluster.peers.get_mut(&id(to)).unwrap();
    let machine = peer.machine.as_mut().unwrap();
    let term = Term::new(number(term)).unwrap();
    let newest = EntryId {
        stamp: Term::new(number(stamp)).unwrap(),
        revision: Revision::new(number(revision)).unwrap(),
    };
    let content = Message::VoteRequest {
        run_id: 0,
        phase: VotePhase::Vote,
        campaign_term: term,
        newest,
    };
    let message = ElectionMessage {
        cluster: None,
        electors: None,
        term,
        content,
    };
    machine.handle(
        Event::Received {
            from: id(from),
            message,
        },
        now,
        &mut cluster.rng,
    );
    while let Some(output) = machine.poll_output() {
        let line = match output {
            Output::Send {
                message:
                    ElectionMessage {
                        content: Message::VoteResponse { result, .. },
                        ..
                    },
                ..
            } => {
                format!("{to} answers {from}, who asks for its vote in term {term}: {result:?}")
            }
            other => format!("{to}: {other:?}"),
        };
        cluster.log.push(line);
    }
}

/// Runs the commands of a transcript, and returns it with the current events after each group of commands.
fn run_transcript(text: &str) -> String {
    let mut cluster = TestCluster::new(1);
    let mut transcript = String::new();
    for part in text.split("\n\n").map(str::trim).filter(|part| !part.is_empty()) {
        let commands = part.split("\n----").next().unwrap_or_default();
        writeln!(transcript, "{commands}").unwrap();
        let lines = commands.lines().filter(|line| !line.starts_with('#'));
        let lines: Vec<&str> = lines.flat_map(|line| line.split(';')).map(str::trim).collect();
        if !lines.is_empty() {
            lines.into_iter().for_each(|line| run_command(&mut cluster, line));
            transcript.push_str("----\n");
            cluster
                .log
                .drain(..)
                .for_each(|line| writeln!(transcript, "{line}").unwrap());
        }
        transcript.push('\n');
    }
    transcript.truncate(transcript.trim_end().len());
    transcript.push('\n');
    transcript
}

#[test]
fn transcripts_match_their_files() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("election/transcripts");
    let mut files: Vec<_> = std::fs::read_dir(folder)
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .collect();
    files.retain(|file| file.extension().is_some_and(|extension| extension == "txt"));
    files.sort();
    assert!(files.len() > 5);
    #[expect(
        clippy::disallowed_methods,
        reason = "the environment tells the test to update the files"
    )]
    let is_update = std::env::var("ELECTION_TRANSCRIPTS").is_ok_and(|word| word == "write");
    for file in files {
        let expected = std::fs::read_to_string(&file).unwrap();
        let actual = run_transcript(&expected);
        if is_update {
            std::fs::write(&file, actual).unwrap();
        } else {
            assert_eq!(actual, expected, "{}", file.display());
        }
    }
}
