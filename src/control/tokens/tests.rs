//! Tokens at peers without links, between which the tests carry the entries.

use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Waker};

use evenkeel_cluster::catalog::AppliedCatalog;
use evenkeel_cluster::context::PeerContext;
use evenkeel_cluster::shared_entries::{EntryChange, EntryScope, REVOKED_PREFIX, SavedEntries};
use evenkeel_core::model::{Member, Members, RegionName};
use evenkeel_core::sys;
use serde_json::json;

use super::*;

fn peer(id: &str) -> SharedTokens {
    let own = Member {
        id: id.parse().unwrap(),
        region: RegionName::default(),
    };
    let (context, _) = PeerContext::new(own, AppliedCatalog::default());
    let has_listeners = id != "witness";
    SharedTokens::new(SharedEntries::new(
        &context,
        SavedEntries::default(),
        Arc::new(move || has_listeners),
    ))
}

fn request(name: &str) -> NewToken {
    let now_ms = sys::wall_now_ms();
    NewToken {
        name: name.to_owned(),
        role: TokenRole::Operator,
        created_by: "ada".to_owned(),
        created_at_ms: now_ms,
        expires_at_ms: now_ms + 3_600_000,
    }
}

/// Gives a peer the entries of another one whose names begin with `prefix`.
async fn carry(from: &SharedTokens, to: &SharedTokens, prefix: &str) {
    let table = from.0.table();
    let message = json!({ "entries": table.with_prefix(prefix).collect::<Vec<_>>() });
    to.0.handle_request(&from.0.context().own.id, serde_json::from_value(message).unwrap())
        .await;
}

fn rejection(peer: &SharedTokens, token: &CreatedToken) -> Option<InvalidTokenError> {
    peer.verify(&token.secret, sys::wall_now_ms()).err()
}

#[tokio::test]
async fn only_the_whole_secret_is_accepted_and_only_until_its_end() {
    let here = peer("lb-1");
    let token = here.create(request("ci")).await.unwrap();
    let end_ms = token.record.expires_at_ms;
    let public_part = format!("evk_{}_", token.record.id);
    assert_eq!(token.secret.strip_prefix(&public_part).map(str::len), Some(43));

    let verified = here.verify(&token.secret, end_ms - 1).unwrap();
    assert_eq!((verified.name.as_str(), verified.role), ("ci", TokenRole::Operator));
    assert!(here.is_valid(&verified, end_ms - 1) && !here.is_valid(&verified, end_ms));
    assert_eq!(
        here.verify(&token.secret, end_ms).err(),
        Some(InvalidTokenError::Expired)
    );

    let with_hash = format!("{public_part}{}", token.record.sha256);
    for wrong in [
        "",
        "evk__",
        "evk_\u{fc}_",
        &public_part,
        &token.secret[..63],
        &with_hash,
    ] {
        assert_eq!(here.verify(wrong, end_ms).err(), Some(InvalidTokenError::Unknown));
    }
}

#[tokio::test]
async fn a_revocation_covers_all_tokens_of_a_name_and_a_new_token_revives_none() {
    let [here, there] = ["lb-1", "lb-2"].map(peer);
    let first = here.create(request("ci")).await.unwrap();
    let second = there.create(request("ci")).await.unwrap();
    let other = there.create(request("metrics")).await.unwrap();
    let verified = here.verify(&first.secret, 0).unwrap();
    assert_eq!(
        here.create(request("ci")).await.err(),
        Some(SharedTokensError::NameInUse("ci".to_owned()))
    );

    carry(&there, &here, "").await;
    for _ in 0..2 {
        assert_eq!(here.revoke("ci").await.unwrap().ids.len(), 2);
    }
    let third = here.create(request("ci")).await.unwrap();
    carry(&there, &here, "").await;

    let revoked = Some(InvalidTokenError::Revoked);
    assert_eq!(
        [&first, &second, &third, &other].map(|token| rejection(&here, token)),
        [revoked, revoked, None, None]
    );
    assert!(!here.is_valid(&verified, 0));
}

#[tokio::test]
async fn a_revocation_applies_even_if_its_request_is_cancelled_before_other_peers_respond() {
    let [here, there] = ["lb-1", "lb-2"].map(peer);
    let token = here.create(request("ci")).await.unwrap();
    let member = |tokens: &SharedTokens| tokens.0.context().state.load().members.own().clone();
    let members = Arc::new(Members::new(member(&here), [member(&there)]));
    here.0.context().state.update(|state| state.members = members);

    let first_step = pin!(here.revoke("ci")).poll(&mut Context::from_waker(Waker::noop()));
    assert!(first_step.is_pending());
    assert_eq!(rejection(&here, &token), Some(InvalidTokenError::Revoked));
}

#[tokio::test]
async fn a_witness_passes_on_a_revocation_that_no_later_change_undoes() {
    let [here, there, witness] = ["lb-1", "lb-2", "witness"].map(peer);
    let token = here.create(request("ci")).await.unwrap();
    here.revoke("ci").await.unwrap();
    carry(&here, &witness, "").await;
    assert_eq!(witness.0.table().with_prefix(TOKEN_PREFIX).count(), 0);
    assert_eq!(
        witness.create(request("ci")).await.err(),
        Some(SharedTokensError::NotKeptHere)
    );

    carry(&witness, &there, "").await;
    there.0.share(vec![token.record.to_change()]).await;
    assert_eq!(rejection(&there, &token), Some(InvalidTokenError::Revoked));
}

#[tokio::test]
async fn a_token_stays_revoked_if_the_entry_of_its_revocation_is_lost() {
    let [here, there] = ["lb-1", "lb-2"].map(peer);
    let token = here.create(request("ci")).await.unwrap();
    here.revoke("ci").await.unwrap();
    carry(&here, &there, TOKEN_PREFIX).await;
    assert_eq!(rejection(&there, &token), Some(InvalidTokenError::Revoked));
}

#[tokio::test]
async fn a_full_table_takes_a_revocation_but_no_token() {
    let here = peer("lb-1");
    let token = here.create(request("ci")).await.unwrap();
    let filler = |number: u32| EntryChange::new(format!("other.{number}"), String::new(), EntryScope::Saved, u64::MAX);
    here.0.share((0..10_000).map(filler).collect()).await;
    assert_eq!(
        here.create(request("more")).await.err(),
        Some(SharedTokensError::TooMany)
    );

    here.revoke("ci").await.unwrap();
    assert_eq!(rejection(&here, &token), Some(InvalidTokenError::Revoked));
    assert_eq!(here.0.table().with_prefix(REVOKED_PREFIX).count(), 1);
}

#[tokio::test]
async fn the_number_of_tokens_is_limited() {
    let here = peer("lb-1");
    let record = here.create(request("ci")).await.unwrap().record;
    let copy = |number: usize| TokenRecord {
        id: number.to_string(),
        ..record.clone()
    };
    let changes = (2..TOKENS_MAX).map(|number| copy(number).to_change()).collect();
    here.0.share(changes).await;

    assert_eq!(here.create(request("last")).await.err(), None);
    assert_eq!(
        here.create(request("more")).await.err(),
        Some(SharedTokensError::TooMany)
    );
}

#[tokio::test]
async fn a_token_with_a_short_life_is_forgotten_sooner() {
    const MINUTE_MS: u64 = 60_000;

    for (lifetime_ms, kept_minutes) in [(1_000, 10), (60 * MINUTE_MS, 600), (100_000 * MINUTE_MS, 7 * 24 * 60)] {
        let mut new = request("ci");
        new.expires_at_ms = new.created_at_ms + lifetime_ms;
        let record = peer("lb-1").create(new).await.unwrap().record;

        let kept_ms = record.to_change().expires_ms - record.expires_at_ms;
        assert_eq!(kept_ms, kept_minutes * MINUTE_MS);
    }
}
