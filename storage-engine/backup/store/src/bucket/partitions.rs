//! The domains of AWS's partitions, as in `partitions.json` of its SDKs.

/// The domain of the standard partition and of GovCloud.
const USUAL: &str = "amazonaws.com";
/// The domains of the other partitions, by the prefix of a region's name.
const OTHERS: [(&str, &str); 6] = [
    ("cn-", "amazonaws.com.cn"),
    ("eusc-de-", "amazonaws.eu"),
    ("eu-isoe-", "cloud.adc-e.uk"),
    ("us-iso-", "c2s.ic.gov"),
    ("us-isob-", "sc2s.sgov.gov"),
    ("us-isof-", "csp.hci.ic.gov"),
];

/// What follows `SERVICE.REGION.` in the host names of a region.
pub fn aws_domain(region: &str) -> &'static str {
    OTHERS
        .iter()
        .find(|(start, _)| region.starts_with(start))
        .map_or(USUAL, |(_, domain)| domain)
}

pub(super) fn is_aws(host: &str) -> bool {
    let mut domains = OTHERS.iter().map(|(_, domain)| *domain).chain([USUAL]);
    domains.any(|domain| host.strip_suffix(domain).is_some_and(|rest| rest.ends_with('.')))
}
