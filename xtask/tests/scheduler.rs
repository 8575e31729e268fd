//! The scheduler of `cargo xtask test`, with real processes under the real launcher.
#![allow(clippy::unwrap_used, reason = "a test")]

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use cairn_support::steps::{Batch, Job, Load, Output, Scheduler, Step, Steps};
use cairn_tests::Tool;
use cairn_tests::command::Ran;
use tempfile::TempDir;

fn job(dir: &Path, name: &str, script: &str) -> Job {
    Job {
        name: name.to_owned(),
        command: ["sh", "-ec", script].map(Into::into).to_vec(),
        dir: dir.to_owned(),
        variables: Vec::new(),
        load: Load::Slots(1),
        output: Output::AtEnd,
        tests: None,
    }
}

/// Runs each job as a step of its own, two at once. A step that has ended gets a file, `ended-INDEX`.
fn run(dir: &Path, jobs: Vec<Job>, judge: impl FnOnce(&[Step])) {
    let scheduler: Scheduler = Scheduler {
        launcher: PathBuf::from(env!("CARGO_BIN_EXE_xtask")),
        slots: 2,
        ..Scheduler::new(dir.join("logs"), None)
    };
    let batches: Vec<Batch> = jobs
        .into_iter()
        .map(|job| Batch {
            name: job.name.clone(),
            jobs: vec![job],
        })
        .collect();
    let on_end = |index: usize, _: &Step| fs::write(dir.join(format!("ended-{index}")), "").unwrap();
    judge(Steps::default().run_side_by_side(&scheduler, &batches, on_end));
}

#[test]
fn the_end_of_a_step_is_told_while_others_run() {
    let dir: TempDir = tempfile::tempdir().unwrap();
    let waits: Job = job(
        dir.path(),
        "slow",
        "timeout 300 sh -c 'until [ -e ended-1 ]; do sleep 0.1; done'",
    );
    run(dir.path(), vec![waits, job(dir.path(), "quick", "true")], |steps| {
        assert!(steps.iter().all(|step| step.result.is_ok()));
    });
}

#[test]
fn jobs_run_at_once_and_each_in_its_own_network_namespace() {
    let dir: TempDir = tempfile::tempdir().unwrap();
    // Each ends only when the other has started.
    let meet = |own: &str, other: &str| {
        let script: String =
            format!("readlink /proc/self/ns/net >{own}; timeout 300 sh -c 'until [ -s {other} ]; do sleep 0.1; done'");
        job(dir.path(), own, &script)
    };
    run(dir.path(), vec![meet("a", "b"), meet("b", "a")], |steps| {
        assert!(steps.iter().all(|step| step.result.is_ok()));
    });
    let [a, b]: [String; 2] = ["a", "b"].map(|name| fs::read_to_string(dir.path().join(name)).unwrap());
    assert_eq!(a != b, nix::unistd::geteuid().is_root(), "{a} {b}");
}

#[test]
fn only_a_job_that_exits_with_0_and_has_run_its_tests_passes() {
    let dir: TempDir = tempfile::tempdir().unwrap();
    let reporting = |name: &str, passed: u64| Job {
        tests: Some(1),
        ..job(
            dir.path(),
            name,
            &format!("echo 'test result: ok. {passed} passed; 0 failed; 0 ignored'"),
        )
    };
    let jobs: Vec<Job> = vec![
        reporting("ran", 1),
        reporting("matched nothing", 0),
        job(dir.path(), "exit", "exit 3"),
        job(dir.path(), "signal", "kill -35 $$"),
        Job {
            command: vec![dir.path().join("absent").into()],
            ..job(dir.path(), "no program", "")
        },
        job(&dir.path().join("absent"), "no folder", "true"),
    ];
    run(dir.path(), jobs, |steps| {
        assert!(
            steps
                .iter()
                .map(|step| step.result.is_ok())
                .eq([true, false, false, false, false, false])
        );
        assert_eq!(steps[0].counts.passed, 1);
    });
}

#[test]
fn what_a_job_leaves_running_is_ended_and_its_cpu_time_counted() {
    let dir: TempDir = tempfile::tempdir().unwrap();
    // The orphan computes until the kernel has counted a second for it, and then sleeps.
    let script: &str = r#"setsid -f sh -c 'while read -r stat </proc/$$/stat; do
            set -- $stat; [ $((${14} + ${15})) -lt 100 ] || break; done; echo $$ >pid; exec sleep 3600'
        until [ -s pid ]; do sleep 0.2; done"#;
    run(dir.path(), vec![job(dir.path(), "daemon", script)], |steps| {
        assert!(
            steps[0].result.is_ok() && steps[0].cpu >= Duration::from_millis(900),
            "{steps:?}"
        );
    });
    let pid: String = fs::read_to_string(dir.path().join("pid")).unwrap();
    assert!(!Path::new("/proc").join(pid.trim()).exists());
}

#[test]
fn a_job_that_hangs_is_ended_at_its_deadline() {
    let dir: TempDir = tempfile::tempdir().unwrap();
    let launcher: Tool = Tool::new(env!("CARGO_BIN_EXE_xtask")).dir(dir.path());
    let ran: Ran = launcher
        .args([
            "contain",
            "--cpu",
            "cpu",
            "--deadline",
            "1",
            "--",
            "sh",
            "-c",
            "setsid sleep 3600 & wait",
        ])
        .run()
        .unwrap();
    // The output ends only when the last process that holds it is gone.
    assert!(ran.code == Some(1) && ran.stderr.contains("the job hangs"), "{ran:?}");
}

#[test]
fn a_test_without_its_prerequisite_is_counted_as_skipped() {
    const INNER: &str = "CAIRN_LACKS_PREREQUISITE";
    if std::env::var_os(INNER).is_some() {
        return cairn_skip::skip("it lacks something");
    }
    let dir: TempDir = tempfile::tempdir().unwrap();
    let this_test: Job = Job {
        command: vec![
            std::env::current_exe().unwrap().into(),
            "without_its_prerequisite".into(),
        ],
        variables: vec![(INNER, "1".into())],
        tests: Some(1),
        ..job(dir.path(), "inner", "")
    };
    run(dir.path(), vec![this_test], |steps| {
        assert!(steps[0].result.is_ok() && !steps[0].is_complete());
        assert_eq!((steps[0].counts.passed, steps[0].counts.skipped), (0, 1));
    });
}
