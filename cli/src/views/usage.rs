//! A month's usage, summed up by tenant, volume or label.

#![expect(clippy::cast_precision_loss, reason = "15 digits suffice for a report")]

use std::collections::BTreeMap;
use std::ops::Range;

use cairn_api::control as api;
use cairn_api::notes::CLAIM;
use jiff::civil::Date;
use jiff::tz::Offset;
use serde::Serialize;

use super::table::{Column, layout};
use super::{View, printable};
use crate::args::Grouping;
use crate::error::{CliError, Kind};
use crate::prices::{Prices, RESOURCES};

pub(crate) const NOT_METERED: &str = "Nothing was metered in this month yet. Metering is off unless usage_interval_s of the engines, \
    or usageIntervalSeconds of the StorageCluster, is set.";
const GIB: f64 = (1_u64 << 30) as f64;

#[derive(Serialize, Clone, Default, Debug)]
pub(crate) struct UsageRowView {
    /// The tenant, volume or label value; empty for usage without a tenant or without that label.
    pub(crate) name: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    claim: Option<String>,
    provisioned_gib_months: f64,
    stored_gib_months: f64,
    snapshots_gib_months: f64,
    backups_gib_months: f64,
    requests: u64,
    transferred_bytes: u64,
    cost: Option<f64>,
}

#[derive(Serialize, Debug)]
pub(crate) struct UsageView {
    pub(crate) month: String,
    by: String,
    month_hours: f64,
    metered_hours: f64,
    /// The hours that were not metered, between the month's start and the last sample.
    missing_hours: f64,
    pub(crate) rows: Vec<UsageRowView>,
    pub(crate) total: UsageRowView,
}

pub(crate) fn month_text(month: u32) -> String {
    format!("{}-{:02}", month / 100, month % 100)
}

fn seconds_of(month: u32) -> Option<Range<u64>> {
    let first: Date = format!("{}-01", month_text(month)).parse().ok()?;
    let start: u64 = Offset::UTC
        .to_timestamp(first.into())
        .ok()?
        .as_second()
        .try_into()
        .ok()?;
    Some(start..start + u64::from(first.days_in_month().unsigned_abs()) * 86_400)
}

/// Prefixes `'` to a name that a spreadsheet would run as a formula, or convert to a number, date or truth value.
fn as_text(name: &str) -> String {
    const CONVERTED: [&str; 4] = [
        "january february march april may june july august september october november december true false",
        "märz mrz mai juni juli oktober dezember wahr falsch",
        "janvier février mars avril juin juillet août septembre octobre novembre décembre vrai faux",
        "enero febrero marzo abril mayo junio julio agosto septiembre octubre noviembre diciembre verdadero falso",
    ];
    let lower: String = name.to_lowercase();
    let mut words = lower
        .split(|letter: char| !letter.is_alphabetic())
        .filter(|word| !word.is_empty());
    let is_known = |first: &str| {
        first.len() > 2
            && CONVERTED
                .iter()
                .flat_map(|all| all.split(' '))
                .any(|word| word.starts_with(first))
    };
    // A month's name still makes a date if short words such as "pm" or "th" follow.
    let is_converted: bool = words.next().is_some_and(is_known) && words.all(|word| word.len() <= 2);
    let is_plain: bool = name.chars().next().is_none_or(char::is_alphabetic) && !is_converted;
    format!("{}{}", if is_plain { "" } else { "'" }, printable(name))
}

impl UsageRowView {
    fn add(&mut self, row: &api::UsageRow, amounts: [f64; 6], cost: Option<f64>) {
        self.provisioned_gib_months += amounts[0];
        self.stored_gib_months += amounts[1];
        self.snapshots_gib_months += amounts[2];
        self.backups_gib_months += amounts[3];
        self.requests += row.requests;
        self.transferred_bytes += row.transferred_bytes;
        self.cost = cost.map(|more| self.cost.unwrap_or(0.0) + more);
    }

    /// The row's amounts in the order of [`RESOURCES`], and then the cost.
    pub(crate) fn cells(&self, digits: usize) -> Vec<String> {
        let fixed = |value: f64| format!("{value:.digits$}");
        let space: [String; 4] = [
            self.provisioned_gib_months,
            self.stored_gib_months,
            self.snapshots_gib_months,
            self.backups_gib_months,
        ]
        .map(fixed);
        space
            .into_iter()
            .chain([self.requests.to_string(), fixed(self.transferred_bytes as f64 / GIB)])
            .chain(self.cost.map(fixed))
            .collect()
    }

    pub(crate) fn title(&self) -> String {
        printable(
            self.claim
                .as_deref()
                .unwrap_or(if self.name.is_empty() { "(none)" } else { &self.name }),
        )
    }
}

fn cost(prices: &Prices, pool: &str, amounts: [f64; 6]) -> Result<f64, CliError> {
    RESOURCES
        .into_iter()
        .zip(amounts)
        .filter(|(_, amount)| *amount > 0.0)
        .try_fold(0.0, |sum, (resource, amount)| {
            let missing = || {
                CliError::new(
                    Kind::Usage,
                    format!("the price list has no price for {resource} in pool '{pool}'"),
                    "add a row for that pool, or one without a pool",
                )
            };
            Ok(sum + amount * prices.of(resource, pool).ok_or_else(missing)?)
        })
}

impl UsageView {
    pub(crate) fn new(report: &api::UsageReport, by: &Grouping, prices: Option<&Prices>) -> Result<Self, CliError> {
        let seconds: Range<u64> = seconds_of(report.month).unwrap_or(0..1);
        let gib_month: f64 = GIB * (seconds.end - seconds.start) as f64;
        let mut total: UsageRowView = UsageRowView {
            name: "total".to_owned(),
            cost: prices.map(|_| 0.0),
            ..UsageRowView::default()
        };
        let mut rows: BTreeMap<&str, UsageRowView> = BTreeMap::new();
        for row in &report.rows {
            let amounts: [f64; 6] = [
                row.provisioned_byte_s / gib_month,
                row.stored_byte_s / gib_month,
                row.snapshot_byte_s / gib_month,
                row.backup_byte_s / gib_month,
                row.requests as f64 / 1e6,
                row.transferred_bytes as f64 / GIB,
            ];
            let cost: Option<f64> = prices.map(|prices| cost(prices, &row.pool, amounts)).transpose()?;
            let (name, claim): (&str, Option<&String>) = match by {
                Grouping::Tenant => (&row.tenant, None),
                Grouping::Volume => (&row.volume, row.labels.get(CLAIM.key())),
                Grouping::Label(key) => (row.labels.get(key).map_or("", String::as_str), None),
            };
            let own: &mut UsageRowView = rows.entry(name).or_default();
            (own.name, own.claim) = (name.to_owned(), claim.cloned().or(own.claim.take()));
            own.add(row, amounts, cost);
            total.add(row, amounts, cost);
        }
        let hours = |seconds: u64| seconds as f64 / 3600.0;
        Ok(Self {
            month: month_text(report.month),
            by: match by {
                Grouping::Tenant => "tenant".to_owned(),
                Grouping::Volume => "volume".to_owned(),
                Grouping::Label(key) => format!("label:{key}"),
            },
            month_hours: hours(seconds.end - seconds.start),
            metered_hours: hours(report.metered_s),
            missing_hours: hours(
                report
                    .sampled_unix_s
                    .min(seconds.end)
                    .saturating_sub(seconds.start + report.metered_s),
            ),
            rows: rows.into_values().collect(),
            total,
        })
    }

    pub(crate) fn note(&self) -> String {
        format!(
            "{}: {:.1} of {} hours metered, {:.1} missing. Space is in GiB-months and counts each replica; transferred is in GiB.",
            self.month, self.metered_hours, self.month_hours, self.missing_hours
        )
    }

    pub(crate) fn csv(&self) -> Result<String, csv::Error> {
        const TITLES: [&str; 6] = [
            "provisioned_gib_months",
            "stored_gib_months",
            "snapshots_gib_months",
            "backups_gib_months",
            "requests",
            "transferred_gib",
        ];
        let mut writer: csv::Writer<Vec<u8>> = csv::WriterBuilder::new()
            .quote_style(csv::QuoteStyle::NonNumeric)
            .from_writer(Vec::new());
        let claim: Option<&str> = (self.by == "volume").then_some("claim");
        writer.write_record(
            [as_text(&self.by).as_str()]
                .into_iter()
                .chain(claim)
                .chain(TITLES)
                .chain(self.total.cost.map(|_| "cost")),
        )?;
        for row in &self.rows {
            let names = [row.name.as_str()]
                .into_iter()
                .chain(claim.map(|_| row.claim.as_deref().unwrap_or_default()));
            writer.write_record(names.map(as_text).chain(row.cells(6)))?;
        }
        writer.flush()?;
        // Without a byte order mark, Excel reads non-ASCII text in a legacy encoding.
        Ok(format!(
            "{}{}",
            if writer.get_ref().is_ascii() { "" } else { "\u{feff}" },
            String::from_utf8_lossy(writer.get_ref())
        ))
    }
}

impl View for UsageView {
    fn table(&self) -> String {
        let numbers = [
            "PROVISIONED",
            "STORED",
            "SNAPSHOTS",
            "BACKUPS",
            "REQUESTS",
            "TRANSFERRED",
        ]
        .into_iter()
        .chain(self.total.cost.map(|_| "COST"));
        let columns: Vec<Column> = [Column::Words("NAME")]
            .into_iter()
            .chain(numbers.map(Column::Number))
            .collect();
        let rows = self
            .rows
            .iter()
            .chain([&self.total])
            .map(|row| [vec![row.title()], row.cells(2)].concat());
        format!("{}\n\n{}", layout(&columns, rows.collect()), self.note())
    }
}

#[cfg(test)]
mod tests {
    use super::as_text;

    #[test]
    fn names_stay_text_in_a_spreadsheet() {
        for name in [
            "=1+1",
            "+a",
            "-a",
            "@a",
            " =a",
            "007",
            "1e5",
            "2026-11",
            "mar-1",
            "sept2",
            "TRUE",
            "＝1",
            "jan-5 3pm",
            "Mai 1",
            "WAHR",
        ] {
            assert_eq!(as_text(name), format!("'{name}"));
        }
        assert_eq!(["shop", "marketing-1", ""].map(as_text), ["shop", "marketing-1", ""]);
    }
}
