//! Who may discover a target and log in, and what an export excludes.

use anyhow::{Result, ensure};
use cairn_tests::Tool;
use cairn_tests::command::Ran;
use cairn_tests::nbd::Client;

use crate::target::{MUTUAL_SECRET, SECRET, chap_file, export, with_portals};

const NAMED: &str = "iqn.2026-12.test:named";
const OTHER: &str = "iqn.2026-12.test:other";

#[test]
fn only_a_named_initiator_with_the_secret_logs_in_until_the_export_ends() -> Result<()> {
    with_portals("127.0.0.1", |cluster| {
        let target: String = export(
            cluster,
            "disk",
            &[
                "--initiator",
                &NAMED.to_uppercase(),
                "--chap-file",
                &chap_file(cluster)?,
            ],
        )?;
        let inquire = |initiator: &str, credential: &str, mutual: &str| -> Result<String> {
            let url: String = cluster.engines[0].iscsi_url(credential, &target);
            let url: String = format!("{url}?header_digest=crc32c&target_user=cairn&target_password={mutual}");
            Ok(Tool::new("iscsi-inq").args(["-i", initiator, &url]).run()?.text())
        };
        // Exporting again keeps the settings, and shows no secret.
        let again: Ran = cluster.command("volume export disk --iscsi").ok()?;
        ensure!(
            again.stdout.contains("mutual as cairn") && !again.stdout.contains(SECRET),
            "{again:?}"
        );
        let right: &str = &format!("host%{SECRET}@");
        for (initiator, credential, mutual, words) in [
            (NAMED, right, MUTUAL_SECRET, "Vendor:CAIRN"),
            (NAMED, right, "another-secret", "Invalid CHAP_R"),
            (NAMED, "host%another-secret@", MUTUAL_SECRET, "Authentication failure"),
            (NAMED, "", MUTUAL_SECRET, "Authentication failure"),
            (OTHER, right, MUTUAL_SECRET, "Authorization failure"),
        ] {
            let said: String = inquire(initiator, credential, mutual)?;
            ensure!(said.contains(words), "expected {words}: {said}");
        }
        let portal: String = cluster.engines[1].iscsi_url("", "").replace("//0", "");
        for initiator in [NAMED, OTHER] {
            let listed: String = Tool::new("iscsi-ls").args(["-i", initiator, &portal]).ok()?.stdout;
            ensure!(
                listed.contains(&target) == (initiator == NAMED),
                "{initiator} sees {listed:?}"
            );
        }
        for command in [
            "attach disk --client db",
            "attach disk --client db --shared",
            "delete disk",
            "export disk --iscsi --multipath",
        ] {
            cluster
                .command(&format!("volume {command}"))
                .run()?
                .refused_with("cairn volume unexport disk")?;
        }
        cluster.typed("volume unexport disk")?;
        let said: String = inquire(NAMED, right, MUTUAL_SECRET)?;
        ensure!(said.contains("Target not found"), "{said}");
        ensure!(cluster.engines.iter().all(|engine| !engine.log().contains(SECRET)));
        Client::connect(&cluster.engines[0].nbd_tcp(), "disk")?.write(0, &[1; 4096])
    })
}

#[test]
fn a_target_that_anybody_can_discover_does_not_name_its_volume() -> Result<()> {
    with_portals("127.0.0.1", |cluster| {
        let target: String = export(cluster, "payroll", &["--chap-file", &chap_file(cluster)?])?;
        let portal: String = cluster.engines[0].iscsi_url("", "").replace("//0", "");
        let listed: String = Tool::new("iscsi-ls").args(["-i", OTHER, &portal]).ok()?.stdout;
        ensure!(listed.contains(&target) && !listed.contains("payroll"), "{listed}");
        // The disk's identifier follows from the name, so other settings keep it.
        ensure!(cluster.json(&["volume", "export", "payroll", "--iscsi", "--initiator", NAMED])?["target"] == target);
        Ok(())
    })
}

#[test]
fn an_initiator_that_logs_in_again_does_not_reach_a_reverted_volume() -> Result<()> {
    with_portals("127.0.0.1", |cluster| {
        let before = export(cluster, "disk", &[])?;
        let inquire = |target: &str| {
            let url = cluster.engines[0].iscsi_url("", target);
            anyhow::Ok(Tool::new("iscsi-inq").arg(url).run()?.text())
        };
        // Without CHAP, loopback admits no other user.
        let nobody = Tool::new("setpriv").args(["--reuid", "65534", "--regid", "65534", "--clear-groups", "iscsi-inq"]);
        let said = nobody.arg(cluster.engines[0].iscsi_url("", &before)).run()?.text();
        ensure!(said.contains("Authorization failure"), "{said}");

        cluster.typed("snapshot create disk --name monday")?;
        cluster.typed("volume unexport disk")?;
        ensure!(cluster.typed("volume export disk --iscsi")?["target"] == before);

        cluster.typed("volume unexport disk")?;
        cluster.typed("volume revert disk --to monday")?;
        let after = cluster.typed("volume export disk --iscsi")?["target"].clone();
        let said = inquire(&before)?;
        ensure!(said.contains("Target not found"), "{said}");
        let said = inquire(after.as_str().unwrap_or_default())?;
        ensure!(said.contains("Vendor:CAIRN"), "{said}");

        cluster.typed("volume unexport disk")?;
        ensure!(cluster.typed("volume export disk --iscsi")?["target"] == after);
        Ok(())
    })
}

#[test]
fn content_for_larger_sectors_is_exported_only_with_a_flag() -> Result<()> {
    with_portals("127.0.0.1", |cluster| {
        let gpt: [(u64, &[u8]); 1] = [(4096, b"EFI PART")];
        let small_gpt: [(u64, &[u8]); 1] = [(512, b"EFI PART")];
        // One partition, from sector 256.
        let mbr = |sector_bytes: u64| -> [(u64, &'static [u8]); 3] {
            [
                (450, &[0x83, 0, 0, 0, 0, 1]),
                (510, &[0x55, 0xaa]),
                (256 * sector_bytes, b"XFSB"),
            ]
        };
        let (large_mbr, small_mbr) = (mbr(4096), mbr(512));
        for (name, parts, is_refused) in [
            ("gpt", &gpt[..], true),
            ("small-gpt", &small_gpt[..], false),
            ("mbr", &large_mbr[..], true),
            ("small-mbr", &small_mbr[..], false),
        ] {
            cluster.create_volume(name, 4 << 20)?;
            let args: [&str; 4] = ["volume", "export", name, "--iscsi"];
            cluster.json(&args)?;
            cluster.json(&["volume", "unexport", name])?;
            let timeout = std::time::Duration::from_secs(60);
            cairn_tests::wait::until("it is written", timeout, || {
                let mut client: Client = Client::connect(&cluster.engines[0].nbd_unix(), name)?;
                for (offset, bytes) in parts {
                    client.write(*offset, bytes)?;
                }
                client.disconnect()
            })?;
            if is_refused {
                cairn_tests::wait::until("it is refused", timeout, || {
                    let ran: Ran = cluster.cairn().args(args).run()?;
                    ran.exited_with(6, &["--ignore-sector-size"])
                })?;
                ensure!(cluster.volume(name)?["iscsi_target"].is_null());
            }
            cairn_tests::wait::until("its writer has left", timeout, || {
                cluster
                    .cairn()
                    .args(args)
                    .args(is_refused.then_some("--ignore-sector-size"))
                    .ok()
            })?;
            cluster.json(&args)?;
        }
        Ok(())
    })
}

#[test]
fn an_export_gives_its_sector_size_to_a_volume_whose_content_allows_it() -> Result<()> {
    with_portals("127.0.0.1", |cluster| {
        let timeout = std::time::Duration::from_secs(60);
        let is_small =
            |name: &str| -> Result<bool> { Ok(cluster.volume(name)?["labels"]["cairn.storage/sector-size"] == "512") };
        let export = |name: &str, flags: &[&str]| {
            let args: Vec<&str> = [&["volume", "export", name, "--iscsi"], flags].concat();
            cairn_tests::wait::until("it is exported", timeout, || cluster.json(&args))
        };
        for name in ["empty", "unchecked", "large", "unknown"] {
            cluster.create_volume(name, 4 << 20)?;
        }
        export("empty", &[])?;
        cluster.typed("volume unexport empty")?;
        ensure!(is_small("empty")?);

        export("unchecked", &["--ignore-sector-size"])?;
        ensure!(!is_small("unchecked")?);
        export("unchecked", &[])?;
        ensure!(is_small("unchecked")?);

        for (name, content) in [("large", b"EFI PART"), ("unknown", b"anything")] {
            cairn_tests::wait::until("it is written", timeout, || {
                let mut client: Client = Client::connect(&cluster.engines[0].nbd_unix(), name)?;
                client.write(4096, content)?;
                client.disconnect()
            })?;
        }
        export("unknown", &[])?;
        ensure!(!is_small("unknown")?);
        ensure!(cluster.run(&["volume", "export", "large", "--iscsi"])?.code != Some(0));
        export("large", &["--ignore-sector-size"])?;
        export("large", &[])?;
        ensure!(!is_small("large")?);
        Ok(())
    })
}
