//! Reads the audit log backwards, so that the cost of listing recent changes does not grow with the log.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::ops::ControlFlow;
use std::os::unix::fs::FileExt as _;

use cairn_api::control as api;
use jiff::Timestamp;
use serde_json::Value;
use tonic::Code;

use super::AuditConfig;
use super::file::numbered;

const CHUNK_BYTES: u64 = 64 << 10;
/// The most that one query reads: the entire log, with the default settings.
const READ_BYTES_MAX: u64 = 64 << 20;

/// The logged changes that match the request, newest first.
pub(crate) fn newest(config: &AuditConfig, wanted: &api::ListChangesRequest) -> io::Result<Vec<api::Change>> {
    let (mut changes, mut read_bytes, now): (Vec<api::Change>, u64, Timestamp) = (Vec::new(), 0, Timestamp::now());
    let mut take = |line: &[u8]| {
        read_bytes += line.len() as u64;
        let line: Value = serde_json::from_slice(line).unwrap_or_default();
        let Some(change) = change(&line, now) else {
            return ControlFlow::Continue(());
        };
        if read_bytes > READ_BYTES_MAX || (wanted.within_s > 0 && change.ms_ago / 1000 > wanted.within_s) {
            return ControlFlow::Break(());
        }
        if (wanted.routine || !is_routine(&line)) && (wanted.volume.is_empty() || names(&line["asked"], &wanted.volume))
        {
            let is_full: bool = changes.len() >= wanted.entries_max as usize;
            match changes.last_mut() {
                Some(newer) if is_repeated(newer, &change) => newer.times += 1,
                _ if is_full => return ControlFlow::Break(()),
                _ => changes.push(change),
            }
        }
        ControlFlow::Continue(())
    };
    for number in 0..config.files_max {
        let file: File = match File::open(numbered(&config.path, number)) {
            Err(error) if error.kind() == ErrorKind::NotFound => continue,
            opened => opened?,
        };
        if backwards(&file, &mut take)?.is_break() {
            break;
        }
    }
    Ok(changes)
}

fn backwards(file: &File, take: &mut impl FnMut(&[u8]) -> ControlFlow<()>) -> io::Result<ControlFlow<()>> {
    // The end of a line whose beginning is not read yet.
    let (mut end, mut rest): (u64, Vec<u8>) = (file.metadata()?.len(), Vec::new());
    while end > 0 {
        let start: u64 = end.saturating_sub(CHUNK_BYTES);
        let mut chunk: Vec<u8> = vec![0; usize::try_from(end - start).map_err(io::Error::other)?];
        file.read_exact_at(&mut chunk, start)?;
        chunk.append(&mut rest);
        let mut lines = chunk.split(|byte| *byte == b'\n');
        rest = lines.next().unwrap_or_default().to_vec();
        if lines.rev().try_for_each(&mut *take).is_break() {
            return Ok(ControlFlow::Break(()));
        }
        end = start;
    }
    Ok(take(&rest))
}

fn change(line: &Value, now: Timestamp) -> Option<api::Change> {
    let (time, from): (&str, &Value) = (line["time"].as_str()?, &line["from"]);
    let text = |value: &Value| value.as_str().map(str::to_owned);
    // Without the port, which differs from call to call.
    let host = || Some(from["address"].as_str()?.rsplit_once(':')?.0.to_owned());
    let user = || Some(format!("uid {}", from["uid"].as_u64()?));
    Some(api::Change {
        node: String::new(),
        time: time.to_owned(),
        ms_ago: u64::try_from(now.as_millisecond() - time.parse::<Timestamp>().ok()?.as_millisecond()).unwrap_or(0),
        who: text(&from["identity"]).or_else(host).or_else(user).unwrap_or_default(),
        on_behalf_of: text(&from["on_behalf_of"]).unwrap_or_default(),
        call: text(&line["call"])?,
        asked: line["asked"].to_string(),
        result: text(&line["result"])?,
        times: 1,
    })
}

fn is_repeated(one: &api::Change, other: &api::Change) -> bool {
    let [one, other] = [one, other].map(|it| [&it.who, &it.on_behalf_of, &it.call, &it.asked, &it.result]);
    one == other
}

/// The log stores a refusal as this prefix and its message. Only the prefix may be matched.
pub(super) fn result_prefix(code: Code) -> String {
    format!("{code:?}: ")
}

/// Whether the line is of a call that CSI drivers and the operator make all the time. A denied call never counts.
fn is_routine(line: &Value) -> bool {
    let lacks = |field: &str| line["asked"][field].is_null();
    let is_usual: bool = match line["call"].as_str().unwrap_or_default() {
        "LocateNode" | "OpenNbd" | "RestoreVolume" => true,
        "AttachVolume" => lacks("force"),
        "DetachVolume" => !lacks("client"),
        "UndeleteVolumes" => !lacks("dry_run"),
        "ScrubDisk" => lacks("action"),
        "UpdateVolume" => (lacks("strict_spread") && lacks("settings")) || !lacks("standby_token"),
        "ProtectVolume" => lacks("bin_s") && lacks("recovery_points"),
        "CreatePoint" | "ReportBackups" | "ReportProblems" | "LeaveCopy" | super::PURGE_EXPIRED => true,
        _ => false,
    };
    is_usual
        && !line["result"]
            .as_str()
            .is_some_and(|result| result.starts_with(&result_prefix(Code::PermissionDenied)))
}

fn names(asked: &Value, volume: &str) -> bool {
    // If the request has `volume` or `volumes`, its `name` is that of a snapshot.
    let own: &Value = [&asked["volume"], &asked["volumes"]]
        .into_iter()
        .find(|field| !field.is_null())
        .unwrap_or(&asked["name"]);
    own == volume
        || asked["source_volume"] == volume
        || own.as_array().is_some_and(|all| all.iter().any(|one| one == volume))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::AuditLog;
    use super::*;

    #[test]
    fn the_newest_come_first_across_chunks_and_files() {
        let dir = tempfile::tempdir().unwrap();
        let config = AuditConfig {
            path: dir.path().join("audit.log"),
            bytes_max: 3 * CHUNK_BYTES,
            files_max: 4,
        };
        let log = AuditLog::new(&config);
        let write = |time: &str, call: &str, asked: Value| {
            log.write(
                &json!({"time": time, "from": {"address": "[::1]:5"}, "call": call, "asked": asked, "result": "done"}),
            );
        };
        write("2001-01-01T00:00:00Z", "CreateVolume", json!({"name": "v"}));
        let now: String = Timestamp::now().to_string();
        (0..2000).for_each(|number| write(&now, "DeleteVolume", json!({"name": format!("v{number}")})));
        log.write(&json!("no change"));
        (0..3).for_each(|_| write(&now, "CreateSnapshot", json!({"volume": "v", "name": "v7"})));
        write(&now, "AttachVolume", json!({"name": "v"}));
        let look = |volume: &str, within_s: u64, routine: bool| -> Vec<String> {
            let wanted = api::ListChangesRequest {
                entries_max: 3000,
                within_s,
                volume: volume.to_owned(),
                routine,
            };
            let words = |change: api::Change| format!("{} {} {}", change.who, change.times, change.call);
            newest(&config, &wanted).unwrap().into_iter().map(words).collect()
        };
        assert!(numbered(&config.path, 1).exists());
        assert_eq!(look("", 0, true).len(), 2003);
        assert_eq!(look("v", 0, false), ["[::1] 3 CreateSnapshot", "[::1] 1 CreateVolume"]);
        assert_eq!(
            look("v", 3600, true),
            ["[::1] 1 AttachVolume", "[::1] 3 CreateSnapshot"]
        );
        assert_eq!(look("v7", 0, true), ["[::1] 1 DeleteVolume"]);
    }
}
