//! Who may discover a target and log in, and what an export excludes.

use std::time::Duration;

use anyhow::{Result, ensure};
use cairn_tests::command::Ran;
use cairn_tests::nbd::Client;
use cairn_tests::{Engine, Tool, wait};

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
        let again: Ran = cluster.cairn().args(["volume", "export", "disk", "--iscsi"]).ok()?;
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
            let ran: Ran = cluster.cairn().arg("volume").args(command.split(' ')).run()?;
            ensure!(
                ran.code != Some(0) && ran.stderr.contains("cairn volume unexport disk"),
                "{ran:?}"
            );
        }
        cluster.json(&["volume", "unexport", "disk"])?;
        let said: String = inquire(NAMED, right, MUTUAL_SECRET)?;
        ensure!(said.contains("Target not found"), "{said}");
        ensure!(cluster.engines.iter().all(|engine| !engine.log().contains(SECRET)));
        Client::connect(&cluster.engines[0].nbd_tcp(), "disk")?.write(0, &[1; 4096])
    })
}

#[test]
fn discovery_follows_the_portals_addresses_and_a_long_name_can_log_in() -> Result<()> {
    with_portals("127.0.0.1", |cluster| {
        let target: String = export(cluster, &"sql_data".repeat(30), &["--multipath"])?;
        let url: String = cluster.engines[0].iscsi_url("", &target);
        ensure!(Tool::new("iscsi-inq").arg(&url).ok()?.stdout.contains("Vendor:CAIRN"));
        let moved: &mut Engine = &mut cluster.engines[2];
        moved.kill()?;
        moved.config.iscsi = moved.config.iscsi.map(|(port, _)| (port, "127.0.0.9"));
        moved.start()?;
        let portal: String = cluster.engines[0].iscsi_url("", "").replace("//0", "");
        wait::until("discovery has the new address", Duration::from_secs(180), || {
            let listed: String = Tool::new("iscsi-ls").arg(&portal).ok()?.stdout;
            let counts: [usize; 2] =
                ["Portal:127.0.0.1:", "Portal:127.0.0.9:"].map(|address| listed.matches(address).count());
            ensure!(counts == [2, 1], "{listed}");
            Ok(())
        })
    })
}
