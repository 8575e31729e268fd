//! The client against buckets in memory that answer as Google's and Azure's manuals say.

use bytes::Bytes;
use cairn_backup_core::store::{Object, Span};
use cairn_backup_core::{Error, Result, Store};

use super::{
    Answer, Behaviour, BucketStore, Objects, Provider, Request, TIMEOUT, error, keeps_a_pack, listen, open, sound,
    spoil_first_pack,
};
use crate::probe;

fn with(provider: Provider, behaviour: Behaviour, test: impl FnOnce(BucketStore)) {
    open(provider, TIMEOUT, behaviour, |store| test(store.unwrap()));
}

fn google(objects: &mut Objects, mut request: Request) -> Answer {
    spoil_first_pack(&mut request);
    request.headers.remove("if-none-match");
    if request
        .headers
        .get("x-goog-if-generation-match")
        .is_some_and(|generation| generation == "0")
    {
        request.headers.insert("if-none-match".to_owned(), "*".to_owned());
    }
    match (request.method.as_str(), request.key.as_str()) {
        _ if request.headers.keys().any(|name| name.starts_with("x-amz")) => error("400 Bad", "ExcessHeaderValues"),
        ("DELETE", "young") => error("403 No", "RetentionPolicyNotMet"),
        _ => sound(objects, request),
    }
}

/// One blob for each page, behind a folder.
fn blobs(objects: &Objects, request: &Request) -> Answer {
    let is_next = |(key, _): &(&String, &Vec<u8>)| {
        key.starts_with(&request.query["prefix"]) && Some(*key) > request.query.get("marker")
    };
    let blob = |name: &str, bytes: usize, more: &str| {
        format!(
            "<Blob><Name>{name}</Name><Properties><Last-Modified>Thu, 01 Jan 1970 00:01:00 GMT</Last-Modified><Content-Length>{bytes}</Content-Length>{more}</Properties></Blob>"
        )
    };
    let page: String = match objects.iter().find(is_next) {
        Some((key, body)) => format!(
            "<Blobs>{}{}</Blobs><NextMarker>{key}</NextMarker>",
            blob("folder", 0, "<ResourceType>directory</ResourceType>"),
            blob(
                key,
                body.len(),
                if key == "cold" {
                    "<AccessTier>Archive</AccessTier>"
                } else {
                    ""
                }
            )
        ),
        None => "<Blobs/><NextMarker/>".to_owned(),
    };
    Answer::Reply(
        "200 OK",
        format!("\u{feff}<EnumerationResults>{page}</EnumerationResults>").into(),
    )
}

fn azure(objects: &mut Objects, mut request: Request) -> Answer {
    spoil_first_pack(&mut request);
    match (request.method.as_str(), request.key.as_str()) {
        _ if !request.headers["authorization"].starts_with("SharedKey account:") => {
            return error("403 No", "AuthenticationFailed");
        }
        ("PUT", _) if !request.headers.contains_key("x-ms-blob-type") => {
            return error("400 Bad", "MissingRequiredHeader");
        }
        ("GET", "") => return blobs(objects, &request),
        ("GET", "cold") => return error("409 No", "BlobArchived"),
        ("DELETE", "young") => return error("409 No", "BlobImmutableDueToPolicy"),
        _ => request.headers.retain(|_, value| !value.starts_with("bytes=-")),
    }
    match sound(objects, request) {
        Answer::Reply("400 Bad", _) => error("400 Bad", "Md5Mismatch"),
        Answer::Reply("412 Failed", _) => error("409 No", "BlobAlreadyExists"),
        Answer::Reply("404 Missing", _) => Answer::Reply("404 Missing\r\nx-ms-error-code: BlobNotFound", Vec::new()),
        answer => answer,
    }
}

fn listed(store: &BucketStore) -> Result<Vec<(String, bool)>> {
    let mut all: Vec<(String, bool)> = Vec::new();
    store.list("", &mut |Object { key, is_archived, .. }: Object| {
        all.push((key, is_archived));
        Ok(())
    })?;
    Ok(all)
}

#[test]
fn both_pass_the_probe_compare_checksums_and_lock_nothing() {
    for (provider, behaviour) in [(Provider::Google, google as Behaviour), (Provider::Azure, azure)] {
        with(provider, behaviour, |store| {
            assert_eq!(probe(&store), Ok(()));
            keeps_a_pack(&store);
            assert_eq!((store.compares_checksums(), store.can_lock()), (Ok(true), Ok(false)));
            assert_eq!(store.read("absent", Span::Last(4)).wait(), Ok(None));
            assert!(matches!(store.delete("young").wait(), Err(Error::Locked(_))));
            assert!(matches!(store.lock("packs/0", 1).wait(), Err(Error::Invalid(_))));
            assert!(matches!(
                store.create("new", Bytes::new(), Some(1)).wait(),
                Err(Error::Invalid(_))
            ));
            assert_eq!(listed(&store), Ok(vec![("packs/0".to_owned(), false)]));
        });
    }
}

#[test]
fn azures_pages_and_archives_are_understood() {
    with(Provider::Azure, azure, |store| {
        for key in ["a-b+c", "cold", "warm"] {
            assert_eq!(store.create(key, Bytes::from_static(b"ab"), None).wait(), Ok(true));
        }
        let expected =
            [("a-b+c", false), ("cold", true), ("warm", false)].map(|(key, is_cold)| (key.to_owned(), is_cold));
        assert_eq!(listed(&store), Ok(expected.into()));
        assert_eq!(
            store.read("warm", Span::Last(4)).wait(),
            Ok(Some(Bytes::from_static(b"ab")))
        );
        assert!(matches!(
            store.read("cold", Span::Whole).wait(),
            Err(Error::Damaged { .. })
        ));
    });
}

#[test]
fn a_strangers_answer_is_neither_an_empty_list_nor_an_absent_object() {
    let stranger: Behaviour = |_, request| match request.key.as_str() {
        "" => Answer::Reply("200 OK", "<html/>".into()),
        _ => Answer::Reply("404 Missing", Vec::new()),
    };
    for provider in [Provider::Google, Provider::Azure] {
        with(provider, stranger, |store| {
            assert!(listed(&store).is_err());
            assert!(store.read("any", Span::Last(4)).wait().is_err());
        });
    }
}

#[test]
fn a_token_does_not_follow_a_redirect_to_another_host() {
    let leading_away: Behaviour = |_, _| {
        Answer::Reply(
            format!("307 Moved\r\nlocation: http://{}/bucket/any", listen(sound)).leak(),
            Vec::new(),
        )
    };
    with(Provider::Google, leading_away, |store| {
        assert!(matches!(store.read("any", Span::Whole).wait(), Err(Error::Failed(why)) if why.contains("redirects")));
    });
}
