//! `cairn usage`.

use cairn_api::control as api;
use cairn_client::Engines;
use jiff::Timestamp;

use crate::args::{Grouping, OutputFormat, UsageArgs};
use crate::context::Context;
use crate::error::{CliError, Kind};
use crate::output::{remark, to_stdout};
use crate::prices::Prices;
use crate::views::usage::{NOT_METERED, UsageView, month_text};

/// Fetches all pages of a month's usage. It starts over if a new sample is taken between two pages.
pub(crate) async fn report(engines: &Engines, month: Option<u32>) -> Result<api::UsageReport, CliError> {
    let current: u32 = Timestamp::now().strftime("%Y%m").to_string().parse().unwrap_or(0);
    let month: u32 = month.unwrap_or(current);
    let page = async |skip: u32| {
        engines
            .call("cannot read the usage", async |client| {
                client.get_usage(api::GetUsageRequest { month, skip }).await
            })
            .await
    };
    let mut all: api::UsageReport = page(0).await?.into_inner();
    while all.next > 0 {
        let more: api::UsageReport = page(all.next).await?.into_inner();
        if more.sampled_unix_s == all.sampled_unix_s {
            all.rows.extend(more.rows);
            all.idle.extend(more.idle);
            all.next = more.next;
        } else {
            all = page(0).await?.into_inner();
        }
    }
    if month != current && !all.months.contains(&month) {
        let known: Vec<String> = all
            .months
            .iter()
            .copied()
            .filter(|own| *own != current)
            .chain([current])
            .map(month_text)
            .collect();
        return Err(CliError::new(
            Kind::NotFound,
            format!("no usage is recorded for {}", month_text(month)),
            format!("choose from {}", known.join(", ")),
        ));
    }
    Ok(all)
}

pub(crate) async fn run(context: &Context, args: &UsageArgs) -> Result<(), CliError> {
    let prices: Option<Prices> = args.prices.as_deref().map(Prices::load).transpose()?;
    let mut report: api::UsageReport = report(&context.engines, args.month).await?;
    for pool in prices
        .iter()
        .flat_map(Prices::pools)
        .filter(|pool| report.rows.iter().all(|row| row.pool != *pool))
    {
        remark(&format!(
            "warning: the price list names the pool {pool:?}, which nothing used in this month: check its spelling"
        ));
    }
    report.rows.retain(|row| context.shows(Some(&row.tenant)));
    if report.metered_s == 0 {
        remark(NOT_METERED);
    } else if let Grouping::Label(key) = &args.by
        && report.rows.iter().all(|row| !row.labels.contains_key(key))
    {
        remark(&format!(
            "warning: no volume had the label {key:?} in this month: check its spelling"
        ));
    }
    let view: UsageView = UsageView::new(&report, &args.by, prices.as_ref())?;
    if context.output.0 != OutputFormat::Csv {
        return context.output.show(&view);
    }
    remark(&view.note());
    to_stdout(
        &view
            .csv()
            .map_err(|error| CliError::failed(format!("the result could not be written as CSV: {error}"), ""))?,
    )
}
