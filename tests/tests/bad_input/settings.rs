//! A configuration that says something the engine does not know, or cannot do.

use std::fs;
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use cairn_tests::cluster::scratch_dir;
use cairn_tests::command::Ran;
use cairn_tests::{Binaries, Tool, image, ports};

/// Runs `cairn-engine --check` on a configuration, in which DIR stands for its directory.
fn check(dir: &Path, text: &str) -> Result<Ran> {
    let path = dir.join("engine.toml");
    fs::write(&path, text.replace("DIR", &dir.display().to_string()))?;
    let engine = Binaries::for_tests()?.engine;
    Tool::new(&engine).arg("--config").arg(&path).arg("--check").run()
}

/// The complaint about a configuration.
fn complaint(text: &str) -> Result<String> {
    let dir = scratch_dir("settings")?;
    let ran = check(&dir, text)?;
    ensure!(ran.code != Some(0), "this was accepted:\n{text}");
    fs::remove_dir_all(&dir)?;
    Ok(ran.text())
}

/// A node that could start: its disk is formatted, its key file is there, and nobody has its ports.
fn sound_node() -> Result<(PathBuf, String)> {
    let dir = scratch_dir("settings")?;
    let disk = dir.join("disk").display().to_string();
    let format = Tool::new(&Binaries::for_tests()?.cli).args(["disk", "format", &disk, "--size", "64MiB"]);
    format.ok()?;
    let keys = dir.join("keys");
    fs::write(&keys, format!("main 1 {}\n", "5a".repeat(32)))?;
    fs::set_permissions(&keys, fs::Permissions::from_mode(0o600))?;
    let (control, data, nbd) = (ports::free()?, ports::free()?, ports::free()?);
    let text = format!(
        "name = \"a\"\ndata_dir = \"DIR/data\"\n[control]\nlisten = \"127.0.0.1:{control}\"\n[data]\nlisten = \"127.0.0.1:{data}\"\n\
         [nbd]\nlisten = \"127.0.0.1:{nbd}\"\n[[disk]]\npath = \"DIR/disk\"\n\
         [encryption]\nkey_name = \"main\"\n[encryption.file]\npath = \"DIR/keys\"\n"
    );
    Ok((dir, text))
}

const GOOD: &str = "name = \"a\"\ndata_dir = \"/nonexistent/cairn\"\n[[disk]]\npath = \"/nonexistent/disk\"\n";

#[test]
fn an_unknown_key_is_refused_by_name() -> Result<()> {
    let text = complaint(&format!("colour = \"blue\"\n{GOOD}"))?;
    ensure!(text.contains("colour"), "{text}");
    let text = complaint(&format!("{GOOD}speed = 11\n"))?;
    ensure!(text.contains("speed"), "{text}");
    Ok(())
}

#[test]
fn a_value_of_another_type_or_a_key_in_another_section_is_told_what_to_write() -> Result<()> {
    for (above, below, advice) in [
        (
            "lost_after_s = \"10m\"",
            "",
            "seconds, without quotes: write lost_after_s = 600",
        ),
        ("full_wait_s = \"60\"", "", "write full_wait_s = 60"),
        ("balance_after_s = 1h", "", "write balance_after_s = 3600"),
        ("rack = 12", "", "write rack = \"12\""),
        ("zone = west # here", "", "write zone = \"west\""),
        ("", "scrub_rate = 0", "write scrub_rate = \"0\""),
        ("", "alarm_percent = \"95%\"", "write alarm_percent = 95"),
        ("", "[nbd]\nmove_leadership = \"no\"", "true or false"),
        ("", "[control]\nseeds = \"b:7400\"", "write seeds = [\"b:7400\"]"),
        ("", "zone = \"west\"", "`zone` belongs above the first section"),
        ("", "[control]\nrack = \"r\"", "`rack` belongs above the first section"),
        ("pool = \"fast\"", "", "`pool` belongs below [[disk]]"),
    ] {
        let text: String = complaint(&format!("{above}\n{GOOD}{below}\n"))?;
        ensure!(text.contains(advice), "{text}");
    }
    Ok(())
}

#[test]
fn values_out_of_range_are_refused_with_the_key() -> Result<()> {
    let text = complaint(&GOOD.replace("\"a\"", "\"No Such Name\""))?;
    ensure!(text.contains("name"), "{text}");
    let text = complaint(&format!("{GOOD}memory = \"lots\"\n"))?;
    ensure!(text.contains("memory") || text.contains("lots"), "{text}");
    let text = complaint(&format!("{GOOD}pool = \"No Pool\"\n"))?;
    ensure!(text.contains("disk.pool"), "{text}");
    Ok(())
}

#[test]
fn listening_to_the_world_needs_a_word() -> Result<()> {
    let text = complaint(&format!("{GOOD}[control]\nlisten = \"0.0.0.0:7400\"\n"))?;
    ensure!(text.contains("allow_insecure_network"), "{text}");
    Ok(())
}

#[test]
fn a_file_is_taken_as_people_save_it() -> Result<()> {
    let (dir, text) = sound_node()?;
    let forms = [
        text.clone(),
        text.replace("[[disk]]", "[disk]"),
        format!("\u{feff}{}", text.replace('\n', "\r\n")),
    ];
    for form in forms {
        let ran = check(&dir, &form)?;
        ensure!(
            ran.code == Some(0),
            "{}\nis refused: {}",
            form.escape_debug(),
            ran.text()
        );
    }
    Ok(fs::remove_dir_all(&dir)?)
}

#[test]
fn what_would_stop_a_start_is_found_without_one() -> Result<()> {
    let (dir, text) = sound_node()?;
    let control = text
        .split("listen = \"127.0.0.1:")
        .nth(1)
        .and_then(|rest| rest.split('"').next());
    let port = control.unwrap_or_default().to_owned();
    let data = text
        .split("listen = \"127.0.0.1:")
        .nth(2)
        .and_then(|rest| rest.split('"').next());
    // A filesystem took the place of a disk that was here once: nothing may lead its owner to format it.
    fs::create_dir(dir.join("files"))?;
    let filesystem = image::ext4(&dir, 16 << 20, &dir.join("files"))?;
    let cases = [
        (
            text.replace(data.unwrap_or_default(), &port),
            vec!["control.listen", "data.listen"],
        ),
        (text.replace("DIR/keys", "DIR/no-keys"), vec!["no-keys"]),
        (text.replace("DIR/disk", "DIR/no-disk"), vec!["no-disk"]),
        (
            text.replace("DIR/disk", &filesystem.display().to_string()),
            vec!["image.ext4", "ext4"],
        ),
    ];
    for (case, names) in cases {
        let ran = check(&dir, &case)?;
        let said = ran.text();
        ensure!(ran.code != Some(0), "this was accepted:\n{case}");
        for name in names {
            ensure!(said.contains(name), "{name} is not named: {said}");
        }
        ensure!(!said.contains("disk format") || !said.contains("ext4"), "{said}");
    }
    let taken = TcpListener::bind(format!("127.0.0.1:{port}"))?;
    let ran = check(&dir, &text)?;
    ran.failed_with(&port)?;
    drop(taken);
    Ok(fs::remove_dir_all(&dir)?)
}

#[test]
fn a_certificate_of_another_engine_is_found_without_a_start() -> Result<()> {
    let (dir, text) = sound_node()?;
    check(&dir, &text)?;
    let engine: Tool = Tool::new(&Binaries::for_tests()?.engine).arg("--config");
    engine
        .arg(dir.join("engine.toml"))
        .args(["--new-authority", "prod"])
        .ok()?;
    let said: String = check(&dir, &text)?.text();
    ensure!(!said.contains("warning"), "{said}");
    let said: String = check(&dir, &text.replacen("name = \"a\"", "name = \"b\"", 1))?.text();
    ensure!(said.contains("prod/engine/a") && said.contains("engine/b"), "{said}");
    Ok(fs::remove_dir_all(&dir)?)
}
