//! The planner's settings: its delays, and this node's failure domains.

use std::time::Duration;

use cairn_api::limits::{BIN_S_DEFAULT, BIN_S_MAX};
use cairn_catalogue::Domain;
use cairn_catalogue::names::{DOMAIN_RULE, is_domain_name};
use cairn_catalogue::planner::Settings;

use super::ConfigError;
use super::value::{invalid, seconds};

/// The default wait before a missing disk is declared lost: longer than a reboot takes.
const LOST_AFTER_S: u64 = 600;
/// The default wait before rebalancing. Machines are often added several at a time, so it waits for the last.
const BALANCE_AFTER_S: u64 = 1800;
const FOLLOW_AFTER_S: u64 = 600;
const USAGE_INTERVAL_S_MAX: u64 = 3600;
const OVERCOMMIT_PERCENT_MAX: u32 = 10_000;
/// The upper bound of the planner's delays. For more than a week, 0 (never) is the setting to use.
const WAIT_S_MAX: u64 = 7 * 24 * 3600;
/// How long rebalancing leaves a volume alone after it has moved: a day, since usage rises and falls over that time.
const MOVE_PAUSE: Duration = Duration::from_secs(24 * 3600);

pub(super) fn settings(
    lost_after_s: Option<u64>,
    balance_after_s: Option<u64>,
    follow_after_s: Option<u64>,
) -> Result<Settings, ConfigError> {
    let wait = |key: &str, value: u64| {
        seconds(key, value, "0 (never)", WAIT_S_MAX).map(|value| (value > 0).then(|| Duration::from_secs(value)))
    };
    Ok(Settings {
        lost_after: wait("lost_after_s", lost_after_s.unwrap_or(LOST_AFTER_S))?,
        balance_after: wait("balance_after_s", balance_after_s.unwrap_or(BALANCE_AFTER_S))?,
        move_pause: MOVE_PAUSE,
        follow_after: wait("follow_after_s", follow_after_s.unwrap_or(FOLLOW_AFTER_S))?,
    })
}

pub(super) fn domain(zone: Option<String>, rack: Option<String>) -> Result<Domain, ConfigError> {
    let checked = |key: &'static str, name: Option<String>| match name.unwrap_or_default() {
        name if is_domain_name(&name) => Ok(name),
        name => Err(invalid(key, name, DOMAIN_RULE)),
    };
    Ok(Domain {
        zone: checked("zone", zone)?,
        rack: checked("rack", rack)?,
    })
}

pub(super) fn bin_retention(value: Option<u64>) -> Result<u64, ConfigError> {
    seconds(
        "bin_retention_s",
        value.unwrap_or(BIN_S_DEFAULT),
        "0 (no bin)",
        BIN_S_MAX,
    )
}

pub(super) fn usage_interval(value: Option<u64>) -> Result<u64, ConfigError> {
    seconds(
        "usage_interval_s",
        value.unwrap_or(0),
        "0 (never)",
        USAGE_INTERVAL_S_MAX,
    )
}

pub(super) fn overcommit(percent: Option<u32>) -> Result<Option<u32>, ConfigError> {
    match percent.unwrap_or(0) {
        0 => Ok(None),
        percent @ 1..=OVERCOMMIT_PERCENT_MAX => Ok(Some(percent)),
        percent => Err(invalid(
            "overcommit_percent",
            percent,
            format!("it must be 0 (no limit) to {OVERCOMMIT_PERCENT_MAX}"),
        )),
    }
}
