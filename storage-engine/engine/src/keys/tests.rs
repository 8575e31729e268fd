//! The keyring against both services: what it draws comes back, only for its volume, and rewrapping loses nothing.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use cairn_api::ids::{ClusterId, GroupId};
use cairn_api::units::Lba;
use cairn_catalogue::{ServiceKind, WrappedKey};
use cairn_crypto::{Owner, VolumeCipher};

use super::endpoint::Endpoint;
use super::fake_vault::{Shared, TOKEN, TOKEN_FULL, lock, serve};
use super::vault::VaultConfig;
use super::{KeyError, KeyFile, KeyService, Keyring, Rewrapped, TokenLife, Vault};
use crate::tests::assert_fails;

fn owner(volume: u64) -> Owner {
    Owner {
        cluster: ClusterId::from_bytes([5; 16]),
        volume: GroupId(volume),
    }
}

fn key_file(directory: &Path, text: &str) -> KeyFile {
    let path = directory.join("keys");
    std::fs::write(&path, text).unwrap();
    std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o600)).unwrap();
    KeyFile::new(path)
}

fn line(version: u32, digit: char) -> String {
    format!("main {version} {}\n", String::from(digit).repeat(64))
}

async fn vault(directory: &Path) -> (Vault, Shared) {
    vault_with(directory, Duration::from_secs(30)).await
}

/// Only a test of the time-out wants a short one: on a busy machine it would end calls that are to succeed.
async fn vault_with(directory: &Path, timeout: Duration) -> (Vault, Shared) {
    let (address, shared) = serve().await;
    lock(&shared).rotate("main");
    let token_file = directory.join("token");
    std::fs::write(&token_file, format!("{TOKEN}\n")).unwrap();
    let config = VaultConfig {
        endpoint: Endpoint::parse(&format!("http://{address}")).unwrap(),
        mount: "transit".to_owned(),
        namespace: None,
        token_file,
        ca: None,
        timeout,
    };
    (Vault::new(config), shared)
}

fn ring(service: impl KeyService + 'static) -> Keyring {
    let kind = service.kind();
    Keyring::with(vec![Arc::new(service)], kind, "main".to_owned())
}

/// What a cipher makes of a block of zeros: equal for equal keys.
fn mark(cipher: &VolumeCipher) -> Vec<u8> {
    let mut out = vec![0; 4096];
    cipher.encrypt(Lba(1), &[0; 4096], &mut out);
    out
}

async fn mark_of(ring: &Keyring, volume: u64, wrapped: &WrappedKey) -> Vec<u8> {
    mark(&ring.open(owner(volume), wrapped).await.unwrap())
}

/// What must hold of any service; `rotate` adds a version of `main`.
async fn check_service(ring: &Keyring, rotate: impl FnOnce()) {
    let one = ring.create(owner(2), None).await.unwrap();
    let two = ring.create(owner(3), Some("main")).await.unwrap();
    let key = mark_of(ring, 2, &one).await;
    assert_ne!(key, mark_of(ring, 3, &two).await, "every volume has a key of its own");

    assert_fails(ring.open(owner(4), &one).await, "is that of volume 2 of cluster");
    let mut tampered = one.clone();
    let last = tampered.bytes.len() - 1;
    tampered.bytes[last] ^= 1;
    assert!(matches!(
        ring.open(owner(2), &tampered).await,
        Err(KeyError::Refused { .. })
    ));

    assert_eq!(
        ring.rewrap(owner(2), &one, None).await,
        Ok(Rewrapped::Unchanged),
        "nothing to do"
    );
    rotate();
    let Ok(Rewrapped::Changed(rewrapped)) = ring.rewrap(owner(2), &one, None).await else {
        panic!("there is a new version");
    };
    assert_eq!((one.version, rewrapped.version), (1, 2));
    assert_ne!(one.bytes, rewrapped.bytes);
    assert_eq!(mark_of(ring, 2, &rewrapped).await, key, "the same data key");
    assert_eq!(
        mark_of(ring, 2, &one).await,
        key,
        "the old wrapping opens, too, while its version is there"
    );
    assert_eq!(ring.rewrap(owner(2), &rewrapped, None).await, Ok(Rewrapped::Unchanged));
    let unknown = ring.create(owner(4), Some("unknown")).await.unwrap_err();
    assert!(matches!(unknown, KeyError::Refused { .. }), "{unknown}");
}

#[test]
fn a_file_that_windows_saved_is_read() {
    let directory = tempfile::tempdir().unwrap();
    let text = format!("\u{feff}# keys\r\n{}\r\n", line(1, 'a').trim_end());
    let file = key_file(directory.path(), &text);
    file.check("main").unwrap();
    assert!(file.check("other").is_err());
    let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    let legacy: Vec<u8> = [b"# f\xfcr prod\r\n".as_slice(), line(1, 'a').as_bytes()].concat();
    for bytes in [&utf16, &legacy] {
        std::fs::write(directory.path().join("keys"), bytes).unwrap();
        file.check("main").unwrap();
    }
    std::fs::write(directory.path().join("keys"), &utf16[2..]).unwrap();
    assert!(file.check("main").unwrap_err().to_string().contains("save it as UTF-8"));
}

#[tokio::test]
async fn a_file_keeps_the_rules() {
    let directory = tempfile::tempdir().unwrap();
    let ring = ring(key_file(directory.path(), &line(1, 'a')));
    let path = directory.path().to_owned();
    check_service(&ring, || drop(key_file(&path, &(line(1, 'a') + &line(2, 'b'))))).await;
}

#[tokio::test]
async fn vault_keeps_the_rules() {
    let directory = tempfile::tempdir().unwrap();
    let (vault, shared) = vault(directory.path()).await;
    let ring = ring(vault);
    check_service(&ring, || lock(&shared).rotate("main")).await;
    let wrapped = ring.create(owner(9), None).await.unwrap();
    assert!(wrapped.bytes.starts_with(b"vault:v2:"));
    // A version that was taken out of use in Vault is gone for Cairn, too.
    lock(&shared).rotate("main");
    lock(&shared).keys.get_mut("main").unwrap().1 = 3;
    let gone = ring.open(owner(9), &wrapped).await.unwrap_err().to_string();
    assert!(gone.contains("too old") && gone.contains("vault 127.0.0.1:"), "{gone}");
}

#[tokio::test]
async fn keys_move_from_one_service_to_another() {
    let directory = tempfile::tempdir().unwrap();
    let file = key_file(directory.path(), &line(1, 'a'));
    let before = ring(file.clone());
    let wrapped = before.create(owner(2), None).await.unwrap();
    let (vault, _shared) = vault(directory.path()).await;
    let services: Vec<Arc<dyn KeyService>> = vec![Arc::new(file), Arc::new(vault)];
    let both = Keyring::with(services, ServiceKind::Vault, "main".to_owned());
    let Ok(Rewrapped::Changed(moved)) = both.rewrap(owner(2), &wrapped, None).await else {
        panic!("another service wraps now");
    };
    assert_eq!(moved.service, ServiceKind::Vault);
    assert_eq!(mark_of(&both, 2, &moved).await, mark_of(&before, 2, &wrapped).await);
    assert_fails(before.open(owner(2), &moved).await, "[encryption.vault]");
    let missing = Keyring::default().create(owner(2), None).await.unwrap_err().to_string();
    for place in ["[encryption] section", "spec.encryption of the StorageCluster"] {
        assert!(missing.contains(place), "{missing}");
    }
}

#[tokio::test]
async fn what_rewraps_to_another_key_is_not_taken() {
    let directory = tempfile::tempdir().unwrap();
    let (vault, shared) = vault(directory.path()).await;
    let ring = ring(vault);
    let wrapped = ring.create(owner(2), None).await.unwrap();
    lock(&shared).rotate("main");
    let stranger = cairn_crypto::DataKey::from_bytes(&std::array::from_fn(|i| u8::try_from(i).unwrap())).unwrap();
    let envelope = cairn_crypto::Envelope::new(owner(2), &stranger);
    lock(&shared).swaps = Some(envelope.expose().to_vec());
    assert_fails(
        ring.rewrap(owner(2), &wrapped, None).await,
        "another key: nothing was changed",
    );
}

#[tokio::test]
async fn vault_is_asked_again_while_that_may_help_and_no_longer() {
    let directory = tempfile::tempdir().unwrap();
    let (vault, shared) = vault(directory.path()).await;
    for status in [307, 412, 429, 500, 502, 503] {
        lock(&shared).failures = vec![status, status];
        assert_eq!(vault.current_version("main").await, Ok(1), "after {status}");
    }
    lock(&shared).failures = vec![503; 3];
    let gone = vault.current_version("main").await.unwrap_err();
    assert!(
        matches!(gone, KeyError::Unavailable { .. }) && gone.to_string().contains("told to fail"),
        "{gone}"
    );
    for status in [400, 403, 404] {
        lock(&shared).failures = vec![status];
        lock(&shared).requests.clear();
        let refused = vault.current_version("main").await.unwrap_err();
        assert!(matches!(refused, KeyError::Refused { .. }), "{refused}");
        assert_eq!(lock(&shared).requests.len(), 1, "after {status}");
    }
    std::fs::write(directory.path().join("token"), "wrong").unwrap();
    let denied = vault.current_version("main").await.unwrap_err().to_string();
    assert!(
        denied.contains("permission denied * invalid token") && !denied.contains("wrong"),
        "{denied}"
    );
    std::fs::remove_file(directory.path().join("token")).unwrap();
    assert_fails(vault.current_version("main").await, "token_file");
}

#[tokio::test]
async fn a_vault_that_does_not_answer_costs_a_bounded_time() {
    let directory = tempfile::tempdir().unwrap();
    let (vault, shared) = vault_with(directory.path(), Duration::from_millis(300)).await;
    lock(&shared).delay = Duration::from_secs(60);
    // A busy machine delays a call now and then; a time-out that is too long delays every one.
    let mut fastest: Duration = Duration::MAX;
    for _ in 0..3 {
        let began = Instant::now();
        let late = vault.current_version("main").await.unwrap_err();
        assert!(late.to_string().contains("no answer within 300 ms"), "{late}");
        fastest = fastest.min(began.elapsed());
    }
    assert!(fastest < Duration::from_secs(5), "{fastest:?}");
}

/// A volume that is open stays so without its key service, and can be opened once more; one that is not cannot.
#[tokio::test]
async fn an_open_volume_does_not_need_its_key_service() {
    let directory = tempfile::tempdir().unwrap();
    let keys = key_file(directory.path(), &line(1, 'a'));
    let ring = ring(keys);
    let wrapped = ring.create(owner(2), None).await.unwrap();
    let held = ring.open(owner(2), &wrapped).await.unwrap();
    std::fs::remove_file(directory.path().join("keys")).unwrap();
    let again = ring.open(owner(2), &wrapped).await.unwrap();
    assert!(Arc::ptr_eq(&held, &again));
    drop((held, again));
    let refused = ring.open(owner(2), &wrapped).await.unwrap_err();
    assert!(matches!(refused, KeyError::Unavailable { .. }), "{refused}");
    let erased = WrappedKey {
        bytes: Vec::new(),
        ..wrapped
    };
    assert_fails(ring.open(owner(2), &erased).await, "erased");
}

/// Whatever is printed of a keyring, no key is in it.
#[tokio::test]
async fn nothing_that_is_shown_contains_a_key() {
    let directory = tempfile::tempdir().unwrap();
    let ring = ring(key_file(directory.path(), &line(1, 'a')));
    let wrapped = ring.create(owner(2), None).await.unwrap();
    let cipher = ring.open(owner(2), &wrapped).await.unwrap();
    let shown = format!("{ring:?} {wrapped:?} {cipher:?}");
    assert!(!shown.contains("aaaa") && !shown.contains("170, 170"), "{shown}");
}

#[tokio::test]
async fn vault_s_token_is_renewed_and_its_end_is_known() {
    let directory = tempfile::tempdir().unwrap();
    let (vault, shared) = vault(directory.path()).await;
    let keys = ring(vault.clone());
    let life = |left: u64| {
        Some(TokenLife {
            left: Duration::from_secs(left),
            full: Duration::from_secs(TOKEN_FULL),
        })
    };
    let renewals = |shared: &Shared| lock(shared).requests.iter().filter(|one| *one == "renew-self").count();
    assert_eq!(vault.keep_token().await, Ok(None), "a root token does not end");
    keys.renew_tokens().await;
    assert_eq!(keys.token_end(), None);

    lock(&shared).token_left = TOKEN_FULL - 10;
    lock(&shared).token_renewed = TOKEN_FULL;
    assert_eq!(vault.keep_token().await, Ok(life(TOKEN_FULL - 10)));
    assert_eq!(renewals(&shared), 0, "it is fresh");
    lock(&shared).token_left = TOKEN_FULL / 2;
    assert_eq!(vault.keep_token().await, Ok(life(TOKEN_FULL)));
    assert_eq!(renewals(&shared), 1);

    // It may be renewed up to a last moment, which comes near.
    lock(&shared).token_left = 600;
    lock(&shared).token_renewed = 600;
    let ending = vault.keep_token().await.unwrap().unwrap();
    assert!(ending.is_ending() && !life(TOKEN_FULL).unwrap().is_ending());
    let pause = keys.renew_tokens().await;
    assert!(
        pause < Duration::from_secs(600),
        "it is looked at again before it ends: {pause:?}"
    );
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs();
    let ends = keys.token_end().unwrap().unix_s;
    assert!((now + 500..=now + 600).contains(&ends), "{ends}, and it is {now}");

    // A look that fails forgets no end, and the next one comes while a token of an hour can still be renewed.
    lock(&shared).failures = vec![403; 2];
    let (fresh, minute): (Keyring, Duration) = (ring(vault), Duration::from_secs(60));
    assert!(keys.renew_tokens().await <= minute && fresh.renew_tokens().await <= minute);
    assert_eq!(keys.token_end().map(|end| end.unix_s), Some(ends));
}

#[tokio::test]
async fn a_key_name_that_is_refused_is_a_failure_only_if_the_engine_needs_it() {
    let directory = tempfile::tempdir().unwrap();
    let ring = ring(key_file(directory.path(), &line(1, 'a')));
    let wrapped = ring.create(owner(2), None).await.unwrap();
    ring.create(owner(3), Some("other")).await.unwrap_err();
    ring.share(owner(2), &wrapped, owner(3), Some("other"))
        .await
        .unwrap_err();
    ring.rewrap(owner(2), &wrapped, Some("other")).await.unwrap_err();
    assert_eq!(ring.requests().1, 0);
    key_file(directory.path(), "");
    ring.create(owner(3), Some("main")).await.unwrap_err();
    assert_eq!(ring.requests().1, 1);
}
