//! Logins and discovery where real initiators do not go.

use bytes::Bytes;
use cairn_api::iscsi::{Credential, Export};
use cairn_iscsi::wire::text::{Text, hex};
use cairn_iscsi::wire::{Digests, FINAL, Header, NO_TAG, Pdu, at, opcode};
use cairn_iscsi::{Access, Discovery, Established, ListedTarget, Login, Next, Refusal};
use sha2::{Digest as _, Sha256};

use crate::initiator::{Initiator, login_request, parse, unit};

/// The verdict on the last of these requests, from a target that requires CHAP.
fn verdict(requests: &[(u8, &str)]) -> Next {
    let credential = |secret: &str| Credential {
        user: "u".to_owned(),
        secret: secret.to_owned(),
    };
    let access: Access = Access {
        port: 1,
        credentials: vec![(credential("in"), Some(credential("out")))],
        requires_chap: true,
    };
    let mut login: Login = Login::new([7; 17]);
    requests.iter().fold(Next::Receive, |before, (flags, keys)| {
        assert_eq!(before, Next::Receive);
        match login.receive(&login_request(*flags, &format!("InitiatorName=i TargetName=t {keys} "))) {
            Next::Lookup => login.grant(access.clone()),
            next => next,
        }
    })
}

#[test]
fn chap_cannot_be_skipped_or_reflected() {
    let proof: &str = &format!(
        "CHAP_N=u CHAP_R={}",
        hex(&Sha256::digest([&b"\x07in"[..], &[7; 16]].concat()))
    );
    let (method, algorithm): ((u8, &str), (u8, &str)) = ((0x83, "AuthMethod=None,CHAP"), (0x83, "CHAP_A=8,7,5"));
    assert_eq!(
        verdict(&[method, algorithm, (0x83, &format!("{proof} CHAP_I=1 CHAP_C=0bAQID"))]),
        Next::Admit
    );
    let reflected: &str = &format!("{proof} CHAP_I=7 CHAP_C={}", hex(&[7; 16]));
    for requests in [
        &[(0x87, "")][..],
        &[(0x83, "")],
        &[(0x81, "AuthMethod=None")],
        &[method, (0x87, "")],
        &[method, algorithm, (0x83, "CHAP_N=u")],
        &[method, algorithm, (0x83, "CHAP_N=u CHAP_R=0x")],
        &[method, algorithm, (0x83, reflected)],
    ] {
        assert!(matches!(verdict(requests), Next::Refuse(..)), "{requests:?}");
    }
}

#[test]
fn text_may_span_pdus_up_to_its_limit() {
    let long: &str = &format!("X-a={}", "x".repeat(5000));
    assert_eq!(verdict(&[(0x40, long), (0, "AuthMethod=CHAP")]), Next::Receive);
    assert!(matches!(
        verdict(&[(0x40, long), (0x40, long)]),
        Next::Refuse(Refusal::OutOfResources, _)
    ));
}

#[test]
fn a_long_list_of_targets_comes_in_parts() {
    let target = |number: u32| ListedTarget {
        name: format!("iqn.2026-12.test:{number}"),
        portals: vec![("[::1]:3260".to_owned(), 1)],
    };
    let mut discovery: Discovery = Discovery::new(&Established::default(), (0..1000).map(target).collect());
    let (mut tag, mut data, mut text): (u32, Bytes, Vec<u8>) = (NO_TAG, "SendTargets=All\0".into(), Vec::new());
    while text.is_empty() || tag != NO_TAG {
        let header: Header = Header::new(opcode::TEXT_REQUEST | 0x40, FINAL, 1).with(at::TRANSFER_TAG, tag);
        let mut output: Vec<Bytes> = Vec::new();
        discovery.receive(
            &Pdu {
                header,
                data: std::mem::take(&mut data),
            },
            &mut output,
        );
        let reply: Pdu = parse(&output, Digests::default()).remove(0);
        assert!((1..=8192).contains(&reply.data.len()));
        tag = reply.header.get(at::TRANSFER_TAG);
        text.extend(reply.data);
    }
    assert_eq!(Text::parse(&text).unwrap().0.len(), 2000);
}

#[test]
fn a_new_secret_ends_the_open_sessions() {
    let export = |secret: &str, initiators: &[&str]| Export {
        chap: Some(Credential {
            user: "u".to_owned(),
            secret: secret.to_owned(),
        }),
        initiators: initiators.iter().copied().map(str::to_owned).collect(),
        ..Export::default()
    };
    let unit = unit();
    unit.update(&export("old", &[]));
    let _initiator = Initiator::new(&unit, "a", "").unwrap();
    unit.update(&export("old", &["a"]));
    assert_eq!(unit.sessions().len(), 1);
    unit.update(&export("new", &["a"]));
    assert!(unit.sessions().is_empty());
}
